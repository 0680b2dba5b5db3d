//! Snapshots that nodes exchange while they do other work.

use std::time::Duration;

use openraft_adapters::{RaftServer, SnapshotHeaderOf};
use openraft_core::Config;
use openraft_engine::Vote;
use openraft_tests::cluster::{Cluster, Names};

#[tokio::test(start_paused = true)]
async fn snapshots_are_read_and_received_while_the_state_machine_applies() {
    let cluster = Cluster::start(1, Config::default()).await;
    let raft = cluster.raft(1);
    raft.client_write("first".to_owned()).await.unwrap();
    assert!(raft.trigger().snapshot().await.unwrap());
    let wait = raft.wait(Some(Duration::from_secs(1)));
    wait.metrics(|metrics| metrics.snapshot.is_some(), "a snapshot").await.unwrap();

    cluster.nodes[&1].brake.pull();
    let write = raft.client_write("second".to_owned());
    let snapshots = async {
        let stuck = raft.wait(Some(Duration::from_secs(1)));
        stuck.metrics(|metrics| metrics.committed > metrics.applied, "an entry to apply").await.unwrap();
        let current = raft.current_snapshot().await.unwrap().expect("it was built");
        let header = SnapshotHeaderOf::<Names> {
            from: raft.replica(),
            admitted: None,
            to: Default::default(),
            vote: Vote::default(),
            position: 0,
            meta: current.meta,
        };
        raft.begin_snapshot(header).await.unwrap().abort().await;
        cluster.nodes[&1].brake.release();
    };
    let (written, ()) = futures::join!(write, snapshots);
    written.unwrap();
}
