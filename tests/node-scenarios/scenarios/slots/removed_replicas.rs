//! A replica that was replaced or left behind while it was down may have the last copy of moved rows when it returns.

use std::collections::BTreeSet;

use openraft_adapters::simulation::{DiskCallKind, Strike};
use openraft_adapters::system::fs;

use super::last_copies::{place, recover, set_aside, until_served, upper_half};
use super::returns::{discard, replace_node_3};
use super::saved_rows::saved_keys;
use super::*;
use crate::lost_groups::remove;

/// Group 1 is on nodes 5 to 7. Group 2 is on nodes 1 to 3, and has the lower half of the slots.
pub(super) async fn on_separate_nodes() -> Cluster {
    on_separate_nodes_with(GroupPlan::new(1, 3)).await
}

pub(super) async fn on_separate_nodes_with(plan: GroupPlan) -> Cluster {
    let cluster = Cluster::start_on_disk(7, 1, Registers::open, move |_, builder| {
        builder.serve_clients().plan(plan).config(|config| {
            (config.snapshot_keep_entries, config.purge_pin_bytes) = (0, 0);
        })
    })
    .await;
    until_keys_are_checked(&cluster).await;
    resize(&cluster, 2).await;
    place(&cluster, 1, [5, 6, 7]).await;
    place(&cluster, 2, [1, 2, 3]).await;
    fill(&cluster, 1).await;
    sleep(5 * SECOND).await;
    cluster
}

pub(super) fn is_in_lower_half(key: &str) -> bool {
    !upper_half().contains(slot_of(key.as_bytes()))
}

/// Merges group 2 into group 1 while node 3 is down, and replaces that node's replica.
pub(super) async fn merge_without_node_3(cluster: &Cluster) {
    sleep(5 * SECOND).await;
    resize(cluster, 1).await;
    replace_node_3(cluster, 4).await;
    // The leader stops sending entries to the removed replica.
    sleep(360 * SECOND).await;
}

pub(super) async fn checkpoint_group_2(cluster: &Cluster, id: u64) {
    let purge = async |node: Node<Store<Registers>>| node.group(2).unwrap().raft().trigger().snapshot().await;
    cluster.on(id, purge).await.unwrap().unwrap();
    sleep(5 * SECOND).await;
}

/// Merges group 2 into group 1 while node 3 is down, so that it needs a snapshot.
pub(super) async fn merge_and_purge_without_node_3(cluster: &Cluster) {
    sleep(5 * SECOND).await;
    resize(cluster, 1).await;
    for id in [1, 2] {
        checkpoint_group_2(cluster, id).await;
    }
    // The old leader knows what node 3 has, and would tell it to apply its last entries.
    for id in [1, 2] {
        cluster.crash(id);
        cluster.restart(id).await.unwrap();
    }
}

/// Starts node 3, and waits until its replica of group 2 is gone. Returns the keys that it has saved.
pub(super) async fn saved_on_return(cluster: &Cluster) -> BTreeSet<String> {
    cluster.restart(3).await.unwrap();
    let is_gone = || cluster.look(3, |node| node.groups().list().iter().all(|it| it.group != 2)).unwrap();
    until(SECOND, is_gone).await;
    cluster.machine(3).program().unwrap().call(|| saved_keys(Cluster::DIRECTORY, 1))
}

pub(super) async fn until_node_3_has_caught_up(cluster: &Cluster) {
    let applied = |id| cluster.look(id, |node| node.group(2).map(|it| it.raft().metrics().borrow().applied));
    until(SECOND, || applied(3) == applied(1)).await;
}

/// Whether node 3 has `text` in a file below `set-aside-NAME`.
pub(super) fn has_set_aside(cluster: &Cluster, name: &str, text: &str) -> bool {
    let program = cluster.machine(3).program().unwrap();
    let mut contents =
        set_aside(cluster, 3, name).into_iter().map(|file| program.call(|| fs::read(&file)).unwrap());
    contents.any(|bytes| bytes.windows(text.len()).any(|it| it == text.as_bytes()))
}

/// Crashes node 3 after it has acknowledged a write, and before it applies it. Returns the key.
pub(super) async fn crash_with_an_unapplied_write(cluster: &Cluster) -> String {
    let last =
        (0..100).map(|number| format!("unapplied {number}")).find(|key| is_in_lower_half(key)).unwrap();
    // Node 3 must acknowledge the write.
    cluster.crash(2);
    cluster.client_of([1]).write(Set::of(&last, 1)).await.unwrap();
    cluster.crash(3);
    cluster.restart(2).await.unwrap();
    last
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_does_not_discard_an_unapplied_write_until_its_new_owner_answers() {
    let cluster = on_separate_nodes().await;
    let last = crash_with_an_unapplied_write(&cluster).await;
    merge_and_purge_without_node_3(&cluster).await;
    (5..=7).for_each(|id| cluster.crash(id));

    cluster.restart(3).await.unwrap();
    until_node_3_has_caught_up(&cluster).await;
    let files = set_aside(&cluster, 3, "entries-group-2-");
    assert_eq!(files.len(), 1, "{:?}", set_aside(&cluster, 3, ""));

    let saved = cluster.machine(3).program().unwrap().call(|| fs::read_to_string(&files[0])).unwrap();
    assert!(saved.contains(&last), "{saved}");
    (5..=7).for_each(|id| cluster.launch(id));
    until(SECOND, || set_aside(&cluster, 3, "entries").is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_discards_nothing_until_both_files_are_durable() {
    use DiskCallKind::{Rename, Sync, Write};
    for case @ (name, kind, strike) in [
        ("entries", Write, Strike::Failure),
        ("entries", Sync, Strike::PowerFailure),
        ("entries", Rename, Strike::Failure),
        ("rows", Write, Strike::PowerFailure),
    ] {
        let cluster = on_separate_nodes().await;
        let last = crash_with_an_unapplied_write(&cluster).await;
        merge_and_purge_without_node_3(&cluster).await;
        (5..=7).for_each(|id| cluster.crash(id));
        let (has_struck, name) = (Arc::new(AtomicBool::new(false)), format!("set-aside-{name}"));
        let struck = has_struck.clone();
        cluster.machine(3).disk().aim(move |call| {
            let fits = call.kind == kind && call.path.to_string_lossy().contains(&name);
            (fits && !struck.swap(true, Ordering::SeqCst)).then_some(strike)
        });
        cluster.restart(3).await.unwrap();
        until(SECOND, || has_struck.load(Ordering::SeqCst)).await;
        if strike == Strike::PowerFailure {
            cluster.restart(3).await.unwrap();
        }
        until_node_3_has_caught_up(&cluster).await;
        cluster.crash(3);
        cluster.restart(3).await.unwrap();
        assert!(has_set_aside(&cluster, "entries-group-2-", &last), "{case:?}");
        let saved = cluster.machine(3).program().unwrap().call(|| saved_keys(Cluster::DIRECTORY, 1));
        assert_eq!(saved, (0..KEYS).map(key).filter(|key| is_in_lower_half(key)).collect(), "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_replica_keeps_an_acknowledged_write_that_it_has_not_applied() {
    let cluster = on_separate_nodes().await;
    let last = crash_with_an_unapplied_write(&cluster).await;
    merge_without_node_3(&cluster).await;
    (5..=7).for_each(|id| cluster.crash(id));

    let saved = saved_on_return(&cluster).await;
    assert_eq!(saved, (0..KEYS).map(key).filter(|key| is_in_lower_half(key)).collect());
    assert!(has_set_aside(&cluster, "entries-group-2-", &last), "{:?}", set_aside(&cluster, 3, ""));
}

#[tokio::test(start_paused = true)]
async fn a_removed_replica_saves_slots_that_have_come_back_only_if_they_lost_their_rows() {
    for is_target_lost in [false, true] {
        let cluster = on_separate_nodes().await;
        // Node 7 keeps group 1 as it was before the merge.
        cluster.crash(7);
        let replace = GroupMove::Replica { from: 7, to: 4 };
        cluster.on(1, async move |node| node.move_group(1, replace).await).await.unwrap().unwrap();
        settled(&cluster, |plan| plan.groups[0].voters.contains(&4)).await;
        cluster.shutdown(3).await;
        merge_without_node_3(&cluster).await;
        if is_target_lost {
            [5, 6].into_iter().for_each(|id| cluster.crash(id));
            cluster.restart(7).await.unwrap();
            sleep(5 * SECOND).await;
            for id in [5, 6] {
                remove(&cluster, 1, id, true).await;
            }
            discard(&cluster, 4, 1).await;
            recover(&cluster, &[1]).await;
            until_served(&cluster, &moving_key()).await;
        }
        assert_eq!(resize(&cluster, 2).await.groups, 2);
        assert_eq!(names(&cluster, &moving_key()).await.is_empty(), is_target_lost);
        let lost = (0..KEYS).map(key).filter(|key| is_target_lost && is_in_lower_half(key));
        assert_eq!(saved_on_return(&cluster).await, lost.collect());
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_of_an_own_group_that_hears_of_its_removal_from_a_voter_is_deleted() {
    const OWN: u64 = 100_000;
    let cluster = start(3, GroupPlan::new(1, 3)).await;
    cluster.on(1, async |node| node.groups().lead(OWN).await.map(drop)).await.unwrap().unwrap();
    for id in [2, 3] {
        let members = [cluster.address(1).to_string()];
        cluster.on(id, async |node| node.groups().join(OWN, members).await.map(drop)).await.unwrap().unwrap();
    }
    sleep(5 * SECOND).await;
    cluster.crash(3);
    sleep(5 * SECOND).await;
    cluster.on(1, async |node| node.group(OWN).unwrap().remove_member(3).await).await.unwrap().unwrap();
    // The leader stops sending entries to the removed replica.
    sleep(360 * SECOND).await;
    cluster.restart(3).await.unwrap();
    sleep(20 * SECOND).await;
    assert!(cluster.look(3, |node| node.groups().list().iter().all(|it| it.group != OWN)).unwrap());
}
