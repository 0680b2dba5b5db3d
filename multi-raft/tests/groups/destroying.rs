//! Groups are destroyed, also while members are away.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_destroyed_group_ends_on_all_nodes_also_on_one_that_comes_back_later() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    let [first, second, third] = nodes;
    cluster.stop(3, third).await;
    // A follower passes it on to the leader.
    let asked =
        if first.group(7).unwrap().metrics().borrow().current_leader == Some(2) { &first } else { &second };
    asked.destroy(7).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let third = cluster.start(3).await;
    assert!(third.group(7).is_some(), "it does not know yet");
    tokio::time::sleep(Duration::from_secs(10)).await;
    for node in [&first, &second, &third] {
        assert!(matches!(node.groups()[&7], GroupStatus::Destroyed), "{node:?}: {:?}", node.groups());
        assert_eq!(node.lead(7).await.unwrap_err(), GroupError::Destroyed { group: 7 });
    }
    // Also after a restart.
    for (id, node) in [(1, first), (3, third)] {
        cluster.stop(id, node).await;
        let node = cluster.start(id).await;
        assert_eq!(node.lead(7).await.unwrap_err(), GroupError::Destroyed { group: 7 }, "node {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_group_removed_it_and_was_destroyed_while_it_was_down_is_removed() {
    let mut cluster = Cluster::default();
    let [first, second, third] = cluster.start_three().await;
    seven(&[first.clone(), second.clone(), third.clone()]).await;
    cluster.stop(3, third).await;
    let leader = leader(&[&first, &second], 7).await;
    leader.change_membership(MembershipChange::RemoveNodes(btreeset! {3})).await.unwrap();
    first.destroy(7).await.unwrap();
    let third = cluster.start(3).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(matches!(third.groups()[&7], GroupStatus::Destroyed), "{:?}", third.groups());
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_leads_before_it_knows_that_it_was_admitted_learns_it_and_may_destroy_the_group() {
    let mut cluster = Cluster { rewrites: [(1, as_release_0_2())].into(), ..Cluster::default() };
    let nodes = cluster.start_three().await;
    let [first, second, third] = &nodes;
    let group = first.lead(7).await.unwrap();
    third.join(7, vec![address(1)]).await.unwrap();
    // Node 2 gets the log, and no answer.
    cluster.router.set_faults(losing_answers_to_joins());
    let joined = tokio::time::timeout(Duration::from_secs(10), second.join(7, vec![address(1)])).await;
    assert!(joined.is_err());
    group.transfer_leader(Some(2)).await.unwrap();
    let early = second.destroy(7).await.unwrap_err();
    assert!(early.to_string().contains("this replica is still joining the group"), "{early}");
    cluster.router.set_faults(|_: &Transit<u64>| Fate::Deliver);
    second.join(7, vec![address(1)]).await.unwrap();
    second.destroy(7).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    for node in &nodes {
        assert!(matches!(node.groups()[&7], GroupStatus::Destroyed), "{:?}", node.groups());
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_waits_for_a_destroyed_group_is_removed_and_its_number_refused() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, second, third] = &nodes;
    first.lead(7).await.unwrap();
    cluster.router.isolate(3);
    let joined = tokio::time::timeout(Duration::from_secs(1), third.join(7, vec![address(1)])).await;
    assert!(joined.is_err(), "nobody answers");
    // Perhaps the group has admitted it, and the answer was lost.
    let left = third.leave(7).await;
    assert!(matches!(left, Err(GroupError::Timeout { .. })), "{left:?}");
    first.destroy(7).await.unwrap();
    cluster.router.heal();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(matches!(third.groups()[&7], GroupStatus::Destroyed), "{:?}", third.groups());
    assert_eq!(third.lead(7).await.unwrap_err(), GroupError::Destroyed { group: 7 });
    assert!(second.groups().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_group_is_destroyed_while_it_promotes_a_replica() {
    let mut cluster = Cluster::default();
    let (first, second) = (cluster.start(1).await, cluster.start(2).await);
    let group = first.lead(7).await.unwrap();
    cluster.router.set_faults(|_: &Transit<u64>| Fate::Delay(Duration::from_millis(10)));
    second.join(7, vec![address(1)]).await.unwrap();
    group.wait_for_event(|m| m.membership.membership.voters().len() == 2).await.unwrap();
    first.destroy(7).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_learns_of_its_end_although_many_groups_before_it_stay_without_a_leader() {
    let mut cluster = Cluster::default();
    let [first, second, third] = cluster.start_three().await;
    for (leader, id, groups) in [(&first, 1, 1..=70), (&second, 2, 100..=100)] {
        for group in groups {
            leader.lead(group).await.unwrap();
            third.join_as_learner(group, vec![address(id)]).await.unwrap();
        }
    }
    cluster.stop(3, third).await;
    cluster.stop(1, first).await;
    let gone = MembershipChange::RemoveNodes([3].into());
    second.group(100).unwrap().change_membership(gone).await.unwrap();
    second.destroy(100).await.unwrap();
    cluster.stop(2, second).await;
    let third = cluster.start(3).await;
    pass(10).await;
    let _second = cluster.start(2).await;
    pass(30).await;
    assert!(matches!(third.groups()[&100], GroupStatus::Destroyed), "{:?}", third.groups()[&100]);
}
