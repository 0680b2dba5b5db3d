//! Two of three nodes are permanently lost: the third becomes a new cluster.

use std::fs;

use openraft_test_support::wait::eventually;

use crate::harness::{Cluster, assert_refused, run, stdout_of};

#[test]
fn the_last_node_becomes_a_new_cluster_with_everything_that_it_holds() {
    let (mut cluster, _) = Cluster::start(&["--write-timeout-ms", "1000"]);
    let pairs: String = (0..500).map(|i| format!("k{i:03}\tv{i}\n")).collect();
    stdout_of(&cluster.client_with("import", &[], pairs.as_bytes()));
    eventually("node 3 to hold all entries", || {
        let last = [1, 2].map(|id| cluster.status(id)?["last_log_index"].as_u64()).into_iter().max()??;
        (cluster.status(3)?["flushed_index"].as_u64()? >= last).then_some(())
    });
    let last = cluster.data(3);
    let last = last.to_str().unwrap();

    // While another member runs, nothing is changed.
    cluster.kill_at_once(&[2, 3]);
    let shown = stdout_of(&run(&["recover", last]));
    assert!(shown.contains("node 1 is running at") && shown.contains("Nothing was changed"), "{shown}");
    let marker = fs::read(cluster.data(3).join("openraft-store")).unwrap();
    assert_refused(
        &run(&["recover", last, "--new-cluster"]),
        1,
        &["node 1 is running at", "there would be two"],
    );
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

#[test]
fn a_damaged_directory_is_named_and_filled_from_the_shorter_one() {
    let (mut cluster, _) = Cluster::start(&[]);
    let in_step = |cluster: &Cluster, ids: &[usize]| {
        eventually("the nodes to hold all entries", || {
            let last = ids.iter().map(|id| cluster.status(*id)?["last_log_index"].as_u64()).max()??;
            ids.iter()
                .all(|id| cluster.status(*id).is_some_and(|status| status["flushed_index"] == last))
                .then_some(())
        });
    };
    // The stamp of a sector may split one of the two places.
    stdout_of(&cluster.client("put", &["early", "to damage, or to damage"]));
    in_step(&cluster, &[1, 2, 3]);
    cluster.kill(2);
    eventually("a write without node 2", || {
        cluster.client("put", &["late", "only here"]).status.success().then_some(())
    });
    in_step(&cluster, &[1, 3]);
    cluster.kill_at_once(&[1, 3]);
    let (longer, shorter) = (cluster.data(3), cluster.data(2));
    for path in fs::read_dir(longer.join("log")).unwrap().map(|entry| entry.unwrap().path()) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(9).position(|found| found == b"to damage") {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
    let (longer, shorter) = (longer.to_str().unwrap(), shorter.to_str().unwrap());

    let examined = run(&["doctor", longer]);
    let said = String::from_utf8_lossy(&examined.stdout);
    assert!(examined.status.code() == Some(1) && said.contains("Keep this directory"), "{examined:?}");
    let alone = stdout_of(&run(&["recover", longer]));
    assert!(alone.contains("Corrupt: ") && alone.contains("the log is truncated"), "{alone}");
    let both = stdout_of(&run(&["recover", shorter, longer]));
    let advised = format!("recover {longer} --new-cluster --fill-from {shorter}\n");
    assert!(both.contains(&advised) && both.contains("Move their directories aside"), "{both}");

    let made = stdout_of(&run(&["recover", longer, "--new-cluster", "--fill-from", shorter]));
    assert!(made.contains("is repaired from") && made.contains("set-aside-before-recovery-1"), "{made}");
    cluster.start_node(3);
    eventually("node 3 to lead", || (cluster.status(3)?["role"] == "leader").then_some(()));
    assert_eq!(cluster.export(3), "early\tto damage, or to damage\nlate\tonly here\n");
}
