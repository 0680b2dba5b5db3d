//! Directories that were lost: two wiped nodes of three must never become a cluster of their own.

use openraft_test_support::files::copy_dir;
use openraft_test_support::wait::eventually;

use crate::harness::{Cluster, stdout_of};

#[test]
fn two_wiped_nodes_of_three_form_no_second_cluster_and_everyone_says_what_it_waits_for() {
    let (mut cluster, _) = Cluster::start(&["--write-timeout-ms", "1000"]);
    cluster.put_until_done(1, "/v1/kv/k", b"v");
    cluster.kill_at_once(&[1, 2, 3]);
    for id in [2, 3] {
        std::fs::remove_dir_all(cluster.data(id)).unwrap();
    }
    cluster.start_all();

    let waits = |id: usize, word: &str| {
        eventually(&format!("node {id} to say that it waits, with {word:?}"), || {
            let status = cluster.status(id)?;
            let sentences = status["waiting_for"].as_array()?.clone();
            sentences.iter().any(|sentence| sentence.as_str().unwrap().contains(word)).then_some(status)
        })
    };
    for id in [2, 3] {
        let status = waits(id, "wiped");
        assert_eq!(status["role"], "forming", "{status}");
        assert_eq!(status["cluster_id"], serde_json::Value::Null, "{status}");
    }
    let status = waits(1, "2 of nodes 1, 2, 3 must be running");
    assert_ne!(status["role"], "leader", "{status}");

    // Nobody takes a write, and everybody says so.
    for id in 1..=3 {
        let message = cluster.http(id, "PUT", "/v1/kv/k", b"other").error(504, "not_proposed");
        assert!(message.contains("safe to try again"), "{message}");
        cluster.http(id, "GET", "/readyz", b"").error(503, "not_ready");
    }
    for id in 1..=3 {
        assert_eq!(cluster.status(id).unwrap()["leader"], serde_json::Value::Null);
    }
}

#[test]
fn one_wiped_node_of_three_takes_no_part_and_the_others_go_on() {
    let (mut cluster, _) = Cluster::start(&[]);
    cluster.put_until_done(1, "/v1/kv/k", b"v");
    cluster.kill(3);
    std::fs::remove_dir_all(cluster.data(3)).unwrap();
    cluster.start_node(3);
    let status = eventually("node 3 to say that its directory was wiped", || {
        let status = cluster.status(3)?;
        status["waiting_for"].to_string().contains("wiped").then_some(status)
    });
    assert_eq!(status["role"], "forming", "{status}");
    cluster.put_until_done(1, "/v1/kv/k", b"w");
    assert_eq!(cluster.http(2, "GET", "/v1/kv/k", b"").body, b"w");
}

#[test]
fn a_directory_that_was_set_back_takes_no_part_and_both_sides_say_so_until_it_is_replaced() {
    let (mut cluster, started) = Cluster::start_steady(&[]);
    let id = (1..=3).find(|id| *id != started.leader).unwrap();
    stdout_of(&cluster.client("put", &["k", "old"]));
    cluster.stop(id);
    copy_dir(&cluster.data(id), &cluster.data(4));
    cluster.start_node(id);
    stdout_of(&cluster.client("put", &["k", "new"]));
    eventually("the node to have the write", || {
        (cluster.status(id)?["flushed_index"] == cluster.status(started.leader)?["last_log_index"])
            .then_some(())
    });
    cluster.stop(id);
    std::fs::remove_dir_all(cluster.data(id)).unwrap();
    std::fs::rename(cluster.data(4), cluster.data(id)).unwrap();
    cluster.start_node(id);

    eventually("the node to say what is wrong and what to do", || {
        let status = cluster.status(id)?["waiting_for"].to_string();
        (status.contains("rolled back to an older copy") && status.contains("member replace")).then_some(())
    });
    let why = cluster.http(id, "GET", "/readyz", b"").error(503, "not_ready");
    assert!(why.contains("rolled back to an older copy"), "{why}");
    eventually("the leader to name the node", || {
        let status = cluster.status(started.leader)?["waiting_for"].to_string();
        status.contains(&format!("for node {id}: it is not following its leader")).then_some(())
    });

    // The same process goes on with a new store.
    let old = cluster.status(id).unwrap();
    stdout_of(&cluster.client("member replace", &[&id.to_string()]));
    let new = eventually("the node to vote again", || {
        cluster.status(id).filter(|new| new["role"] == "follower" && new["store_id"] != old["store_id"])
    });
    assert_eq!(new["pid"], old["pid"]);
    assert_eq!(cluster.http(id, "GET", "/v1/kv/k", b"").body, b"new");
    assert!(stdout_of(&cluster.client("member replace", &[&id.to_string()])).contains("was left unchanged"));
}
