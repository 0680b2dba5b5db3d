//! What limits the memory of a real member.

use openraft_test_support::http::request;
use raft_meta::api::Error;
use serde_json::json;

use crate::plain::Form;
use crate::processes::{Processes, RAFT_META};

#[tokio::test]
async fn the_limit_sizes_the_node_and_the_responses_and_parts_are_counted_before_decoding() {
    let processes = Processes::start(RAFT_META, 1, &["--memory-limit=67108864"]);
    let ([clients, peers], client) = (&processes.addresses[0], processes.client(0, Form::Grpc));
    let status = request(peers, "GET", "/node/v1/status", b"").unwrap();
    let status = String::from_utf8_lossy(&status.body).replace(' ', "");
    assert!(status.contains(&format!("\"memory_budget_bytes\":{}", 32 << 20)), "{status}");

    client.put("a", &"v".repeat(100_000)).await;
    let reads = vec![json!({"request_range": {"key": "a"}}); 100];
    let refusal = client.ask("kv/txn", json!({"success": reads})).await.unwrap_err();
    assert!(refusal.message.contains(&format!("more than {} bytes", 8 << 20)), "{refusal}");

    // The text has no end, so the decoder would call it malformed.
    let wide = format!("{{\"compare\":[{}", "{},".repeat(100_000));
    let refusal = request(clients, "POST", "/v3/kv/txn", wide.as_bytes()).unwrap();
    assert!(String::from_utf8_lossy(&refusal.body).contains(&*Error::TOO_MANY_OPERATIONS.message));
}
