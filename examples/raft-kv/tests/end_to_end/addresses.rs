//! Nodes that come back with other addresses, and copies of their directories that must not take their place.

use std::fs;
use std::path::Path;

use openraft_test_support::files::copy_dir;
use openraft_test_support::wait::eventually;

use crate::harness::{Cluster, stdout_of};

/// Waits until the leader knows every node by the address at which it runs.
fn wait_until_known(cluster: &Cluster) {
    eventually("the membership to state the new addresses", || {
        let status = (1..=3).filter_map(|id| cluster.status(id)).find(|status| status["role"] == "leader")?;
        let members = status["members"].as_array()?.clone();
        let known = |(id, member): (usize, &serde_json::Value)| member["address"] == cluster.address(id);
        (1..).zip(&members).all(known).then_some(())
    });
}

#[test]
fn nodes_that_get_the_addresses_of_one_another_all_at_once_find_one_another() {
    let (mut cluster, _) = Cluster::start(&[]);
    stdout_of(&cluster.client("put", &["k", "v"]));
    cluster.kill_at_once(&[1, 2, 3]);
    cluster.rotate_addresses();
    cluster.start_all();
    cluster.wait_for_leader();
    wait_until_known(&cluster);
    assert_eq!(stdout_of(&cluster.client("get", &["k"])), "v\n");
    stdout_of(&cluster.client("put", &["k", "w"]));
}

/// Starts a copy of the directory of node `id`, which asks `member`, and waits until its log has `words`.
fn refused(cluster: &Cluster, (id, member): (usize, usize), copy: &Path, address: &str, words: &str) {
    let (_double, log) = cluster.start_copy(id, member, copy, address);
    eventually(words, || fs::read_to_string(&log).ok()?.contains(words).then_some(()));
}

#[test]
fn a_node_that_comes_back_elsewhere_is_found_and_a_copy_of_its_directory_is_not_taken_for_it() {
    let (mut cluster, started) = Cluster::start_steady(&[]);
    stdout_of(&cluster.client("put", &["k", "v"]));
    let moves = (1..=3).find(|id| *id != started.leader).unwrap();

    // A copy at another address while the node runs.
    cluster.stop(moves);
    let old = cluster.data(5);
    copy_dir(&cluster.data(moves), &old);
    cluster.start_node(moves);
    stdout_of(&cluster.client("put", &["k", "w"]));
    cluster.wait_for_leader();
    let spare = cluster.address(4).to_owned();
    let still = format!("still answers at {}, but you claim that it is at {spare}", cluster.address(moves));
    refused(&cluster, (moves, started.leader), &old, &spare, &still);
    stdout_of(&cluster.client("put", &["k", "x"]));

    // The same copy when the node has ended: it is older than what the node acknowledged.
    cluster.stop(moves);
    refused(&cluster, (moves, started.leader), &old, &spare, "lacks entries that it had acknowledged");

    // The node itself comes back there.
    cluster.set_address(moves, spare);
    cluster.start_node(moves);
    wait_until_known(&cluster);
    let at = cluster.address(moves).to_owned();
    assert_eq!(stdout_of(&cluster.client_of(&at, "get", &["--consistency", "follower", "k"])), "x\n");
}
