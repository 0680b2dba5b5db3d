//! `Files`: a small service with keys and typed tables, written as the manual describes. Its directories are the keys.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_node::tables::{Deadlines, Slotted, TableApp, Tick, TypedTable, View, Writer};
use openraft_node::{Json, NodeBuilder, NodeTypes, OfApp, Opening, StateError};

use super::*;

pub(super) type Attributes = BTreeMap<String, String>;

pub(super) const FILES: Slotted<TypedTable<String, Json<Attributes>>> = Slotted::new("files");
pub(super) const DEADLINES: Slotted<Deadlines<String>> = Slotted::new("deadlines");

pub(super) struct Files;

pub(super) type FilesCluster = TestCluster<Store<Files>>;
type Builder = NodeBuilder<NodeTypes<Store<Files>>, OfApp<Store<Files>>>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Command {
    Change { dir: String, file: String, change: Change },
    Tick(Tick),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Change {
    SetAttribute { name: String, value: String },
    ReplaceAttributes(Json<Attributes>),
    Expire(Duration),
}

impl Change {
    /// The command that makes this change to the file "a" in `dir`.
    pub(super) fn in_dir(self, dir: &str) -> Command {
        Command::Change { dir: dir.to_owned(), file: "a".to_owned(), change: self }
    }
}

impl Protocol for Files {
    type Command = Command;
    type Reply = ();
    /// A directory.
    type Query = String;
    /// Its files.
    type Answer = Vec<(String, Json<Attributes>)>;

    fn keys() -> Option<Keys<Self>> {
        let of_command = |command: &Command| match command {
            Command::Change { dir, .. } => Some(Key::of(dir)),
            Command::Tick(_) => None,
        };
        Some(Keys::<Self>::new(of_command, |dir| Some(Key::of(dir))).listed(&["files"]))
    }
}

impl TableApp for Files {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, command: &Command) -> Result<(), StateError> {
        let (dir, file, change) = match command {
            Command::Change { dir, file, change } => (dir, file, change),
            Command::Tick(tick) => return DEADLINES.expire(tables, tick, delete),
        };
        let mut attributes = FILES.of(dir).get(tables, file)?.unwrap_or_default();
        match change {
            Change::SetAttribute { name, value } => drop(attributes.insert(name.clone(), value.clone())),
            Change::ReplaceAttributes(new) => attributes.clone_from(new),
            Change::Expire(ttl) => DEADLINES.of(dir).set(tables, file, *ttl)?,
        }
        Ok(FILES.of(dir).put(tables, file, &attributes)?)
    }

    fn query(tables: &View, dir: String) -> Result<Self::Answer, StateError> {
        Ok(FILES.of(&dir).range(tables, ..).collect::<Result<_, _>>()?)
    }
}

fn delete(tables: &mut Writer, dir: &[u8], file: String) -> Result<(), StateError> {
    FILES.of(dir).delete(tables, file);
    Ok(())
}

pub(super) async fn start_files(
    nodes: u64,
    build: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> FilesCluster {
    let open = |opening: &Opening| Store::of(Files, opening);
    FilesCluster::start_on_disk(nodes, 1, open, move |_, builder| build(builder.serve_clients())).await
}

pub(super) async fn files_in(cluster: &FilesCluster, dir: &str) -> Vec<(String, Json<Attributes>)> {
    cluster.client_of([1]).read(dir.to_owned(), Consistency::Linearizable).await.unwrap()
}
