//! A node that was set back or has lost its disk comes back with a new store, and no removal takes a node
//! that a group needs.

use std::path::Path;

use openraft_node::{Consistency, Fatal, Node, RaftMetrics, Removal, ReplacedNode, WriteError};
use openraft_test_support::files::copy_dir;
use openraft_test_support::http::asynchronous::request;
use openraft_test_support::wait::{PATIENCE, within};

use crate::clusters::{start, three};
use crate::shared::{Words, end};

/// Waits for the result, with a time limit that only a failing test reaches.
async fn soon<T>(coming: impl Future<Output = T>) -> T {
    within(2 * PATIENCE, coming).await
}

fn have_voters(count: usize) -> impl Fn(&RaftMetrics<openraft_node::NodeTypes<Words>>) -> bool {
    move |m| {
        matches!(m.membership.membership.voters(), [all] if all.len() == count)
            && m.membership.log_id <= m.committed
    }
}

/// Three nodes with one word, that all vote in the group 7.
async fn with_a_group(dir: &Path) -> (Vec<(u64, String)>, Vec<Node<Words>>) {
    let (list, nodes) = three(dir).await;
    for node in &nodes {
        soon(node.ready()).await.unwrap();
    }
    nodes[0].write("first".to_owned()).await.unwrap();
    nodes[0].groups().lead(7).await.unwrap().write("of seven".to_owned()).await.unwrap();
    for node in &nodes {
        soon(node.groups().join(7, [nodes[0].address()])).await.unwrap();
    }
    for node in &nodes {
        soon(node.groups().get(7).unwrap().raft().metrics().wait_for(have_voters(3))).await.unwrap();
    }
    (list, nodes)
}

/// Lets node 1 replace node 3. On a busy machine, a member may answer too late, and an operator would repeat
/// the order too.
async fn replace(nodes: &[Node<Words>], address: Option<&str>) -> ReplacedNode {
    let mut errors = Vec::new();
    while errors.len() < 5 {
        match soon(nodes[0].raft_node().replace_member(3, address)).await {
            Ok(replacement) => return replacement.node,
            Err(error) => errors.push(error),
        }
    }
    panic!("{errors:?}")
}

/// Checks that the new store of node 3 votes, has all data, and can join the group again.
async fn assert_is_back(nodes: &[Node<Words>], node: &Node<Words>) {
    let me = node.raft().replica();
    let votes = |m: &RaftMetrics<_>| m.membership.membership.knows(&me) && have_voters(3)(m);
    soon(node.raft().metrics().wait_for(votes)).await.unwrap();
    assert_eq!(node.read(0, Consistency::Linearizable).await.unwrap().as_deref(), Some("first"));
    let seven = soon(node.groups().join(7, [nodes[0].address()])).await.unwrap();
    assert_eq!(seven.read(0, Consistency::Linearizable).await.unwrap().as_deref(), Some("of seven"));
    assert_eq!(replace(nodes, None).await, ReplacedNode::TakesPart);
    assert!(node.groups().get(7).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_set_back_moves_its_files_aside_and_joins_with_a_new_store() {
    let dir = tempfile::tempdir().unwrap();
    let (data, older) = (dir.path().join("node-3"), dir.path().join("older"));
    let (list, mut nodes) = with_a_group(dir.path()).await;
    end(nodes.pop()).await;
    copy_dir(&data, &older);
    let third = start::<Words>(dir.path(), 3, &list).await.unwrap();
    let written = nodes[0].raft_node().write("second".to_owned()).await.unwrap().log_id;
    let leader = &nodes[nodes[0].status().leader.unwrap() as usize - 1];
    let has_it = |m: &RaftMetrics<_>| m.followers.get(&3).is_some_and(|third| third.matched >= Some(written));
    soon(leader.raft().metrics().wait_for(has_it)).await.unwrap();
    end([third]).await;
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&older, &data).unwrap();
    let old = start::<Words>(dir.path(), 3, &list).await.unwrap();
    soon(old.raft().metrics().wait_for(|m| m.misfit.is_some())).await.unwrap();
    assert!(old.status().waiting_for[0].contains("member replace 3"), "{:?}", old.status());

    // Nobody's word but the leader's makes it give up its store.
    let status = old.status();
    let number = |hex: &str| u128::from_str_radix(hex, 16).unwrap();
    let order = format!(
        r#"{{"store_id": {}, "cluster_id": {}, "sender": 1, "members": {{"1": "{}"}}}}"#,
        number(&status.store_id),
        number(&status.cluster_id.unwrap()),
        nodes[0].address()
    );
    let refused = request(old.address(), "POST", "/node/v1/rejoin", order.as_bytes()).await.json();
    assert_eq!(refused["Err"], "the leader still lists it as a member");

    // As if an earlier call had been interrupted after its first step. The last call finds nothing left to
    // do.
    nodes[0].raft_node().remove(Removal::of(3)).await.unwrap();
    for _ in 0..2 {
        assert_eq!(replace(&nodes, Some(old.address())).await, ReplacedNode::Restarts);
    }
    assert_eq!(soon(old.stopped()).await, Fatal::Replaced);
    assert_eq!(old.shutdown().await, Err(Fatal::Replaced));

    let new = start::<Words>(dir.path(), 3, &list).await.unwrap();
    assert_ne!(new.raft().replica(), old.raft().replica());
    assert_is_back(&nodes, &new).await;
    let aside = std::fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().path());
    let aside: Vec<_> = aside.filter(|path| path.to_string_lossy().contains("set-aside-")).collect();
    let kept = openraft_storage_sled::SledStore::<openraft_node::NodeTypes<Words>>::open_existing(&aside[0])
        .unwrap();
    assert_eq!(openraft_adapters::IdentityStore::identity(&*kept).replica, old.raft().replica());
    assert!(kept.groups().unwrap().contains(&7), "the old replica is kept too");
    end(nodes.into_iter().chain([new])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_lost_its_disk_comes_back_with_its_old_settings_whenever_it_is_started() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("node-3");
    let (list, mut nodes) = with_a_group(dir.path()).await;
    let mut third = nodes.pop().unwrap();
    // Another process with this id is no reason to remove the sound member.
    let stray = Node::<Words>::builder(3, dir.path().join("stray")).join([&list[0].1]).listen("127.0.0.1:0");
    let stray = stray.start().await.unwrap();
    assert_eq!(replace(&nodes, Some(stray.address())).await, ReplacedNode::TakesPart);
    end([stray]).await;
    for (joins, runs) in [(false, false), (false, true), (true, true)] {
        end([third]).await;
        std::fs::remove_dir_all(&data).unwrap();
        if !runs {
            assert_eq!(replace(&nodes, None).await, ReplacedNode::Removed);
        }
        let builder = Node::<Words>::builder(3, &data).listen(&list[2].1);
        let builder = if joins { builder.join([&list[0].1]) } else { builder.cluster(list.clone()) };
        third = builder.start().await.unwrap();
        if joins {
            soon(third.ready()).await.expect_err("the id belongs to the old store");
        }
        if runs {
            let done = replace(&nodes, Some(&list[2].1)).await;
            assert!([ReplacedNode::Joins, ReplacedNode::TakesPart].contains(&done), "{done:?}");
        }
        assert_is_back(&nodes, &third).await;
        soon(nodes[0].groups().get(7).unwrap().raft().metrics().wait_for(have_voters(3))).await.unwrap();
    }
    end(nodes.into_iter().chain([third])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_would_take_the_majority_of_a_group_is_refused_unless_the_operator_insists() {
    let dir = tempfile::tempdir().unwrap();
    let (_, nodes) = with_a_group(dir.path()).await;
    nodes[1].groups().lead(8).await.unwrap();
    let needs = |removed: Result<(), WriteError>, groups: &str| {
        assert!(
            matches!(&removed, Err(WriteError::Refused { reason }) if reason.contains(groups)),
            "{removed:?}"
        );
    };
    needs(nodes[0].remove_member(2).await, "group 8");
    nodes[0].remove_member(3).await.unwrap();
    soon(nodes[0].raft().metrics().wait_for(have_voters(2))).await.unwrap();
    // Node 3 still runs and votes in the group 7, but may be switched off at any time.
    needs(nodes[0].force_remove_member(2).await, "groups 7, 8");
    let refused = request(nodes[0].address(), "DELETE", "/node/v1/members/2?force=true", b"").await;
    assert_eq!((refused.status, &refused.json()["code"]), (409, &"change_refused".into()));
    let removed = request(nodes[0].address(), "DELETE", "/node/v1/members/2?despite_groups=true", b"").await;
    assert_eq!(removed.status, 200, "{}", removed.json());
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_removals_at_once_the_second_sees_the_first() {
    // Both at one node, and at two.
    for asked in [0, 2] {
        let dir = tempfile::tempdir().unwrap();
        let (_, nodes) = with_a_group(dir.path()).await;
        let removed = tokio::join!(nodes[0].remove_member(2), nodes[asked].remove_member(3));
        let needs = |reason: &str| reason.contains("group 7");
        assert!(
            matches!(
                &removed,
                (Ok(()), Err(WriteError::Refused { reason })) | (Err(WriteError::Refused { reason }), Ok(())) if needs(reason)
            ),
            "{removed:?}"
        );
        end(nodes).await;
    }
}
