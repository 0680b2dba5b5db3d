//! This library as its users run it: three `Node`s with an `App`, their logs on disk, and HTTP between them.

use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use openraft_bench::cell::{Cell, Measured};
use openraft_bench::load::closed_loop;
use openraft_node::{App, LogId, Node};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

/// Counts what it is given.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Count(u64);

impl App for Count {
    type Command = Bytes;
    type Reply = ();
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: LogId<u64>, _: &Bytes) {
        self.0 += 1;
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// Starts the nodes with their default settings, and waits until each has a leader.
async fn start(nodes: u64, disk: &Path) -> Result<Vec<Node<Count>>, Box<dyn Error>> {
    let (mut listeners, mut cluster) = (Vec::new(), Vec::new());
    for id in 1..=nodes {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        cluster.push((id, listener.local_addr()?.to_string()));
        listeners.push((id, listener));
    }
    let mut started = Vec::new();
    for (id, listener) in listeners {
        let builder = Node::<Count>::builder(id, disk.join(id.to_string()));
        started.push(builder.cluster(cluster.clone()).listener(listener).start().await?);
    }
    for node in &started {
        node.ready().await?;
    }
    Ok(started)
}

/// Measures one cell in this process. Its clients write on the leader.
pub(crate) fn measure(cell: &Cell) -> Measured {
    let runtime = cell.flavour.runtime();
    let outcome = runtime.block_on(async {
        let disk = cell.disk.as_deref().expect("a node has a directory");
        let nodes = start(cell.nodes, disk).await.expect("the directory is empty");
        let led_by =
            nodes[0].raft().wait(None).leader().await.expect("nothing stops the node").current_leader;
        let (leader, payload) = (&nodes[led_by.expect("just waited for") as usize - 1], cell.payload);
        closed_loop(cell.load(), |_| {
            let node = leader.clone();
            move || {
                let node = node.clone();
                async move {
                    node.write(vec![0; payload].into()).await.expect("the leader leads on");
                    1
                }
            }
        })
        .await
    });
    let measured = cell.measured(&outcome);
    // What is still under way ends with the process.
    runtime.shutdown_background();
    measured
}
