//! The files and answers of etcd 3.6.14 and 3.7.1. The archive's README says what the files have.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use openraft_test_support::http::request;
use raft_meta::api::Error;
use serde_json::{Value, json};

use crate::members::Members;
use crate::plain::{Form, list, number, revision};
use crate::processes::{Processes, RAFT_META};

async fn check_content(processes: &Processes, release: &str) {
    let recorded = std::fs::read(processes.nodes.dir().join(release).join("keys.json")).unwrap();
    let recorded: Value = serde_json::from_slice(&recorded).unwrap();
    let root = processes.client(0, Form::Grpc).logged_in_with("root", "secret").await;
    let found = root.ok("kv/range", json!({"key": "\0", "range_end": "\0"})).await;
    assert_eq!(revision(&found), revision(&recorded));
    assert_eq!(list(&found["kvs"]).len(), list(&recorded["kvs"]).len());
    for (found, recorded) in list(&found["kvs"]).iter().zip(list(&recorded["kvs"])) {
        for field in ["key", "value"] {
            assert_eq!(STANDARD.encode(found[field].as_str().unwrap()), recorded[field]);
        }
        for field in ["create_revision", "mod_revision", "version", "lease"] {
            assert_eq!(number(&found[field]), number(&recorded[field]), "{field} of {found}");
        }
    }
    assert_eq!(root.ask("kv/range", json!({"key": "key1", "revision": 9})).await, Err(Error::COMPACTED));
    assert_eq!(list(&root.ok("lease/leases", json!({})).await["leases"]).len(), 1);
    let alice = root.logged_in("alice").await;
    assert!(alice.get("key1").await.is_string());
    assert_eq!(alice.ask("kv/put", json!({"key": "key1"})).await, Err(Error::PERMISSION_DENIED));
}

#[tokio::test]
async fn their_snapshots_are_imported_and_their_restores_are_taken_over() {
    let mut running = Vec::new();
    for release in ["3.6", "3.7"] {
        for is_imported in [true, false] {
            let mut processes = Processes::new(RAFT_META, 1);
            processes.unpack("etcd-3.6.14-and-3.7.1.tar.gz");
            let data = format!("{release}/{}", if is_imported { "new" } else { "alone" });
            if is_imported {
                let address = &processes.addresses[0][1];
                processes
                    .ok(&format!("import {release}/snapshot.db --data {data} --id 1 --address {address}"));
            }
            processes.launch(0, &["--data-dir", &data]);
            running.push((processes, release));
        }
    }
    for (processes, release) in running {
        processes.wait_for(0);
        check_content(&processes, release).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_reports_its_first_faulty_operation_once_the_version_is_raised() {
    let members = Members::start(1).await;
    let client = members.client(1);
    let future_read = json!({"request_range": {"key": "a", "revision": 99}});
    let unknown_lease = json!({"request_put": {"key": "a", "lease": 99}});
    let read_first = json!({"success": [{"request_txn": {"success": [future_read]}}, unknown_lease]});
    let put_first = json!({"success": [unknown_lease, future_read]});
    assert_eq!(client.ask("kv/txn", read_first.clone()).await, Err(Error::LEASE_NOT_FOUND));
    members.raise().await;
    assert_eq!(client.ask("kv/txn", read_first).await, Err(Error::FUTURE_REVISION));
    assert_eq!(client.ask("kv/txn", put_first).await, Err(Error::LEASE_NOT_FOUND));
}

#[tokio::test]
async fn snapshots_accounts_and_failed_streams_are_answered_as_in_3_6() {
    let processes = Processes::start(RAFT_META, 1, &["--bcrypt-cost=4"]);
    let client = processes.client(0, Form::Json);
    assert_eq!(client.ok("maintenance/snapshot", json!({})).await["version"], "3.6.0");
    client.ok("auth/user/add", json!({"name": "root", "password": "root"})).await;
    client.ok("auth/role/add", json!({"name": "root"})).await;
    client.ok("auth/user/grant", json!({"user": "root", "role": "root"})).await;
    client.ok("auth/enable", json!({})).await;
    let root = client.logged_in("root").await;
    assert_eq!(number(&root.ok("auth/status", json!({})).await["authRevision"]), 4);
    let role = root.ok("auth/role/get", json!({"role": "root"})).await;
    assert_eq!(role["perm"], json!([{"permType": "READWRITE", "range_end": "\0"}]));
    let refused =
        request(&processes.addresses[0][0], "POST", "/v3/lease/keepalive", br#"{"ID": 1}"#).unwrap();
    assert_eq!((refused.status, &refused.json()["error"]["code"]), (400, &json!(3)));
    root.ok("auth/disable", json!({})).await;
    assert_eq!(number(&client.ok("auth/status", json!({})).await["authRevision"]), 5);
}
