//! Groups are created, joined, left and started again.

use super::*;

#[tokio::test(start_paused = true)]
async fn groups_have_members_and_logs_of_their_own() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, _, third] = seven(&nodes).await;
    let eight = nodes[1].lead(8).await.unwrap();
    assert_eq!(write(&first, 5).await, 5);
    assert_eq!(write(&eight, 1).await, 1);
    assert_eq!(write(&first, 5).await, 10);
    third
        .wait(Some(Duration::from_secs(5)))
        .metrics(|m| m.applied >= first.metrics().borrow().applied, "it follows")
        .await
        .unwrap();
    assert!(nodes[0].group(8).is_none());
    assert_eq!(nodes[0].lead(7).await.unwrap().replica(), first.replica(), "a second call finds the replica");
    assert_eq!(nodes[0].lead(0).await.unwrap_err(), GroupError::Reserved);
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_all_groups_come_back() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, ..] = seven(&nodes).await;
    let eight = nodes[2].lead(8).await.unwrap();
    write(&first, 5).await;
    write(&eight, 3).await;
    drop((first, eight));
    for (id, node) in (1..).zip(nodes) {
        cluster.stop(id, node).await;
    }
    let nodes = cluster.start_three().await;
    assert_eq!(write(&leader(&[&nodes[0], &nodes[1], &nodes[2]], 7).await, 1).await, 6);
    assert_eq!(write(&leader(&[&nodes[2]], 8).await, 1).await, 4);
}

#[tokio::test(start_paused = true)]
async fn a_node_leaves_with_its_data_and_joins_again_as_a_new_replica() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, second, _] = seven(&nodes).await;
    write(&first, 5).await;
    let before = second.replica().store_id;
    // A follower, and then the leader.
    nodes[1].leave(7).await.unwrap();
    assert_eq!(cluster.stage(2), Some(GroupStage::Removed));
    assert!(cluster.disks[&2].log(7).log_state().await.unwrap().last_log_id.is_none());
    assert_eq!(nodes[1].leave(7).await.unwrap_err(), GroupError::NoReplica { group: 7 });
    nodes[0].leave(7).await.unwrap();
    let third = leader(&[&nodes[2]], 7).await;
    assert_eq!(write(&third, 5).await, 10);
    let second = nodes[1].join(7, vec![address(1), address(3)]).await.unwrap();
    assert_ne!(second.replica().store_id, before);
    let members: Vec<u64> = third.metrics().borrow().membership.membership.nodes().keys().copied().collect();
    assert_eq!(members, [2, 3]);
}

#[tokio::test(start_paused = true)]
async fn the_last_voter_cannot_leave() {
    let mut cluster = Cluster::default();
    let node = cluster.start(1).await;
    node.lead(7).await.unwrap();
    let error = node.leave(7).await.unwrap_err().to_string();
    assert!(error.contains("destroy the group"), "{error}");
    assert!(node.group(7).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_removed_by_others_is_removed_with_its_data() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, ..] = seven(&nodes).await;
    first.change_membership(MembershipChange::RemoveNodes(btreeset! {3})).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(nodes[2].group(7).is_none());
    assert_eq!((cluster.stage(3), cluster.has_log(3)), (Some(GroupStage::Removed), false));
    nodes[2].join(7, vec![address(1)]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_replaced_while_others_were_removed_keeps_its_data() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, _, third] = &nodes;
    for group in [7, 8] {
        let led = first.lead(group).await.unwrap();
        third.join(group, vec![address(1)]).await.unwrap();
        led.change_membership(MembershipChange::RemoveNodes(btreeset! {3})).await.unwrap();
    }
    // The node finds both removed, and begins with the group 7.
    while third.group(7).is_some() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let before = third.group(8).unwrap().replica();
    third.leave(8).await.unwrap();
    let again = third.join(8, vec![address(1)]).await.unwrap().replica();
    assert_ne!(before, again);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(third.group(8).unwrap().replica(), again);
    assert!(cluster.disks[&3].log(8).log_state().await.unwrap().last_log_id.is_some());
}

#[tokio::test(start_paused = true)]
async fn two_groups_of_one_number_refuse_each_other() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    nodes[0].lead(7).await.unwrap();
    let other = nodes[1].lead(7).await.unwrap();
    write(&other, 4).await;
    // What is left of a member of one group asks the other.
    let store = cluster.disks[&2].clone();
    let record = store.records().unwrap()[&7].clone();
    let members = vec![address(1)];
    let stage = GroupStage::Joined { members, promote: true };
    let record = GroupRecord { store_id: StoreId(99), stage, ..record };
    cluster.disks.entry(3).or_default().record(7, Some(record)).await.unwrap();
    let [_, _, third] = nodes;
    cluster.stop(3, third).await;
    let third = cluster.start(3).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let standing = third.replica(7).unwrap().standing.borrow().clone();
    assert!(
        matches!(&standing, Standing::Excluded(reason) if reason.contains("two groups have the number 7")),
        "{standing:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn joining_waits_for_a_member_and_may_be_given_up() {
    let mut cluster = Cluster::default();
    let (first, second) = (cluster.start(1).await, cluster.start(2).await);
    let joined = tokio::time::timeout(Duration::from_secs(1), first.join(7, vec![address(2)])).await;
    assert!(joined.is_err(), "there is no group yet");
    let replica = first.replica(7).unwrap();
    assert_eq!(*replica.standing.borrow(), Standing::Arriving);
    let waiting = replica.waiting.borrow().clone();
    assert!(waiting.contains("node 2 has no replica of group 7"), "{waiting}");
    // It goes on by itself.
    second.lead(7).await.unwrap();
    first.join(7, vec![address(2)]).await.unwrap();
    // One that nobody has admitted leaves without asking anyone for long.
    let third = cluster.start(3).await;
    let _ = tokio::time::timeout(Duration::from_secs(1), third.join(9, vec![address(2)])).await;
    third.leave(9).await.unwrap();
    assert!(third.groups().is_empty());
    assert!(matches!(third.join(9, Vec::new()).await, Err(GroupError::Refused { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_request_to_join_that_arrives_late_does_not_bring_back_a_replica_that_has_left() {
    let mut cluster = Cluster::default();
    let (first, second) = (cluster.start(1).await, cluster.start(2).await);
    let group = first.lead(7).await.unwrap();
    let mut asked = 0;
    cluster.router.set_faults(move |message: &Transit<u64>| {
        if (message.from, message.kind) != (2, MessageKind::ReadIndex) {
            return Fate::Deliver;
        }
        asked += 1;
        // The first question is which group node 1 has.
        if asked == 2 { Fate::Delay(Duration::from_secs(3)) } else { Fate::Deliver }
    });
    let joined = tokio::time::timeout(Duration::from_secs(1), second.join(7, vec![address(1)])).await;
    assert!(joined.is_err(), "the request is under way");
    second.leave(7).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(second.groups().is_empty());
    assert_eq!(group.metrics().borrow().membership.membership.nodes().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_admitted_again_while_it_leaves_keeps_its_data_until_it_is_removed() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [group, second, _] = seven(&nodes).await;
    // Node 2 gets no entries, and each answer to its questions takes a second.
    cluster.router.set_faults(|message: &Transit<u64>| match (message.to, message.kind, message.reply) {
        (2, MessageKind::ReadIndex, true) => Fate::Delay(Duration::from_secs(1)),
        (2, ..) => Fate::Drop,
        _ => Fate::Deliver,
    });
    let admit_again = async {
        let wait = group.wait(Some(Duration::from_secs(60)));
        wait.metrics(|m| m.membership.membership.nodes().len() == 2, "the removal").await.unwrap();
        // By now node 2 has asked whether it is still a member, and the answer "no" is on its way.
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        cluster.router.clear_faults();
        // A late request to join has this effect.
        group.add_learner(2, second.replica().store_id, address(2), true).await.unwrap();
    };
    let (left, ()) = tokio::join!(nodes[1].leave(7), admit_again);
    left.unwrap();
    let members = group.metrics().borrow().membership.membership.nodes().len();
    assert_eq!((members, nodes[1].groups().len()), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_groups_that_are_being_created_and_for_nobody_who_does_not_answer() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    // The others do not answer a node that wants to leave.
    [1, 3].iter().for_each(|id| cluster.router.isolate(*id));
    let creating: Vec<_> = (10..30)
        .map(|group| {
            let node = nodes[1].clone();
            tokio::spawn(async move { node.lead(group).await })
        })
        .collect();
    let leaving = tokio::spawn({
        let node = nodes[1].clone();
        async move { node.leave(7).await }
    });
    tokio::task::yield_now().await;
    let begin = tokio::time::Instant::now();
    nodes[1].shutdown().await;
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
    let left = nodes[1].groups();
    assert!(!left.values().any(|group| matches!(group, GroupStatus::Running(_))), "{left:?}");
    assert_eq!(leaving.await.unwrap(), Err(GroupError::Stopped));
    for led in creating {
        let led = led.await.unwrap();
        assert!(led.is_err() || led.is_ok_and(|raft| raft.metrics().borrow().fatal.is_some()));
    }
    assert_eq!(nodes[1].lead(8).await.unwrap_err(), GroupError::Stopped);
    // Nothing holds the store any more.
    let [first, second, third] = nodes;
    drop(second);
    assert_eq!(cluster.opened[&2].strong_count(), 0);
    drop((first, third));
}

/// `simulate --groups` found this with a voter, whose group then had no quorum for ever.
#[tokio::test(start_paused = true)]
async fn a_member_that_got_no_answer_to_its_join_leaves_only_when_the_group_has_removed_it() {
    let mut cluster = Cluster { rewrites: [(1, as_release_0_2())].into(), ..Cluster::default() };
    let [first, second, third] = cluster.start_three().await;
    first.lead(7).await.unwrap();
    cluster.router.set_faults(losing_answers_to_joins());
    let joined = tokio::time::timeout(Duration::from_secs(5), second.join_as_learner(7, vec![address(1)]));
    assert!(joined.await.is_err() && second.group(7).unwrap().is_initialized());

    // The only member that node 2 knows leaves meanwhile.
    cluster.router.partition(&[2], &[1, 3]);
    let remaining = third.join(7, vec![address(1)]).await.unwrap();
    remaining.wait_for_event(|m| m.membership.membership.is_voter(&3)).await.unwrap();
    first.leave(7).await.unwrap();
    cluster.router.heal();
    cluster.router.clear_faults();
    cluster.router.cut(3, 2);

    let reconnect = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.router.heal();
    };
    tokio::join!(second.leave(7), reconnect).0.unwrap();
    let members = remaining.metrics().borrow().membership.membership.to_string();
    assert_eq!(members, "{3}");
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_gets_the_log_and_no_answer_to_its_join_becomes_a_member() {
    let mut cluster = Cluster::default();
    let (first, second) = (cluster.start(1).await, cluster.start(2).await);
    first.lead(7).await.unwrap();
    cluster.router.set_faults(losing_answers_to_joins());
    tokio::time::timeout(Duration::from_secs(3), second.join(7, vec![address(1)])).await.unwrap().unwrap();
    assert_eq!(second.replica(7).unwrap().group_id, first.replica(7).unwrap().group_id);
}

/// Node 1 leads the group 7 at rest, and is cut off from nodes 2 and 3. Returns the leader that these elect.
pub(crate) async fn replace_resting_leader(cluster: &Cluster, nodes: &[Node; 3]) -> Raft<Types> {
    pass(10).await;
    cluster.router.partition(&[1], &[2, 3]);
    leader(&[&nodes[1], &nodes[2]], 7).await
}

/// Lets node 4 join, and try to leave while the replaced leader is the first member that it asks.
pub(crate) async fn join_and_leave(cluster: &Cluster, fourth: &Node, leader: &Raft<Types>) {
    fourth.join(7, vec![address(leader.replica().node_id)]).await.unwrap();
    pass(3).await;
    assert_eq!(voters(leader), [1, 2, 3, 4]);
    let left = fourth.leave(7).await;
    pass(60).await;
    assert_eq!(cluster.has_log(4), voters(leader).contains(&4), "leave gave {left:?}");
    write(leader, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_does_not_leave_on_the_word_of_a_replaced_leader() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    let leader = replace_resting_leader(&cluster, &nodes).await;
    let fourth = cluster.start(4).await;
    join_and_leave(&cluster, &fourth, &leader).await;
}

#[tokio::test(start_paused = true)]
async fn a_replaced_leader_that_knows_an_earlier_replica_of_a_node_does_not_say_that_the_present_one_has_left()
 {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [replaced, ..] = seven(&nodes).await;
    let earlier = cluster.start(4).await.join_as_learner(7, vec![address(1)]).await.unwrap().replica();
    replace_resting_leader(&cluster, &nodes).await;
    assert_eq!(replaced.metrics().borrow().current_leader, Some(1), "it has not noticed");
    let request = Request {
        group: 7,
        group_id: nodes[0].replica(7).unwrap().group_id,
        from: openraft_engine::Replica { store_id: StoreId(99), ..earlier },
        cluster_name: "openraft".to_owned(),
        question: GroupQuestion::Leave,
    };
    let reply = cluster.ask(1, request).await;
    assert!(matches!(reply, Reply::NotNow { .. }), "{reply:?}");
}
