//! Clients that fall silent or hang up cost no other client its answer.

use std::time::Duration;

use openraft_node::{Client, Node, WriteError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::http::request;
use crate::shared::{Words, addresses, end};

const LARGEST: usize = 512 << 10;

/// Begins a body of the largest size, sends most of it when the node waits for it, and falls silent.
async fn silent_upload(address: &str, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: node\r\nexpect: 100-continue\r\ncontent-length: {LARGEST}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).await.unwrap();
    // The node may have ended it already, to make room for another.
    let _ = stream.write_all(&vec![b' '; LARGEST - 1]).await;
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uploads_that_fall_silent_on_every_node_stop_no_write() {
    let (dir, list) = (tempfile::tempdir().unwrap(), addresses(3));
    let mut nodes = Vec::new();
    for (id, _) in &list {
        let node = Node::<Words>::builder(*id, dir.path().join(id.to_string())).cluster(list.clone());
        let node = node.serve_clients().config(|config| {
            (config.memory_budget_bytes, config.max_proposal_bytes) = (8 * LARGEST as u64, LARGEST as u64);
            (config.election_timeout_min_ms, config.election_timeout_max_ms) = (2_000, 3_000);
            config.write_timeout_ms = 60_000;
        });
        nodes.push(node.start().await.unwrap());
    }
    nodes[0].write("first".to_owned()).await.unwrap();
    let mut silent = Vec::new();
    for (_, address) in &list {
        for path in ["/node/v1/app/write", "/node/v1/app/read", "/node/v1/order"].repeat(4) {
            silent.push(silent_upload(address, path).await);
        }
    }
    for (_, address) in &list {
        let answer = request(address, "POST", "/node/v1/app/write", br#""small""#).await;
        assert_eq!(answer.status, 200, "{}", answer.json());
    }
    for (_, address) in &list {
        // A large one finds room as soon as the silent ones have fallen behind.
        let client = Client::<Words>::connect([address]).within(Duration::from_secs(60));
        while let Err(error) = client.write("l".repeat(LARGEST / 2)).await {
            assert!(matches!(error, WriteError::Overloaded { .. }), "{error}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    drop(silent);
    end(nodes).await;
}
