//! Moved rows are deleted in slices, and a replica retains them until it knows that they are not the last copy.

use openraft_node::tables::View;
use openraft_node::{StateOpener, Survivor};

use super::large::{ROWS, listed, owner, put_rows};
use super::last_copies::{
    lose_4_and_5, merged_behind_the_back_of_node_3, place, recover, set_aside, until_served, upper_half,
};
use super::removed_replicas::{checkpoint_group_2, until_node_3_has_caught_up};
use super::returns::{discard, replace_node_3};
use super::saved_rows::{check_saved, saved_keys, with_a_lagging_source_replica};
use super::*;
use crate::lost_groups::remove;

/// How many rows one replica has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RowCount {
    in_slots: u32,
    retained: u32,
}

fn count_rows(view: &View) -> Result<RowCount, openraft_node::StateError> {
    let mut count = RowCount::default();
    view.visit_slots(&SlotSet::all(), |_, _, _, _| {
        count.in_slots += 1;
        true
    })?;
    view.visit_retained(&(0..=u64::MAX), |_, _, _, _| {
        count.retained += 1;
        true
    })?;
    Ok(count)
}

/// The rows of group 2 on node `id`.
async fn rows_on(cluster: &Cluster, id: u64) -> RowCount {
    let read = async |node: Node<Store<Registers>>| {
        node.groups().get(2).unwrap().read_with(Consistency::Stale, count_rows).await
    };
    cluster.on(id, read).await.unwrap().unwrap()
}

async fn until_source_is_empty(cluster: &Cluster) {
    for id in 1..=3 {
        eventually(async || rows_on(cluster, id).await, |rows| *rows == RowCount::default()).await;
    }
}

/// A slot of 100 KB has moved from group 2 on nodes 1 to 3, to group 1 on nodes 2, 4 and 5. About half of its 50 slices
/// are deleted.
async fn half_deleted() -> Cluster {
    let cluster = start(5, GroupPlan::new(1, 3).move_at_once(4 << 10)).await;
    resize(&cluster, 2).await;
    place(&cluster, 1, [4, 2, 5]).await;
    place(&cluster, 2, [1, 2, 3]).await;
    cluster.client().write(put_rows(0, ROWS as usize)).await.unwrap();
    order(&cluster, 1).await.unwrap();
    while owner(&cluster).await == 2 {
        sleep(SECOND / 1_000).await;
    }
    // This leaves time for a fault or a request between two slices.
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        cluster.world().lines().slow_down(
            cluster.address(one).ip(),
            cluster.address(other).ip(),
            SECOND / 25,
        );
    }
    let rows = eventually(async || rows_on(&cluster, 3).await, |rows| rows.in_slots < 2 * ROWS / 3).await;
    assert!(rows.in_slots > ROWS / 3, "{rows:?}");
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_source_that_restarts_while_the_owner_is_down_serves_without_writing_a_file() {
    let cluster = half_deleted().await;
    (1..=5).for_each(|id| cluster.crash(id));
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    cluster.client_of([1]).group(2).write(Set::default()).await.unwrap();
    sleep(40 * SECOND).await;
    let rows = rows_on(&cluster, 3).await;
    assert!(rows.retained > 0 && rows.in_slots + rows.retained > ROWS / 3, "{rows:?}");
    assert!((1..=3).all(|id| set_aside(&cluster, id, "").is_empty()));

    for id in [4, 5] {
        cluster.restart(id).await.unwrap();
    }
    until_source_is_empty(&cluster).await;
    assert_eq!(listed(&cluster, "bulk").await.len(), ROWS as usize);
    assert!((1..=5).all(|id| set_aside(&cluster, id, "").is_empty()));
}

#[tokio::test(start_paused = true)]
async fn a_slot_returns_only_after_its_last_slice_and_then_has_every_row() {
    let cluster = half_deleted().await;
    cluster.on(1, async |node| node.stop_resize().await).await.unwrap().unwrap();
    order(&cluster, 2).await.unwrap();
    assert!(rows_on(&cluster, 3).await.in_slots > 0, "the deletion is still under way");
    let driver = (1..=5).find(|id| cluster.look(*id, |node| leads(node, 0)) == Ok(true)).unwrap();
    cluster.crash(driver);
    sleep(5 * SECOND).await;
    cluster.restart(driver).await.unwrap();

    at_rest(&cluster).await;
    assert_eq!(owner(&cluster).await, 2);
    assert_eq!(listed(&cluster, "bulk").await.len(), ROWS as usize);
    assert!((1..=5).all(|id| set_aside(&cluster, id, "").is_empty()));
}

/// How many rows are in the files of group 2 on node `id`.
fn saved_row_count(cluster: &Cluster, id: u64) -> usize {
    let program = cluster.machine(id).program().unwrap();
    let mut count = 0;
    for file in set_aside(cluster, id, "rows-group-2") {
        count +=
            program.call(|| openraft_adapters::system::fs::read_to_string(&file)).unwrap().lines().count();
    }
    count
}

#[tokio::test(start_paused = true)]
async fn a_half_deleted_slot_is_saved_but_not_served_if_its_owner_loses_it() {
    let cluster = half_deleted().await;
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    sleep(10 * SECOND).await;
    let before = rows_on(&cluster, 3).await;
    let surviving = (before.in_slots + before.retained) as usize;
    assert!(surviving > 0);
    for id in [4, 5] {
        remove(&cluster, 1, id, true).await;
    }
    discard(&cluster, 2, 1).await;
    recover(&cluster, &[1]).await;

    until_served(&cluster, &moving_key()).await;
    until_source_is_empty(&cluster).await;
    assert_eq!(listed(&cluster, "bulk").await.len(), 0);
    assert_eq!(set_aside(&cluster, 3, "rows").len(), 1);
    assert_eq!(saved_row_count(&cluster, 3), surviving);
}

#[tokio::test(start_paused = true)]
async fn a_source_that_is_recovered_during_a_deletion_serves_before_the_last_slice() {
    let cluster = half_deleted().await;
    [2, 3].into_iter().for_each(|id| cluster.crash(id));
    sleep(5 * SECOND).await;
    for id in [2, 3] {
        remove(&cluster, 1, id, true).await;
    }
    // Every slice now takes a while.
    for id in [1, 4, 5] {
        cluster.machine(id).disk().slow_down_syncs(SECOND / 10);
    }
    recover(&cluster, &[2]).await;

    let source = cluster.client_of([1]).group(2);
    eventually(async || source.write(Set::default()).await, Result::is_ok).await.unwrap();
    assert!(rows_on(&cluster, 1).await.in_slots > 0, "the deletion is still under way");
    eventually(async || rows_on(&cluster, 1).await, |rows| *rows == RowCount::default()).await;
    at_rest(&cluster).await;
    assert_eq!(listed(&cluster, "bulk").await.len(), ROWS as usize);
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_is_taken_during_a_deletion_restores_each_row_once() {
    let cluster = half_deleted().await;
    let taken = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    assert!(rows_on(&cluster, 3).await.in_slots > 0, "the deletion is still under way");
    restore(&cluster, &taken).await.unwrap();
    until_served(&cluster, &moving_key()).await;
    eventually(async || rows_on(&cluster, 1).await, |rows| *rows == RowCount::default()).await;
    assert_eq!(owner(&cluster).await, 1);
    assert_eq!(listed(&cluster, "bulk").await.len(), ROWS as usize);
    assert!(set_aside(&cluster, 1, "rows").len() <= 1);
}

/// Restarts node 3 while the owner of the upper half is down. It applies the deletion, and retains the rows.
async fn retain_on_node_3(cluster: &Cluster) {
    cluster.restart(3).await.unwrap();
    let has_retained_all = |rows: &RowCount| rows.in_slots == 0 && rows.retained > 0;
    sleep(5 * SECOND).await;
    eventually(async || rows_on(cluster, 3).await, has_retained_all).await;
    // Its tables are flushed meanwhile.
    sleep(20 * SECOND).await;
    assert!(set_aside(cluster, 3, "").is_empty());
}

async fn with_retained_rows() -> Cluster {
    let cluster = with_a_lagging_source_replica(false, ClusterVersion::NEWEST).await;
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    retain_on_node_3(&cluster).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn retained_rows_outlast_a_power_cut_and_a_rebuild_until_their_owner_is_back() {
    let cluster = with_retained_rows().await;
    let before = rows_on(&cluster, 3).await;
    cluster.crash(3);
    cluster.restart(3).await.unwrap();
    until_node_3_has_caught_up(&cluster).await;
    let rebuilt = cluster.on(3, async |node| node.raft_node().rebuild_state(2).await).await.unwrap();
    assert!(rebuilt.is_err());
    assert_eq!(rows_on(&cluster, 3).await, before);

    cluster.restart(4).await.unwrap();
    until_source_is_empty(&cluster).await;
    assert!(set_aside(&cluster, 3, "").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_saves_retained_rows() {
    let cluster = with_retained_rows().await;
    cluster.shutdown(3).await;
    cluster.client_of([1]).group(2).write(Set::default()).await.unwrap();
    for id in [1, 2] {
        checkpoint_group_2(&cluster, id).await;
    }
    cluster.restart(3).await.unwrap();
    check_saved(&cluster, ()).await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_replica_saves_retained_rows() {
    let cluster = with_retained_rows().await;
    cluster.shutdown(3).await;
    for id in [4, 5] {
        cluster.restart(id).await.unwrap();
    }
    replace_node_3(&cluster, 4).await;
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    cluster.restart(3).await.unwrap();
    check_saved(&cluster, ()).await;
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_is_not_chosen_saves_retained_rows() {
    let cluster = merged_behind_the_back_of_node_3(GroupPlan::new(2, 3)).await;
    // Without these, group 2 can have a majority, and group 1 cannot.
    [2, 5].into_iter().for_each(|id| cluster.crash(id));
    retain_on_node_3(&cluster).await;
    cluster.shutdown(3).await;
    for id in [2, 5] {
        cluster.restart(id).await.unwrap();
    }
    replace_node_3(&cluster, 1).await;
    lose_4_and_5(&cluster).await;
    recover(&cluster, &[2]).await;
    check_saved(&cluster, ()).await;
}

#[tokio::test(start_paused = true)]
async fn a_combination_saves_the_retained_rows_of_another_directory_whether_or_not_it_uses_that_replica() {
    let cluster = with_retained_rows().await;
    cluster.shutdown(3).await;
    for id in [4, 5] {
        cluster.restart(id).await.unwrap();
    }
    for group in [0, 2] {
        cluster.client_of([1]).group(group).write(Set::default()).await.unwrap();
    }
    sleep(10 * SECOND).await;
    cluster.ids().into_iter().for_each(|id| cluster.crash(id));

    // Node 1 has a newer replica of group 2. Node 5 has none, and its replica of group 1 is lost here.
    cluster.restart(5).await.unwrap();
    discard(&cluster, 5, 1).await;
    cluster.crash(5);
    for new_node in [1, 5] {
        let workshop = cluster.world().machine();
        for (id, dir) in [(new_node, "/new"), (3, "/old")] {
            let image = cluster.machine(id).disk().copy(Cluster::DIRECTORY.as_ref()).unwrap();
            workshop.disk().put(dir.as_ref(), &image);
        }
        let combine = async {
            let opener = StateOpener::new(Registers::open);
            let mut both = Vec::new();
            for dir in ["/new", "/old"] {
                both.push(Survivor::open_with(dir, Some(&opener)).await.unwrap());
            }
            Survivor::combine(both, None).await.unwrap().carry_out().await.unwrap();
            saved_keys("/new", 1)
        };
        let saved = workshop.start().run(combine).await.unwrap();
        let moved = (0..KEYS).map(key).filter(|key| upper_half().contains(slot_of(key.as_bytes())));
        assert_eq!(saved, moved.collect(), "with node {new_node}");
    }
}
