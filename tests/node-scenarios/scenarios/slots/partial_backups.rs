//! Backups that leave out a stopped group, and the clusters that are restored from them.

use std::io::Write as _;

use futures::TryStreamExt;
use openraft_adapters::system::fs::File;
use openraft_node::{Backup, BackupError, GroupRecovery, LostGroup, Restore, Verdict};

use super::*;
use crate::group_backups::restore_files;
use crate::{lost_groups, plans};

async fn backup_without<A: Protocol>(
    cluster: &TestCluster<A>,
    consistency: Consistency,
    group: u64,
) -> Result<Vec<u8>, BackupError> {
    let take = async move |node: Node<A>| {
        let pieces = node.backup_leaving_out(consistency, [group]).await?;
        Ok(pieces.try_collect::<Vec<_>>().await?.concat())
    };
    cluster.on(1, take).await.unwrap()
}

/// Ends the cluster and restores node 1, after checking that this needs consent.
async fn restore_partial<A: Protocol>(cluster: &TestCluster<A>, bytes: &[u8]) -> Backup {
    let refusal = restore_files(cluster, bytes).await.unwrap_err().to_string();
    assert!(refusal.contains("--accept-missing-groups"), "{refusal}");
    assert_eq!(cluster.machine(1).disk().files(Cluster::DIRECTORY.as_ref()), []);

    let program = cluster.machine(1).start();
    program.call(|| File::create("/backup")?.write_all(bytes)).unwrap();
    let restore = Restore::new(Cluster::DIRECTORY, 1, cluster.address(1).to_string()).accept_missing_groups();
    let backup = program.run(restore.read_backup("/backup")).await.unwrap().unwrap();
    cluster.restart(1).await.unwrap();
    backup
}

/// Stops every replica of `group`, which must own `key`.
async fn stop_group(cluster: &Cluster, group: u64, key: &str) {
    // No value can be this large, so `apply` panics.
    let poison = Set { ballast: usize::MAX, ..Set::of(key, 99) };
    let write = async move |node: Node<Store<Registers>>| {
        let replica = node.group(group).unwrap();
        replica.write(poison).await
    };
    cluster.on(1, write).await.unwrap().unwrap_err();
    let has_failed = |node: &Node<Store<Registers>>| {
        node.groups().list().iter().any(|replica| replica.group == group && replica.role == "failed")
    };
    until(SECOND, || cluster.ids().into_iter().any(|id| cluster.look(id, has_failed) == Ok(true))).await;
}

async fn try_read(cluster: &Cluster, key: &str) -> Result<Option<u64>, ReadError> {
    let query = Some(key.to_owned());
    let read = async move |node: Node<Store<Registers>>| node.read(query, Consistency::Linearizable).await;
    Ok(cluster.on(1, read).await.unwrap()?.value)
}

/// Does what `restore` advises for a missing group.
async fn restart_empty<A: Protocol>(cluster: &TestCluster<A>, group: u64) -> LostGroup {
    let mut recovery = GroupRecovery::of([group]);
    recovery.accepts_loss = true;
    recovery.may_be_empty = true;
    recovery.lost_nodes_are_off = true;
    cluster.on(1, async |node| node.recover_groups(recovery).await).await.unwrap().unwrap().remove(0)
}

/// The keys of `fill` that are in `slots`.
fn filled_keys_in(slots: &SlotSet) -> Vec<String> {
    (0..KEYS).map(key).filter(|key| slots.contains(slot_of(key.as_bytes()))).collect()
}

/// Checks a restored cluster that was filled with the value 1. Only slots that the backup lists may be lost, and those are
/// refused until an operator lets `group` restart empty.
async fn check_restored(cluster: &Cluster, backup: &Backup, group: u64) {
    let [missing] = &backup.missing_groups[..] else { panic!("{backup:?}") };
    assert_eq!(missing.group, group);
    let lost = progress(cluster, |progress| !progress.emptied.is_empty()).await.emptied;
    assert_eq!(&lost - missing.slots.as_ref().unwrap(), SlotSet::default());

    for key in filled_keys_in(&(&SlotSet::all() - &lost)) {
        let value = eventually(async || try_read(cluster, &key).await, Result::is_ok).await;
        assert_eq!(value, Ok(Some(1)), "{key}");
    }
    let lost_key = filled_keys_in(&lost).remove(0);
    let refusal = try_read(cluster, &lost_key).await.unwrap_err().to_string();
    assert!(refusal.contains(&format!("group {group}")), "{refusal}");
    let health = cluster.on(1, async |node| node.groups_health(SECOND).await).await.unwrap();
    assert_eq!(health.verdict, Some(Verdict::Down));
    assert!(health.faults().concat().contains(&format!("group {group}")), "{health:?}");

    let recovered = restart_empty(cluster, group).await;
    assert_eq!(recovered.slots, lost, "{recovered:?}");
    let value = eventually(async || try_read(cluster, &lost_key).await, Result::is_ok).await;
    assert_eq!(value, Ok(None));
    cluster.client_of([1]).write(Set::of(&lost_key, 2)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stopped_group_is_left_out_on_request_and_its_slots_are_refused_until_it_restarts_empty() {
    for (nodes, groups_at_first) in [(3, 3), (1, 2)] {
        let cluster = start(nodes, GroupPlan::new(groups_at_first, 3)).await;
        fill(&cluster, 1).await;
        if groups_at_first != 3 {
            resize(&cluster, 3).await;
        }
        let slots = settled(&cluster, |_| true).await.slots.owners()[&3].clone();
        stop_group(&cluster, 3, &key_in(&slots)).await;

        let refusal = backup(&cluster, 1, Consistency::Linearizable).await.unwrap_err().to_string();
        assert!(refusal.contains("--leave-out 3"), "{refusal}");
        let bytes = backup_without(&cluster, Consistency::Linearizable, 3).await.unwrap();
        let restored = restore_partial(&cluster, &bytes).await;
        assert_eq!(restored.groups, [1, 2]);
        assert_eq!(restored.missing_groups[0].slots, Some(slots));
        check_restored(&cluster, &restored, 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn either_side_of_a_stuck_move_can_be_left_out() {
    for stopped in [1, 2] {
        let cluster = start(1, slowly(2)).await;
        fill(&cluster, 1).await;
        let owners = settled(&cluster, |_| true).await.slots.owners();
        // Otherwise a move could end before the group stops.
        cluster.machine(1).disk().slow_down_syncs(SECOND / 50);
        order(&cluster, 1).await.unwrap();
        let is_moving = async |node: Node<Store<Registers>>| node.resize_progress().await.unwrap().moving;
        let moving = loop {
            if let Some(moving) = cluster.on(1, is_moving).await.unwrap() {
                break moving;
            }
            sleep(SECOND / 1_000).await;
        };
        let stationary = &owners[&stopped] - &SlotSet::from(moving.first..=moving.last);
        stop_group(&cluster, stopped, &key_in(&stationary)).await;

        let refusal = backup(&cluster, 1, Consistency::Linearizable).await.unwrap_err().to_string();
        // The source stops just after it has handed over the rows, so only their deletion is stuck.
        let cause = if stopped == moving.from { "missing group 2" } else { "still moving" };
        assert!(refusal.contains(cause) && refusal.contains("--leave-out"), "{refusal}");
        let bytes = backup_without(&cluster, Consistency::Linearizable, stopped).await.unwrap();
        let restored = restore_partial(&cluster, &bytes).await;
        check_restored(&cluster, &restored, stopped).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_group_of_a_plan_without_keys_stays_down_until_it_restarts_empty() {
    let cluster = plans::start(1, GroupPlan::new(2, 1), false).await;
    plans::fill(&cluster.client(), 1..=2).await;
    let bytes = backup_without(&cluster, Consistency::Stale, 2).await.unwrap();
    let restored = restore_partial(&cluster, &bytes).await;
    assert_eq!(restored.missing_groups[0].slots, Some((SLOTS / 2..=SLOTS - 1).into()));

    plans::check(&cluster.client(), [1]).await;
    let missing = cluster.client().group(2);
    missing.read(0, Consistency::Linearizable).await.unwrap_err();
    let faults = plans::health(&cluster, 1).await.faults().concat();
    assert!(faults.contains("group 2"), "{faults}");
    let refusal = backup(&cluster, 1, Consistency::Linearizable).await.unwrap_err().to_string();
    assert!(refusal.contains("would be missing group 2"), "{refusal}");

    restart_empty(&cluster, 2).await;
    lost_groups::until_recovered(&cluster, 1, 2).await;
    assert_eq!(missing.read(0, Consistency::Linearizable).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn a_missing_group_outside_a_plan_does_not_exist_after_the_restore() {
    let cluster = Cluster::start_on_disk(1, 1, Registers::open, |_, builder| builder.serve_clients()).await;
    cluster.client().write(Set::of("a", 1)).await.unwrap();
    cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    stop_group(&cluster, 7, "b").await;

    for (group, reason) in [(0, "group 0 cannot be left out"), (8, "no group 8")] {
        let refusal = backup_without(&cluster, Consistency::Stale, group).await.unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
    let bytes = backup_without(&cluster, Consistency::Linearizable, 7).await.unwrap();
    let metrics = cluster.look(1, |node| node.prometheus()).unwrap();
    assert!(!metrics.contains("\nraft_backup_timestamp_seconds 1"), "it counts as a complete backup");

    let restored = restore_partial(&cluster, &bytes).await;
    assert_eq!(restored.missing_groups[0].group, 7);
    assert_eq!(restored.missing_groups[0].slots, None);
    let rewritten = restored.rewrite_state(&mut Vec::new(), |_, _| Ok(()));
    assert!(rewritten.unwrap_err().to_string().contains("has groups"));
    assert_eq!(try_read(&cluster, "a").await, Ok(Some(1)));
    assert_eq!(cluster.look(1, |node| node.groups().list()), Ok(Vec::new()));
}
