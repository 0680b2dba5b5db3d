//! All nodes lose power, and a restore or a recovery makes a new cluster on their machines.

use std::collections::BTreeSet;

use openraft_adapters::simulation::{Image, sleep};
use openraft_node::{GroupRecovery, LostState, SlotSet, slot_of};

use super::copies::Step;
use super::operator::{progress, until_moving};
use super::survivors::Held;
use super::{Scene, backups, faults, hand_made, scarcity, survivors, users, verdict};
use crate::branches::Branch;
use crate::faults::heal_lines;
use crate::meetings::{During, Event};
use crate::planned::loss::order;
use crate::planned::replicas;
use crate::planned::tasks::until_whole;
use crate::recovery::command::{Advice, advice, carry_out, place};
use crate::recovery::move_in;
use crate::scene::{Running, SECOND, directory};
use crate::spoil::Target;

/// The slots that the preview of a recovery has named.
#[derive(Default)]
pub(super) struct Preview {
    lost: SlotSet,
    missing: SlotSet,
}

fn stop_all(scene: &Scene) {
    scene.tell("all nodes lose power");
    scene.book().held = scene.members();
    scene.cluster.ids().into_iter().for_each(|id| scene.cluster.crash(id));
    heal_lines(scene);
}

/// The other members join node `first` with empty directories, while clients write. Returns the slots that start empty.
async fn grow_from(scene: &Scene, first: u64) -> SlotSet {
    // After the last cut, only as many as the plan needs.
    let count = if scene.census().has_ended { replicas(scene).max(3) } else { scene.members().len() };
    let others: Vec<u64> = scene.members().into_iter().filter(|id| *id != first).take(count - 1).collect();
    set_members(scene, [first].into());
    scene.lasts(During::Recovery, 10 * SECOND);
    let _users = users::start(scene);
    if scene.chance.one_in(2) {
        scene.cluster.machine(first).disk().cut_power_after(scene.below(60) as u32);
    }
    let has_agreed = async || {
        let lost = order(scene, &GroupRecovery::default()).await;
        let mut empty = GroupRecovery::of(
            lost.iter().filter(|lost| lost.state == LostState::NothingLeft).map(|lost| lost.group),
        );
        if !empty.groups.is_empty() {
            scene.tell(format_args!("the groups {:?} start empty", empty.groups));
            (empty.accepts_loss, empty.may_be_empty) = (true, true);
            order(scene, &empty).await;
        }
        match progress(scene).await? {
            progress if lost.is_empty() && progress.obstacle.is_none() => Ok(progress.emptied),
            progress => Err(format!("{progress:?}, {lost:?}")),
        }
    };
    let emptied = scene.until("comparing the plan with the groups", has_agreed).await;
    for id in &others {
        scene.cluster.machine(*id).disk().remove(directory());
        scene.cluster.set_joins(*id, true);
    }
    set_members(scene, others.into_iter().chain([first]).collect());
    until_whole(scene).await;
    hand_made::spread(scene).await;
    scene.cluster.machine(first).disk().heal();
    emptied
}

fn set_members(scene: &Scene, members: BTreeSet<u64>) {
    let mut book = scene.book();
    book.held.clear();
    book.groups.entry(0).or_default().holders = members.clone();
    book.members = members;
}

pub(super) async fn restore(scene: &Scene, bytes: Vec<u8>) {
    stop_all(scene);
    let id = scene.any_member();
    scene.tell(format_args!("the backup is restored on node {id}"));
    scene.cluster.machine(id).disk().remove(directory());
    scene.require(crate::backups::restore(scene, &scene.cluster, id, bytes).await);
    let emptied = grow_from(scene, id).await;
    if !emptied.is_empty() {
        scene.fail(format!("the backup has the slots {emptied} in no group"));
    }
    scene.count(Event::FollowedRestore, 0);
}

/// Only the writes that were acknowledged after the backup began may be lost.
pub(super) async fn restore_during_a_resize(scene: &Scene, running: Vec<Running>) {
    let taken = match faults::hold(scene, scene.millis(300, 4_000)).await {
        // While group 0 is held, a backup cannot tell the plan to wait.
        None | Some((_, Step::Record)) => backups::take(scene).await,
        Some(_) => backups::take_during_a_move(scene).await,
    };
    sleep(scene.millis(500, 2_000)).await;
    drop(running);
    scene.census().has_ended = true;
    scene.record().cut(taken.begun);
    restore(scene, taken.bytes).await;
    verdict::accept_losses(scene, &users::read_all(scene).await);
}

/// Follows the advice of `recover` for the directories of `survivors`.
pub(super) async fn recover(scene: &Scene, survivors: &BTreeSet<u64>) -> Preview {
    stop_all(scene);
    scene.tell(format_args!("the cluster is recovered from the nodes {survivors:?}"));
    scene.record().note_recovery();
    let (cluster, workshop) = (&scene.cluster, scene.cluster.world().machine());
    for id in survivors {
        if scene.is_directed_to(Branch::LoseDatabase) {
            Target::of(scene, *id).lose_database();
        }
        cluster.machine(*id).disk().copy(directory()).inspect(|copy| workshop.disk().put(&place(*id), copy));
    }
    let recovering = async {
        let advised = advice(scene, &workshop, survivors, scene.chance.one_in(2)).await?;
        let Advice { id, sources, lost_slots, missing_slots, .. } =
            advised.ok_or("no directory can be recovered")?;
        carry_out(scene, &workshop, id, sources, cluster.address(id).to_string()).await?;
        scarcity::enlarge_disk_for_set_aside_files(scene, &workshop, id);
        move_in(scene, &workshop, cluster, id).await?;
        let unnamed = &(&grow_from(scene, id).await - &lost_slots) - &missing_slots;
        scene.count(Event::Recovery, 0);
        match unnamed.is_empty() {
            true => Ok(Preview { lost: lost_slots, missing: missing_slots }),
            false => Err(format!("slots {unnamed} start empty, and the preview did not name them")),
        }
    };
    recovering.await.map_err(|what| scene.fail(what)).unwrap_or_default()
}

/// The survivors may have stopped following at different moments, so their groups disagree about the slots.
pub(super) async fn recover_during_a_move(scene: &Scene, running: Vec<Running>) {
    let (behind, members) = (scene.any_member(), scene.members());
    let (all_survive, count) = (scene.chance.one_in(5), [1, 2, 2, 2, 3][scene.below(5) as usize]);
    let mut left = if all_survive { members.clone() } else { [behind].into() };
    while left.len() < count {
        left.insert(scene.any_member());
    }
    let mut moving = until_moving(scene).await;
    let (mut held, mut snapshots, mut current) = (Vec::new(), Vec::new(), left.clone());
    // All that is left of these machines is a snapshot of their volume, from before the next moves.
    while let Some(id) =
        scene.pick(current.clone()).filter(|_| !all_survive && current.len() > 1 && !scene.chance.one_in(4))
    {
        current.remove(&id);
        held.extend(survivors::held_by(scene, &[id].into()).await);
        scene.tell(format_args!("the volume of node {id} is saved"));
        snapshots.extend(scene.cluster.machine(id).disk().durable_copy(directory()).map(|image| (id, image)));
        sleep(scene.millis(300, 4_000)).await;
        moving = until_moving(scene).await;
    }
    if scene.chance.one_in(2) {
        faults::leave_behind(scene, behind, moving).await;
    }
    faults::enter_a_move(scene).await;
    recover_from(scene, running, current, Volumes { snapshots, held }).await;
}

/// Earlier snapshots of the volumes of some nodes, and what they hold.
#[derive(Default)]
pub(super) struct Volumes {
    snapshots: Vec<(u64, Image)>,
    held: Vec<Held>,
}

/// All nodes lose power now. The cluster is recovered from the disks of the `current` nodes, and from the saved `volumes`.
pub(super) async fn recover_from(
    scene: &Scene,
    running: Vec<Running>,
    current: BTreeSet<u64>,
    volumes: Volumes,
) {
    let Volumes { snapshots, mut held } = volumes;
    let members = scene.members();
    let left = current.iter().copied().chain(snapshots.iter().map(|(id, _)| *id)).collect();
    // Reading a replica waits until it is no longer held. The move must not continue meanwhile.
    members.iter().for_each(|id| scene.cluster.partition(&[*id]));
    held.extend(survivors::held_by(scene, &current).await);
    drop(running);
    for (id, image) in &snapshots {
        scene.cluster.crash(*id);
        scene.cluster.machine(*id).disk().put(directory(), image);
    }
    scene.census().has_ended = true;
    scene.record().cut(if current == members { u64::MAX } else { 0 });
    scene.record().reopen_refusals(&scene.census().executed());

    let Preview { lost, missing } = recover(scene, &left).await;
    let served = users::read_all(scene).await;
    // The rows of the `lost` slots stay in the old directories.
    for held in held.iter().filter(|held| !held.is_in(&lost) && (held.is_owned || !held.is_in(&missing))) {
        if let Some(name) = held.unserved(&served).first() {
            scene.fail(format!("the recovery has lost the write {name} without a warning: {held:?}"));
        }
    }
    for (key, register) in &served {
        if scene.record().has_lost_all(register) && !(&lost | &missing).contains(slot_of(key.as_bytes())) {
            scene.fail(format!("{key} has lost all its writes, and the preview did not name its slot"));
        }
    }
    verdict::accept_losses(scene, &served);
}
