//! Ranges that are longer than one piece, and pages.

use std::time::Duration;

use futures::TryStreamExt;
use raft_meta::api::{Error, RangeRequest};
use raft_meta::server::Answer;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::client::Client;
use crate::members::Members;
use crate::plain::{Form, list, number, revision};

const KEYS: usize = 60;

/// Keys and values of 10 KB each, so that also an answer without values has several pieces.
fn key(number: usize) -> String {
    format!("{number:02}{}", "k".repeat(10_000))
}

async fn filled(seed: u64) -> (Members, Client) {
    let members = Members::start(seed).await;
    let client = members.client(members.cluster.leader().await);
    for first in (0..KEYS).step_by(20) {
        let put = |number| json!({"request_put": {"key": key(number), "value": "v".repeat(10_000 + number)}});
        client.ok("kv/txn", json!({"success": (first..first + 20).map(put).collect::<Vec<_>>()})).await;
    }
    (members, client)
}

fn all(mut options: Value) -> Value {
    (options["key"], options["range_end"]) = ("\0".into(), "\0".into());
    options
}

#[tokio::test(start_paused = true)]
async fn a_streamed_range_has_one_revision_and_its_header_with_the_last_keys() {
    const PATH: &str = "/etcdserverpb.KV/RangeStream";
    let (_members, client) = filled(9).await;
    let requests = [
        json!({}),
        json!({"limit": 30}),
        json!({"keys_only": true}),
        json!({"revision": 3}),
        json!({"count_only": true}),
    ];
    let mut most_parts = 0;
    for request in
        requests.map(all).into_iter().chain([json!({"key": key(1)}), json!({"key": "x", "range_end": "y"})])
    {
        let mut whole = client.ok("kv/range", request.clone()).await;
        let (mut stream, mut parts) = (client.open(PATH), Vec::<Value>::new());
        stream.send(request.clone());
        stream.close();
        while parts.last().is_none_or(|part| part["header"].is_null()) {
            parts.push(stream.next().await.unwrap()["range_response"].take());
            client.put(&key(KEYS - 1), &parts.len().to_string()).await;
        }
        // A simulated call that has ended without an error looks like a closed connection.
        assert_eq!(stream.next().await.unwrap_err().code, tonic::Code::Unknown);
        assert!(parts.len() == 1 || parts.iter().all(|part| !list(&part["kvs"]).is_empty()));
        most_parts = most_parts.max(parts.len());
        let kvs: Vec<_> = parts.iter().flat_map(|part| list(&part["kvs"])).cloned().collect();
        let mut last = parts.pop().unwrap();
        assert!(parts.iter().all(|part| part.as_object().unwrap().len() == 1));
        assert!(kvs == list(&whole["kvs"]));
        (last["kvs"], whole["kvs"]) = (Value::Null, Value::Null);
        assert_eq!(last, whole);
    }
    assert!(most_parts >= 4, "{most_parts}");
    for options in
        [json!({"sort_order": "DESCEND"}), json!({"sort_target": "MOD"}), json!({"min_mod_revision": 2})]
    {
        assert_eq!(client.ask(PATH, all(options)).await.unwrap_err().code, tonic::Code::Unimplemented);
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_in_pieces_is_the_one_that_a_transaction_gives_as_a_whole() {
    let (_members, client) = filled(1).await;
    client.ok("kv/deleterange", json!({"key": key(40)})).await;
    for (form, options) in [
        (Form::Grpc, json!({})),
        (Form::Grpc, json!({"keys_only": true, "limit": 55, "revision": 4})),
        (Form::Json, json!({"limit": 30, "min_mod_revision": 3})),
    ] {
        let mut pieces = Client { form, ..client.clone() }.ok("kv/range", all(options.clone())).await;
        let whole = client.ok("kv/txn", json!({"success": [{"request_range": all(options)}]})).await;
        pieces["header"] = json!({"revision": 5});
        assert!(list(&pieces["kvs"]).len() >= 30 && pieces == whole["responses"][0]["response_range"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_gets_its_revision_or_an_error() {
    let (members, client) = filled(2).await;
    let id = members.cluster.leader().await;
    let begin = async || {
        let request = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        members.ask(id, async |server| server.list(request).await.unwrap()).await
    };
    // How many bytes the answer has promised after its first piece, and the lengths of the others.
    let finish = async |answer: Box<dyn Answer>| {
        let mut first = Vec::new();
        answer.put_protobuf(&mut first);
        let (left, pieces) =
            (answer.protobuf_bytes() as usize - first.len(), answer.more_protobuf().unwrap());
        let lengths = members.ask(id, |_| pieces.map_ok(|piece| piece.len()).try_collect::<Vec<_>>());
        lengths.await.map(|lengths| (left, lengths))
    };
    let compact = async |revision: i64| {
        client.ok("kv/compaction", json!({"revision": revision, "physical": true})).await
    };
    let too_long = Duration::from_secs(70);
    for (changed, pause) in [(key(31), Duration::ZERO), (format!("{}-new", key(50)), too_long)] {
        let reading = begin().await;
        compact(client.put(&changed, "").await).await;
        sleep(pause).await;
        let (left, pieces) = finish(reading).await.unwrap();
        assert!(
            pieces.iter().sum::<usize>() == left && pieces.iter().all(|bytes| *bytes < 300_000),
            "{pieces:?}"
        );
    }

    let reading = begin().await;
    compact(client.put(&key(30), "changed").await).await;
    sleep(too_long).await;
    assert_eq!(finish(reading).await.unwrap_err().message, Error::COMPACTED.message);
}

#[tokio::test(start_paused = true)]
async fn each_page_counts_the_keys_that_its_revision_has_left() {
    let members = Members::start(3).await;
    let client = members.client(1);
    let puts: Vec<_> = (10..50).map(|key| json!({"request_put": {"key": key.to_string()}})).collect();
    let at = revision(&client.ok("kv/txn", json!({"success": puts})).await);
    let (mut from, mut counts) = ("\0".to_owned(), Vec::new());
    loop {
        let page =
            client.ok("kv/range", json!({"key": from, "range_end": "\0", "limit": 15, "revision": at})).await;
        counts.push((number(&page["count"]), list(&page["kvs"]).len()));
        if page["more"].is_null() {
            break;
        }
        from = format!("{}\0", list(&page["kvs"])[14]["key"].as_str().unwrap());
        client.put(&format!("9{from}"), "").await;
        let now = client.ok("kv/range", json!({"key": from, "range_end": "\0", "limit": 1})).await;
        assert_eq!(number(&now["count"]), 40 - 14 * counts.len() as i64);
    }
    assert_eq!(counts, [(40, 15), (25, 15), (10, 10)]);
}

#[tokio::test(start_paused = true)]
async fn pages_from_each_member_in_turn_count_correctly_although_keys_have_changed_since() {
    let members = Members::start(3).await;
    let client = members.client(1);
    let puts: Vec<_> = (10..70).map(|key| json!({"request_put": {"key": key.to_string()}})).collect();
    let at = revision(&client.ok("kv/txn", json!({"success": puts})).await);
    client.ok("kv/deleterange", json!({"key": "30", "range_end": "40"})).await;
    for key in ["33", "45", "455", "8"] {
        client.put(key, "later").await;
    }
    for page_number in 0..15 {
        let from = (10 + 4 * page_number).to_string();
        let request = json!({"key": from, "range_end": "9", "limit": 4, "revision": at});
        let page = members.client(1 + page_number % 3).ok("kv/range", request).await;
        assert_eq!(number(&page["count"]) as u64, 60 - 4 * page_number, "from {from}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_list_and_a_lock_do_not_wait_behind_scans() {
    let (members, client) = filled(30).await;
    client.put("small/a", "").await;
    sleep(Duration::from_secs(10)).await;
    members.cluster.machine(members.cluster.leader().await).disk().slow_down_reads(Duration::from_millis(5));
    let finished_scans = std::cell::Cell::new(0);
    let scan = async || {
        client.ok("kv/range", all(json!({"sort_order": 2, "sort_target": 4, "limit": 1}))).await;
        finished_scans.set(finished_scans.get() + 1);
    };
    let small = async {
        sleep(Duration::from_millis(100)).await;
        let prefix = json!({"key": "small/", "range_end": "small0"});
        assert_eq!(list(&client.ok("kv/range", prefix.clone()).await["kvs"]).len(), 1);
        let lock = json!({"success": [{"request_put": {"key": "small/b"}}, {"request_range": prefix}]});
        client.ok("kv/txn", lock).await;
        finished_scans.get()
    };
    let (_, finished_before) = tokio::join!(futures::future::join_all((0..36).map(|_| scan())), small);
    assert!(finished_before <= 12, "they waited for {finished_before} scans");
}
