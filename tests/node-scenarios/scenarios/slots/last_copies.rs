//! Moves keep the number of copies, and recoveries keep the rows that survivors have.

use std::path::{Path, PathBuf};

use openraft_adapters::system::fs;
use openraft_node::{Discard, GroupRecovery, LostGroup, LostState};

use super::*;
use crate::full_disks::use_up_spare_room;
use crate::lost_groups::remove;

/// The slots that group 2 of two gives to group 1.
pub(super) fn upper_half() -> SlotSet {
    SlotSet::from(SLOTS / 2..=SLOTS - 1)
}

/// Pins `group` to these nodes.
pub(super) async fn place(cluster: &Cluster, group: u64, nodes: [u64; 3]) {
    loop {
        let plan = settled(cluster, |plan| plan.groups.iter().all(|row| row.voters.len() == 3)).await;
        let voters = &plan.groups[group as usize - 1].voters;
        let order = match nodes.into_iter().find(|id| !voters.contains(id)) {
            Some(to) => {
                GroupMove::Replica { from: *voters.iter().find(|id| !nodes.contains(id)).unwrap(), to }
            }
            None => GroupMove::Leader(nodes[0]),
        };
        let moved = cluster.on(1, async move |node| node.move_group(group, order).await).await.unwrap();
        if moved.is_ok() && matches!(order, GroupMove::Leader(_)) {
            return;
        }
        sleep(SECOND).await;
    }
}

pub(super) async fn preview(cluster: &Cluster, order: GroupRecovery) -> Vec<LostGroup> {
    cluster.on(1, async move |node| node.raft_node().recover_groups(order).await).await.unwrap().unwrap()
}

pub(super) async fn recover(cluster: &Cluster, groups: &[u64]) {
    let mut order = GroupRecovery::of(groups.iter().copied());
    (order.accepts_loss, order.may_be_empty, order.lost_nodes_are_off) = (true, true, true);
    let is_done = |found: &Vec<LostGroup>| found.iter().all(|lost| lost.state == LostState::HasMajority);
    eventually(async || preview(cluster, order.clone()).await, is_done).await;
}

/// Nodes 4 and 5 fail, node 3 starts, and the two are removed.
pub(super) async fn lose_4_and_5(cluster: &Cluster) {
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    cluster.restart(3).await.unwrap();
    sleep(5 * SECOND).await;
    for id in [4, 5] {
        remove(cluster, 1, id, true).await;
    }
}

pub(super) fn set_aside(cluster: &Cluster, id: u64, name: &str) -> Vec<PathBuf> {
    let files =
        cluster.machine(id).disk().files(Path::new(Cluster::DIRECTORY)).into_iter().map(|(path, _)| path);
    files.filter(|path| path.to_string_lossy().contains(&format!("set-aside-{name}"))).collect()
}

pub(super) async fn until_served(cluster: &Cluster, key: &str) {
    let client = cluster.client_of([1]);
    eventually(async || client.read(Some(key.to_owned()), Consistency::Linearizable).await, Result::is_ok)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_slot_moves_into_a_group_with_fewer_voters() {
    // There are no rows yet, or the resize would be abandoned for lack of space.
    let cluster = start(3, GroupPlan::new(1, 3)).await;
    [2, 3].into_iter().for_each(|id| use_up_spare_room(&cluster, id));
    sleep(30 * SECOND).await;
    order(&cluster, 2).await.unwrap();
    sleep(60 * SECOND).await;
    let waiting = progress(&cluster, |_| true).await;
    assert_eq!((waiting.groups, waiting.moving), (1, None));
    assert!(waiting.obstacle.as_ref().unwrap().contains("only 1 of the 3 voters"), "{waiting:?}");
    [2, 3].into_iter().for_each(|id| cluster.machine(id).disk().tell_room(None));
    fill(&cluster, 1).await;
    assert_eq!(at_rest(&cluster).await.groups, 2);
    check(&cluster, &[1]).await;
}

/// Both groups are on nodes 3 to 5, and node 3 was down while group 2 was merged into group 1.
async fn merged_without_a_voter() -> Cluster {
    let cluster = start(5, GroupPlan::new(2, 3)).await;
    for group in [1, 2] {
        place(&cluster, group, [4, 3, 5]).await;
    }
    fill(&cluster, 1).await;
    sleep(5 * SECOND).await;
    cluster.crash(3);
    sleep(5 * SECOND).await;
    order(&cluster, 1).await.unwrap();
    let waiting = progress(&cluster, |progress| progress.goal.is_none()).await;
    assert!(waiting.obstacle.as_ref().is_some_and(|it| it.contains("waiting for node 3")), "{waiting:?}");
    assert_eq!((waiting.groups, waiting.moving.is_some()), (1, true));
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_deletion_waits_for_a_voter_and_blocks_neither_keys_nor_backups_nor_a_stop() {
    let cluster = merged_without_a_voter().await;
    fill(&cluster, 2).await;
    cluster.on(1, async |node| node.stop_resize().await).await.unwrap().unwrap();
    let taken = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    assert!(progress(&cluster, |_| true).await.moving.is_some());
    cluster.restart(3).await.unwrap();
    assert_eq!(at_rest(&cluster).await.obstacle, None);
    assert!((1..=5).all(|id| set_aside(&cluster, id, "").is_empty()));
    restore(&cluster, &taken).await.unwrap();
    until_served(&cluster, &key(0)).await;
    check(&cluster, &[1, 2]).await;
    assert_eq!(resize(&cluster, 2).await.groups, 2);
    check(&cluster, &[1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_has_missed_a_merge_in_both_groups_loses_no_row() {
    let cluster = merged_without_a_voter().await;
    lose_4_and_5(&cluster).await;
    recover(&cluster, &[1, 2]).await;
    at_rest(&cluster).await;
    check(&cluster, &[1]).await;
}

/// Group 2 was merged into group 1 while its voter on node 3 was down. Group 1 has no replica there.
pub(super) async fn merged_behind_the_back_of_node_3(plan: GroupPlan) -> Cluster {
    let cluster = start(5, plan).await;
    place(&cluster, 1, [4, 2, 5]).await;
    place(&cluster, 2, [4, 3, 5]).await;
    fill(&cluster, 1).await;
    sleep(5 * SECOND).await;
    cluster.crash(3);
    sleep(5 * SECOND).await;
    assert_eq!(resize(&cluster, 1).await.groups, 1);
    cluster
}

/// Afterwards nothing is left of group 1, and node 3 has the only rows of the upper half. Also returns the version of a later
/// write to one of them.
pub(super) async fn only_the_source_survives() -> (Cluster, String, u64) {
    let (cluster, key) =
        (merged_behind_the_back_of_node_3(GroupPlan::new(2, 3)).await, key_in(&upper_half()));
    let lost = cluster.client().write(Set::of(&key, 2)).await.unwrap().version;
    lose_4_and_5(&cluster).await;
    cluster.on(2, async |node| node.raft_node().discard(Discard::of(1)).await).await.unwrap().unwrap();
    sleep(5 * SECOND).await;
    (cluster, key, lost)
}

#[tokio::test(start_paused = true)]
async fn slots_that_their_owner_has_lost_return_to_the_source_if_that_is_recovered_no_later() {
    for orders in [&[&[1, 2][..]][..], &[&[2], &[1]]] {
        let (cluster, watched, lost) = only_the_source_survives().await;
        let mut look = GroupRecovery::of([]);
        look.lost_nodes_are_off = true;
        let found = preview(&cluster, look).await;
        assert_eq!((&found[0].missing_slots, &found[1].leftover_slots), (&SlotSet::all(), &upper_half()));
        assert!(found[0].detail.contains("group 2 still has their older rows"), "{found:?}");
        for groups in orders {
            recover(&cluster, groups).await;
            sleep(30 * SECOND).await;
        }
        assert_eq!(settled(&cluster, |_| true).await.slots.owners()[&2], upper_half());
        let told = cluster.client_of([1]).key(&watched).applied_beyond(lost).await;
        assert!(matches!(told, Err(ReadError::HistoryCut(_))), "{told:?}");
        assert!(cluster.client_of([1]).write(Set::of(&watched, 3)).await.unwrap().version > lost);
        assert_eq!(resize(&cluster, 1).await.groups, 1);
        for key in (0..KEYS).map(key).filter(|key| upper_half().contains(slot_of(key.as_bytes()))) {
            assert_eq!(
                names(&cluster, &key).await,
                if key == watched { vec![1, 3] } else { vec![1] },
                "{key}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn old_rows_go_into_a_file_once_their_owner_has_served_without_them() {
    let (cluster, written, _) = only_the_source_survives().await;
    recover(&cluster, &[1]).await;
    until_served(&cluster, &written).await;
    cluster.client_of([1]).write(Set::of(&written, 3)).await.unwrap();
    recover(&cluster, &[2]).await;
    let files = eventually(async || set_aside(&cluster, 3, "rows-group-2-"), |files| !files.is_empty()).await;
    let text = cluster.machine(3).program().unwrap().call(|| fs::read_to_string(&files[0])).unwrap();
    let rows: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for key in (0..KEYS).map(key) {
        let hex: String = key.bytes().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        let tables: Vec<_> =
            rows.iter().filter(|row| row["routing_key"] == hex).map(|row| &row["table"]).collect();
        let expected = if upper_half().contains(slot_of(key.as_bytes())) { 2 } else { 0 };
        assert_eq!(tables.len(), expected, "{key}");
    }
    // The rows are deleted, so the slots can move there again.
    assert_eq!(resize(&cluster, 2).await.groups, 2);
    assert_eq!(names(&cluster, &written).await, [3]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_of_a_removed_group_is_set_aside_only_if_it_still_has_slots() {
    let cluster = merged_behind_the_back_of_node_3(GroupPlan::new(2, 3).keep_empty_for(5 * SECOND)).await;
    settled(&cluster, |plan| plan.groups.len() == 1).await;
    let is_gone =
        |id| cluster.look(id, |node| node.groups().list().iter().all(|it| it.group != 2)) == Ok(true);
    // Otherwise node 3 could still catch up with them.
    until(SECOND, || (4..=5).all(is_gone)).await;
    cluster.restart(3).await.unwrap();
    until(SECOND, || is_gone(3)).await;
    assert_eq!([3, 4, 5].map(|id| set_aside(&cluster, id, "group-2-1").is_empty()), [false, true, true]);
}
