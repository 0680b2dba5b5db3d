//! New clusters and groups have client sessions from their first answer on.

use std::path::Path;
use std::time::Duration;

use openraft_node::{Client, ClusterVersion, Node, WriteError};
use openraft_test_support::ports::addresses;

use crate::clusters::three;
use crate::shared::{Words, end};

/// The first answer that is more than "ask again".
async fn first_answer<T>(open: impl AsyncFn() -> Result<T, WriteError>) -> Result<T, WriteError> {
    loop {
        match open().await {
            Err(WriteError::NotWritten { .. } | WriteError::OutcomeUnknown { .. }) => {}
            answer => return answer,
        }
    }
}

/// Three nodes that have formed a cluster, and have ended before any of them led.
async fn formed_without_a_leader(dir: &Path) -> Vec<(u64, String)> {
    let (cluster, mut nodes) = (addresses(3), Vec::new());
    for id in 1..=3 {
        let node = Node::<Words>::builder(id, dir.join(format!("node-{id}"))).cluster(cluster.clone());
        let node = node.config(|config| {
            (config.election_timeout_min_ms, config.election_timeout_max_ms) = (600_000, 1_200_000);
            config.stall_timeout_ms = None;
        });
        nodes.push(node.start().await.unwrap());
    }
    for node in &nodes {
        let formed = node.raft().wait(Some(Duration::from_secs(60)));
        formed.metrics(|m| m.flushed.is_some(), "the first membership").await.unwrap();
        assert_eq!(node.status().leader, None);
    }
    end(nodes).await;
    cluster
}

async fn start(dir: &Path, cluster: &[(u64, String)], ids: &[u64]) -> Vec<Node<Words>> {
    let mut nodes = Vec::new();
    for id in ids {
        let node = Node::<Words>::builder(*id, dir.join(format!("node-{id}"))).cluster(cluster.to_vec());
        nodes.push(node.serve_clients().start().await.unwrap());
    }
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_waits_for_the_first_leader_gets_a_session_and_so_does_one_to_a_new_group() {
    let dir = tempfile::tempdir().unwrap();
    let (_, nodes) = three(dir.path()).await;
    let opened = nodes.iter().map(|node| first_answer(async || node.open_session().await));
    futures::future::try_join_all(opened).await.unwrap();
    let seven = nodes[0].groups().lead(7).await.unwrap();
    first_answer(async || seven.open_session().await).await.unwrap();
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_leader_gives_sessions_although_a_node_that_formed_the_cluster_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = formed_without_a_leader(dir.path()).await;
    let nodes = start(dir.path(), &cluster, &[2, 3]).await;
    first_answer(async || nodes[0].open_session().await).await.unwrap();
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_an_earlier_release_may_have_run_keeps_its_version_and_a_client_may_refuse_it() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = formed_without_a_leader(dir.path()).await;
    for id in 1..=3 {
        openraft_node::go_back(dir.path().join(format!("node-{id}"))).await.unwrap();
    }
    let nodes = start(dir.path(), &cluster, &[1, 2, 3]).await;
    let answer = first_answer(async || nodes[0].open_session().await).await;
    assert!(matches!(answer, Err(WriteError::NoSessions { .. })), "{answer:?}");
    assert_eq!(nodes[0].status().cluster_version, Some(ClusterVersion::FIRST.0));

    let client = Client::<Words>::connect([nodes[0].address()]).within(Duration::MAX);
    assert_eq!(client.write("without a session".to_owned()).await, Ok(1));
    let refused = client.clone().require_sessions().write("never".to_owned()).await;
    assert!(matches!(refused, Err(WriteError::NoSessions { .. })), "{refused:?}");
    assert_eq!(client.write("the second".to_owned()).await, Ok(2));
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_lost_its_log_does_not_take_its_cluster_for_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = formed_without_a_leader(dir.path()).await;
    for id in 1..=3 {
        openraft_node::go_back(dir.path().join(format!("node-{id}"))).await.unwrap();
    }
    let mut nodes = start(dir.path(), &cluster, &[1, 2, 3]).await;
    first_answer(async || nodes[2].write("first".to_owned()).await).await.unwrap();
    end(nodes.pop()).await;
    std::fs::remove_dir_all(dir.path().join("node-3/log")).unwrap();

    nodes.extend(start(dir.path(), &cluster, &[3]).await);
    let formed = nodes[2].raft().wait(Some(Duration::from_secs(60)));
    formed.metrics(|m| m.membership.log_id.is_some(), "a membership").await.unwrap();
    end(nodes).await;
    assert!(!dir.path().join("node-3/first-version").exists());
}
