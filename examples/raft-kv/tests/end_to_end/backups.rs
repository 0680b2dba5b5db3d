//! A backup is restored into a new cluster of another size; a part of one is not.

use std::fs;

use openraft_test_support::wait::eventually;

use crate::harness::{Cluster, assert_refused, run, stdout_of};

#[test]
fn a_backup_becomes_a_new_cluster_to_which_others_join() {
    let (mut cluster, _) = Cluster::start(&[]);
    let pairs: String = (0..500).map(|i| format!("k{i:03}\tv{i}\n")).collect();
    stdout_of(&cluster.client_with("import", &[], pairs.as_bytes()));
    let backup = cluster.file("backup", b"yesterday's");
    let backup = backup.to_str().unwrap();
    let said = stdout_of(&cluster.client("backup", &[backup]));
    assert!(said.contains(": cluster \"raft-kv\" up to log index"), "{said}");
    let version = stdout_of(&cluster.client("get", &["--with-version", "k123"]));

    // Node 4 and 5 are no members of the old cluster, which runs on.
    let (data, address) = (cluster.data(4), cluster.address(4).to_owned());
    let new = ["--data", data.to_str().unwrap(), "--id", "4", "--address", &address];
    let whole = fs::read(backup).unwrap();
    let part = cluster.file("part", &whole[..whole.len() - 1]);
    let refused = run(&[&["restore", part.to_str().unwrap()], &new[..]].concat());
    assert_refused(&refused, 1, &["only part of a backup"]);
    assert!(!data.exists());
    stdout_of(&run(&[&["restore", backup], &new[..]].concat()));
    assert_refused(&run(&[&["restore", backup], &new[..]].concat()), 1, &["is not empty"]);

    // A directory that belongs to a cluster needs no member to ask.
    cluster.start_joiner(4, 5, &[]);
    cluster.start_joiner(5, 4, &[]);
    eventually("node 5 to vote", || {
        let members = cluster.status(4)?["members"].clone();
        (members.as_array()?.len() == 2 && members[1]["voter"] == true).then_some(())
    });
    for id in [4, 5] {
        assert_eq!(cluster.export(id), pairs);
    }
    assert_eq!(stdout_of(&cluster.client_of(&address, "get", &["--with-version", "k123"])), version);

    // The two clusters are apart.
    stdout_of(&cluster.client_of(&address, "put", &["k000", "new"]));
    assert_eq!(stdout_of(&cluster.client("get", &["k000"])), "v0\n");
}
