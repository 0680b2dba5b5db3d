//! Deletions, leases, lists and snapshots on a disk that is nearly full.

use std::time::Duration;

use futures::future::{join, join_all};
use futures::{StreamExt, TryStreamExt};
use openraft_node::{Consistency, Node};
use raft_meta::api::{Empty, Error, RangeRequest};
use raft_meta::server::{Answer, Server};
use raft_meta::store::Store;
use serde_json::{Value, json};
use tokio::time::sleep;
use tonic::Code;

use crate::client::Client;
use crate::members::{IDS, Members};
use crate::plain::{number, revision};

const KEYS: usize = 80;
const KEY_BYTES: usize = 20_000;

/// Long keys make a deletion costly with few rows.
fn key(number: usize) -> String {
    format!("k{number:02}{}", "k".repeat(KEY_BYTES))
}

/// Returns the revision.
async fn put_keys(client: &Client, lease: i64) -> i64 {
    let put = |number| json!({"request_put": {"key": key(number), "lease": lease}});
    let mut last = 0;
    for first in (0..KEYS).step_by(20) {
        let puts: Vec<_> = (first..first + 20).map(put).collect();
        last = revision(&client.ok("kv/txn", json!({"success": puts})).await);
    }
    last
}

async fn filled(seed: u64) -> (Members, Client) {
    let members = Members::start(seed).await;
    members.raise().await;
    let client = members.client(members.roles().await[1]);
    put_keys(&client, 0).await;
    (members, client)
}

/// Leaves each disk this many times what a checkpoint needs. With 1, nothing is left for deletions.
async fn leave_free(members: &Members, checkpoints: u64) {
    for id in IDS {
        let disk = members.cluster.look(id, |node| node.status().disk).unwrap().unwrap();
        members.cluster.machine(id).disk().tell_room(Some(checkpoints * disk.needed_bytes));
    }
    sleep(Duration::from_secs(10)).await;
}

fn range(first: usize, end: usize) -> Value {
    json!({"key": format!("k{first:02}"), "range_end": format!("k{end:02}")})
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_does_not_fit_is_refused_with_advice_and_its_parts_pass() {
    let (members, client) = filled(1).await;
    leave_free(&members, 1).await;
    let nested =
        json!({"success": [{"request_txn": {"success": [{"request_delete_range": range(0, KEYS)}]}}]});
    for (path, request) in [("kv/deleterange", range(0, KEYS)), ("kv/txn", nested)] {
        let Error { code, message, .. } = client.ask(path, request).await.unwrap_err();
        assert_eq!(code, Code::FailedPrecondition, "{message}");
        assert!(message.contains("split it into") && message.contains("compact"), "{message}");
    }
    for first in (0..KEYS).step_by(20) {
        // Keys that several ranges share count once.
        let part = vec![json!({"request_delete_range": range(first, first + 20)}); 4];
        let deleted = client.ok("kv/txn", json!({"success": part})).await;
        assert_eq!(number(&deleted["responses"][0]["response_delete_range"]["deleted"]), 20);
        client.ok("kv/compaction", json!({"revision": revision(&deleted), "physical": true})).await;
    }
    assert!(members.head(IDS[0]).await.alarms.is_empty());
    members.check_hashes();
}

#[tokio::test(start_paused = true)]
async fn a_refused_deletion_does_not_affect_concurrent_ones() {
    let (members, client) = filled(2).await;
    leave_free(&members, 1).await;
    let singles =
        join_all((0..20).map(|nth| client.ask("kv/deleterange", json!({"key": format!("a{nth}")}))));
    let (singles, wide) = join(singles, client.ask("kv/deleterange", range(0, KEYS))).await;
    assert!(singles.iter().all(Result::is_ok) && wide.is_err(), "{singles:?}, {wide:?}");
}

#[tokio::test(start_paused = true)]
async fn every_member_reserves_space_for_leased_keys_until_their_lease_ends() {
    let (members, client) = filled(3).await;
    client.ok("lease/grant", json!({"ID": 1, "TTL": 600})).await;
    let leased = put_keys(&client, 1).await;
    client.ok("kv/compaction", json!({"revision": leased, "physical": true})).await;
    let spare =
        || IDS.map(|id| members.cluster.look(id, |node| node.raft_node().spare_bytes()).unwrap().unwrap());
    leave_free(&members, 8).await;
    let with_lease = spare();
    leave_free(&members, 1).await;
    client.ok("lease/revoke", json!({"ID": 1})).await;
    leave_free(&members, 8).await;
    for (before, after) in with_lease.into_iter().zip(spare()) {
        assert!(after > before + (KEYS * KEY_BYTES) as u64, "{before}, {after}");
    }
}

async fn begin_list(members: &Members, id: u64) -> Box<dyn Answer> {
    let request = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
    members.ask(id, async |server| server.list(request).await.unwrap()).await
}

#[tokio::test(start_paused = true)]
async fn a_list_and_a_snapshot_that_endanger_the_disk_fail_with_the_reason() {
    let (members, client) = filled(4).await;
    let id = members.cluster.leader().await;
    let rest_of_list = begin_list(&members, id).await.more_protobuf().unwrap();
    let snapshot = members.ask(id, async |server| server.snapshot(Empty {}).await.unwrap()).await;
    let changed = client.put(&key(KEYS - 1), "changed").await;
    client.ok("kv/compaction", json!({"revision": changed, "physical": true})).await;
    leave_free(&members, 2).await;
    for pieces in [rest_of_list, snapshot.map_ok(|piece| piece.blob).boxed()] {
        let error = members.ask(id, |_| pieces.try_collect::<Vec<_>>()).await.map(drop).unwrap_err();
        assert!(error.message.contains("the disk is nearly full"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_starts_while_other_readers_hold_all_views() {
    let members = Members::start(5).await;
    members.raise().await;
    members.client(1).put("a", "1").await;
    let hold_all = async |node: Node<Store>| {
        let mut views = Vec::new();
        while let Ok(view) = node.hold_view(Consistency::Stale, Duration::from_secs(600), None).await {
            views.push(view);
        }
        views
    };
    let _views = members.cluster.on(1, hold_all).await.unwrap();
    let save = async |server: Server| server.snapshot(Empty {}).await?.try_collect::<Vec<_>>().await;
    assert!(!members.ask(1, save).await.unwrap().is_empty());
}
