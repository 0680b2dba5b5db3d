//! Bounds on how long something takes. A busy machine could break them, so these tests are ignored, and
//! `.ci/run timed` runs them when nothing else runs.

use std::time::{Duration, Instant};

use openraft_test_support::process::signal;

use crate::harness::{Cluster, stdout_of};
use crate::moving::move_a_cluster;

#[test]
#[ignore = "needs a quiet machine"]
fn writes_go_on_while_a_cluster_is_moved() {
    for (step, gap) in move_a_cluster(Cluster::start) {
        // An election takes a second or two. Far more would be a cluster that stands still.
        assert!(gap < Duration::from_secs(20), "{step}: no write was acknowledged for {gap:?}");
    }
}

#[test]
#[ignore = "needs a quiet machine"]
fn a_node_that_hangs_does_not_hold_up_the_client() {
    let (cluster, started) = Cluster::start(&[]);
    let follower = started.leader % 3 + 1;
    signal(cluster.pid(follower), "STOP");
    let endpoints = format!("{},{}", cluster.address(follower), cluster.address(started.leader));
    let begin = Instant::now();
    stdout_of(&cluster.client_of(&endpoints, "put", &["k", "v"]));
    // The client gives up an attempt only after eight seconds.
    assert!(begin.elapsed() < Duration::from_secs(5), "it took {:?}", begin.elapsed());
}
