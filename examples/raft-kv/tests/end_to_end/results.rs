//! Results as JSON, for programs; and the health of nodes as an exit code, for scripts.

use openraft_test_support::wait::eventually;
use serde_json::{Value, json};

use crate::harness::{Cluster, assert_refused, stdout_of};

/// What a command prints with `--json`: an object on each line.
fn results(cluster: &Cluster, command: &str, arguments: &[&str]) -> Vec<Value> {
    let output = stdout_of(&cluster.client(command, &[&["--json"], arguments].concat()));
    output.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn what_commands_print_for_people_they_print_as_json_for_programs() {
    let (cluster, started) = Cluster::start_steady(&[]);
    let put = results(&cluster, "put", &["a\nb", "x\u{1b}"]);
    let version = put[0]["log_index"].as_u64().unwrap();
    assert_eq!(put, [json!({ "log_index": version, "existed": false })]);
    let got = [json!({ "key": "a\nb", "version": version, "value": "x\u{1b}" })];
    assert_eq!(results(&cluster, "get", &["a\nb"]), got);
    assert_eq!(results(&cluster, "list", &["--values"]), got);
    stdout_of(&cluster.client_with("put", &["bytes", "-"], b"\xff"));
    assert_eq!(results(&cluster, "get", &["bytes"])[0]["value_base64"], "/w==");
    assert_eq!(results(&cluster, "cas", &["a\nb", &version.to_string(), "y"])[0]["existed"], true);
    assert_eq!(results(&cluster, "delete", &["a\nb"])[0]["existed"], true);

    let members = results(&cluster, "member list", &[]);
    let roles = |role: &str| members.iter().filter(|member| member["role"] == role).count();
    assert_eq!((roles("leader"), roles("voter")), (1, 2));
    assert!(members.iter().all(|member| member["matched_index"].is_u64() && member["reachable"] == true));
    let nodes: Vec<Value> =
        results(&cluster, "snapshot", &[]).iter().map(|answer| answer["node"].clone()).collect();
    assert_eq!(nodes, [1, 2, 3]);
    let to = (started.leader % 3 + 1).to_string();
    assert_eq!(results(&cluster, "transfer-leader", &["--to", &to]), [json!({ "from": started.leader })]);
    assert_eq!(results(&cluster, "import", &[cluster.file("in", b"k v\n").to_str().unwrap()])[0]["keys"], 1);

    let status = stdout_of(&cluster.client("status", &["--json"]));
    let status: Vec<Value> = serde_json::from_str(&status).unwrap();
    assert_eq!(status.iter().map(|node| node["status"]["id"].clone()).collect::<Vec<_>>(), [1, 2, 3]);

    let backup = cluster.file("backup", b"");
    let taken = &results(&cluster, "backup", &[backup.to_str().unwrap()])[0];
    assert_eq!((&taken["cluster"], &taken["file"]), (&json!("raft-kv"), &json!(backup)));
}

#[test]
fn health_is_an_exit_code_and_a_node_that_waits_for_others_is_alive_but_not_ready() {
    let (mut cluster, started) = Cluster::start(&[]);
    eventually("all nodes to be ready", || cluster.client("health", &[]).status.success().then_some(()));
    let others: Vec<usize> = (1..=3).filter(|id| *id != started.leader).collect();
    cluster.kill_at_once(&others);
    let left = cluster.address(started.leader).to_owned();
    assert_refused(&cluster.client("health", &["--live"]), 1, &["not healthy: 2 of 3 endpoints"]);
    let not_ready = || {
        let output = cluster.client_of(&left, "health", &[]);
        (output.status.code() == Some(1)).then_some(output)
    };
    let output = eventually("the last node to notice", not_ready);
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(said.starts_with(&format!("{left} is not ready: ")), "{said}");
    assert_eq!(stdout_of(&cluster.client_of(&left, "health", &["--live"])), format!("{left} is running\n"));
}
