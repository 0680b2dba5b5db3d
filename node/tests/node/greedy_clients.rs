//! A client that reads or sends at its own pace does not hurt the others.

use std::sync::Arc;

use bytes::Bytes;
use openraft_node::Node;
use openraft_node::axum::Router;
use openraft_node::axum::extract::Request;
use openraft_node::axum::routing::get;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::grpc_clients::{GO_AWAY, Http2Client, PING};
use crate::shared::{Words, end};

/// More than the socket buffers take.
const RESPONSE_BYTES: usize = 24 << 20;

/// The content of a response, which holds on to its counter while it is in memory.
struct Counted {
    content: Vec<u8>,
    _counter: Arc<()>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

/// Requests the large response, and reads only its first byte.
async fn begin_download(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET /large HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_u8().await.unwrap();
    stream
}

async fn remaining_bytes(mut stream: TcpStream) -> usize {
    let mut received = Vec::new();
    // A response that was dropped may end with an error.
    let _ = stream.read_to_end(&mut received).await;
    received.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_responses_of_stalled_readers_are_dropped_until_the_rest_fit() {
    let dir = tempfile::tempdir().unwrap();
    let counter = Arc::new(());
    let of_route = Arc::downgrade(&counter);
    let large = async move || {
        Bytes::from_owner(Counted { content: vec![0; RESPONSE_BYTES], _counter: of_route.upgrade().unwrap() })
    };
    // An eighth of the limit is for responses, so one fits.
    let builder = Node::<Words>::builder(1, dir.path()).cluster(addresses(1)).memory_limit(256 << 20);
    let node = builder.routes(|_| Router::new().route("/large", get(large))).start().await.unwrap();
    let mut readers = Vec::new();
    for _ in 0..3 {
        readers.push(begin_download(node.address()).await);
    }
    until(|| Arc::strong_count(&counter) == 2).await;

    let mut complete_count = 0;
    for reader in readers {
        if remaining_bytes(reader).await > RESPONSE_BYTES {
            complete_count += 1;
        }
    }
    assert_eq!(complete_count, 1);
    end([node]).await;
}

#[tokio::test]
async fn a_burst_of_small_messages_that_nobody_reads_does_not_end_the_connection() {
    let dir = tempfile::tempdir().unwrap();
    let deaf = async |request: Request| {
        std::future::pending::<()>().await;
        drop(request);
    };
    let builder = Node::<Words>::builder(1, dir.path()).cluster(addresses(1));
    let node = builder.routes(move |_| Router::new().route("/deaf", get(deaf))).start().await.unwrap();
    let mut client = Http2Client::connect(node.address()).await;
    client.accept_settings().await;
    client.open_stream(1, "/deaf", node.address()).await;
    client.send_messages(1, &[0; 7], 50_000).await;
    client.send(PING, 0, 0, &[0; 8]).await;
    loop {
        match client.receive().await.kind {
            PING => break,
            kind => assert_ne!(kind, GO_AWAY),
        }
    }
    drop(client);
    end([node]).await;
}
