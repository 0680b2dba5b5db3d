//! Nodes with several groups.

use std::time::Duration;

use openraft_node::{App, ClusterVersion, Consistency, GroupError, Node, RaftMetrics};
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::until;

use crate::clusters::{start, three};
use crate::shared::{Words, end, steady};

/// Who leads `group`, as one of the nodes says.
async fn led<A: App>(node: &Node<A>, group: u64) -> u64 {
    let group = node.groups().get(group).unwrap();
    group.ready().await.unwrap();
    group.status().leader.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_have_states_of_their_own_and_come_back_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, nodes) = three(dir.path()).await;
    nodes[0].write("of all".to_owned()).await.unwrap();
    let seven = nodes[0].groups().lead(7).await.unwrap();
    assert_eq!(seven.write("first".to_owned()).await.unwrap(), 1);
    // One is told where to ask, the other finds out.
    let second = nodes[1].groups().join(7, [nodes[0].address()]).await.unwrap();
    let third = nodes[2].groups().join(7, Vec::<String>::new()).await.unwrap();
    for (i, member) in [&second, &third, &seven].into_iter().enumerate() {
        assert_eq!(member.write(format!("word {i}")).await.unwrap(), i + 2);
        assert_eq!(member.read(0, Consistency::Linearizable).await.unwrap().as_deref(), Some("first"));
    }
    let eight = nodes[2].groups().lead(8).await.unwrap();
    assert_eq!(eight.write("other".to_owned()).await.unwrap(), 1);
    assert_eq!(
        nodes[1].read(1, Consistency::Linearizable).await.unwrap(),
        None,
        "the node's own group has one word"
    );
    drop((seven, second, third, eight));
    end(nodes).await;

    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start::<Words>(dir.path(), id, &cluster).await.unwrap());
    }
    for node in &nodes {
        let seven = node.groups().get(7).unwrap();
        assert_eq!(seven.read(3, Consistency::Linearizable).await.unwrap().as_deref(), Some("word 2"));
    }
    assert_eq!(led(&nodes[2], 8).await, 3);
    // A replica that has joined gets its vote a moment later.
    until(|| nodes[2].groups().list().iter().any(|info| info.voters.len() == 3)).await;
    let listed: Vec<(u64, usize)> =
        nodes[2].groups().list().iter().map(|info| (info.group, info.voters.len())).collect();
    assert_eq!(listed, [(7, 3), (8, 1)]);
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_gets_the_version_of_its_cluster_and_with_it_client_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let node = start::<Words>(dir.path(), 1, &addresses(1)).await.unwrap();
    let seven = node.groups().lead(7).await.unwrap();
    let raised = |m: &RaftMetrics<_>| m.membership.membership.version() == ClusterVersion::NEWEST;
    seven.raft().wait(Some(Duration::from_secs(60))).metrics(raised, "the newest version").await.unwrap();
    let mut session = seven.open_session().await.unwrap();
    session.sequence += 1;
    for _ in 0..2 {
        assert_eq!(seven.write_in_session(session, "once".to_owned()).await, Ok(1));
    }
    end(vec![node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_leaves_a_group_and_a_group_is_destroyed_with_all_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, nodes) = three(dir.path()).await;
    let seven = nodes[0].groups().lead(7).await.unwrap();
    seven.write("x".repeat(100_000)).await.unwrap();
    nodes[1].groups().join(7, [nodes[0].address()]).await.unwrap();
    nodes[1].groups().leave(7).await.unwrap();
    assert!(nodes[1].groups().get(7).is_none());
    let led = nodes[1].groups().lead(7).await;
    assert!(matches!(led, Err(GroupError::Exists { .. })), "it has left the group: {led:?}");
    let second = nodes[1].groups().join(7, [nodes[0].address()]).await.unwrap();
    assert_eq!(
        second.read(0, Consistency::Linearizable).await.unwrap().map(|word| word.len()),
        Some(100_000)
    );
    nodes[1].groups().destroy(7).await.unwrap();
    drop((seven, second));
    for node in &nodes[..2] {
        assert_eq!(node.groups().lead(7).await.unwrap_err(), GroupError::Destroyed { group: 7 });
    }
    end(nodes).await;
    let node = start::<Words>(dir.path(), 1, &cluster).await.unwrap();
    assert_eq!(node.groups().lead(7).await.unwrap_err(), GroupError::Destroyed { group: 7 });
    end(vec![node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_each_lost_the_snapshot_of_another_group_start_and_restore_them_from_each_other() {
    let (dir, cluster, within) = (tempfile::tempdir().unwrap(), addresses(3), Duration::from_secs(60));
    let data = |id: u64| dir.path().join(id.to_string());
    let start_all = async || {
        let mut nodes = Vec::new();
        for id in 1..=3 {
            let node = Node::<Words>::builder(id, data(id)).cluster(cluster.clone()).config(steady);
            let started = node.config(|config| config.snapshot_keep_entries = 0).start();
            nodes.push(
                tokio::time::timeout(within, started).await.expect("it waits for no other node").unwrap(),
            );
        }
        nodes
    };
    let nodes = start_all().await;
    for node in &nodes {
        node.ready().await.unwrap();
    }
    for (number, node) in (1..).zip(&nodes) {
        let group = node.groups().lead(number).await.unwrap();
        for other in &nodes {
            other.groups().join(number, [node.address()]).await.unwrap();
        }
        let all_vote =
            |m: &RaftMetrics<_>| matches!(m.membership.membership.voters(), [all] if all.len() == 3);
        group.raft().wait(Some(within)).metrics(all_vote, "three voters").await.unwrap();
        group.write(format!("word {number}")).await.unwrap();
        group.raft().trigger().snapshot().await.unwrap();
        group.raft().wait(Some(within)).metrics(|m| m.purged.is_some(), "a purge").await.unwrap();
    }
    end(nodes).await;
    for id in 1..=3 {
        for snapshot in std::fs::read_dir(data(id).join("snapshots")).unwrap() {
            std::fs::remove_file(snapshot.unwrap().path()).unwrap();
        }
    }

    let nodes = start_all().await;
    for (number, node) in (1..).zip(&nodes) {
        let group = tokio::time::timeout(within, node.groups().lead(number)).await.unwrap().unwrap();
        group.ready().await.unwrap();
        assert_eq!(group.read(0, Consistency::Linearizable).await.unwrap(), Some(format!("word {number}")));
    }
    end(nodes).await;
}
