//! Clients that fall silent or hang up cost no other client its answer.

use std::time::Duration;

use openraft_node::{Client, Node, WriteError};
use openraft_test_support::http::asynchronous::request;
use openraft_test_support::ports::addresses;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::shared::{Words, end};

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

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const GO_AWAY: u8 = 7;

/// What a client of HTTP/2 sends first.
fn preface() -> Vec<u8> {
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(SETTINGS, 0, 0, b"")[..]].concat()
}

/// Reads frames until the answer on this stream begins.
async fn answer_to(stream: u32, connection: &mut TcpStream) {
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        connection.read_exact(&mut payload).await.unwrap();
        assert_ne!(head[3], GO_AWAY, "{}", String::from_utf8_lossy(&payload));
        if head[3] == HEADERS && head[5..] == stream.to_be_bytes() {
            return;
        }
    }
}

/// A frame of HTTP/2.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test]
async fn requests_that_were_given_up_while_the_node_stalled_do_not_end_their_connection() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Words>::builder(1, dir.path()).cluster(addresses(1)).start().await.unwrap();
    // The flags end the headers and the stream. The payload is `GET http://node/node/v1/health`.
    let get = |stream| frame(HEADERS, 5, stream, b"\x82\x86\x01\x04node\x04\x0f/node/v1/health");
    let mut sent = preface();
    let last = 2_001;
    for stream in (1..last).step_by(2) {
        sent.extend([get(stream), frame(RESET, 0, stream, &8_u32.to_be_bytes())].concat());
    }
    sent.extend(get(last));
    // The node finds all of it at once, as after a stall.
    let mut connection = TcpStream::connect(node.address()).await.unwrap();
    connection.write_all(&sent).await.unwrap();
    answer_to(last, &mut connection).await;
    drop(connection);
    end([node]).await;
}

#[tokio::test]
async fn a_body_without_a_length_whose_stream_is_reset_is_not_written() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Words>::builder(1, dir.path()).cluster(addresses(1)).serve_clients();
    let node = node.start().await.unwrap();
    // The payload is `POST http://node/node/v1/app/write`. The flag ends the headers.
    let post = |stream| frame(HEADERS, 4, stream, b"\x83\x86\x01\x04node\x04\x12/node/v1/app/write");
    let mut connection = TcpStream::connect(node.address()).await.unwrap();
    connection.write_all(&preface()).await.unwrap();
    // The reasons are "no error" and "cancel".
    for (stream, reason) in [(1, 0_u32), (5, 8)] {
        let begun = [post(stream), frame(DATA, 0, stream, br#""cut""#)];
        let whole = [post(stream + 2), frame(DATA, 1, stream + 2, br#""whole""#)];
        connection.write_all(&[begun.concat(), whole.concat()].concat()).await.unwrap();
        // By this answer, the node is reading the first body.
        answer_to(stream + 2, &mut connection).await;
        connection.write_all(&frame(RESET, 0, stream, &reason.to_be_bytes())).await.unwrap();
    }
    connection.write_all(&[post(9), frame(DATA, 1, 9, br#""last""#)].concat()).await.unwrap();
    answer_to(9, &mut connection).await;
    assert_eq!(node.peek(|words| words.0.clone()), ["whole", "whole", "last"]);
    drop(connection);
    end([node]).await;
}
