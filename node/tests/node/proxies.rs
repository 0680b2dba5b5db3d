//! Answers that no node has sent, such as those of a proxy. The write may have reached a node, so it is not
//! sent again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft_node::axum::http::{StatusCode, Uri};
use openraft_node::{Client, Node, WriteError, axum};
use openraft_test_support::ports::addresses;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::shared::{Words, end};

/// What a proxy may say after it has passed a request on.
const OF_A_PROXY: [(u16, &str); 7] = [
    (502, "bad gateway"),
    (503, "<html>"),
    (504, r#"{"code":"gateway_timeout","message":"too slow"}"#),
    (408, ""),
    (401, ""),
    (413, ""),
    (429, r#"{"code":"rate_limited","message":"slow down"}"#),
];

/// The status and body that a server answers next. Later requests are refused as a node refuses them.
type Next = Arc<Mutex<Option<(u16, &'static str)>>>;

/// Serves as a cluster without sessions behind a proxy.
fn proxy(listener: TcpListener) -> Next {
    let next = Next::default();
    let given = next.clone();
    let router = axum::Router::new().fallback(move |uri: Uri| {
        let (status, body) = match uri.path() {
            "/node/v1/order" | "/node/v1/app/write" => {
                let again = (422, r#"{"code":"refused","message":"it was sent again"}"#);
                given.lock().unwrap().take().unwrap_or(again)
            }
            _ => (409, r#"{"code":"no_sessions","message":""}"#),
        };
        async move { (StatusCode::from_u16(status).unwrap(), body) }
    });
    tokio::spawn(axum::serve(listener, router).into_future());
    next
}

fn assert_unknown(written: Result<usize, WriteError>, status: u16) {
    let Err(WriteError::OutcomeUnknown { reason }) = &written else { panic!("after {status}: {written:?}") };
    assert!(reason.contains(&status.to_string()) && !reason.contains("; then: "), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_does_not_forward_a_write_again_after_an_answer_that_no_node_has_sent() {
    let (dir, list) = (tempfile::tempdir().unwrap(), addresses(2));
    let leader = Node::<Words>::builder(1, dir.path().join("1")).cluster([list[0].clone()]);
    let leader = leader.start().await.unwrap();
    let learner = Node::<Words>::builder(2, dir.path().join("2")).join([&list[0].1]).listen(&list[1].1);
    // It keeps its leader for as long as the test runs.
    let learner = learner.learner().config(|config| {
        (config.election_timeout_min_ms, config.election_timeout_max_ms) = (600_000, 700_000);
        config.stall_timeout_ms = None;
    });
    let learner = learner.start().await.unwrap();
    learner.write("first".to_owned()).await.unwrap();
    end([leader]).await;
    let next = proxy(TcpListener::bind(&list[0].1).await.unwrap());
    for (status, body) in OF_A_PROXY {
        *next.lock().unwrap() = Some((status, body));
        assert_unknown(learner.write("word".to_owned()).await, status);
    }

    // A node of release 0.1.0 that has no connection left says so in JSON. Then the write is sent again.
    *next.lock().unwrap() = Some((503, r#"{"code":"not_ready","message":"no connection is left"}"#));
    let error = learner.write("word".to_owned()).await.unwrap_err();
    assert!(matches!(&error, WriteError::Refused { reason } if reason.contains("sent again")), "{error}");
    end([learner]).await;
}

#[tokio::test]
async fn a_client_without_a_session_does_not_write_again_after_an_answer_that_no_node_has_sent() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::<Words>::connect([listener.local_addr().unwrap().to_string()]).within(Duration::MAX);
    let next = proxy(listener);
    for (status, body) in OF_A_PROXY {
        *next.lock().unwrap() = Some((status, body));
        assert_unknown(client.write("word".to_owned()).await, status);
    }
}

#[tokio::test]
async fn a_client_writes_without_its_session_when_the_cluster_at_its_addresses_has_none_any_more() {
    let restored = Arc::new(AtomicBool::new(false));
    let without_sessions = restored.clone();
    let cluster = axum::Router::new().fallback(move |uri: Uri| {
        let opens = uri.path().ends_with("/session");
        let answer = if (opens || uri.query().is_some()) && without_sessions.load(Ordering::Relaxed) {
            (StatusCode::CONFLICT, br#"{"code":"no_sessions","message":"an old cluster"}"#.to_vec())
        } else if opens {
            (StatusCode::OK, postcard::to_vec("5").unwrap())
        } else {
            (StatusCode::OK, postcard::to_vec(&7_usize).unwrap())
        };
        async move { answer }
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::<Words>::connect([listener.local_addr().unwrap().to_string()]).within(Duration::MAX);
    tokio::spawn(axum::serve(listener, cluster).into_future());
    assert_eq!(client.write("in a session".to_owned()).await, Ok(7));
    restored.store(true, Ordering::Relaxed);
    assert_eq!(client.write("without one".to_owned()).await, Ok(7));
}

#[tokio::test]
async fn a_node_without_a_leader_says_so_within_the_time_that_its_client_names() {
    let (dir, list) = (tempfile::tempdir().unwrap(), addresses(2));
    let node = Node::<Words>::builder(1, dir.path()).cluster(list).serve_clients();
    let node =
        node.config(|config| (config.write_timeout_ms, config.read_timeout_ms) = (3_600_000, 3_600_000));
    let node = node.start().await.unwrap();
    for (path, body, code) in [
        ("app/write", r#""a""#, "not_proposed"),
        ("app/session", "", "not_proposed"),
        ("app/read", "0", "not_ready"),
        ("transfer-leader", "", "not_proposed"),
    ] {
        let mut stream = TcpStream::connect(node.address()).await.unwrap();
        let request = format!(
            "POST /node/v1/{path} HTTP/1.1\r\nhost: node\r\nconnection: close\r\nopenraft-within-ms: 100\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        tokio::time::timeout(Duration::from_secs(120), stream.read_to_string(&mut answer))
            .await
            .unwrap()
            .unwrap();
        assert!(answer.contains(code), "{path}: {answer}");
    }
    end([node]).await;
}
