//! Two of three nodes are permanently lost: the third becomes a new cluster.

use std::fs;

use crate::harness::{Cluster, assert_refused, eventually, run, stdout_of};

#[test]
fn the_last_node_becomes_a_new_cluster_with_everything_that_it_holds() {
    let (mut cluster, _) = Cluster::start(&["--write-timeout-ms", "1000"]);
    let pairs: String = (0..500).map(|i| format!("k{i:03}\tv{i}\n")).collect();
    stdout_of(&cluster.client_with("import", &[], pairs.as_bytes()));
    eventually("node 3 to hold all entries", || {
        (cluster.status(3)?["flushed_index"] == cluster.status(1)?["last_log_index"]).then_some(())
    });
    let last = cluster.data(3);
    let last = last.to_str().unwrap();

    // While another member runs, nothing is changed.
    cluster.kill_at_once(&[2, 3]);
    let shown = stdout_of(&run(&["recover", last]));
    assert!(shown.contains("node 1 runs at") && shown.contains("Nothing was changed"), "{shown}");
    let marker = fs::read(cluster.data(3).join("openraft-store")).unwrap();
    assert_refused(&run(&["recover", last, "--new-cluster"]), 1, &["node 1 runs at", "there would be two"]);
    assert_eq!(fs::read(cluster.data(3).join("openraft-store")).unwrap(), marker);

    // Nodes 1 and 2 are gone; only a forgotten copy of node 2 comes back later.
    cluster.kill(1);
    let second = cluster.data(2);
    let several = run(&["recover", last, second.to_str().unwrap()]);
    assert!(
        stdout_of(&several).contains(&format!("No other directory holds more than {last}")),
        "{several:?}"
    );
    let both = run(&["recover", last, second.to_str().unwrap(), "--new-cluster"]);
    assert_refused(&both, 2, &["takes one directory"]);
    stdout_of(&run(&["recover", last, "--new-cluster"]));
    assert_refused(&run(&["recover", last, "--new-cluster"]), 1, &["node 3 is the only voter"]);
    cluster.start_node(3);
    eventually("node 3 to lead", || (cluster.status(3)?["role"] == "leader").then_some(()));
    assert_eq!(cluster.export(3), pairs);

    cluster.start_node(2);
    eventually("node 2 to be told that it is in another cluster", || {
        cluster.status(2)?;
        let message = cluster.http(2, "PUT", "/v1/kv/k000", b"old").error(504, "not_proposed");
        message.contains("recovered from the other").then_some(())
    });

    // The old ids are free for new directories.
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2)).unwrap();
    cluster.start_joiner(2, 3, &[]);
    eventually("node 2 to vote", || {
        let members = cluster.status(3)?["members"].clone();
        (members.as_array()?.len() == 2 && members[0]["voter"] == true).then_some(())
    });
    assert_eq!(cluster.export(2), pairs);
}
