//! A node whose clients use all their connections is not taken for dead.

use std::path::Path;

use openraft_node::axum::http::StatusCode;
use openraft_node::axum::{self, Router};
use openraft_node::{Node, RecoveryError, Survivor, WriteError};
use openraft_test_support::ports::addresses;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::shared::{Words, end};

async fn three(dir: &Path) -> Vec<Node<Words>> {
    let (cluster, mut nodes) = (addresses(3), Vec::new());
    for id in 1..=3 {
        let node = Node::<Words>::builder(id, dir.join(id.to_string())).cluster(cluster.clone());
        nodes.push(node.http(|_, limits| limits.max_connections = 80).start().await.unwrap());
    }
    for node in &nodes {
        node.ready().await.unwrap();
    }
    nodes
}

/// Opens connections of clients until `node` turns one away.
async fn fill(node: &Node<Words>) -> Vec<TcpStream> {
    let request = format!("GET /of-the-application HTTP/1.1\r\nhost: {}\r\n\r\n", node.address());
    let mut held = Vec::new();
    loop {
        let mut stream = TcpStream::connect(node.address()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut begin = [0; 12];
        stream.read_exact(&mut begin).await.unwrap();
        if begin.ends_with(b"503") {
            return held;
        }
        held.push(stream);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_full_of_clients_answers_probes_and_operators_one_request_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = three(dir.path()).await;
    let held = fill(&nodes[0]).await;
    let address = nodes[0].address();
    for (path, status) in [("health", "200"), ("status", "200"), ("metrics", "200"), ("app/read", "503")] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("GET /node/v1/{path} HTTP/1.1\r\nhost: {address}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {answer}");
        assert!(answer.contains("connection: close"), "{path}: {answer}");
    }
    drop(held);
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_full_of_clients_is_not_removed_with_the_only_replica_of_a_group() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = three(dir.path()).await;
    nodes[1].groups().lead(8).await.unwrap();
    let held = fill(&nodes[1]).await;
    let removed = nodes[0].remove_member(2).await;
    assert!(
        matches!(&removed, Err(WriteError::Refused { reason }) if reason.contains("group 8")),
        "{removed:?}"
    );
    drop(held);
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cluster_is_recovered_beside_nodes_that_are_full_of_clients() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = three(dir.path()).await;
    end(nodes.pop()).await;
    let answering = async || {
        let survivor = Survivor::open(dir.path().join("3")).await.unwrap();
        match survivor.found_new_cluster(None).await {
            Err(RecoveryError::MembersAnswer { answering }) => answering,
            other => panic!("{other:?}"),
        }
    };
    let held = [fill(&nodes[0]).await, fill(&nodes[1]).await];
    assert_eq!(answering().await.len(), 2);
    drop(held);

    // Release 0.2.0 turns away the question too.
    let address = nodes[0].address().to_owned();
    end(nodes).await;
    let full = (StatusCode::SERVICE_UNAVAILABLE, r#"{"code":"not_ready","message":"this node is full"}"#);
    let listener = TcpListener::bind(address).await.unwrap();
    let earlier = tokio::spawn(axum::serve(listener, Router::new().fallback(full)).into_future());
    assert!(matches!(&answering().await[..], [only] if only.ends_with("this node is full")));
    earlier.abort();
}
