//! After `recover-groups`, each slot is served from its newest surviving copy.

use openraft_node::{Discard, GroupRecovery, LostState};

use super::last_copies::{lose_4_and_5, place, preview, recover, until_served, upper_half};
use super::saved_rows::saved_keys;
use super::*;
use crate::lost_groups::remove;

/// Rebuilds node 3's replica of group 2 on node `to`. Node 3 is down, so it keeps its old replica.
pub(super) async fn replace_node_3(cluster: &Cluster, to: u64) {
    let order = GroupMove::Replica { from: 3, to };
    cluster.on(1, async move |node| node.move_group(2, order).await).await.unwrap().unwrap();
    settled(cluster, |plan| plan.groups[1].voters.contains(&to)).await;
    sleep(5 * SECOND).await;
}

pub(super) async fn discard(cluster: &Cluster, id: u64, group: u64) {
    cluster
        .on(id, async move |node| node.raft_node().discard(Discard::of(group)).await)
        .await
        .unwrap()
        .unwrap();
    sleep(5 * SECOND).await;
}

/// The lower half moves from group 2 to group 1 and back. Nodes 2 and 3 are down: node 3 has group 2 from before both
/// moves, with write 1, and node 2 has group 1 from between them, with writes 1 and 2.
///
/// `successor` replaces node 3 in group 2. If it is node 2, the second move's deletion is still waiting.
async fn moved_twice(nodes_of_group_1: [u64; 3], successor: u64) -> Cluster {
    let cluster = start(5, GroupPlan::new(1, 3)).await;
    resize(&cluster, 2).await;
    place(&cluster, 1, nodes_of_group_1).await;
    place(&cluster, 2, [4, 3, 5]).await;
    fill(&cluster, 1).await;
    sleep(5 * SECOND).await;
    cluster.crash(3);
    sleep(5 * SECOND).await;
    resize(&cluster, 1).await;
    fill(&cluster, 2).await;
    replace_node_3(&cluster, successor).await;
    cluster.crash(2);
    sleep(5 * SECOND).await;
    order(&cluster, 2).await.unwrap();
    assert_eq!(progress(&cluster, |it| it.goal.is_none()).await.moving.is_some(), successor == 2);
    cluster
}

/// After that, nodes 4 and 5 are lost, and so is the replica of `successor`.
async fn there_and_back(successor: u64) -> Cluster {
    let cluster = moved_twice([4, 2, 5], successor).await;
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    cluster.restart(2).await.unwrap();
    lose_4_and_5(&cluster).await;
    discard(&cluster, successor, 2).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn an_owner_with_older_rows_waits_for_the_group_that_has_newer_ones() {
    let cluster = there_and_back(1).await;
    recover(&cluster, &[2]).await;
    sleep(2 * SECOND).await;
    recover(&cluster, &[1]).await;
    until_served(&cluster, &moving_key()).await;
    check(&cluster, &[1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_move_is_cancelled_if_its_source_has_lost_rows_that_another_group_has() {
    let cluster = there_and_back(2).await;
    discard(&cluster, 2, 1).await;
    recover(&cluster, &[1, 2]).await;
    until_served(&cluster, &moving_key()).await;
    fill(&cluster, 3).await;
    assert_eq!(resize(&cluster, 1).await.groups, 1);
    for key in (0..KEYS).map(key) {
        let is_lost = upper_half().contains(slot_of(key.as_bytes()));
        assert_eq!(names(&cluster, &key).await, if is_lost { vec![3] } else { vec![1, 3] }, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_source_serves_without_its_target_and_later_replaces_the_older_rows_there() {
    let cluster = there_and_back(2).await;
    recover(&cluster, &[1]).await;
    until_served(&cluster, &key_in(&upper_half())).await;
    recover(&cluster, &[2]).await;
    at_rest(&cluster).await;
    check(&cluster, &[1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_resized_cluster_recovers_groups_only_after_its_version_is_raised() {
    let cluster = start_at(5, GroupPlan::new(1, 3), ClusterVersion::SLOTS).await;
    resize(&cluster, 2).await;
    place(&cluster, 1, [4, 2, 5]).await;
    fill(&cluster, 1).await;
    sleep(5 * SECOND).await;
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    sleep(5 * SECOND).await;
    for id in [4, 5] {
        remove(&cluster, 1, id, true).await;
    }
    let mut request = GroupRecovery::of([1]);
    request.accepts_loss = true;
    let lost = preview(&cluster, request).await.remove(0);
    assert!(lost.state == LostState::Refused && lost.detail.contains("raise-version"), "{lost:?}");
    cluster.on(1, async |node| node.raise_version(None).await).await.unwrap().unwrap();
    recover(&cluster, &[1, 2]).await;
    check(&cluster, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_target_that_is_lost_during_the_deletion_serves_its_older_rows_and_the_source_saves_the_newer() {
    let cluster = moved_twice([1, 2, 4], 2).await;
    let committed =
        || cluster.look(1, |node| node.group(1).unwrap().raft().metrics().borrow().committed).unwrap();
    let frozen = committed();
    cluster.launch(2);
    while committed() == frozen {
        sleep(SECOND / 1_000).await;
    }
    lose_4_and_5(&cluster).await;
    assert!(progress(&cluster, |_| true).await.moving.is_some());
    discard(&cluster, 2, 2).await;
    recover(&cluster, &[2]).await;
    until_served(&cluster, &moving_key()).await;
    assert_eq!(names(&cluster, &moving_key()).await, [1]);
    sleep(30 * SECOND).await;
    let saved = cluster.machine(1).program().unwrap().call(|| saved_keys(Cluster::DIRECTORY, 2));
    assert!(saved.contains(&moving_key()), "{saved:?}");
}

#[tokio::test(start_paused = true)]
async fn a_move_continues_with_the_newer_rows_if_its_source_is_recovered_long_after_its_target() {
    let cluster = there_and_back(2).await;
    recover(&cluster, &[2]).await;
    sleep(60 * SECOND).await;
    recover(&cluster, &[1]).await;
    at_rest(&cluster).await;
    check(&cluster, &[1, 2]).await;
}
