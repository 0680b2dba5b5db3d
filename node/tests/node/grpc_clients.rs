//! Clients that connect as gRPC's libraries do, played frame by frame.

use std::time::Duration;

use openraft_node::{Node, StartError};
use openraft_test_support::ports::addresses;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::shared::{Words, end};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GO_AWAY: u8 = 7;
const ACKNOWLEDGED: u8 = 1;
const END_HEADERS: u8 = 4;
const END_STREAM_AND_HEADERS: u8 = 5;
/// `:status: 200` in HPACK's static table.
const STATUS_OK: u8 = 0x88;

pub(crate) struct Frame {
    pub(crate) kind: u8,
    payload: Vec<u8>,
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u8::try_from(payload.len()).unwrap();
    [&[0, 0, length, kind, flags, 0, 0, 0, stream], payload].concat()
}

fn headers(path: &str, authority: &str) -> Vec<u8> {
    // In HPACK's static table, 2 is GET, 6 is the scheme http, 4 is the path and 1 is the authority.
    let mut headers = vec![0x82, 0x86];
    for (name, value) in [(4, path), (1, authority)] {
        headers.extend([name, u8::try_from(value.len()).unwrap()]);
        headers.extend(value.bytes());
    }
    headers
}

pub(crate) struct Http2Client(TcpStream);

impl Http2Client {
    pub(crate) async fn connect(address: &str) -> Self {
        let mut client = Self(TcpStream::connect(address).await.unwrap());
        client.0.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        client.send(SETTINGS, 0, 0, &[]).await;
        client
    }

    pub(crate) async fn send(&mut self, kind: u8, flags: u8, stream: u8, payload: &[u8]) {
        self.0.write_all(&frame(kind, flags, stream, payload)).await.unwrap();
    }

    /// Waits for the server's settings, after which its windows apply.
    pub(crate) async fn accept_settings(&mut self) {
        assert_eq!(self.receive().await.kind, SETTINGS);
        self.send(SETTINGS, ACKNOWLEDGED, 0, &[]).await;
    }

    pub(crate) async fn open_stream(&mut self, stream: u8, path: &str, authority: &str) {
        self.send(HEADERS, END_HEADERS, stream, &headers(path, authority)).await;
    }

    /// Sends `message` `count` times, each in its own frame, as gRPC for Go does.
    pub(crate) async fn send_messages(&mut self, stream: u8, message: &[u8], count: usize) {
        self.0.write_all(&frame(DATA, 0, stream, message).repeat(count)).await.unwrap();
    }

    pub(crate) async fn receive(&mut self) -> Frame {
        let mut head = [0; 9];
        self.0.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        self.0.read_exact(&mut payload).await.unwrap();
        Frame { kind: head[3], payload }
    }

    /// Requests the liveness probe, and asserts that it succeeds.
    async fn probe(&mut self, stream: u8, authority: &str) {
        self.send(HEADERS, END_STREAM_AND_HEADERS, stream, &headers("/node/v1/health", authority)).await;
        loop {
            let frame = self.receive().await;
            assert_ne!(frame.kind, RESET, "the request was reset");
            if frame.kind == HEADERS {
                assert_eq!(frame.payload[0], STATUS_OK);
                return;
            }
        }
    }
}

#[tokio::test]
async fn a_client_whose_authority_is_a_list_of_addresses_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Words>::builder(1, dir.path()).cluster(addresses(1)).start().await.unwrap();
    let mut client = Http2Client::connect(node.address()).await;
    for stream in [1, 3] {
        client.probe(stream, "10.0.0.1:7001,10.0.0.2:7001").await;
    }
    drop(client);
    end([node]).await;
}

#[tokio::test]
async fn a_client_whose_preface_arrives_in_two_packets_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Words>::builder(1, dir.path()).cluster(addresses(1)).start().await.unwrap();
    let mut client = Http2Client(TcpStream::connect(node.address()).await.unwrap());
    client.0.write_all(b"PRI * HTTP/2.0\r\n").await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    client.0.write_all(b"\r\nSM\r\n\r\n").await.unwrap();
    client.send(SETTINGS, 0, 0, &[]).await;
    client.probe(1, node.address()).await;
    drop(client);
    end([node]).await;
}

#[tokio::test]
async fn the_client_address_greets_grpc_clients_only_once_the_node_has_caught_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = addresses(3);
    let (_, for_clients) = cluster.pop().unwrap();
    let builder =
        |id: u64| Node::<Words>::builder(id, dir.path().join(id.to_string())).cluster(cluster.clone());
    let first = builder(1).listen_clients(&for_clients).hold_back_grpc().start().await.unwrap();

    // Without its peer, the node cannot catch up.
    let mut waiting = Http2Client::connect(&for_clients).await;
    Http2Client::connect(&for_clients).await.probe(1, &for_clients).await;
    assert_eq!(Http2Client::connect(first.address()).await.receive().await.kind, SETTINGS);
    let early = tokio::time::timeout(Duration::from_millis(200), waiting.receive()).await;
    assert!(early.is_err(), "the client was greeted");

    let second = builder(2).start().await.unwrap();
    assert_eq!(waiting.receive().await.kind, SETTINGS);
    waiting.probe(1, &for_clients).await;
    drop(waiting);

    // A node that has served keeps taking clients when it is cut off.
    end([second]).await;
    assert_eq!(Http2Client::connect(&for_clients).await.receive().await.kind, SETTINGS);
    end([first]).await;
}

#[tokio::test]
async fn holding_back_grpc_needs_a_client_address() {
    let dir = tempfile::tempdir().unwrap();
    let started = Node::<Words>::builder(1, dir.path()).cluster(addresses(1)).hold_back_grpc().start().await;
    assert!(matches!(started, Err(StartError::Incomplete(reason)) if reason.contains("listen_clients")));
}
