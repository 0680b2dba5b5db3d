//! What goes wrong on the survivors of a group while it is recovered: slow disks, and corruption that may come after the
//! request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_adapters::simulation::sleep;
use openraft_node::{GroupRecovery, LostGroup, LostState, Node};

use super::loss::{begin_history, order, order_through};
use crate::ask::{ask, confirmed_state};
use crate::branches::Branch;
use crate::disk_calls::{fail_once, removes_snapshot};
use crate::doctor::{Stop, Stopped};
use crate::excuses::Waiver;
use crate::ledger::Ledger;
use crate::meetings::Event;
use crate::quota;
use crate::recovery::applied_on;
use crate::scene::{SECOND, Scene, directory};
use crate::service::until_settled;
use crate::settings::States;
use crate::spoil::Target;
use crate::tools::take_snapshot;

pub(super) fn has_states_in_memory(scene: &Scene) -> bool {
    matches!(scene.settings.states, States::InMemory)
}

/// A text that only the last write of `group` has.
pub(super) fn mark(group: u64) -> String {
    format!("the last write of the group {group};")
}

/// Changes a bit in the last write of `group` on node `id`, if its log has that. Returns whether it has.
fn damage_last_write(scene: &Scene, id: u64, group: u64) -> bool {
    Target::of(scene, id).spoil_entry(&mark(group))
}

/// Gives the survivors of one group slow disks, and the best one of another a damaged entry or state. Returns the node
/// that has most of the first group, and the damaged one with its group.
pub(super) fn trouble_survivors(scene: &Scene, found: &[LostGroup]) -> (Option<u64>, Option<(u64, u64)>) {
    let best = |lost: &LostGroup| lost.survivors.iter().max_by_key(|(_, last)| **last).map(|(id, _)| *id);
    let differ = |lost: &&LostGroup| lost.survivors.values().min() != lost.survivors.values().max();
    let pair = found.iter().filter(|lost| lost.survivors.len() > 1).max_by_key(differ);
    if let Some(LostGroup { group, survivors, .. }) = pair {
        scene.tell(format_args!("the survivors of the group {group} have slow disks"));
        for id in survivors.keys() {
            scene.cluster.machine(*id).disk().slow_down_syncs(scene.millis(100, 300));
        }
        scene.count(Event::SlowSurvivors, 0);
    }
    let restarts = pair.and_then(best);
    let damaged = found.iter().find_map(|lost| {
        let id = best(lost)
            .filter(|id| Some(*id) != restarts && scene.usually_takes(Branch::CorruptSurvivor, 4))?;
        let has_whole_log = scene.metrics(id, lost.group).is_some_and(|it| it.purged.is_none());
        if has_whole_log
            && scene.usually_takes(Branch::CorruptState, 3)
            && Target::of(scene, id).spoil_state(lost.group)
        {
            scene.tell(format_args!("on node {id}, the state of group {} is unreadable", lost.group));
            return Some((id, lost.group));
        }
        let has_applied_all = scene.metrics(id, lost.group).is_some_and(|it| it.applied == it.last_log);
        (has_applied_all && damage_last_write(scene, id, lost.group)).then(|| {
            scene.tell(format_args!("on node {id}, the last write of the group {} is damaged", lost.group));
            scene.count(Event::DamagedSurvivor, 0);
            (id, lost.group)
        })
    });
    (restarts, damaged)
}

/// The only survivor of `group`, node `id`, loses power after the order, and then its last write is damaged. The
/// recovery must stop, unless it still has all the `kept` writes. Returns whether it has gone on.
async fn damage_after_order(scene: &Scene, (id, group): (u64, u64), kept: BTreeSet<u64>) -> bool {
    let mut recovery = GroupRecovery::of([group]);
    recovery.accepts_loss = true;
    // So it cannot finish the recovery before the order is answered.
    let disk = scene.cluster.machine(id).disk().clone();
    disk.slow_down_syncs(SECOND / 4);
    let is_noted = async || match order(scene, &recovery).await.pop() {
        Some(lost) if matches!(lost.state, LostState::UnderWay | LostState::HasMajority) => Ok(()),
        other => Err(format!("{other:?}")),
    };
    scene.until("ordering the recovery of one group", is_noted).await;
    scene.tell(format_args!("node {id} loses power after the order to recover the group {group}"));
    scene.cluster.crash(id);
    disk.heal();
    if damage_last_write(scene, id, group) {
        scene.tell(format_args!("on node {id}, the last write of the group {group} is damaged"));
    }
    let has_ended = async || match order(scene, &GroupRecovery::of([group])).await.pop() {
        Some(lost) if matches!(lost.state, LostState::HasMajority | LostState::Recoverable) => Ok(lost),
        other => Err(format!("{other:?}")),
    };
    let LostGroup { state, detail, .. } = scene.until("waiting for the recovery of a group", has_ended).await;
    if state == LostState::Recoverable {
        scene.waive(Waiver::RecoveryStopped);
        detail.contains("has stopped").then(|| scene.count(Event::StoppedRecovery, 0));
        return false;
    }
    check_recovered(scene, group, &kept).await;
    true
}

/// The last write of `group` is corrupted on its only survivor, node `id`, just before that halts, and no snapshot can be
/// written. The replica must keep running until it has saved its state, which has the only copy of the write.
async fn corrupt_before_halt(scene: &Scene, (id, group): (u64, u64), kept: &BTreeSet<u64>) {
    // The check before a halt tries for ten seconds.
    const SHORTAGE: Duration = Duration::from_secs(15);
    let mut recovery = GroupRecovery::of([group]);
    recovery.accepts_loss = true;
    let other = scene.members().into_iter().find(|other| *other != id).expect("group 0 has a majority");
    let take_over = async move |node: Node<Ledger>| node.transfer_leader(Some(other)).await;
    scene.until("choosing the leader of group 0", || ask(&scene.cluster, other, take_over)).await;

    // The request checks the survivor at once, but the survivor cannot apply it until its disk continues.
    scene.cluster.machine(id).disk().stall(3 * SECOND);
    let corrupting = async {
        sleep(2 * SECOND).await;
        scene.tell(format_args!("node {id} loses the last write of group {group}"));
        damage_last_write(scene, id, group);
        quota::impose_on_snapshots(scene, id, SHORTAGE).await;
    };
    futures::join!(order_through(scene, || other, &recovery), corrupting);
    check_recovered(scene, group, kept).await;
}

/// Waits until the recovered `group` serves, and checks that it has the `kept` writes.
async fn check_recovered(scene: &Scene, group: u64, kept: &BTreeSet<u64>) {
    begin_history(scene, group, kept.clone());
    let read =
        || confirmed_state(&scene.cluster, scene.pick(scene.members()).expect("there are members"), group);
    let state = scene.until(format!("reading group {group}"), read).await;
    scene.check("the recovery, which has continued with less than its request named,", group, &state, kept);
}

/// Does [`damage_after_order`] with one of the groups that were `found`, if one is fit for it. Returns the group if it is
/// recovered then.
pub(super) async fn disturb_one_order(
    scene: &Scene,
    found: &[LostGroup],
    last_writes: &BTreeMap<u64, u64>,
) -> Option<u64> {
    if scene.decision(Branch::CorruptAfterRequest) == Some(false) {
        return None;
    }
    // A state on disk would keep the write.
    let in_memory = found.iter().filter(|_| has_states_in_memory(scene));
    let (id, group, kept) = in_memory.filter(|lost| lost.survivors.len() == 1).find_map(|lost| {
        let (id, group) = (*lost.survivors.keys().next()?, lost.group);
        let kept = applied_on(scene, id).remove(&group)?;
        kept.contains(&last_writes[&group]).then_some((id, group, kept))
    })?;
    if scene.is_directed_to(Branch::UnsavedState) {
        corrupt_before_halt(scene, (id, group), &kept).await;
        return Some(group);
    }
    damage_after_order(scene, (id, group), kept).await.then_some(group)
}

/// The only survivor of a group starts with a corrupt snapshot. Its log must still have every entry. The first attempt to
/// rebuild its state from that fails.
pub(super) async fn corrupt_snapshot(scene: &Scene, lost: &LostGroup) {
    let id = *lost.survivors.keys().next().expect("the group has a survivor");
    take_snapshot(scene.clone(), id, lost.group).await;
    sleep(SECOND).await;
    let stopped = Stopped::by(scene, id, Stop::Kill).await;
    scene.book().damaged.insert(id);
    // A snapshot with a corrupt footer would simply be ignored.
    if !Target::of(scene, id).spoil_snapshot_content(&mark(lost.group)) {
        scene.fail(format!("the snapshot of node {id} lacks the last write of group {}", lost.group));
    }
    fail_once(scene.cluster.machine(id).disk(), removes_snapshot);
    drop(stopped);
    let is_rebuilt = async || {
        order(scene, &GroupRecovery::default()).await;
        let snapshots = scene.cluster.machine(id).disk().files(&directory().join("snapshots"));
        if !snapshots.is_empty() {
            return Err(format!("node {id} still has its corrupt snapshot"));
        }
        scene.replica(id, lost.group).ok_or_else(|| format!("node {id} does not run the replica"))
    };
    scene.until("previewing the recovery", is_rebuilt).await;
    until_settled(scene).await;
    scene.book().note_sound(id);
}
