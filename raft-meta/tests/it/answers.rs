//! The limit on answers that are built in memory.

use raft_meta::api::Error;
use raft_meta::server::Settings;
use serde_json::{Value, json};
use tonic::Code;

use crate::client::Client;
use crate::members::Members;
use crate::plain::{list, number, revision};

const LIMIT: u64 = 20_000;

/// Thirty keys with a lease, of which ten are about as much as the limit. No watcher finds their events in memory.
async fn filled(seed: u64) -> (Members, Client) {
    let members =
        Members::start_limited(seed, Settings { ring_bytes: 0, ..Settings::default() }, |_| {}, LIMIT).await;
    let client = members.client(members.roles().await[1]);
    client.ok("lease/grant", json!({"ID": 1, "TTL": 600})).await;
    let put = |number| json!({"request_put": {"key": format!("{number}{}", "k".repeat(1_000)), "value": "v".repeat(900), "lease": 1}});
    client.ok("kv/txn", json!({"success": (10..40).map(put).collect::<Vec<_>>()})).await;
    (members, client)
}

fn all(mut options: Value) -> Value {
    (options["key"], options["range_end"]) = ("\0".into(), "\0".into());
    options
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_is_too_large_is_refused_in_words_before_anything_is_written() {
    let (members, client) = filled(1).await;
    let (range, put) = (json!({"request_range": all(json!({}))}), json!({"request_put": {"key": "new"}}));
    for (path, request) in [
        ("kv/range", all(json!({"sort_order": "DESCEND"}))),
        ("kv/txn", json!({"success": [range]})),
        ("kv/txn", json!({"success": [put, range]})),
        ("kv/deleterange", all(json!({"prev_kv": true}))),
        ("lease/timetolive", json!({"ID": 1, "keys": true})),
    ] {
        let refusal = client.ask(path, request).await.unwrap_err();
        assert!(
            refusal.code == Code::FailedPrecondition && refusal.message.contains("--max-answer-bytes"),
            "{path}: {refusal}"
        );
    }
    let whole = client.ok("kv/range", all(json!({}))).await;
    assert_eq!((revision(&whole), list(&whole["kvs"]).len()), (2, 30));
    let last = client.ok("kv/range", all(json!({"sort_order": "DESCEND", "limit": 7}))).await;
    assert_eq!(
        (list(&last["kvs"]).len(), &last["kvs"][0], number(&last["count"])),
        (7, &whole["kvs"][29], 30)
    );
    client.ok("kv/txn", json!({"success": [put], "failure": [range]})).await;
    members.check_hashes();
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_outgrows_the_limit_after_its_check_changes_no_effect_of_its_write() {
    let (members, client) = filled(2).await;
    let put = json!({"request_put": {"key": "large", "value": "v".repeat(3 * LIMIT as usize)}});
    let (read, later) =
        (json!({"request_range": {"key": "large"}}), json!({"request_put": {"key": "later", "value": "1"}}));
    assert_eq!(client.ask("kv/txn", json!({"success": [put, read, later]})).await, Err(Error::TIMED_OUT));
    for id in 1..=3 {
        assert_eq!(members.client(id).get("later").await, "1");
    }
    members.check_hashes();
}

#[tokio::test(start_paused = true)]
async fn a_watcher_of_a_revision_that_is_too_large_must_list_again() {
    let (_members, client) = filled(3).await;
    let mut stream = client.watch(all(json!({}))).await;
    let written = client.put("large", &"v".repeat(600_000)).await;
    let ended = stream.next().await.unwrap();
    assert_eq!((&ended["canceled"], number(&ended["compact_revision"])), (&json!(true), written + 1));
}
