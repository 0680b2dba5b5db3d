//! Faults that are aimed at a move.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, select};
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::{Resize, SLOTS, SlotMove, slot_of};

use super::copies::{Hold, Step};
use super::operator::{progress, resize, resize_to, until_moving, voters};
use super::users::{self, User, Way};
use super::{Scene, State, backups};
use crate::application::Application;
use crate::ask::ask;
use crate::faults::{heal_lines, leader, leader_among, note_full};
use crate::meetings::{During, Event};
use crate::replies::{addresses, disconnect};
use crate::scene::SECOND;
use crate::{aims, windows};

/// How long a fault waits for a move.
const AIMED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// A client learns the outcome of many writes only when slots have moved.
    WritesInDoubt,
    /// A piece arrives when the successor of its driver has begun later moves.
    LateSteps,
    /// The target is cut off just when it has begun to serve, and the source still has the rows.
    SilentTarget,
    /// One voter of the target misses the rows.
    LaggingVoter,
    /// The driver is paused, and wakes up when its successor has continued the move.
    PausedDriver,
    /// All disks but one have space only for deletions, so a new group gets one voter.
    NearlyFullDisks,
}

pub(super) async fn cause(scene: Scene, number: u64) {
    let all = [
        Fault::WritesInDoubt,
        Fault::LateSteps,
        Fault::SilentTarget,
        Fault::LaggingVoter,
        Fault::PausedDriver,
        Fault::NearlyFullDisks,
    ];
    let (fault, long) = (scene.pick(all).expect("there are faults"), scene.millis(3_000, 7_000));
    scene.tell(format_args!("{number}: {fault:?}, for {long:?}"));
    scene.note_fault_until(scene.any_member(), scene.now() + AIMED_WITHIN + long);
    match fault {
        Fault::WritesInDoubt => leave_writes_in_doubt(&scene, long).await,
        Fault::LateSteps => _ = depose_the_driver(&scene).await,
        Fault::SilentTarget => cut_off(&scene, majority_of_next_target(&scene).await, long).await,
        Fault::LaggingVoter => {
            let target =
                a_move(&scene).await.zip(scene.plan()).map(|(moving, plan)| voters(&plan, moving.to));
            cut_off(&scene, target.and_then(|voters| scene.pick(voters)).map(|id| vec![id]), long).await;
        }
        Fault::PausedDriver => _ = pause_the_driver(&scene, 2 * long).await,
        Fault::NearlyFullDisks => _ = grow_on_full_disks(&scene, 2 * long).await,
    }
}

async fn a_move(scene: &Scene) -> Option<SlotMove> {
    Env::tokio().timeout(AIMED_WITHIN, until_moving(scene)).await.ok()
}

/// Holds one of the next moves for `duration`, after any of its steps. Returns the move and the step, if that has happened.
pub(super) async fn hold(scene: &Scene, duration: Duration) -> Option<(SlotMove, Step)> {
    let steps = [Step::Freeze, Step::Piece, Step::LastPiece, Step::Record, Step::Record, Step::Deletion];
    let is_early = scene.moves().has_large_slots && scene.chance.one_in(3);
    let step = if is_early { Step::EarlyPiece } else { scene.pick(steps).expect("there are steps") };
    // Only a running group 0 can say which move it is. So that is asked one step earlier.
    let (first, first_duration) =
        if step == Step::Record { (Step::LastPiece, SECOND / 4) } else { (step, duration) };
    hold_after(scene, first, first_duration).await?;
    let moving = Env::tokio().timeout(SECOND / 4, progress(scene)).await.ok()?.ok()?.moving?;
    if step == Step::Record {
        hold_after(scene, step, duration).await?;
    }
    scene.tell(format_args!("{moving:?} is held for {duration:?}, after {step:?}"));
    scene.lasts(During::Move, duration);
    scene.count(if is_early { Event::HeldCopy } else { Event::HeldMove }, 0);
    Some((moving, step))
}

/// Keeps slots moving until a group takes `step`, and returns that group. Gives up if another hold takes the place of this one.
async fn hold_after(scene: &Scene, step: Step, duration: Duration) -> Option<u64> {
    let passes = if matches!(step, Step::Piece | Step::EarlyPiece) { scene.below(3) } else { 0 };
    let number = scene.record().instant();
    scene.census().hold = Some(Hold::new(number, step, duration, scene.members(), passes));
    let (end, _moving) = (scene.now() + 2 * AIMED_WITHIN, scene.begin(keep_moving(scene.clone())));
    while scene.now() < end {
        sleep(SECOND / 100).await;
        let held = scene.census().hold.as_ref().filter(|hold| hold.number == number)?.held_group();
        if held.is_some() {
            scene.note_fault_until(scene.any_member(), scene.now() + duration);
            return held;
        }
    }
    scene.census().hold = None;
    None
}

/// Writes to the keys of each move, so that early copies have changes to send.
pub(super) async fn follow_moves(scene: Scene) {
    loop {
        sleep(scene.millis(200, 600)).await;
        if !{ scene.book().is_quiet }
            && let Ok(Resize { moving: Some(moving), .. }) = progress(&scene).await
            && moving.first == moving.last
        {
            let keys =
                users::planned_keys().into_iter().filter(|key| slot_of(key.as_bytes()) == moving.first);
            let Some(key) = scene.pick(keys) else { continue };
            users::write(&scene, Way::Node(scene.any_member()), &key).await.ok();
        }
    }
}

pub(super) async fn keep_moving(scene: Scene) {
    loop {
        if progress(&scene).await.is_ok_and(|progress| progress.goal.is_none()) {
            resize(&scene).await.ok();
        }
        sleep(SECOND).await;
    }
}

/// Uses the keys of `moving` for `duration`. Some writes go straight to the source and the target, so they reach whichever
/// serves the keys, even if the plan does not say so yet.
pub(super) async fn use_keys(scene: &Scene, moving: SlotMove, duration: Duration) {
    let mut keys = users::planned_keys();
    keys.retain(|key| (moving.first..=moving.last).contains(&slot_of(key.as_bytes())));
    let write_to = async |group| {
        loop {
            if let Some((id, key)) = leader(scene, group).zip(scene.pick(&keys)) {
                users::write(scene, Way::Replica(id, group), key).await.ok();
            }
            sleep(scene.millis(100, 600)).await;
        }
    };
    let routed = users::keep_using(scene, Vec::from_iter(scene.members()), keys.clone());
    let using = async { futures::join!(routed, write_to(moving.from), write_to(moving.to)) };
    let _ = Env::tokio().timeout(duration, using.boxed()).await;
}

/// Holds a move while clients use its keys. Returns while it is still held.
pub(super) async fn enter_a_move(scene: &Scene) -> Option<SlotMove> {
    let duration = scene.millis(1_000, 4_000);
    let (moving, _) = hold(scene, duration).await?;
    use_keys(scene, moving, duration / 3).await;
    Some(moving)
}

/// Clients use the moving keys while the move is held, and a backup may begin. Then a fault hits one of the leaders.
pub(super) async fn hold_a_move(scene: Scene, number: u64) {
    scene.tell(format_args!("{number}: a move will be held"));
    let duration = scene.millis(300, 2_500);
    let Some((moving, _)) = hold(&scene, duration).await else { return };
    let id = leader(&scene, [0, moving.from, moving.to][scene.below(3) as usize])
        .unwrap_or_else(|| scene.any_member());
    // Their calls outlast the fault, so that they learn the outcomes.
    let using = use_keys(&scene, moving, duration + 2 * SECOND);
    let saving = async {
        if scene.chance.one_in(3) {
            backups::take_and_check(&scene).await.ok();
        }
    };
    futures::join!(using, saving, windows::close(&scene, number, id, duration, std::future::pending()));
}

/// A voter of the source is cut off with entries that it has not applied, and needs a snapshot or is replaced meanwhile. At
/// first it comes back only to its leader, so it cannot ask what has become of the rows that have moved.
pub(super) async fn miss_moves(scene: &Scene) -> Option<()> {
    // The source of one move is likely to take part in the next.
    let group = hold_after(scene, Step::Deletion, Duration::ZERO).await?;
    let _moving = scene.begin(keep_moving(scene.clone()));
    let (old, holders) = (leader(scene, group)?, voters(&scene.plan()?, group));
    let id = *scene.pick(holders.iter().filter(|id| **id != old))?;
    let has_unapplied = async {
        while scene.metrics(id, group).is_none_or(|metrics| metrics.last_log <= metrics.committed) {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let writing = async { Env::tokio().timeout(SECOND, State::touch(scene, old, group)).await };
    select(pin!(has_unapplied), pin!(writing)).await;
    if scene.members().len() > holders.len() && !scene.chance.one_in(3) {
        let end = scene.now() + scene.settings.planned?.repair_after + 2 * AIMED_WITHIN;
        scene.tell(format_args!("node {id} is cut off until group {group} has replaced it"));
        scene.cluster.partition(&[id]);
        while scene.now() < end && scene.plan().is_none_or(|plan| voters(&plan, group).contains(&id)) {
            sleep(SECOND / 20).await;
        }
        heal_lines(scene);
    } else {
        aims::leave_behind(scene, id, group).await;
    }
    let others = &scene.members() - &[id].into();
    let (reached, address) =
        (leader_among(scene, group, others.clone())?, |id| scene.cluster.address(id).ip());
    // A cut only delays what was sent.
    scene.lines().reset(address(id), address(old));
    scene.tell(format_args!("node {id} reaches only node {reached}"));
    for other in others.into_iter().filter(|other| *other != reached) {
        scene.lines().cut(address(id), address(other));
    }
    // A snapshot waits ten seconds for the answer.
    sleep(scene.millis(12_000, 15_000)).await;
    heal_lines(scene);
    Some(())
}

pub(super) async fn grow_on_full_disks(scene: &Scene, long: Duration) -> Option<()> {
    let (spared, groups) = (scene.any_present(0), scene.plan()?.slots.groups);
    let reserve = scene.cluster.look(spared, |node| node.status().disk).ok()??.needed_bytes;
    let others = &scene.members() - &[spared].into();
    for id in &others {
        note_full(scene, *id, long + 2 * SECOND);
        scene.cluster.machine(*id).disk().tell_room(Some(2 * reserve));
    }
    let growing = async {
        // The plan must have noticed the disks.
        sleep(2 * SECOND).await;
        resize_to(scene, groups + 1).await.ok();
        std::future::pending::<()>().await;
    };
    let _ = Env::tokio().timeout(long + 2 * SECOND, growing).await;
    others.iter().for_each(|id| scene.cluster.machine(*id).disk().tell_room(None));
    Some(())
}

async fn pause_the_driver(scene: &Scene, long: Duration) -> Option<()> {
    a_move(scene).await?;
    let program = scene.program(leader(scene, 0)?)?;
    program.pause();
    sleep(long).await;
    program.resume();
    Some(())
}

/// This may fail.
async fn let_drive(scene: &Scene, id: u64) {
    let handing_over = ask(&scene.cluster, id, async move |node| node.transfer_leader(Some(id)).await);
    drop(Env::tokio().timeout(SECOND, handing_over).await);
}

async fn depose_the_driver(scene: &Scene) -> Option<()> {
    // A driver with a replica of the target would give its pieces a deadline.
    let to = a_move(scene).await?.to;
    let holders = voters(&scene.plan()?, to);
    if let Some(outsider) = scene.members().into_iter().find(|id| !holders.contains(id)) {
        let_drive(scene, outsider).await;
        sleep(SECOND / 2).await;
    }
    let to = a_move(scene).await?.to;
    // Then the pieces are on their way.
    sleep(scene.millis(0, 80)).await;
    let (cluster, driver, leader) = (&scene.cluster, leader(scene, 0)?, leader(scene, to)?);
    let successor = scene.members().into_iter().find(|id| ![driver, leader].contains(id))?;
    // With more, the driver would give its connection up.
    let delay = scene.millis(1_500, 3_500);
    scene.tell(format_args!(
        "what node {driver} sends to node {leader} takes {delay:?}, and node {successor} is to drive"
    ));
    scene.lines().slow_down_one_way(cluster.address(driver).ip(), cluster.address(leader).ip(), delay);
    sleep(SECOND / 5).await;
    let_drive(scene, successor).await;
    sleep(SECOND / 5).await;
    heal_lines(scene);
    Some(())
}

async fn write_many(scene: &Scene, user: &User, keys: &[String]) {
    let writes: Vec<_> =
        keys.iter().map(|key| users::write(scene, Way::Client(user.client()), key)).collect();
    join_all(writes).await;
}

async fn leave_writes_in_doubt(scene: &Scene, long: Duration) {
    let (user, mut keys) = (User::new(scene, scene.members(), 15 * SECOND), users::planned_keys());
    keys.retain(|_| scene.chance.one_in(4));
    // This opens the sessions.
    write_many(scene, &user, &keys).await;
    let (own, nodes, delay) =
        (scene.cluster.address_of_clients(), addresses(scene, scene.members()), SECOND / 4);
    nodes.iter().for_each(|node| scene.lines().slow_down(own, *node, delay));
    let losing_the_replies = async {
        sleep(2 * delay).await;
        disconnect(scene, own, &nodes);
        sleep(long).await;
        heal_lines(scene);
    };
    futures::join!(write_many(scene, &user, &keys), losing_the_replies);
}

async fn cut_off(scene: &Scene, side: Option<Vec<u64>>, long: Duration) {
    let Some(side) = side else { return };
    scene.tell(format_args!("the nodes {side:?} are cut off"));
    scene.lasts(During::Partition, long);
    scene.cluster.partition(&side);
    sleep(long).await;
    heal_lines(scene);
}

/// Returns when the plan names the target of a move, with enough of its voters to stop it. If it can, it spares the driver and
/// the source.
async fn majority_of_next_target(scene: &Scene) -> Option<Vec<u64>> {
    let (driver, end) = (leader(scene, 0)?, scene.now() + AIMED_WITHIN);
    let before = scene.plan_on(driver)?.slots;
    while scene.now() < end {
        sleep(Duration::from_millis(2)).await;
        let plan = scene.plan_on(driver)?;
        if plan.slots != before {
            let slot = (0..SLOTS).find(|slot| plan.slots.group_of(*slot) != before.group_of(*slot))?;
            let (source, mut target) =
                (voters(&plan, before.group_of(slot)), voters(&plan, plan.slots.group_of(slot)));
            target.sort_by_key(|id| (*id == driver, source.contains(id)));
            target.truncate(target.len().div_ceil(2));
            return Some(target);
        }
    }
    None
}

/// Node `id` misses the next steps, either in all groups or in those that one leader of `moving` leads. It stays cut off.
pub(super) async fn leave_behind(scene: &Scene, id: u64, moving: SlotMove) {
    let group = if scene.chance.one_in(3) { moving.from } else { moving.to };
    let only = leader(scene, group).filter(|leader| *leader != id && scene.chance.one_in(3));
    scene.tell(format_args!("node {id} is cut off; only from: {only:?}"));
    match only {
        Some(leader) => scene.lines().cut(scene.cluster.address(id).ip(), scene.cluster.address(leader).ip()),
        None => scene.cluster.partition(&[id]),
    }
    sleep(scene.millis(500, 9_000)).await;
}
