//! `raft-meta usage`.

use serde_json::{Value, json};

use crate::plain::Form;
use crate::processes::{Processes, RAFT_META};

#[tokio::test]
async fn usage_shows_etcd_keys_by_prefix_with_old_versions_apart() {
    let processes = Processes::start(RAFT_META, 1, &[]);
    let client = processes.client(0, Form::Grpc);
    // These are more rows than one step of the scan reads.
    for batch in 0..25 {
        let puts: Vec<Value> = (0..100)
            .map(|pod| json!({"request_put": {"key": format!("/registry/pods/{batch}/{pod}"), "value": "x"}}))
            .collect();
        client.ok("kv/txn", json!({"success": puts})).await;
    }
    for holder in ["a", "b", "c"] {
        client.put("/registry/leases/scheduler", holder).await;
    }
    client.ok("kv/deleterange", json!({"key": "/registry/pods/0/0"})).await;

    let usage: Value = serde_json::from_str(&processes.ok("usage --json")).unwrap();
    for (table, prefix, rows) in [
        ("current versions", "/registry/pods/", 2_499),
        ("current versions", "/registry/leases/", 1),
        ("old versions", "/registry/pods/", 2),
        ("old versions", "/registry/leases/", 2),
    ] {
        assert_eq!(usage["tables"][table]["prefixes"][prefix]["rows"], rows, "{table} of {prefix}: {usage}");
    }
}
