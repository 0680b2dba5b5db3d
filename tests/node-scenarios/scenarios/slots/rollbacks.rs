//! Moves and recoveries that follow a volume rollback.

use std::path::Path;

use openraft_node::GroupRecovery;

use super::last_copies::*;
use super::removed_replicas::*;
use super::returns::replace_node_3;
use super::*;
use crate::lost_groups::remove;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    None,
    State,
    StateAndCheckpoint,
}

/// Node 2 was rolled back. Node 3 is down, and has the only copy of the returned key, in group 2.
async fn rolled_back(harm: Harm, keep_empty_for: u32) -> (Cluster, String) {
    let cluster = on_separate_nodes_with(GroupPlan::new(1, 3).keep_empty_for(keep_empty_for * SECOND)).await;
    checkpoint_group_2(&cluster, 3).await;
    let dir = Path::new(Cluster::DIRECTORY);
    let volume = cluster.machine(2).disk().durable_copy(dir).unwrap();
    cluster.crash(1);
    sleep(5 * SECOND).await;
    let lost = (0..100).map(|n| format!("only copy {n}")).find(|key| is_in_lower_half(key)).unwrap();
    cluster.client_of([3]).write(Set::of(&lost, 1)).await.unwrap();
    sleep(2 * SECOND).await;
    (2..=7).for_each(|id| cluster.crash(id));
    cluster.machine(2).disk().put(dir, &volume);
    [1, 4, 5, 6, 7].into_iter().for_each(|id| cluster.launch(id));
    sleep(10 * SECOND).await;
    cluster.restart(2).await.unwrap();
    until_served(&cluster, &lost).await;
    assert!(names(&cluster, &lost).await.is_empty());
    let machine = cluster.machine(3);
    let disk = machine.disk();
    if matches!(harm, Harm::State | Harm::StateAndCheckpoint) {
        disk.remove(&dir.join("app-states/2"));
    }
    if harm == Harm::StateAndCheckpoint {
        let files = disk.files(&dir.join("snapshots"));
        disk.remove(
            &files.iter().find(|it| it.0.file_name().unwrap().to_string_lossy().starts_with("2-")).unwrap().0,
        );
    }
    (cluster, lost)
}

#[tokio::test(start_paused = true)]
async fn the_only_copy_is_set_aside_if_its_group_was_merged_away() {
    let (cluster, lost) = rolled_back(Harm::State, 20).await;
    resize(&cluster, 1).await;
    settled(&cluster, |plan| plan.groups.len() == 1).await;
    sleep(30 * SECOND).await;
    cluster.restart(3).await.unwrap();
    eventually(async || has_set_aside(&cluster, "", &lost), |is_saved| *is_saved).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_cannot_start_raises_the_alarm_after_all_its_peers_have_left() {
    let (cluster, _) = rolled_back(Harm::StateAndCheckpoint, 3_600).await;
    replace_node_3(&cluster, 4).await;
    for (from, to) in [(1, 5), (2, 6)] {
        let order = GroupMove::Replica { from, to };
        cluster.on(1, async move |node| node.move_group(2, order).await).await.unwrap().unwrap();
        sleep(30 * SECOND).await;
    }
    cluster.restart(3).await.unwrap();
    let health =
        async || cluster.on(1, async |node| node.raft_node().groups_health(SECOND).await).await.unwrap();
    eventually(health, |health| health.faults().concat().contains("only correct copy")).await;
}

#[tokio::test(start_paused = true)]
async fn a_preview_names_survivors_with_conflicting_histories() {
    let (cluster, _) = rolled_back(Harm::None, 3_600).await;
    replace_node_3(&cluster, 4).await;
    [2, 4].into_iter().for_each(|id| cluster.crash(id));
    sleep(5 * SECOND).await;
    cluster.restart(3).await.unwrap();
    sleep(5 * SECOND).await;
    for id in [2, 4] {
        remove(&cluster, 1, id, true).await;
    }
    let mut request = GroupRecovery::of([2]);
    request.lost_nodes_are_off = true;
    let found =
        eventually(async || preview(&cluster, request.clone()).await.remove(0), |it| !it.is_pending).await;
    assert!(found.detail.contains("conflicting histories on nodes 1"), "{}", found.detail);
}

#[tokio::test(start_paused = true)]
async fn a_merge_keeps_no_copies_if_all_nodes_are_healthy() {
    let cluster = start(3, GroupPlan::new(3, 3).keep_empty_for(5 * SECOND)).await;
    fill(&cluster, 1).await;
    resize(&cluster, 1).await;
    sleep(90 * SECOND).await;
    for id in 1..=3 {
        let files = cluster.machine(id).disk().files(Path::new(Cluster::DIRECTORY));
        assert!(files.iter().all(|(path, _)| !path.to_string_lossy().contains("set-aside")), "{files:?}");
    }
}
