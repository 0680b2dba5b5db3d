//! Node 3's replica of a group is corrupt when the group is recovered from it, or when the operator discards or replaces it.

use futures::FutureExt;
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::{Discard, Node};

use super::moves_of;
use super::stage::{self, LOWER_HALF, UPPER_HALF, with_fixed_placement};
use crate::ask::{ask, ask_group};
use crate::branches::Branch;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Ending, Goal, Script};
use crate::disk_calls::{fail_once, moves_aside};
use crate::doctor::{Stop, Stopped};
use crate::meetings::{During, Event};
use crate::mode::Mode::{Moves, Scarce};
use crate::moves::lost_groups::{Remains, lose, remove_lost};
use crate::moves::users::User;
use crate::moves::{Bulk, Scene, Set, State, returning, verdict};
use crate::planned::tasks::replace_store;
use crate::planned::until_plan;
use crate::scene::{Running, SECOND};
use crate::service;
use crate::settings::Settings;
use crate::spoil::{Target, padding};
use crate::tools::take_snapshot;

const CORRUPT: u64 = 3;
const LOST: [u64; 2] = [4, 5];
const MARK: &str = "the entry that is corrupted;";

const ON_STAGE: Script = Script {
    modes: &[Moves, Scarce],
    prepare: with_whole_logs,
    branches: &[(Branch::CalmGroupRecovery, true)],
    ..Script::PLAIN
};

const REBUILT_STATE: &[Goal] = &[
    Take("start | rebuilding the state from the log"),
    Take("could not remove or move aside an old state"),
    Take("an old state was moved aside"),
];

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "survivor-with-corrupt-state",
        ending: Ending::Moves(|scene, running| recover_after_rebuild(scene, running).boxed_local()),
        goals_of_ending: REBUILT_STATE,
        ..ON_STAGE
    },
    Script {
        name: "state-corrupted-before-halt",
        ending: Ending::Moves(|scene, running| recover_with_corrupt_state(scene, running).boxed_local()),
        goals_of_ending: REBUILT_STATE,
        ..ON_STAGE
    },
    Script {
        name: "survivor-with-corrupt-log",
        ending: Ending::Moves(|scene, running| recover_with_corrupt_log(scene, running).boxed_local()),
        goals_of_ending: &[
            Take("copied the entries that follow the corrupt"),
            Take("truncating the log at the point"),
        ],
        ..ON_STAGE
    },
    Script {
        name: "quarantined-during-merge",
        modes: &[Moves],
        prepare: with_quick_removal_of_groups,
        ending: Ending::Moves(|scene, running| replace_after_missed_merge(scene, running).boxed_local()),
        goals_of_ending: &[Meet(Event::Replacement, During::Anything)],
        ..ON_STAGE
    },
    Script {
        name: "forced-discard",
        ending: Ending::Moves(|scene, running| discard_corrupt_replica(scene, running).boxed_local()),
        goals_of_ending: &[
            Take("the replica's copy is incomplete"),
            Take("before starting a node on the replica's copy"),
            Take("unreadable blocks were filled"),
        ],
        ..ON_STAGE
    },
];

fn with_whole_logs(settings: &mut Settings) {
    with_fixed_placement(settings);
    settings.config.snapshot_every_entries = None;
    settings.config.snapshot_keep_entries = 100_000;
}

fn with_quick_removal_of_groups(settings: &mut Settings) {
    with_whole_logs(settings);
    moves_of(settings).keep_empty_for = SECOND;
}

/// Node 3 misses the removal of group 2, and comes back quarantined. So it never learns that its replica is obsolete, and
/// that replica must stand in the way of neither its replacement nor the drain of another node.
async fn replace_after_missed_merge(scene: &Scene, _running: Vec<Running>) {
    stage::arrange(scene, [1, 2, 4], [4, CORRUPT, 5]).await;
    let old_store = scene.cluster.look(CORRUPT, |node| node.status().store_id).expect("the node runs");
    let stopped = Stopped::by(scene, CORRUPT, Stop::Kill).await;
    scene.book().damaged.insert(CORRUPT);
    scene.book().has_void_replicas = true;
    Target::of(scene, CORRUPT).spoil_last_batch();
    stage::resize(scene, 1).await;
    until_plan(scene, "group 2 is removed", |plan| plan.groups.len() == 1).await;
    sleep(5 * SECOND).await;
    drop(stopped);
    stage::start(scene, CORRUPT).await;
    // The obsolete replica lists node 5 as a member.
    let drain = async |node: Node<State>| node.raft_node().drain(5).await;
    scene.until("beginning a drain", || ask(&scene.cluster, 1, drain)).await;
    let cancel = async |node: Node<State>| node.raft_node().cancel_drain(5).await;
    scene.until("cancelling the drain", || ask(&scene.cluster, 1, cancel)).await;
    replace_store(scene, CORRUPT, &old_store).await;
    until_repaired(scene).await;
}

/// The survivor finds its state corrupt when it starts, and rebuilds it. It cannot set the old state aside at first.
async fn recover_after_rebuild(scene: &Scene, running: Vec<Running>) {
    let (remains, user) = leave_only_survivor(scene, running).await;
    let stopped = Stopped::by(scene, CORRUPT, Stop::Kill).await;
    corrupt_state(scene);
    drop(stopped);
    stage::start(scene, CORRUPT).await;
    // The failed call makes the supervisor restart it.
    sleep(SECOND).await;
    service::until_settled(scene).await;
    remains.recover(scene, &user).await;
    until_repaired(scene).await;
}

/// Only the recovery finds the survivor's state corrupt. The first attempt to set that state aside fails.
async fn recover_with_corrupt_state(scene: &Scene, running: Vec<Running>) {
    let (remains, user) = leave_only_survivor(scene, running).await;
    // Otherwise it might answer everything from its cache.
    drop(Stopped::by(scene, CORRUPT, Stop::Kill).await);
    stage::start(scene, CORRUPT).await;
    sleep(SECOND).await;
    corrupt_state(scene);
    remains.recover(scene, &user).await;
    until_repaired(scene).await;
}

/// Group 1 loses two replicas. Only that group has a log that begins at index 0, and so can replace its state.
async fn leave_only_survivor(scene: &Scene, running: Vec<Running>) -> (Remains, User) {
    stage::arrange(scene, [4, CORRUPT, 5], [1, 2, CORRUPT]).await;
    // These rows fill pages that a start does not read.
    stage::fill_bucket(scene, &stage::bucket_in(UPPER_HALF), 64).await;
    let user = returning::connect(scene).await;
    lose(scene, running, &LOST);
    let remains = remove_lost(scene, LOST.into()).await;
    take_snapshot(scene.clone(), CORRUPT, 1).await;
    sleep(SECOND).await;
    (remains, user)
}

fn corrupt_state(scene: &Scene) {
    scene.book().damaged.insert(CORRUPT);
    Target::of(scene, CORRUPT).spoil_state(1);
    fail_once(scene.cluster.machine(CORRUPT).disk(), moves_aside);
}

/// The survivor leads, and gets two entries that are never committed. The first is corrupted.
async fn recover_with_corrupt_log(scene: &Scene, running: Vec<Running>) {
    stage::arrange(scene, [1, 2, CORRUPT], [CORRUPT, 4, 5]).await;
    let user = returning::connect(scene).await;
    scene.until("making the survivor lead", || stage::hand_over(scene, 2, CORRUPT)).await;
    lose(scene, running, &LOST);
    // A log loses all entries that it has stored together, so each has a round of its own.
    for value in ["", MARK, ""] {
        let write =
            ask_group(&scene.cluster, (CORRUPT, 2), async |replica| replica.write(row_with(value)).await);
        let _ = Env::tokio().timeout(SECOND / 10, write).await;
    }
    let stopped = Stopped::by(scene, CORRUPT, Stop::Shutdown).await;
    corrupt_marked_entry(scene);
    drop(stopped);
    stage::start(scene, CORRUPT).await;
    remove_lost(scene, LOST.into()).await.recover(scene, &user).await;
    until_repaired(scene).await;
}

async fn discard_corrupt_replica(scene: &Scene, _running: Vec<Running>) {
    stage::arrange(scene, [1, 2, 4], [4, CORRUPT, 5]).await;
    for value in [MARK.to_owned(), padding()] {
        let write = || {
            let row = row_with(&value);
            ask_group(&scene.cluster, (CORRUPT, 2), async |replica| replica.write_and_apply(row).await)
        };
        scene.until("writing an entry", write).await;
    }
    // Afterwards, the node has the entry only on its disk.
    drop(Stopped::by(scene, CORRUPT, Stop::Shutdown).await);
    stage::start(scene, CORRUPT).await;
    sleep(2 * SECOND).await;
    scene.book().has_void_replicas = true;
    corrupt_marked_entry(scene);
    Target::of(scene, CORRUPT).spoil_state(2);
    let mut how = Discard::of(2);
    how.force = true;
    stage::discard(scene, CORRUPT, how).await;
    until_repaired(scene).await;
}

fn row_with(value: &str) -> Set {
    let bulk = Bulk::Put { first: 0, rows: vec![(String::new(), value.repeat(2))] };
    Set { bulk: Some(bulk), ..Set::of(&stage::bucket_in(LOWER_HALF), 0) }
}

fn corrupt_marked_entry(scene: &Scene) {
    scene.book().damaged.insert(CORRUPT);
    if !Target::of(scene, CORRUPT).spoil_entry(MARK) {
        scene.fail(format!("the log of node {CORRUPT} lacks the entry that the script corrupts"));
    }
}

async fn until_repaired(scene: &Scene) {
    verdict::until_healthy(scene).await;
    scene.book().note_sound(CORRUPT);
}
