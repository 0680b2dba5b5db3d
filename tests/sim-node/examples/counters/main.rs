//! The program of `earlier.rs`, after its author has given it keys and tables. `serve ID DIRECTORY ADDRESS…` runs a node.

#[expect(dead_code, reason = "only release 0.3.0 runs its node and its client")]
mod earlier;

use std::io::Read;
use std::time::Duration;

use openraft_node::tables::{SlottedTable, Table, TableApp, View, Writer};
use openraft_node::{App, Key, Keys, LogId, Node, Protocol, StateError};

const COUNTS: SlottedTable = Table::slotted("counts");

struct Counters;

impl Protocol for Counters {
    type Command = String;
    type Reply = u64;
    type Query = String;
    type Answer = u64;

    fn keys() -> Option<Keys<Self>> {
        Some(Keys::<Self>::new(|name| Some(Key::of(name)), |name| Some(Key::of(name))))
    }
}

fn count(tables: &View, name: &str) -> Result<u64, StateError> {
    tables.get(COUNTS.of(name), [])?.map_or(Ok(0), |count| Ok(u64::from_be_bytes(count[..].try_into()?)))
}

impl TableApp for Counters {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, name: &String) -> Result<u64, StateError> {
        let count = count(tables, name)? + 1;
        tables.put(COUNTS.of(name), [], count.to_be_bytes());
        Ok(count)
    }

    fn query(tables: &View, name: String) -> Result<u64, StateError> {
        count(tables, &name)
    }

    fn restore(&self, tables: &mut Writer, input: &mut dyn Read) -> Result<(), StateError> {
        let mut head = Vec::new();
        input.take(earlier::MAGIC.len() as u64).read_to_end(&mut head)?;
        let mut whole = head.as_slice().chain(input);
        if head != earlier::MAGIC {
            return Ok(tables.import(&mut whole)?);
        }
        for (name, count) in earlier::Counters::restore(&mut whole)?.0 {
            tables.put(COUNTS.of(&name), [], count.to_be_bytes());
        }
        Ok(())
    }

    /// The default depends on the writes, and each node has made its tables from another snapshot.
    fn hash(_: &View) -> Result<Option<u64>, StateError> {
        Ok(None)
    }
}

#[tokio::main]
async fn main() {
    openraft_logs::start("info");
    let arguments: Vec<String> = std::env::args().skip(2).collect();
    let [id, dir, all @ ..] = &arguments[..] else { panic!("{arguments:?}") };
    let plan = earlier::plan().move_at_once(256).keep_empty_for(Duration::from_secs(2));
    let builder = Node::builder_on_tables(id.parse().unwrap(), dir, |_| Counters).plan(plan).serve_clients();
    panic!("{}", builder.cluster((1u64..).zip(all)).start().await.unwrap().stopped().await);
}
