//! Members that answer as release 0.2.0 does.

use super::*;

/// It has destroyed some group with this number, and says so to every question.
fn has_destroyed_a_twin() -> Rewrite {
    Arc::new(|_, _| Reply::Destroyed)
}

#[tokio::test(start_paused = true)]
async fn groups_are_joined_left_and_destroyed_with_members_of_the_release_before() {
    let rewrites = [(1, as_release_0_2()), (2, as_release_0_2())].into();
    let mut cluster = Cluster { rewrites, members: vec![1, 2, 3], ..Cluster::default() };
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    nodes[2].leave(7).await.unwrap();
    nodes[2].join(7, vec![address(2)]).await.unwrap();
    nodes[2].destroy(7).await.unwrap();
    pass(10).await;
    assert!(nodes.iter().all(|node| matches!(node.groups()[&7], GroupStatus::Destroyed)));
}

#[tokio::test(start_paused = true)]
async fn nothing_is_deleted_for_an_end_without_an_id() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    let [first, second, third] = nodes;
    cluster.crash(1, first).await;
    cluster.crash(2, second).await;
    cluster.disks.insert(1, MemGroups::new(11));
    cluster.rewrites.insert(1, has_destroyed_a_twin());
    let _first = cluster.start(1).await;
    pass(60).await;
    assert!(matches!(third.leave(7).await, Err(GroupError::Timeout { .. })));
    assert!(matches!(third.destroy(7).await, Err(GroupError::Timeout { .. })));
    assert!(third.group(7).is_some() && cluster.has_log(3));
}

#[tokio::test(start_paused = true)]
async fn no_number_is_noted_for_an_end_without_an_id() {
    let mut cluster = Cluster { rewrites: [(1, has_destroyed_a_twin())].into(), ..Cluster::default() };
    let [_first, second, third] = cluster.start_three().await;
    let refused = third.join(7, vec![address(1)]).await.unwrap_err();
    assert!(refused.to_string().contains("was destroyed"), "{refused}");
    assert_eq!(cluster.stage(3), None);
    second.lead(7).await.unwrap();
    third.join(7, vec![address(1), address(2)]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_does_not_leave_on_the_word_of_a_replaced_leader_that_asks_no_quorum() {
    let done: Rewrite = Arc::new(|request, reply| match request.question {
        GroupQuestion::Leave => Reply::Done { group_id: request.group_id.unwrap() },
        _ => reply,
    });
    let mut cluster = Cluster { rewrites: [(1, done)].into(), ..Cluster::default() };
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    let leader = members::replace_resting_leader(&cluster, &nodes).await;
    let fourth = cluster.start(4).await;
    members::join_and_leave(&cluster, &fourth, &leader).await;
}
