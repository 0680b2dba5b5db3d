//! Prepares a cluster in which a script knows where every replica is, and which slots move next.
//!
//! The cluster begins with one group. The lower half of the slots moves whenever a second group is added or merged.

use std::ops::RangeInclusive;
use std::time::Duration;

use openraft_adapters::simulation::{Disk, sleep};
use openraft_node::{Discard, Group, GroupError, GroupMove, Node, SLOTS, slot_of};

use super::moves_of;
use crate::ask::{ask, ask_group};
use crate::meetings::During;
use crate::moves::copies::{Hold, Step};
use crate::moves::operator::{resize_to, until_at_rest, voters};
use crate::moves::scarcity::bulk::PREFIXES;
use crate::moves::{Bulk, Checked, Scene, Set, State, users};
use crate::planned::until_plan;
use crate::scene::{SECOND, UNTIL_FURTHER_NOTICE, directory};
use crate::settings::Settings;

pub(super) const LOWER_HALF: RangeInclusive<u16> = 0..=SLOTS / 2 - 1;
pub(super) const UPPER_HALF: RangeInclusive<u16> = SLOTS / 2..=SLOTS - 1;

/// Longer than any timeout of the driver, so it has to look at both groups again afterwards.
pub(super) const HELD_FOR: Duration = Duration::from_secs(4);

/// Five nodes, whose plan neither replaces a stopped node nor removes an empty group. Each resize is a single move.
pub(super) fn with_fixed_placement(settings: &mut Settings) {
    settings.nodes = 5;
    settings.heavy_one_in = 0;
    settings.planned_mut().groups = 1;
    settings.planned_mut().repair_after = UNTIL_FURTHER_NOTICE;
    moves_of(settings).keep_empty_for = UNTIL_FURTHER_NOTICE;
    moves_of(settings).move_bytes = 512 << 10;
}

/// Gives the lower half to group 2, and puts both groups on these nodes. The first node of each leads it.
pub(super) async fn arrange(scene: &Scene, group_1: [u64; 3], group_2: [u64; 3]) {
    resize(scene, 2).await;
    place(scene, 1, group_1).await;
    place(scene, 2, group_2).await;
    scene.tell(format_args!("group 1 is on {group_1:?}, and group 2 on {group_2:?}"));
}

async fn place(scene: &Scene, group: u64, nodes: [u64; 3]) {
    for to in nodes {
        let plan = until_plan(scene, "all groups are settled", |plan| {
            plan.groups.iter().all(|row| row.is_settled && row.voters.len() == nodes.len())
        })
        .await;
        let present = voters(&plan, group);
        if let Some(from) = present.iter().find(|id| !nodes.contains(id))
            && !present.contains(&to)
        {
            move_replica(scene, group, *from, to).await;
        }
    }
    request_move(scene, group, GroupMove::Leader(nodes[0])).await;
    scene.until(format!("choosing the leader of group {group}"), || hand_over(scene, group, nodes[0])).await;
}

/// Succeeds if node `id` leads `group`.
pub(super) async fn hand_over(scene: &Scene, group: u64, id: u64) -> Checked {
    let transfer = async move |replica: Group<State>| replica.transfer_leader(Some(id)).await;
    ask_group(&scene.cluster, (id, group), transfer).await.map(drop)
}

async fn request_move(scene: &Scene, group: u64, request: GroupMove) {
    let attempt = || scene.ask(async move |node| node.move_group(group, request).await);
    scene.until(format!("moving group {group}"), attempt).await;
}

/// If node `from` is stopped, it keeps its old replica.
pub(super) async fn move_replica(scene: &Scene, group: u64, from: u64, to: u64) {
    scene.tell(format_args!("the replica of group {group} moves from node {from} to node {to}"));
    request_move(scene, group, GroupMove::Replica { from, to }).await;
    until_plan(scene, "the replica has moved", |plan| {
        plan.groups.iter().any(|row| row.group == group && row.is_settled && row.voters.contains(&to))
    })
    .await;
}

pub(super) async fn begin_resize(scene: &Scene, groups: u16) {
    scene.until("requesting a resize", || resize_to(scene, groups)).await;
}

pub(super) async fn resize(scene: &Scene, groups: u16) {
    begin_resize(scene, groups).await;
    until_at_rest(scene).await;
}

/// Begins a resize, and returns while its move is held after `step`. The first piece of an early copy has no rows yet,
/// so the second is held.
pub(super) async fn hold_resize(scene: &Scene, groups: u16, step: Step) {
    let passes = if step == Step::EarlyPiece { 1 } else { 0 };
    let number = scene.record().instant();
    scene.census().hold = Some(Hold::new(number, step, HELD_FOR, scene.members(), passes));
    *scene.obstacle.lock() = format!("waiting for {step:?}");
    let is_held = async {
        while scene.census().hold.as_ref().and_then(Hold::held_group).is_none() {
            sleep(SECOND / 100).await;
        }
    };
    // The request may be answered only after the move has begun.
    tokio::select! {
        biased;
        () = is_held => {}
        () = async { begin_resize(scene, groups).await; std::future::pending().await } => {}
    }
    scene.tell(format_args!("the move is held after {step:?}"));
    scene.lasts(During::Move, HELD_FOR);
}

/// Waits until node `id` has deleted the replica of `group` that was moved away from it.
pub(super) async fn until_deleted(scene: &Scene, id: u64, group: u64) {
    let is_deleted = async || {
        let replicas = scene.reader.replicas(scene.cluster.machine(id).disk(), directory())?;
        // The record of a deleted replica stays, without a log.
        if replicas.iter().any(|((stored_group, _), log)| *stored_group == group && log.last().is_some()) {
            return Err(format!("node {id} still has group {group} on its disk"));
        }
        Ok(())
    };
    scene.until("waiting for a replica's deletion", is_deleted).await;
}

/// Node `id` loses power, and stays down until it is [started](start).
pub(super) fn stop(scene: &Scene, id: u64) {
    scene.tell(format_args!("node {id} loses power, and stays down"));
    scene.book().held.insert(id);
    scene.book().settled.remove(&id);
    scene.cluster.crash(id);
}

pub(super) async fn start(scene: &Scene, id: u64) {
    scene.book().held.remove(&id);
    let runs = async || scene.cluster.look(id, |_| ()).map_err(|down| down.to_string());
    scene.until(format!("starting node {id}"), runs).await;
}

pub(super) async fn discard(scene: &Scene, id: u64, how: Discard) {
    scene.tell(format_args!("node {id} discards its replica of group {}", how.group));
    let discard = async move |node: Node<State>| match node.raft_node().discard(how).await {
        Err(GroupError::NoReplica { .. }) => Ok(()),
        result => result.map(drop),
    };
    scene.until("discarding a replica", || ask(&scene.cluster, id, discard)).await;
}

/// The clients' keys in the lower half.
pub(super) fn moving_keys() -> Vec<String> {
    let mut keys = users::planned_keys();
    keys.retain(|key| LOWER_HALF.contains(&slot_of(key.as_bytes())));
    keys
}

/// A routing key in `slots` that no client uses.
pub(super) fn bucket_in(slots: RangeInclusive<u16>) -> String {
    let mut names = (0u64..).map(|number| format!("bucket-{number}"));
    names.find(|name| slots.contains(&slot_of(name.as_bytes()))).expect("every slot has keys")
}

pub(super) async fn empty_bucket(scene: &Scene, bucket: &str) {
    change_bucket(scene, bucket, Bulk::Delete { prefixes: 0..PREFIXES, before: u32::MAX }).await;
    compact_bucket(scene, bucket).await;
}

/// This write needs next to no disk space.
pub(super) async fn compact_bucket(scene: &Scene, bucket: &str) {
    change_bucket(scene, bucket, Bulk::Compact).await;
}

async fn change_bucket(scene: &Scene, bucket: &str, bulk: Bulk) {
    let attempt = || {
        let set = Set { bulk: Some(bulk.clone()), ..Set::of(bucket, 0) };
        scene.ask(async |node| node.write(set).await)
    };
    scene.until(format!("writing to {bucket}"), attempt).await;
}

/// Gives `bucket` at least so many rows of 1 KiB.
pub(super) async fn fill_bucket(scene: &Scene, bucket: &str, kib: u32) {
    const ROWS_PER_WRITE: usize = 64;
    for first in (0..kib).step_by(ROWS_PER_WRITE) {
        let rows = vec![(String::new(), "v".repeat(1 << 10)); ROWS_PER_WRITE];
        change_bucket(scene, bucket, Bulk::Put { first, rows }).await;
    }
}

/// The nodes `ids` cannot set rows aside until one has tried, and for `duration` after that.
pub(super) async fn refuse_files_of_rows(scene: &Scene, ids: &[u64], duration: Duration) {
    let disks: Vec<_> = ids.iter().map(|id| scene.cluster.machine(*id).disk().clone()).collect();
    let earlier_refusals = count_refusals(&disks);
    for disk in &disks {
        disk.set_quota(Some(|path, _| path.to_string_lossy().contains("set-aside-rows")));
    }
    while count_refusals(&disks) == earlier_refusals {
        sleep(SECOND / 10).await;
    }
    sleep(duration).await;
    scene.tell("the files of rows can be written again");
    for disk in &disks {
        disk.set_quota(None);
    }
}

fn count_refusals(disks: &[Disk]) -> u64 {
    disks.iter().map(|disk| disk.counts().refusals).sum()
}
