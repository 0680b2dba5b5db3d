//! The operator, who resizes, stops that, and takes backups.

use openraft_adapters::simulation::sleep;
use openraft_node::{PlanStatus, Resize, SlotMove, WriteError};

use super::copies::JudgedDeletion;
use super::settings::Beginning;
use super::{HAND_MADE, Scene, backups, users};
use crate::excuses::Waiver;
use crate::meetings::{During, Event};
use crate::planned::replicas;
use crate::scene::SECOND;

const MOST_GROUPS: u64 = 4;

pub(super) async fn progress(scene: &Scene) -> Result<Resize, String> {
    scene.ask(async |node| node.resize_progress().await).await
}

pub(super) fn voters(plan: &PlanStatus, group: u64) -> Vec<u64> {
    plan.groups.iter().filter(|row| row.group == group).flat_map(|row| row.voters.clone()).collect()
}

/// Keeps the book and the census in step with the plan, and reports what the census finds.
pub(super) async fn observe(scene: Scene) {
    let (mut before, mut deletions, mut short_until) = (None::<PlanStatus>, 0, scene.now());
    loop {
        sleep(SECOND / 10).await;
        // A source that has lost a store needs one copy fewer. Its deletion may be applied a little after the repair.
        if { scene.book().has_void_replicas } || scene.present(0) != scene.members() {
            short_until = scene.now() + 5 * SECOND;
        }
        let mut census = scene.census();
        census.needed = (replicas(&scene) - usize::from(scene.now() < short_until)).max(1);
        census.violation.take().into_iter().for_each(|what| scene.fail(what));
        if std::mem::replace(&mut deletions, census.deletions.len()) < deletions {
            scene.count(Event::CountedCopies, 0);
        }
        let needed = if census.has_ended { 0 } else { census.needed };
        let judged_deletions = std::mem::take(&mut census.judged_deletions);
        drop(census);
        count_waivers(&scene, &judged_deletions);
        let Some(plan) = scene.plan() else { continue };
        note_groups(&scene, &plan);
        if let Some(before) = before.filter(|before| before.slots != plan.slots) {
            scene.lasts(During::Resize, 5 * SECOND);
            check_new_owners(&scene, &before, &plan, needed);
        }
        before = Some(plan);
    }
}

fn count_waivers(scene: &Scene, deletions: &[JudgedDeletion]) {
    for deletion in deletions {
        if deletion.copies < replicas(scene) {
            scene.waive(Waiver::OneCopyFewer);
        }
        if deletion.may_count_stale_copies {
            scene.waive(Waiver::StaleCopiesCounted);
        }
    }
}

fn note_groups(scene: &Scene, plan: &PlanStatus) {
    let mut book = scene.book();
    let others = [0].into_iter().chain((book.last_group == HAND_MADE).then_some(HAND_MADE));
    let groups: Vec<u64> = plan.groups.iter().map(|row| row.group).chain(others).collect();
    let gone: Vec<_> = book.groups.extract_if(.., |group, _| !groups.contains(group)).collect();
    book.merged.extend(gone.into_iter().map(|(group, _)| group));
    groups.into_iter().for_each(|group| _ = book.groups.entry(group).or_default());
}

/// New writes to moved slots have only as many copies as their new group has voters.
fn check_new_owners(scene: &Scene, before: &PlanStatus, plan: &PlanStatus, needed: usize) {
    let mut earlier = before.slots.owners();
    for (group, slots) in plan.slots.owners() {
        let gained = &slots - &earlier.remove(&group).unwrap_or_default();
        if !gained.is_empty() {
            let voters_before_discard = scene.census().voters_before_discard.remove(&group);
            let voters = voters_before_discard.unwrap_or_else(|| voters(plan, group));
            scene.tell(format_args!("slots {gained} now belong to group {group}, on {voters:?}"));
            scene.count(Event::MovedSlots, 0);
            if voters.len() < needed {
                scene.fail(format!(
                    "slots {gained} have moved to group {group}, which has only the voters {voters:?}"
                ));
            } else if needed > 0 && voters.len() < replicas(scene) {
                scene.waive(Waiver::OneCopyFewer);
            }
        }
    }
}

/// Requests a different number of groups, and returns it.
pub(super) async fn resize(scene: &Scene) -> Result<u16, String> {
    let present = u64::from(progress(scene).await?.groups);
    resize_to(scene, (1 + (present + scene.below(MOST_GROUPS - 1)) % MOST_GROUPS) as u16).await
}

pub(super) async fn resize_to(scene: &Scene, groups: u16) -> Result<u16, String> {
    scene.tell(format_args!("the operator resizes to {groups} groups"));
    scene.lasts(During::Resize, 5 * SECOND);
    scene.ask(async move |node| node.resize(groups).await).await.map(|_| groups)
}

pub(super) async fn stop_resize(scene: &Scene) -> Result<(), String> {
    scene.tell("the operator stops the resize");
    scene.ask(async |node| node.stop_resize().await).await.map(drop)
}

/// Call this before the version is raised.
pub(super) async fn check_that_nothing_moves(scene: &Scene) {
    let order = || scene.ask(async |node| Ok::<_, String>(node.resize(MOST_GROUPS as u16).await));
    match scene.until("requesting a resize", order).await {
        Err(WriteError::Refused { reason }) if reason.contains("raise-version") => {}
        other => scene.fail(format!("before the version is raised, a resize gets {other:?}")),
    }
}

/// Does nothing if the cluster has begun with the newest one.
pub(super) async fn raise_version(scene: &Scene) {
    if scene.moves().beginning == Beginning::Upgrade {
        scene.tell("the operator raises the version");
        scene
            .until("raising the version", || {
                scene.ask(async |node| node.raft_node().raise_version(None).await)
            })
            .await;
    }
}

/// Any request may fail while there are faults.
pub(super) async fn keep_ordering(scene: Scene) {
    if scene.moves().beginning == Beginning::Upgrade {
        backups::take_and_check(&scene).await.ok();
        scene.lasts(During::Resize, 5 * SECOND);
        raise_version(&scene).await;
    }
    loop {
        // Some tasks wait until the plan no longer changes.
        if !{ scene.book().is_calm } {
            let is_idle = progress(&scene).await.is_ok_and(|progress| progress.goal.is_none());
            let done = match scene.below(12) {
                choice if is_idle || choice == 0 => resize(&scene).await.map(drop),
                1 => stop_resize(&scene).await,
                2 | 3 => backups::take_and_check(&scene).await,
                _ => Ok(()),
            };
            if let Err(cause) = done {
                scene.tell(format_args!("the request fails: {cause}"));
            }
        }
        sleep(scene.millis(500, 3_000)).await;
    }
}

/// Returns early in a move, and requests a resize if none is under way.
pub(super) async fn until_moving(scene: &Scene) -> SlotMove {
    loop {
        match progress(scene).await {
            Ok(Resize { moving: Some(moving), .. }) => {
                scene.tell(format_args!("{moving:?}"));
                scene.lasts(During::Move, SECOND / 4);
                return moving;
            }
            Ok(Resize { goal: None, .. }) => drop(resize(scene).await),
            other => *scene.obstacle.lock() = format!("waiting for a move: {other:?}"),
        }
        sleep(scene.millis(10, 100)).await;
    }
}

/// Writes until the plan begins a split, so that the first faults meet it. Later, the operator's orders leave it few chances.
pub(super) async fn until_splitting(scene: &Scene) {
    let keys = users::planned_keys();
    while !progress(scene).await.is_ok_and(|it| it.is_split || it.groups > 1) {
        users::set(scene, scene.pick(&keys).expect("there are keys")).await;
        sleep(SECOND / 4).await;
    }
}

/// Waits until no slots move, and none are about to.
pub(super) async fn until_at_rest(scene: &Scene) -> Resize {
    let rests = async || match progress(scene).await? {
        progress @ Resize { goal: None, moving: None, .. } => Ok(progress),
        progress => Err(format!("{progress:?}")),
    };
    scene.until("waiting for the end of a resize", rests).await
}

/// Without faults, a resize must reach its goal.
pub(super) async fn resize_to_the_end(scene: &Scene) {
    let groups = scene.until("requesting a resize", || resize(scene)).await;
    let ended = until_at_rest(scene).await;
    if ended.groups != groups {
        let may_have_split = ended.groups > groups && scene.moves().splits;
        scene.fail_or_waive(
            may_have_split,
            Waiver::ExtraGroups,
            format!("a resize to {groups} groups ends with {ended:?}"),
        );
    }
}
