//! One group's trouble is its own, and a replica that has lost its group finds out.

use super::*;

/// A node that accepts questions about groups and never answers, as a paused process does.
struct Paused;

#[async_trait::async_trait]
impl GroupServer<Types> for Paused {
    async fn answer(&self, _: Request) -> Reply {
        std::future::pending().await
    }
}

/// The nodes 2 and 3 destroy 30 groups each, of which the paused node 4 is a member.
async fn destroy_groups_of_a_paused_node(cluster: &mut Cluster, nodes: &[Node; 3]) {
    let (fourth, led_by) = (cluster.start(4).await, |group: u64| 2 + group % 2);
    for group in 100..160 {
        nodes[led_by(group) as usize - 1].lead(group).await.unwrap();
        fourth.join_as_learner(group, vec![address(led_by(group))]).await.unwrap();
    }
    cluster.crash(4, fourth).await;
    cluster.router.mailboxes(4, address(4)).answer_by(Arc::new(Paused));
    for group in 100..160 {
        nodes[led_by(group) as usize - 1].destroy(group).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_leader_is_noticed_while_a_paused_node_is_told_of_destroyed_groups() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    destroy_groups_of_a_paused_node(&mut cluster, &nodes).await;
    pass(10).await;
    let [first, second, third] = nodes;
    cluster.crash(1, first).await;
    // This waits ten seconds at most.
    leader(&[&second, &third], 7).await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_told_of_destroyed_groups_only_while_it_is_in_the_cluster() {
    for (members, untold) in [(vec![1, 2, 3, 4], vec![address(4)]), (vec![1, 2, 3], Vec::new())] {
        let mut cluster = Cluster { members, ..Cluster::default() };
        let nodes = cluster.start_three().await;
        destroy_groups_of_a_paused_node(&mut cluster, &nodes).await;
        pass(20).await;
        let stages = cluster.disks[&2].records().unwrap().into_values().map(|record| record.stage);
        assert_eq!(Vec::from_iter(stages), vec![GroupStage::Destroyed { untold }; 30]);
    }
}

/// While node 3 is down, the group 7 removes it, and moves from the nodes 1 and 2 to node 4. Returns these
/// three nodes.
async fn move_away_from_node_3(cluster: &mut Cluster, nodes: [Node; 3]) -> [Node; 3] {
    let ([first, second, third], fourth) = (nodes, cluster.start(4).await);
    cluster.stop(3, third).await;
    let moved = fourth.join(7, vec![address(1)]).await.unwrap();
    pass(5).await;
    let leading = leader(&[&first, &second, &fourth], 7).await;
    leading.change_membership(MembershipChange::RemoveNodes(btreeset! {3})).await.unwrap();
    first.leave(7).await.unwrap();
    second.leave(7).await.unwrap();
    // Until then the leader calls the removed node.
    pass(60).await;
    assert_eq!(voters(&moved), [4]);
    [first, second, fourth]
}

/// A cluster in which that has happened, with its nodes that run.
async fn moved_away(members: Vec<u64>) -> (Cluster, [Node; 3]) {
    let mut cluster = Cluster { members, ..Cluster::default() };
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    let others = move_away_from_node_3(&mut cluster, nodes).await;
    (cluster, others)
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_members_have_all_moved_learns_of_its_removal_from_the_cluster() {
    let (mut cluster, _others) = moved_away(vec![1, 2, 3, 4]).await;
    let third = cluster.start(3).await;
    assert!(third.group(7).is_some(), "it does not know yet");
    pass(30).await;
    assert!(third.groups().is_empty() && !cluster.has_log(3), "{:?}", third.groups());
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_members_have_all_moved_can_leave_at_once() {
    let (mut cluster, _others) = moved_away(vec![1, 2, 3, 4]).await;
    cluster.start(3).await.leave(7).await.unwrap();
    assert!(!cluster.has_log(3));
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_members_have_all_moved_does_not_destroy_their_group() {
    let (mut cluster, others) = moved_away(vec![1, 2, 3, 4]).await;
    cluster.start(3).await.destroy(7).await.unwrap_err();
    assert_eq!(write(&others[2].group(7).unwrap(), 1).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_join_at_the_new_address_of_a_group_replaces_the_replica_that_it_has_removed() {
    let (mut cluster, others) = moved_away(Vec::new()).await;
    let third = cluster.start(3).await;
    let old = third.group(7).unwrap().replica();
    let new = third.join(7, vec![address(4)]).await.unwrap().replica();
    assert_ne!(new, old);
    pass(5).await;
    assert_eq!(voters(&others[2].group(7).unwrap()), [3, 4]);
}

/// Like [`moved_away`], and node 3 has lost its snapshot.
async fn moved_away_from_a_lost_snapshot() -> (Cluster, [Node; 3]) {
    let mut cluster = Cluster { members: vec![1, 2, 3, 4], loses_snapshots: true, ..Cluster::default() };
    let nodes = cluster.start_three().await;
    let [first, _, third] = seven(&nodes).await;
    // The log keeps the membership, so the replica knows whom to ask for a snapshot.
    write(&first, 1).await;
    pass(1).await;
    third.trigger().snapshot().await.unwrap();
    third.wait(Some(Duration::from_secs(10))).metrics(|m| m.purged.is_some(), "a purge").await.unwrap();
    let others = move_away_from_node_3(&mut cluster, nodes).await;
    (cluster, others)
}

#[tokio::test(start_paused = true)]
async fn a_removed_replica_that_has_lost_its_snapshot_and_its_vote_keeps_its_log() {
    let (mut cluster, _others) = moved_away_from_a_lost_snapshot().await;
    let log = cluster.disks[&3].log(7);
    let lost = openraft_engine::SavedVote::lost(log.log_state().await.unwrap().vote.vote);
    openraft_adapters::flushed(|io| log.save_vote(lost, io)).await.unwrap();
    drop(log);
    let _third = cluster.start(3).await;
    pass(120).await;
    assert!(cluster.has_log(3));
}

#[tokio::test(start_paused = true)]
async fn a_removed_replica_that_has_lost_its_snapshot_does_not_wait_for_one_for_ever() {
    let (mut cluster, _others) = moved_away_from_a_lost_snapshot().await;
    let third = cluster.start(3).await;
    let status = format!("{:?}", third.groups()[&7]);
    assert!(status.contains("waiting for a snapshot from another member"), "{status}");
    tokio::time::timeout(Duration::from_secs(120), third.join(7, vec![address(4)])).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_is_discarded_only_after_its_data_was_kept_and_its_group_removes_it_later() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, ..] = seven(&nodes).await;
    write(&first, 5).await;
    pass(1).await;
    cluster.router.isolate(3);

    let refused = nodes[2].discard(7, |_, _| async { Err::<(), _>("no room".to_owned()) }).await;
    assert_eq!(refused, Err(GroupError::Refused { group: 7, reason: "no room".to_owned() }));
    assert!(nodes[2].group(7).is_some() && cluster.has_log(3));

    let last = first.metrics().borrow().last_log;
    let kept = nodes[2].discard(7, |log, _| async move { Ok(log.log_state().await.unwrap().last_log_id) });
    assert_eq!(kept.await, Ok(last));
    assert!(nodes[2].groups().is_empty() && !cluster.has_log(3));
    assert_eq!(nodes[2].discard(7, |_, _| async { Ok(()) }).await, Err(GroupError::NoReplica { group: 7 }));

    cluster.router.heal();
    pass(20).await;
    assert_eq!(voters(&first), [1, 2]);
    nodes[2].join(7, vec![address(1)]).await.unwrap();
    pass(5).await;
    assert_eq!(cluster.sum(3), 5);
}
