//! The source or the target of a move loses its majority. The operator removes the lost nodes and recovers the groups, while
//! clients write and survivors fail.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use openraft_adapters::simulation::sleep;
use openraft_node::{
    Discard, GroupRecovery, LostGroup, LostState, Node, Removal, SlotMove, SlotSet, slot_of,
};

use super::operator::{stop_resize, until_at_rest, until_moving, voters};
use super::survivors::{Held, held_by, set_aside};
use super::users::User;
use super::{Register, Scene, State, faults, hand_made, returning, users, verdict};
use crate::aims::Moment;
use crate::ask::ask;
use crate::branches::Branch;
use crate::excuses::Waiver;
use crate::faults::heal_lines;
use crate::meetings::{During, Event};
use crate::planned::checks::until_voters;
use crate::planned::loss::order;
use crate::planned::tasks::{grow, leave_out, remove, switch_off, until_whole};
use crate::planned::{confirmed_plan, replicas};
use crate::scene::{Running, SECOND, UNTIL_FURTHER_NOTICE};
use crate::{service, windows};

pub(super) async fn lose_and_recover(scene: &Scene, running: Vec<Running>) {
    let count = replicas(scene).div_ceil(2);
    // Group 0 keeps its majority, and the plan can rebuild all replicas.
    while scene.members().len() < replicas(scene).max(3) + count {
        grow(scene).await;
    }
    until_voters(scene, &scene.members(), &BTreeSet::new()).await;
    until_whole(scene).await;
    hand_made::spread(scene).await;
    let user = returning::connect(scene).await;

    let moving = until_moving(scene).await;
    let (moving, lost, loses_target) = if scene.chance.one_in(2) {
        let (moving, lost) = choose_in_a_window(scene, moving, count).await;
        (moving, lost, scene.chance.one_in(2))
    } else {
        let loses_target = scene.chance.one_in(2);
        (moving, choose(scene, moving, count, loses_target).await, loses_target)
    };
    lose(scene, running, &lost);
    if loses_target {
        discard_everywhere(scene, moving.to).await;
    }
    remove_lost(scene, lost).await.recover(scene, &user).await;
}

/// Stops the `running` clients and checks, and switches the `lost` nodes off for good.
pub(super) fn lose(scene: &Scene, running: Vec<Running>, lost: &[u64]) {
    scene.tell(format_args!("the nodes {lost:?} are lost"));
    drop(running);
    scene.record().cut(0);
    scene.record().reopen_refusals(&scene.census().executed());
    scene.book().has_void_replicas = true;
    for id in lost {
        leave_out(scene, *id);
        switch_off(scene, *id);
    }
}

/// A cluster that has removed its lost nodes, and whose groups wait for their recovery.
pub(super) struct Remains {
    lost: Vec<u64>,
    held: Vec<Held>,
    writers: Vec<Running>,
}

/// Notes what the survivors have, lets clients write again, and removes the `lost` nodes.
pub(super) async fn remove_lost(scene: &Scene, lost: Vec<u64>) -> Remains {
    heal_lines(scene);
    sleep(5 * SECOND).await;
    let held = held_by(scene, &scene.members()).await;
    scene.census().has_ended = true;

    let writers = users::start(scene);
    for id in &lost {
        let mut how = Removal::of(*id);
        how.despite_groups = true;
        remove(scene, how).await;
    }
    Remains { lost, held, writers }
}

impl Remains {
    /// Recovers the groups, and checks what they have kept. `user` must have connected before the loss.
    pub(super) async fn recover(self, scene: &Scene, user: &User) {
        let Self { lost, held, writers } = self;
        let has_faults = !scene.takes(Branch::CalmGroupRecovery, 3);
        let preview = preview(scene).await;
        // The operator may overlook the advice to recover all groups in one command. Then lost slots start empty before their old
        // rows are back, and those must be set aside.
        let (with_leftovers, others): (Vec<_>, Vec<_>) =
            preview.iter().cloned().partition(|lost| !lost.leftover_slots.is_empty());
        let is_split =
            !with_leftovers.is_empty() && !others.is_empty() && scene.takes(Branch::LeftoversLast, 2);
        if is_split {
            recover(scene, &others, false).await;
            sleep(15 * SECOND).await;
        }
        recover(scene, if is_split { &with_leftovers } else { &preview }, has_faults).await;
        users::read_all(scene).await;
        drop(writers);
        scene.calm_down();
        service::until_settled(scene).await;
        hand_made::spread(scene).await;
        scene.until("stopping the resize", || stop_resize(scene)).await;
        until_at_rest(scene).await;

        let served = users::read_all(scene).await;
        check_losses(scene, &preview, &held, &served, !has_faults && !is_split).await;
        verdict::accept_losses(scene, &served);
        returning::come_back(scene, user, &lost, preview.iter().map(|lost| lost.group).collect()).await;
    }
}

/// Returns `count` voters of one side of a move, at the moment at which they are to be lost.
///
/// If the target is to lose everything, they are the source's, whose survivor still has the moved rows if possible.
async fn choose(scene: &Scene, moving: SlotMove, count: usize, loses_target: bool) -> Vec<u64> {
    let plan = scene.until("reading the plan", || confirmed_plan(scene)).await;
    if loses_target {
        let (mut lost, target) = (voters(&plan, moving.from), voters(&plan, moving.to));
        lost.sort_by_key(|id| !target.contains(id));
        let behind = lost.split_off(count.min(lost.len())).pop();
        scene.tell(format_args!("this node misses the next steps: {behind:?}"));
        scene.cluster.partition(behind.as_slice());
        sleep(scene.millis(2_000, 6_000)).await;
        return lost;
    }
    let (group, other) =
        if scene.chance.one_in(3) { (moving.from, moving.to) } else { (moving.to, moving.from) };
    let (mut lost, others, loses_both) = (voters(&plan, group), voters(&plan, other), scene.chance.one_in(2));
    lost.sort_by_cached_key(|id| (loses_both && !others.contains(id), scene.below(100)));
    let spared = lost.split_off(count.min(lost.len()));
    if let Some(id) = scene.pick(spared).filter(|_| !scene.chance.one_in(4)) {
        faults::leave_behind(scene, id, moving).await;
    }
    lost
}

/// Holds a later move than `moving`, and returns it with `count` voters of one side. A survivor may have missed its steps.
async fn choose_in_a_window(scene: &Scene, moving: SlotMove, count: usize) -> (SlotMove, Vec<u64>) {
    let plan = scene.until("reading the plan", || confirmed_plan(scene)).await;
    let of_source = scene.chance.one_in(2);
    let side = |moving: SlotMove| if of_source { moving.from } else { moving.to };
    let behind =
        scene.pick(voters(&plan, side(moving))).filter(|_| replicas(scene) > 2 && scene.chance.one_in(2));
    if let Some(id) = behind {
        faults::leave_behind(scene, id, moving).await;
    }
    let moving = faults::enter_a_move(scene).await.unwrap_or(moving);
    let mut lost = voters(&scene.plan().unwrap_or(plan), side(moving));
    lost.sort_by_cached_key(|id| (Some(*id) == behind, scene.below(100)));
    lost.truncate(count);
    (moving, lost)
}

/// The operator gives up the remaining replicas of `group`, as if they were corrupt.
pub(super) async fn discard_everywhere(scene: &Scene, group: u64) {
    scene.tell(format_args!("all replicas of group {group} are discarded"));
    if let Some(plan) = scene.plan() {
        scene.census().voters_before_discard.insert(group, voters(&plan, group));
    }
    let discard = async move |node: Node<State>| node.raft_node().discard(Discard::of(group)).await;
    join_all(scene.members().into_iter().map(|id| ask(&scene.cluster, id, discard))).await;
}

/// The groups without a majority, once all of them can be recovered.
async fn preview(scene: &Scene) -> Vec<LostGroup> {
    let look = async || {
        let found = order(scene, &GroupRecovery::default()).await;
        let is_ready =
            found.iter().all(|lost| matches!(lost.state, LostState::Recoverable | LostState::NothingLeft));
        if is_ready { Ok(found) } else { Err(format!("{found:?}")) }
    };
    scene.until("looking for lost groups", look).await
}

/// Recovers the groups of `preview` in one command.
async fn recover(scene: &Scene, preview: &[LostGroup], has_faults: bool) {
    scene.lasts(During::Recovery, UNTIL_FURTHER_NOTICE);
    for lost in preview {
        scene.tell(format_args!("{lost:?}"));
        scene.count(Event::GroupRecovery, 0);
        if !lost.missing_slots.is_empty() {
            scene.count(Event::LostMove, 0);
        }
        if has_faults {
            let id = scene.pick(lost.survivors.keys().copied()).unwrap_or_else(|| scene.any_member());
            let running = scene.begin(disturb(scene.clone(), id, lost.group));
            scene.lasting.lock().push(running);
        }
    }
    let mut recovery = GroupRecovery::of(preview.iter().map(|lost| lost.group));
    (recovery.accepts_loss, recovery.may_be_empty) = (true, true);
    let is_done = async || {
        let mut left = order(scene, &recovery).await;
        // The plan removes a recovered group that has no slots, and then refuses the retry.
        left.retain(|lost| lost.state != LostState::HasMajority);
        let removed = left.extract_if(.., |lost| !scene.groups().contains(&lost.group));
        scene.waive_times(Waiver::RemovedGroupNotRecovered, removed.count());
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    };
    scene.until("recovering the groups", is_done).await;
    scene.record().note_recovery();
    scene.lasts(During::Recovery, SECOND);
}

async fn disturb(scene: Scene, id: u64, group: u64) {
    let moment = if scene.takes(Branch::AimAtHalt, 2) { Moment::Halt } else { Moment::AfterRecord };
    windows::hold(&scene, 0, (id, group), moment).await;
    sleep(scene.millis(0, 3_000)).await;
    scene.cluster.machine(scene.any_member()).disk().cut_power_after(scene.below(40) as u32);
}

async fn check_losses(
    scene: &Scene,
    preview: &[LostGroup],
    held: &[Held],
    served: &BTreeMap<String, Register>,
    is_prompt: bool,
) {
    let union =
        |of: fn(&LostGroup) -> &SlotSet| preview.iter().fold(SlotSet::default(), |all, lost| &all | of(lost));
    let (at_risk, missing) = (union(|lost| &lost.slots), union(|lost| &lost.missing_slots));
    for (key, register) in served {
        let is_named = !hand_made::has(key) && at_risk.contains(slot_of(key.as_bytes()));
        if let Some(name) = scene.record().losses(key, register).first().filter(|_| !is_named) {
            scene.fail(format!("{key} has lost the write {name}, and the preview did not name its slot"));
        }
    }
    let mut unserved = BTreeSet::new();
    for held in held {
        let lost =
            preview.iter().find(|lost| lost.group == held.group && lost.survivors.contains_key(&held.node));
        let is_its_own = lost.is_some_and(|lost| held.is_in(&(&lost.slots - &lost.missing_slots)));
        // The owner waits only a few seconds for its slots to return, so a delay can prevent that.
        let can_return = held.is_in(&missing) && lost.is_some_and(|lost| held.is_in(&lost.leftover_slots));
        let names = held.unserved(served);
        if !held.is_owned && !names.is_empty() {
            scene.waive(Waiver::SurvivorMayNotOwn);
        } else if (is_its_own || can_return) && !names.is_empty() {
            let what = format!(
                "the writes {names:?} are not served, although the recovery could use them: {held:?}"
            );
            scene.fail_or_waive(!is_its_own && !is_prompt, Waiver::SlotsNotReturned, what);
        }
        unserved.extend(names);
    }
    if !unserved.is_empty() {
        scene.count(Event::OnlyCopySetAside, 0);
    }
    let are_in_files = async || {
        let mut gone = &unserved - &set_aside(scene);
        for held in held {
            let names = held.unserved(served);
            if !names.is_disjoint(&gone) && held.is_in_replica_copy(scene) {
                gone = &gone - &names;
            }
        }
        let held = held.iter().find(|held| !held.unserved(served).is_disjoint(&gone));
        held.map_or(Ok(()), |held| {
            Err(format!("the writes {gone:?} are neither served nor set aside: {held:?}"))
        })
    };
    scene.require(scene.within(60 * SECOND, "looking for the survivors' writes", are_in_files).await);
}
