//! A node repairs its log while its threads are slow to deliver what they have read.

use std::time::Duration;

use openraft_adapters::simulation::{Conditions, World, sleep};
use openraft_node::{Consistency, Node};
use openraft_node_simulation::Write;

use crate::{Cluster, SECOND, file};

#[tokio::test(start_paused = true)]
async fn a_node_with_many_damaged_entries_repairs_them_and_stays_up() {
    let mut conditions = Conditions::default();
    (conditions.thread_end, conditions.scale) = (Duration::from_millis(60), 1);
    let create = |id| Node::builder(id, Cluster::DIRECTORY);
    let cluster =
        Cluster::of_builders(World::new(1, conditions), 1..=3, create, |_, node| node.serve_clients());
    (1..=3).for_each(|id| cluster.launch(id));
    cluster.leader().await;
    let (client, disk) = (cluster.client(), cluster.machine(3).disk().clone());
    let segment = file("log/00000001.segment");
    for name in 1..=200 {
        client.write(Write::named(name)).await.unwrap();
    }
    for round in 0..8 {
        sleep(SECOND).await;
        cluster.shutdown(3).await;
        // The first block has the vote. Repaired entries are at the end of the log, so they are hit again.
        for block in 1..disk.last_inner_write(&segment).unwrap().1 {
            (0..4).for_each(|pick| disk.flip_bit(&segment, block, (1 + 4 * round + pick) * 7_919));
        }
        cluster.restart(3).await.unwrap();
        sleep(5 * SECOND).await;
        let read = cluster.on(3, async |node| node.read(0, Consistency::Linearizable).await).await;
        assert_eq!(read, Ok(Ok(Some(200))), "round {round}");
        let repaired = cluster.look(3, |node| node.raft().metrics().borrow().repaired_entries).unwrap();
        assert!(repaired > 1, "round {round} has repaired {repaired} entries");
    }
}
