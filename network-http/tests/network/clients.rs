//! Clients on the same address: both versions of HTTP, limits, and a stop that lets them finish.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use openraft_network_http::{KNOWN_VERSION_HEADER, ServerLimits, TokenSet, WIRE_VERSION};
use openraft_test_support::wait::soon;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::fake::{self, LONG, TestNode, heartbeat, identity, limits, listener};

async fn over_http1(node: &TestNode, request: Request<Full<Bytes>>) -> (StatusCode, Bytes) {
    let tcp = TcpStream::connect(node.addr).await.unwrap();
    let (mut sender, connection) = http1::handshake(TokioIo::new(tcp)).await.unwrap();
    tokio::spawn(connection);
    let response = sender.send_request(request).await.unwrap();
    (response.status(), response.into_body().collect().await.unwrap().to_bytes())
}

async fn over_http2(node: &TestNode, request: Request<Full<Bytes>>) -> (StatusCode, Bytes) {
    let tcp = TcpStream::connect(node.addr).await.unwrap();
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(tcp)).await.unwrap();
    tokio::spawn(connection);
    let response = sender.send_request(request).await.unwrap();
    (response.status(), response.into_body().collect().await.unwrap().to_bytes())
}

fn request(node: &TestNode, method: &str, path: &str, body: &'static str) -> Request<Full<Bytes>> {
    let uri = format!("http://{}{path}", node.addr);
    Request::builder().method(method).uri(uri).body(Full::from(body)).unwrap()
}

#[tokio::test]
async fn peers_and_clients_of_both_http_versions_share_one_address() {
    let node = fake::node(2).await;
    soon(node.network().heartbeat(heartbeat(1), LONG)).await.unwrap();
    let hello = soon(over_http1(&node, request(&node, "GET", "/hello", ""))).await;
    assert_eq!(hello, (StatusCode::OK, Bytes::from("hello")));
    let echo = soon(over_http2(&node, request(&node, "POST", "/echo", "ping"))).await;
    assert_eq!(echo, (StatusCode::OK, Bytes::from("ping")));
    let nowhere = soon(over_http1(&node, request(&node, "GET", "/nowhere", ""))).await;
    assert_eq!(nowhere.0, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_requests_on_one_connection_get_their_own_answers_and_do_not_wait_for_a_slow_one() {
    let node = fake::node(2).await;
    let tcp = TcpStream::connect(node.addr).await.unwrap();
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(tcp)).await.unwrap();
    tokio::spawn(connection);
    let slow = tokio::spawn(sender.send_request(request(&node, "GET", "/slow", "")));
    soon(node.slow_came.notified()).await;
    let sizes = [0, 1, 255, 256, 1_023, 1_024, 16_000, 100_000];
    let echoes = (0..200_usize).map(|number| {
        let body = Bytes::from(vec![number as u8; sizes[number % sizes.len()]]);
        let mut request = request(&node, "POST", "/echo", "");
        *request.body_mut() = Full::from(body.clone());
        let answer = sender.send_request(request);
        async move { assert_eq!(answer.await.unwrap().into_body().collect().await.unwrap().to_bytes(), body) }
    });
    soon(join_all(echoes)).await;
    node.slow.notify_one();
    assert_eq!(soon(slow).await.unwrap().unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn clients_on_the_paths_of_peers_are_told_so() {
    let node = fake::node(2).await;
    let get = soon(over_http1(&node, request(&node, "GET", "/raft/control", ""))).await;
    assert_eq!(get.0, StatusCode::METHOD_NOT_ALLOWED);
    let unknown = soon(over_http1(&node, request(&node, "POST", "/raft/else", ""))).await;
    assert_eq!(unknown.0, StatusCode::NOT_FOUND);
    let form = soon(over_http1(&node, request(&node, "POST", "/raft/form", ""))).await;
    assert_eq!(form.0, StatusCode::BAD_REQUEST);
    let large: &'static str = Box::leak("x".repeat(1 << 20).into_boxed_str());
    let mut request = request(&node, "POST", "/raft/form", large);
    request.headers_mut().insert("x-raft-wire-version", WIRE_VERSION.into());
    let (status, words) = soon(over_http2(&node, request)).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(words.starts_with(b"the request cannot be read"), "{words:?}");
}

#[tokio::test]
async fn a_stop_lets_a_clients_request_finish_and_does_not_wait_for_peers() {
    let mut node = fake::node(2).await;
    let network = node.network();
    soon(network.heartbeat(heartbeat(1), LONG)).await.unwrap();
    let slow = tokio::spawn({
        let request = request(&node, "GET", "/slow", "");
        let tcp = TcpStream::connect(node.addr).await.unwrap();
        async move {
            let (mut sender, connection) = http1::handshake(TokioIo::new(tcp)).await.unwrap();
            tokio::spawn(connection);
            let response = sender.send_request(request).await.unwrap();
            response.into_body().collect().await.unwrap().to_bytes()
        }
    });
    soon(node.slow_came.notified()).await;
    node.begin_stop();
    // The shutdown has begun when the listener is closed. Peers are still served on their open connections.
    soon(async {
        while TcpStream::connect(node.addr).await.is_ok() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    soon(network.heartbeat(heartbeat(2), LONG)).await.unwrap();
    node.slow.notify_one();
    assert_eq!(soon(slow).await.unwrap(), "at last");
    soon(node.stopped()).await;
}

#[tokio::test]
async fn a_client_that_never_finishes_is_cut_off_after_the_drain() {
    let short = ServerLimits { drain_timeout: Duration::from_millis(20), ..limits() };
    let mut node = fake::start(listener().await, identity(2), true, short);
    let mut tcp = TcpStream::connect(node.addr).await.unwrap();
    tcp.write_all(b"GET /slow HTTP/1.1\r\nhost: test\r\n\r\n").await.unwrap();
    soon(node.slow_came.notified()).await;
    node.begin_stop();
    soon(node.stopped()).await;
    assert_eq!(soon(tcp.read(&mut [0; 8])).await.unwrap_or(0), 0);
}

#[tokio::test]
async fn a_connection_that_asks_for_nothing_is_closed() {
    let impatient = ServerLimits { header_timeout: Duration::from_millis(20), ..limits() };
    let node = fake::start(listener().await, identity(2), true, impatient);
    for beginning in ["", "PRI", "GET /hel"] {
        let mut tcp = TcpStream::connect(node.addr).await.unwrap();
        tcp.write_all(beginning.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        let _ = soon(tcp.read_to_end(&mut answer)).await;
        assert!(!String::from_utf8_lossy(&answer).contains("200 OK"), "after {beginning:?}");
    }
}

#[tokio::test]
async fn a_connection_over_the_limit_is_closed_and_there_is_room_again_afterwards() {
    let one = ServerLimits { max_connections: 1, ..limits() };
    let node = fake::start(listener().await, identity(2), true, one);
    let mut first = TcpStream::connect(node.addr).await.unwrap();
    first.write_all(b"GET /slow HTTP/1.1\r\nhost: test\r\n\r\n").await.unwrap();
    soon(node.slow_came.notified()).await;
    let mut second = TcpStream::connect(node.addr).await.unwrap();
    assert_eq!(soon(second.read(&mut [0; 8])).await.unwrap_or(0), 0);
    drop(first);
    soon(async {
        loop {
            let mut next = TcpStream::connect(node.addr).await.unwrap();
            let _ = next.write_all(b"GET /hello HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n").await;
            let mut answer = String::new();
            if next.read_to_string(&mut answer).await.is_ok() && answer.contains("200 OK") {
                break;
            }
        }
    })
    .await;
}

/// A connection that has asked once, and the answer.
async fn ask(node: &TestNode, request: &str) -> (TcpStream, String) {
    let mut tcp = TcpStream::connect(node.addr).await.unwrap();
    tcp.write_all(request.as_bytes()).await.unwrap();
    let mut answer = vec![0; 1024];
    let read = soon(tcp.read(&mut answer)).await.unwrap_or(0);
    answer.truncate(read);
    (tcp, String::from_utf8(answer).unwrap())
}

#[tokio::test]
async fn clients_that_hold_all_connections_they_can_get_leave_some_for_peers() {
    let eight = ServerLimits { max_connections: 8, ..limits() };
    let node = fake::start(listener().await, identity(2), true, eight);
    let hello = "GET /hello HTTP/1.1\r\nhost: test\r\n\r\n";
    let mut held = Vec::new();
    for _ in 0..6 {
        let (client, answer) = ask(&node, hello).await;
        assert!(answer.contains("200 OK"), "{answer}");
        held.push(client);
    }
    let put = "PUT /hello HTTP/1.1\r\nhost: test\r\ncontent-length: 5\r\n\r\nvalue";
    let (mut refused, answer) = ask(&node, put).await;
    assert!(answer.contains("503") && answer.contains("its limit of 8 connections"), "{answer}");
    assert_eq!(soon(refused.read(&mut [0; 8])).await.unwrap_or(0), 0, "it is closed after the answer");
    // Those who say nothing hold no place that a peer needs.
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(TcpStream::connect(node.addr).await.unwrap());
    }
    soon(node.network().heartbeat(heartbeat(1), LONG)).await.unwrap();
    let of_a_node = format!("GET /hello HTTP/1.1\r\nhost: test\r\n{KNOWN_VERSION_HEADER}: 5\r\n\r\n");
    let (_, answer) = ask(&node, &of_a_node).await;
    assert!(answer.contains("200 OK"), "{answer}");
}

#[tokio::test]
async fn on_a_node_with_tokens_only_their_holders_keep_a_place_and_only_nodes_one_for_peers() {
    let (of_nodes, of_clients) = ("the-token-of-all-the-nodes", "the-token-of-all-the-clients");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("{of_nodes}\n{of_clients} client")).unwrap();
    let node =
        fake::start(listener().await, identity(2), true, ServerLimits { max_connections: 8, ..limits() });
    assert!(node.cores.set_tokens(TokenSet::open(file.path()).unwrap()));
    let hello = |headers: &str| format!("GET /hello HTTP/1.1\r\nhost: test\r\n{headers}\r\n");
    let version = format!("{KNOWN_VERSION_HEADER}: 5\r\n");
    let with = |token: &str| format!("{version}authorization: Bearer {token}\r\n");

    for headers in [String::new(), version.clone(), with("the-token-of-another-cluster")] {
        let (mut stranger, answer) = ask(&node, &hello(&headers)).await;
        assert!(answer.contains("connection: close"), "{headers}: {answer}");
        soon(stranger.read_to_end(&mut Vec::new())).await.unwrap();
    }
    let mut held = Vec::new();
    for (token, status) in
        [(of_clients, "200 OK"); 6].into_iter().chain([(of_clients, "503"), (of_nodes, "200 OK")])
    {
        let (connection, answer) = ask(&node, &hello(&with(token))).await;
        assert!(answer.contains(status), "{token}: {answer}");
        assert_eq!(answer.contains("connection: close"), status == "503", "{token}: {answer}");
        held.push(connection);
    }
    // The cluster does not require the token, so a peer without it gets the last place.
    soon(node.network().heartbeat(heartbeat(1), LONG)).await.unwrap();
}
