//! Two groups with the same number: the second does no harm to the first.

use openraft_core::ReadPolicy;

use super::*;

/// Nodes 2 and 3 have the group 7, with the sum 5. Node 1 has lost its disk, and has created a twin.
async fn after_a_lost_disk() -> (Cluster, [Node; 3]) {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    write(&seven(&nodes).await[0], 5).await;
    let [first, second, third] = nodes;
    cluster.crash(1, first).await;
    leader(&[&second, &third], 7).await;
    pass(60).await;
    cluster.disks.insert(1, MemGroups::new(11));
    let first = cluster.start(1).await;
    first.lead(7).await.unwrap();
    (cluster, [first, second, third])
}

#[tokio::test(start_paused = true)]
async fn destroying_a_twin_leaves_the_first_group() {
    let (mut cluster, [first, second, third]) = after_a_lost_disk().await;
    first.destroy(7).await.unwrap();
    // The replica that remains has no leader, and asks the members whether the group still exists.
    let leads = leader(&[&second, &third], 7).await.replica().node_id;
    let (away, stays) = if leads == 2 { (second, third) } else { (third, second) };
    cluster.crash(leads, away).await;
    pass(20).await;
    let back = cluster.start(leads).await;
    pass(60).await;
    assert_eq!(write(&leader(&[&back, &stays], 7).await, 1).await, 6);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_destroyed_a_twin_keeps_neither_itself_nor_others_from_joining_the_first_group() {
    let (mut cluster, [first, second, third]) = after_a_lost_disk().await;
    first.destroy(7).await.unwrap();
    let group = leader(&[&second, &third], 7).await;
    group.change_membership(MembershipChange::RemoveNodes([1].into())).await.unwrap();
    let fourth = cluster.start(4).await;
    fourth.join(7, vec![address(1), address(2)]).await.unwrap();
    first.join(7, vec![address(2)]).await.unwrap();
    pass(5).await;
    assert_eq!((voters(&group), cluster.sum(1), cluster.sum(4)), (vec![1, 2, 3, 4], 5, 5));
}

#[tokio::test(start_paused = true)]
async fn a_replica_leaves_although_the_first_member_that_it_asks_has_a_twin() {
    let (mut cluster, [_first, second, third]) = after_a_lost_disk().await;
    let fourth = cluster.start(4).await;
    fourth.join_as_learner(7, vec![address(2)]).await.unwrap();
    fourth.leave(7).await.unwrap();
    let group = leader(&[&second, &third], 7).await;
    assert!(!group.metrics().borrow().membership.membership.nodes().contains_key(&4));
}

#[tokio::test(start_paused = true)]
async fn a_replica_learns_of_its_removal_although_the_first_member_that_it_asks_has_a_twin() {
    let (mut cluster, [_first, second, third]) = after_a_lost_disk().await;
    let fourth = cluster.start(4).await;
    fourth.join_as_learner(7, vec![address(2)]).await.unwrap();
    cluster.stop(4, fourth).await;
    let group = leader(&[&second, &third], 7).await;
    group.change_membership(MembershipChange::RemoveNodes([4].into())).await.unwrap();
    pass(60).await;
    // It takes the replica that led for the present leader, which tells it nothing any more.
    group.transfer_leader(Some(5 - group.replica().node_id)).await.ok();
    let _fourth = cluster.start(4).await;
    pass(60).await;
    assert!(!cluster.has_log(4));
}

/// The node says which group it has, and admits the node that asks. Nothing else from it arrives.
fn only_the_first_message_of(id: u64) -> impl Faults<u64> {
    let mut sent = 0;
    move |message: &Transit<u64>| {
        sent += u32::from(message.from == id);
        if message.from == id && sent > 1 { Fate::Drop } else { Fate::Deliver }
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_answer_is_lost_is_not_admitted_by_a_twin_too() {
    let mut cluster = Cluster::default();
    let [first, second, third] = cluster.start_three().await;
    let (group, twin) = (first.lead(7).await.unwrap(), third.lead(7).await.unwrap());
    cluster.router.set_faults(only_the_first_message_of(1));
    let join = || second.join(7, vec![address(1), address(3)]);
    let _ = tokio::time::timeout(Duration::from_secs(8), join()).await;
    assert_eq!((knows(&group, 2), knows(&twin, 2)), (true, false));
}

fn knows(raft: &Raft<Types>, id: u64) -> bool {
    raft.metrics().borrow().membership.membership.nodes().contains_key(&id)
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_restarts_without_an_answer_is_not_admitted_by_a_twin_too() {
    let mut cluster = Cluster::default();
    let [first, second, third] = cluster.start_three().await;
    let (group, twin) = (first.lead(7).await.unwrap(), third.lead(7).await.unwrap());
    cluster.router.set_faults(only_the_first_message_of(1));
    let _ = tokio::time::timeout(Duration::from_secs(1), second.join(7, vec![address(1), address(3)])).await;
    cluster.crash(2, second).await;
    let _second = cluster.start(2).await;
    pass(30).await;
    assert_eq!((knows(&group, 2), knows(&twin, 2)), (true, false));

    cluster.router.set_faults(|_: &Transit<u64>| Fate::Deliver);
    write(&group, 5).await;
    pass(30).await;
    assert_eq!((voters(&group), cluster.sum(2)), (vec![1, 2], 5));
    assert!(matches!(cluster.stage(2), Some(GroupStage::Joined { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_first_asks_a_failed_one_is_not_admitted_by_a_twin_too() {
    let (mut cluster, _third) = disks::alone_without_a_snapshot().await;
    let [fourth, fifth, sixth] = [cluster.start(4).await, cluster.start(5).await, cluster.start(6).await];
    let (group, twin) = (fourth.lead(7).await.unwrap(), fifth.lead(7).await.unwrap());
    cluster.router.set_faults(only_the_first_message_of(4));
    let _ = tokio::time::timeout(Duration::from_secs(30), sixth.join(7, [3, 4, 5].map(address).into())).await;
    assert_eq!((knows(&group, 6), knows(&twin, 6)), (true, false));
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_twin_is_noted_by_no_node_that_was_not_its_member() {
    let (mut cluster, third) = disks::alone_without_a_snapshot().await;
    let stranger = cluster.start(4).await;
    let waiting = cluster.start(5).await;
    let _ = tokio::time::timeout(Duration::from_secs(1), waiting.join(7, vec![address(1)])).await;
    for id in 3..=5 {
        let request = Request {
            group: 7,
            group_id: Some(openraft_engine::ClusterId(99)),
            from: openraft_engine::Replica { node_id: 9, store_id: StoreId(9) },
            cluster_name: "openraft".to_owned(),
            question: GroupQuestion::Destroyed,
        };
        cluster.ask(id, request).await;
    }
    assert!(matches!(cluster.stage(3), Some(GroupStage::Joined { .. })), "{:?}", third.groups());
    assert!(matches!(cluster.stage(5), Some(GroupStage::Joined { .. })), "{:?}", waiting.groups());
    stranger.lead(7).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_names_no_group_and_is_no_member_destroys_nothing() {
    let mut cluster = Cluster::default();
    let first = cluster.start(1).await;
    first.lead(7).await.unwrap();
    let from = openraft_engine::Replica { node_id: 9, store_id: StoreId(9) };
    let (cluster_name, question) = ("openraft".to_owned(), GroupQuestion::Destroy);
    cluster.ask(1, Request { group: 7, group_id: None, from, cluster_name, question }).await;
    assert!(first.group(7).is_some());
}

/// Four voters have the sum 20, of which node 3 has a snapshot. While that node is down, node 1 leaves the
/// group and creates a twin, and the sum becomes 21. Returns the nodes 1, 2 and 4, and the last index of the
/// snapshot.
async fn while_node_3_is_down() -> (Cluster, [Node; 3], u64) {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [group, _, of_third] = seven(&nodes).await;
    let fourth = cluster.start(4).await;
    fourth.join(7, vec![address(1)]).await.unwrap();
    for _ in 0..20 {
        write(&group, 1).await;
    }
    pass(2).await;
    of_third.trigger().snapshot().await.unwrap();
    pass(1).await;
    let covered = of_third.metrics().borrow().snapshot.unwrap().index;
    let [first, second, third] = nodes;
    cluster.stop(3, third).await;
    first.leave(7).await.unwrap();
    write(&leader(&[&second, &fourth], 7).await, 1).await;
    first.lead(7).await.unwrap();
    pass(60).await;
    (cluster, [first, second, fourth], covered)
}

#[tokio::test(start_paused = true)]
async fn a_twin_confirms_no_read_of_the_first_group() {
    let (mut cluster, _nodes, _) = while_node_3_is_down().await;
    // The new leader does not reach node 3, which still takes node 1 for the leader.
    cluster.router.partition(&[3], &[2, 4]);
    let third = cluster.start(3).await;
    let read = third.group(7).unwrap().ensure_linearizable(ReadPolicy::Follower).await;
    assert!(read.is_err(), "it reads {} in place of 21", cluster.sum(3));
}

#[tokio::test(start_paused = true)]
async fn a_replica_takes_no_snapshot_from_a_twin() {
    let (mut cluster, nodes, covered) = while_node_3_is_down().await;
    let twin = nodes[0].group(7).unwrap();
    for _ in 2..=covered {
        write(&twin, 1_000).await;
    }
    twin.trigger().snapshot().await.unwrap();
    pass(1).await;
    assert!(cluster.disks[&3].mem_snapshots(7).rot());
    let third = cluster.start(3).await;
    pass(60).await;
    assert_eq!(cluster.sum(3), 21, "{:?}", third.groups());
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_asked_a_twin_whose_node_is_lost_is_discarded_and_joins_the_first_group() {
    let mut cluster = Cluster::default();
    let [first, second, third] = cluster.start_three().await;
    let (group, _) = (first.lead(7).await.unwrap(), third.lead(7).await.unwrap());
    cluster.router.set_faults(only_the_first_message_of(3));
    let _ = tokio::time::timeout(Duration::from_secs(1), second.join(7, vec![address(3), address(1)])).await;
    cluster.crash(3, third).await;
    pass(60).await;
    assert!(matches!(cluster.stage(2), Some(GroupStage::Asking { .. })));
    second.discard(7, |_, _| async { Ok(()) }).await.unwrap();
    second.join(7, vec![address(1)]).await.unwrap();
    pass(60).await;
    assert_eq!(voters(&group), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_node_joins_the_first_group_once_the_lost_member_of_its_twin_has_left_the_cluster() {
    let mut cluster = Cluster::default();
    let [first, second, third] = cluster.start_three().await;
    let _groups = (first.lead(7).await.unwrap(), third.lead(7).await.unwrap());
    second.join_as_learner(7, vec![address(3)]).await.unwrap();
    cluster.crash(2, second).await;
    third.destroy(7).await.unwrap();
    pass(60).await;
    let waits = third.join(7, vec![address(1)]).await.unwrap_err().to_string();
    assert!(waits.contains("has not notified") && waits.contains(&address(2).addr), "{waits}");

    cluster.stop(3, third).await;
    cluster.members = [1, 3].into();
    let third = cluster.start(3).await;
    pass(60).await;
    third.join(7, vec![address(1)]).await.unwrap();
}
