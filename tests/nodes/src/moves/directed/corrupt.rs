//! Node 3's replica of a group is corrupt when the group is recovered from it, or when the operator discards it.

use futures::FutureExt;
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::Discard;

use super::stage::{self, LOWER_HALF, with_fixed_placement};
use crate::ask::ask_group;
use crate::branches::Branch;
use crate::directed::script::Goal::Take;
use crate::directed::script::{Ending, Script};
use crate::doctor::{Stop, Stopped};
use crate::mode::Mode::{Moves, Scarce};
use crate::moves::lost_groups::{lose, remove_lost};
use crate::moves::{Bulk, Scene, Set, returning, verdict};
use crate::scene::{Running, SECOND};
use crate::settings::Settings;
use crate::spoil::Target;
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

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "survivor-with-corrupt-state",
        ending: Ending::Moves(|scene, running| recover_with_corrupt_state(scene, running).boxed_local()),
        goals_of_ending: &[Take("rebuilding the state from the log"), Take("an old state was moved aside")],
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
        name: "forced-discard",
        ending: Ending::Moves(|scene, running| discard_corrupt_replica(scene, running).boxed_local()),
        goals_of_ending: &[Take("the replica's copy is incomplete"), Take("unreadable blocks were filled")],
        ..ON_STAGE
    },
];

fn with_whole_logs(settings: &mut Settings) {
    with_fixed_placement(settings);
    settings.config.snapshot_every_entries = None;
    settings.config.snapshot_keep_entries = 100_000;
}

/// Only the first group has a log that begins at index 0, and so can replace its state.
async fn recover_with_corrupt_state(scene: &Scene, running: Vec<Running>) {
    stage::arrange(scene, [4, CORRUPT, 5], [1, 2, CORRUPT]).await;
    let user = returning::connect(scene).await;
    lose(scene, running, &LOST);
    let remains = remove_lost(scene, LOST.into()).await;
    take_snapshot(scene.clone(), CORRUPT, 1).await;
    sleep(SECOND).await;
    // A running node might answer everything from its cache.
    let stopped = Stopped::by(scene, CORRUPT, Stop::Kill).await;
    scene.book().damaged.insert(CORRUPT);
    Target::of(scene, CORRUPT).spoil_state(1);
    drop(stopped);
    stage::start(scene, CORRUPT).await;
    remains.recover(scene, &user).await;
    until_repaired(scene).await;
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
    for value in [MARK, ""] {
        let write = || {
            ask_group(&scene.cluster, (CORRUPT, 2), async |replica| {
                replica.write_and_apply(row_with(value)).await
            })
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
