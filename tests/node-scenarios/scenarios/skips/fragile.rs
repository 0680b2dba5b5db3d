//! Applications that fail on certain names, unless their node runs the fixed build.
//!
//! A command appends names to a list. It fails only after it has written, so a skip must undo that.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use openraft_node::tables::{Store, TableApp, TypedTable, View, Writer};
use openraft_node::{
    App, LogId, Node, NodeBuilder, NodeTypes, OfApp, Opening, Protocol, StateError, TestCluster,
};
use serde::{Deserialize, Serialize};

/// In tables, `apply` returns an error for this name. In memory, it panics.
pub(super) const FAILS: u64 = 13;
pub(super) const PANICS: u64 = 666;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Append {
    One(u64),
    /// Only the application in tables treats these as independent writes.
    Bundle(Vec<u64>),
}

impl Append {
    pub(super) fn names(&self) -> &[u64] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Bundle(names) => names,
        }
    }
}

/// The nodes that run the fixed build from their next start on.
#[derive(Clone, Default)]
pub(super) struct Builds(Arc<Mutex<BTreeSet<u64>>>);

impl Builds {
    pub(super) fn set_fixed(&self, id: u64, is_fixed: bool) {
        let mut fixed = self.0.lock().unwrap();
        if is_fixed {
            fixed.insert(id);
        } else {
            fixed.remove(&id);
        }
    }

    pub(super) fn is_fixed(&self, id: u64) -> bool {
        self.0.lock().unwrap().contains(&id)
    }
}

pub(super) type Builder<A> = NodeBuilder<NodeTypes<A>, OfApp<A>>;

pub(super) trait Fragile:
    Protocol<Command = Append, Reply = (), Query = (), Answer = Vec<u64>> + Sized
{
    fn builder(id: u64, builds: &Builds) -> Builder<Self>;
}

const NAMES: TypedTable<(), Vec<u64>> = TypedTable::new("names");

pub(super) struct TableNames {
    is_fixed: bool,
}

pub(super) type InTables = Store<TableNames>;

impl Protocol for TableNames {
    type Command = Append;
    type Reply = ();
    type Query = ();
    type Answer = Vec<u64>;
}

impl TableApp for TableNames {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, command: &Append) -> Result<(), StateError> {
        for &name in command.names() {
            if matches!(command, Append::Bundle(_)) && !tables.begin_bundled_write() {
                continue;
            }
            let mut names = NAMES.get(tables, ())?.unwrap_or_default();
            names.push(name);
            NAMES.put(tables, (), &names)?;
            if !self.is_fixed && name == FAILS {
                return Err(StateError::new("the name is unlucky"));
            }
            assert!(self.is_fixed || name != PANICS, "the name is cursed");
        }
        Ok(())
    }

    fn query(tables: &View, (): ()) -> Result<Vec<u64>, StateError> {
        Ok(NAMES.get(tables, ())?.unwrap_or_default())
    }
}

impl Fragile for InTables {
    fn builder(id: u64, builds: &Builds) -> Builder<Self> {
        let is_fixed = builds.is_fixed(id);
        let open = move |opening: &Opening| Store::of(TableNames { is_fixed }, opening);
        Node::builder_on_disk(id, TestCluster::<Self>::DIRECTORY, open)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct InMemory {
    names: Vec<u64>,
    #[serde(skip)]
    is_fixed: bool,
}

impl App for InMemory {
    type Command = Append;
    type Reply = ();
    type Query = ();
    type Answer = Vec<u64>;

    fn apply(&mut self, _: LogId<u64>, command: &Append) {
        for &name in command.names() {
            self.names.push(name);
            assert!(self.is_fixed || ![FAILS, PANICS].contains(&name), "the name is cursed");
        }
    }

    fn query(&self, (): ()) -> Vec<u64> {
        self.names.clone()
    }
}

impl Fragile for InMemory {
    fn builder(id: u64, builds: &Builds) -> Builder<Self> {
        let is_fixed = builds.is_fixed(id);
        Node::builder(id, TestCluster::<Self>::DIRECTORY)
            .attach(move |state: &mut Self, _| state.is_fixed = is_fixed)
    }
}
