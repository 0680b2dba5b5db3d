//! Ruins a part of one node's disk, and tells nobody. Some time later, the operator examines the node, and
//! mends it.

use std::time::Duration;

use futures::future::join_all;
use openraft_adapters::simulation::sleep;
use openraft_node::{Misfit, Node, ServerState};

use crate::absence::{self, Absence};
use crate::application::Application;
use crate::ask::{ask, peek};
use crate::doctor::{Stop, Stopped, damage_in};
use crate::excuses::Waiver;
use crate::faults::{heal_lines, leader, victim};
use crate::machines::{replace_store, wipe};
use crate::meetings::Event;
use crate::operator::changing;
use crate::scene::{SECOND, Scene, directory};
use crate::settings::States;
use crate::spoil::{Files, Harm, Target};
use crate::{aims, groups, planned, tools, twin};

/// Keeps copies of some directories, to put them back later. Every group must have three voters.
pub(crate) fn copy_directories(scene: &Scene) {
    for id in scene.members() {
        let has_copy = scene.book().copies.contains_key(&id);
        if let Some(copy) =
            scene.cluster.machine(id).disk().copy(directory()).filter(|_| !has_copy || scene.chance.one_in(3))
        {
            scene.book().copies.insert(id, copy);
        }
    }
}

/// What happens to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    LostDisk,
    OlderDirectory,
    /// The same, but the states stay. Only directed seeds have this.
    OlderLog,
    WhileRunning,
    Rot,
    Vote,
    LastRound,
    WhileStopped,
    States,
    /// All states are unreadable. This and the next two are only in directed seeds.
    AllStates,
    /// So are their checkpoints, and the logs are purged.
    StatesAndCheckpoints,
    /// The database loses its last batch.
    LastBatch,
}

impl Kind {
    fn draw<A: Application>(scene: &Scene<A>, chosen: Option<Self>) -> Self {
        let rots = scene.settings.has_old_disks && !scene.chance.one_in(4);
        // With a plan, a lost disk is a task of its own, and nobody knows which replicas must have everything.
        let way = if scene.settings.planned.is_some() { 3 + scene.below(15) } else { scene.below(18) };
        chosen.unwrap_or_else(|| match way {
            3.. if rots => Self::Rot,
            3.. if !matches!(scene.settings.states, States::InMemory) && scene.chance.one_in(2) => {
                Self::States
            }
            0 => Self::LostDisk,
            1 | 2 => Self::OlderDirectory,
            3..6 => Self::WhileRunning,
            6..9 => Self::Rot,
            9..11 => Self::Vote,
            11..13 => Self::LastRound,
            _ => Self::WhileStopped,
        })
    }
}

/// Does damage of the `chosen` kind, or of any.
pub(crate) async fn and_mend<A: Application>(scene: &Scene<A>, chosen: Option<Kind>) {
    let id = victim(scene);
    let store_id = async |node: Node<A>| Ok::<_, String>(node.status().store_id);
    let store =
        scene.until(format!("asking node {id} for its store"), || ask(&scene.cluster, id, store_id)).await;
    scene.tell(format_args!("the disk of node {id} will be damaged"));
    scene.book().damaged.insert(id);
    let kind = Kind::draw(scene, chosen);
    match kind {
        Kind::LostDisk => lose_disk(unplanned(scene), id).await,
        Kind::OlderDirectory | Kind::OlderLog => put_back_directory(unplanned(scene), id, kind).await,
        Kind::WhileRunning => spoil_running(scene, id),
        Kind::Rot => rot(scene, id).await,
        Kind::Vote => spoil_vote(scene, id).await,
        Kind::LastRound => lose_last_round(scene, id).await,
        Kind::WhileStopped => spoil_stopped(scene, id).await,
        Kind::States => spoil_states(scene, id).await,
        Kind::AllStates => spoil_all_states(scene, id).await,
        Kind::StatesAndCheckpoints => spoil_states_and_checkpoints(scene, id).await,
        Kind::LastBatch => spoil_last_batch(scene, id).await,
    }
    sleep(scene.millis(1_000, 8_000)).await;
    check_that_it_remembers(scene, id).await;
    // A leader may have told it just now that it was set back.
    let takes_part = |group| scene.metrics(id, group).is_none_or(|metrics| metrics.misfit.is_none());
    let is_lost = matches!(kind, Kind::LostDisk | Kind::OlderDirectory | Kind::OlderLog)
        || !scene.groups().into_iter().all(takes_part);
    if is_lost || !damage_in(&Stopped::somehow(scene, id).await.examine().await).is_empty() {
        if !matches!(kind, Kind::LostDisk | Kind::OlderDirectory | Kind::OlderLog) {
            scene.waive(Waiver::StoreReplaced);
        }
        match scene.settings.planned {
            Some(_) => changing(scene, planned::tasks::replace_store(scene, id, &store)).await,
            None => changing(scene, replace_store(unplanned(scene), id, &store)).await,
        }
        scene.book().copies.remove(&id);
    }
    scene.tell(format_args!("node {id} is sound"));
    scene.book().note_sound(id);
    scene.forget_repaired_harm(id);
    scene.book().older = None;
    if scene.settings.planned.is_none() {
        groups::without_strays(unplanned(scene), id).await;
    }
}

/// The scene of a run in which the operator places the groups.
fn unplanned<A: Application>(scene: &Scene<A>) -> &Scene {
    scene.of_ledger().expect("other applications have a plan")
}

/// The program on the new disk may call `lead` for a group that the node had.
async fn lose_disk(scene: &Scene, id: u64) {
    wipe(scene, id);
    sleep(2 * SECOND).await;
    if let Some(group) = scene.pick(scene.groups_of(id).into_iter().skip(1)) {
        twin::create(scene, group, id).await;
    }
}

fn spoil_running<A: Application>(scene: &Scene<A>, id: u64) {
    let target = Target::of(scene, id);
    target.disk.write_back();
    match scene.below(2) {
        0 => target.spoil(Files::All, Harm::OF_BLOCKS),
        _ => (0..2 + scene.below(5)).for_each(|_| target.spoil(Files::ButEvidence, Harm::OF_BLOCKS)),
    }
}

/// The node must get its states back by itself, again and again, while it runs or when it starts.
async fn spoil_states<A: Application>(scene: &Scene<A>, id: u64) {
    let target = Target::of(scene, id);
    for _ in 0..=scene.below(4) {
        let lags = scene.settings.table_memory.is_some() && scene.chance.one_in(3);
        let source = if lags { let_one_fall_behind(scene, id).await } else { None };
        let aims_at_row = scene.settings.table_memory.is_some() && scene.chance.one_in(2);
        let row = aims_at_row.then(|| target.recent_write()).flatten();
        // A node that runs may have the page in its cache. A start reads it from the disk.
        let stopped = if scene.chance.one_in(2) { Some(Stopped::somehow(scene, id).await) } else { None };
        target.disk.write_back();
        let harms = if stopped.is_some() { Harm::ALL } else { Harm::OF_BLOCKS };
        match row {
            Some((group, name)) => target.spoil_rows(group, name),
            None => (0..=scene.below(4)).for_each(|_| target.spoil(Files::States, harms)),
        }
        if let Some(source) = source {
            heal_lines(scene);
            scene.cluster.partition(&[id, source]);
            scene.count(Event::LaggingRepairSource, 0);
        }
        drop(stopped);
        count_fetched_states(scene, id, 40 + scene.below(560)).await;
        if source.is_some() {
            count_fetched_states(scene, id, 400).await;
            heal_lines(scene);
        }
    }
}

async fn spoil_all_states<A: Application>(scene: &Scene<A>, id: u64) {
    let _stopped = Stopped::by(scene, id, Stop::Kill).await;
    let target = Target::of(scene, id);
    for group in scene.groups() {
        target.spoil_state(group);
    }
}

async fn spoil_states_and_checkpoints<A: Application>(scene: &Scene<A>, id: u64) {
    for _ in 0..scene.settings.config.snapshot_keep_entries + 2 {
        A::touch(scene, id, 0).await.ok();
    }
    tools::take_snapshot(scene.clone(), id, 0).await;
    sleep(SECOND).await;
    let _stopped = Stopped::by(scene, id, Stop::Kill).await;
    let target = Target::of(scene, id);
    target.spoil_state(0);
    target.spoil_snapshots();
}

async fn spoil_last_batch<A: Application>(scene: &Scene<A>, id: u64) {
    let _stopped = Stopped::by(scene, id, Stop::Kill).await;
    Target::of(scene, id).spoil_last_batch();
}

/// Cuts another node off while node `id` applies more writes and checkpoints them. Returns that node.
async fn let_one_fall_behind<A: Application>(scene: &Scene<A>, id: u64) -> Option<u64> {
    let source = scene.pick(scene.present(0))?;
    scene.tell(format_args!("node {source} falls behind, and will be the only node that node {id} reaches"));
    scene.cluster.partition(&[source]);
    let advance = async |group| {
        A::touch(scene, id, group).await.ok();
        tools::take_snapshot(scene.clone(), id, group).await;
    };
    join_all(scene.groups().into_iter().take(8).map(advance)).await;
    sleep(SECOND / 2).await;
    Some(source)
}

/// A small state is fetched between two looks of the watch. So this looks more often, `looks` times.
async fn count_fetched_states<A: Application>(scene: &Scene<A>, id: u64, looks: u64) {
    let mut lost = Vec::new();
    for _ in 0..looks {
        sleep(Duration::from_millis(5)).await;
        for group in scene.groups() {
            let is_lost =
                scene.cluster.look(id, |node| Some(node.group(group)?.raft().state_loss().is_some()));
            match (is_lost, lost.contains(&group)) {
                (Ok(Some(true)), false) => lost.push(group),
                (Ok(Some(false)), true) => {
                    lost.retain(|other| *other != group);
                    scene.count(Event::StateFetched, group);
                }
                _ => {}
            }
        }
    }
}

/// The disk gets old: it reads slowly, and bits of the log change again and again. The node repairs its
/// entries at each start.
async fn rot<A: Application>(scene: &Scene<A>, id: u64) {
    let target = Target::of(scene, id);
    for _ in 0..=scene.below(7) {
        // The others have purged different parts of what it needs.
        let group = scene.pick(scene.groups_of(id)).unwrap_or(0);
        let other = leader(scene, group)
            .filter(|_| !scene.chance.one_in(3))
            .unwrap_or_else(|| scene.any_present(group));
        let _snapshot = scene.begin(tools::take_snapshot(scene.clone(), other, group));
        sleep(scene.millis(0, 1_500)).await;
        let stopped = Stopped::somehow(scene, id).await;
        let flips = if stopped.is_torn { 1 } else { 1 + scene.below(16) };
        match scene.below(2) {
            0 if flips > 1 => target.spoil_last_entries(flips),
            _ => (0..flips).for_each(|_| target.spoil(Files::Segments, &[Harm::Bit])),
        }
        target.disk.slow_down_reads(scene.millis(0, 20));
        drop(stopped);
        sleep(scene.millis(1_500, 4_000)).await;
    }
    target.disk.slow_down_reads(Duration::ZERO);
}

/// A later entry would tell the node of its vote too. So there is none.
async fn spoil_vote<A: Application>(scene: &Scene<A>, id: u64) {
    scene.book().held.insert(id);
    aims::kill_after_vote(scene, id).await;
    let _stopped = Stopped::by(scene, id, Stop::Kill).await;
    Target::of(scene, id).spoil_last_round();
}

/// Only the evidence shows these losses: its files after a kill, and the name in the segment after a power failure.
async fn lose_last_round<A: Application>(scene: &Scene<A>, id: u64) {
    let (group, target) = (scene.pick(scene.groups_of(id)).unwrap_or(0), Target::of(scene, id));
    let how = if scene.chance.one_in(2) { Stop::Kill } else { Stop::PowerFailure };
    for _ in 0..3 {
        A::touch(scene, id, group).await.ok();
    }
    let stopped = Stopped::by(scene, id, how).await;
    if stopped.is_torn {
        // The newest round alone may go unnoticed.
        target.lose_last_rounds(2);
    } else {
        target.lose_last_rounds(1);
        target.lose_name_in_segment();
    }
    stopped.examine().await.ok();
}

async fn spoil_stopped<A: Application>(scene: &Scene<A>, id: u64) {
    let (stopped, target) = (Stopped::somehow(scene, id).await, Target::of(scene, id));
    match scene.below(6) {
        _ if stopped.is_torn => target.spoil(Files::All, Harm::PLAIN),
        0 | 1 => target.spoil(Files::All, Harm::ALL),
        2 => target.spoil(Files::Segments, Harm::SHORTENING),
        3 => (0..=scene.below(3)).for_each(|_| target.spoil(Files::Snapshots, Harm::PLAIN)),
        4 => (0..3).for_each(|_| target.spoil(Files::ButEvidence, Harm::PLAIN)),
        _ => (0..3).for_each(|_| target.spoil(Files::ButEvidence, Harm::SHORTENING)),
    }
    // It checks what it is told.
    stopped.examine().await.ok();
    if let Some(group) =
        scene.pick(scene.groups_of(id).into_iter().skip(1)).filter(|_| scene.chance.one_in(2))
    {
        scene.book().away = Some((id, Absence::Down));
        groups::move_replica(unplanned(scene), group, None).await;
        absence::end(unplanned(scene)).await;
    }
}

/// Puts an older copy of the whole directory back. No store can notice that by itself, so the node may vote
/// with what it has forgotten. The cluster can bear that only if all other replicas have everything.
async fn put_back_directory(scene: &Scene, id: u64, kind: Kind) {
    let Some(copy) = scene.book().copies.get(&id).cloned() else { return wipe(scene, id) };
    if !scene.chance.one_in(3) {
        acknowledge_a_write(scene, id).await;
    }
    if kind == Kind::OlderLog {
        // This makes the write durable in the state.
        tools::take_snapshot(scene.clone(), id, 0).await;
    }
    let stopped = Stopped::somehow(scene, id).await;
    for group in scene.groups() {
        let write = || scene.write(scene.any_present(group), group);
        let index = scene.until(format!("writing to the group {group}"), write).await.position.index;
        for other in scene.present(group) {
            let has_it = async || match peek(&scene.cluster, (other, group), |state| state.position.index) {
                Some(applied) if applied >= index => Ok(()),
                _ => Err(format!("node {other} is behind")),
            };
            scene.until(format!("waiting for the group {group}"), has_it).await;
        }
    }
    scene.tell(format_args!("node {id} gets an older copy of its directory"));
    scene.book().older = Some(id);
    let target = Target::of(scene, id);
    let states_dir = directory().join("app-states");
    let kept_states = if kind == Kind::OlderLog { target.disk.copy(&states_dir) } else { None };
    target.put_back(&copy);
    if let Some(states) = kept_states {
        target.disk.put(&states_dir, &states);
    }
    drop(stopped);
    let runs = async || scene.metrics(id, 0).map(drop).ok_or_else(String::new);
    scene.within(10 * SECOND, format!("starting node {id}"), runs).await.ok();
}

/// Only a leader that has seen node `id` acknowledge more than its copy has can tell it that it was set back.
async fn acknowledge_a_write(scene: &Scene, id: u64) {
    if scene.metrics(id, 0).is_some_and(|metrics| metrics.state == ServerState::Leader) {
        ask(&scene.cluster, id, async |node| node.transfer_leader(None).await).await.ok();
    }
    scene.write(id, 0).await.ok();
    sleep(SECOND / 2).await;
}

/// A node that has learnt that it was set back must still know it after a restart, without anybody's help.
async fn check_that_it_remembers<A: Application>(scene: &Scene<A>, id: u64) {
    let misfit = || scene.metrics(id, 0).map(|metrics| metrics.misfit);
    let disk = scene.cluster.machine(id).disk().clone();
    let (counts, Some(program)) = (disk.counts(), scene.program(id)) else { return };
    if misfit() != Some(Some(Misfit::SetBack)) {
        return;
    }
    // It gets time to store the mark.
    scene.calm_down();
    sleep(8 * SECOND).await;
    if !program.has_ended() && disk.counts() == counts {
        scene.tell(format_args!("node {id} is cut off and restarted"));
        scene.cluster.partition(&[id]);
        if scene.cluster.restart(id).await.is_ok() && misfit() == Some(None) {
            scene.fail(format!("after a restart, node {id} has forgotten that it was set back"));
        }
        heal_lines(scene);
    }
    scene.book().is_calm = false;
}
