//! Puts to a sharded service with a feed for each directory. Its three nodes, its writers and its watchers run in this process.

use std::time::Duration;

use futures::StreamExt;
use openraft_node::tables::{Feed, Slotted, Store, TableApp, TypedTable, View, Writer};
use openraft_node::{GroupPlan, Key, Keys, LogId, Node, Protocol, StateError};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::servers::{Meter, concurrently, free_addresses, once_started, scattered};
use crate::wire::Failure;

const PUTS: usize = 10_000;
const WRITTEN_DIRECTORIES: usize = 1_000;
const GROUPS: u16 = 4;
const SETTLING_TIME: Duration = Duration::from_secs(6);

const SIZES: Slotted<TypedTable<String, u64>> = Slotted::new("sizes");
const CHANGES: Slotted<Feed<String>> = Slotted::new("changes");

struct Directories;

#[derive(Debug, Serialize, Deserialize)]
struct Put {
    directory: String,
    name: String,
    size: u64,
}

impl Protocol for Directories {
    type Command = Put;
    type Reply = ();
    type Query = (String, String);
    type Answer = Option<u64>;

    fn keys() -> Option<Keys<Self>> {
        Some(Keys::new(|put: &Put| Some(Key::of(&put.directory)), |(directory, _)| Some(Key::of(directory))))
    }
}

impl TableApp for Directories {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, put: &Put) -> Result<(), StateError> {
        SIZES.of(&put.directory).put(tables, &put.name, &put.size)?;
        Ok(CHANGES.of(&put.directory).emit(tables, &put.name)?)
    }

    fn query(tables: &View, (directory, name): (String, String)) -> Result<Option<u64>, StateError> {
        Ok(SIZES.of(&directory).get(tables, &name)?)
    }
}

type Service = Node<Store<Directories>>;

async fn put(node: &Service, directory: String) -> Result<(), Failure> {
    Ok(node.write_once(Put { directory, name: "file".to_owned(), size: 1 }).await?)
}

/// The cost of a put beside `watchers`, each of another directory.
pub(crate) async fn puts(watchers: usize) -> Result<f64, Failure> {
    let dir = tempfile::tempdir()?;
    let members: Vec<(u64, String)> = (1..).zip(free_addresses(3)?).collect();
    let mut nodes = Vec::new();
    for (id, _) in &members {
        let builder = Node::builder_on_tables(*id, dir.path().join(id.to_string()), |_| Directories);
        nodes.push(builder.plan(GroupPlan::new(GROUPS, 3)).cluster(members.clone()).start().await?);
    }
    let write = async |number: usize| {
        put(&nodes[number % nodes.len()], format!("written {}", scattered(number, WRITTEN_DIRECTORIES))).await
    };
    concurrently(WRITTEN_DIRECTORIES, async |number| once_started(async || write(number).await).await)
        .await?;
    // A new cluster still moves leaders and creates log files.
    concurrently(PUTS, write).await?;
    sleep(SETTLING_TIME).await;

    let mut watching = JoinSet::new();
    for number in 0..watchers {
        let mut changes =
            nodes[number % nodes.len()].follow(CHANGES.of(&format!("watched {number}")), 0).boxed();
        watching.spawn(async move { changes.next().await });
    }
    let cost = Meter::of_this_process().cost_of(PUTS, concurrently(PUTS, write)).await?;

    // A watcher that has ended would have cost nothing.
    if let Some(ended) = watching.try_join_next() {
        return Err(format!("a watcher has ended with {ended:?}").into());
    }
    if watchers > 0 {
        put(&nodes[0], format!("watched {}", watchers - 1)).await?;
        watching.join_next().await.ok_or("there is no watcher")??.ok_or("a watcher has ended")??;
    }
    watching.shutdown().await;
    for node in nodes {
        node.shutdown().await?;
    }
    Ok(cost)
}
