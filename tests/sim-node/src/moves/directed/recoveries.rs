//! A group, or the whole cluster, is lost at some step of a move. Nodes 4 and 5 are the ones that never come back.

use futures::FutureExt;
use openraft_adapters::simulation::sleep;
use openraft_node::Discard;

use super::moves_of;
use super::stage::{self, LOWER_HALF, with_fixed_placement};
use crate::aims::Moment;
use crate::branches::Branch;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Ending, Script};
use crate::disk_calls::{moves_aside, until_call_fails};
use crate::meetings::{During, Event};
use crate::mode::Mode::{Moves, Scarce};
use crate::moves::copies::Step;
use crate::moves::lost_groups::{lose, remove_lost};
use crate::moves::new_cluster::{Volumes, recover_from};
use crate::moves::{Scene, returning, users};
use crate::planned::until_plan;
use crate::scene::{Running, SECOND};
use crate::settings::Settings;

const LOST: [u64; 2] = [4, 5];

/// A fault could delay one group until the other has stopped waiting for it.
const IN_ONE_COMMAND: &[(Branch, bool)] =
    &[(Branch::CalmGroupRecovery, true), (Branch::LeftoversLast, false)];

const ON_STAGE: Script = Script { modes: &[Moves, Scarce], prepare: with_fixed_placement, ..Script::PLAIN };

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "returning-slots",
        branches: IN_ONE_COMMAND,
        ending: Ending::Moves(|scene, running| return_slots(scene, running).boxed_local()),
        goals_of_ending: &[
            Meet(Event::GroupRecovery, During::Anything),
            Meet(Event::LostMove, During::Anything),
            Meet(Event::AllowedLoss, During::Anything),
            Take("returning slots to the group"),
            Take("recreated the group from this node's replica"),
            Take("stopped the replica for group recovery"),
            Take("moved the replica's data aside"),
            Take("the replica was discarded"),
        ],
        ..ON_STAGE
    },
    Script {
        name: "late-leftovers",
        branches: &[(Branch::LeftoversLast, true)],
        ending: Ending::Moves(|scene, running| lose_target_of_missed_merge(scene, running).boxed_local()),
        goals_of_ending: &[Take("set aside rows that may be the only copy")],
        ..ON_STAGE
    },
    Script {
        name: "cancelled-move",
        branches: IN_ONE_COMMAND,
        ending: Ending::Moves(|scene, running| cancel_move(scene, running).boxed_local()),
        goals_of_ending: &[Take("cancelling a move whose rows")],
        ..ON_STAGE
    },
    Script {
        name: "lost-target",
        prepare: with_feeds,
        ending: Ending::Moves(|scene, running| lose_target_after_deletion(scene, running).boxed_local()),
        goals_of_ending: &[
            Meet(Event::ClientOfRecoveredGroup, During::Anything),
            Meet(Event::CutAfterMove, During::Anything),
            Meet(Event::CutFeed, During::Anything),
            Take("a recovery lost all rows of these slots"),
        ],
        ..ON_STAGE
    },
    Script {
        name: "partial-source",
        branches: IN_ONE_COMMAND,
        ending: Ending::Moves(|scene, running| {
            recover_source_from_partial_copy(scene, running).boxed_local()
        }),
        goals_of_ending: &[Take("a recovered group cannot serve yet")],
        ..ON_STAGE
    },
    Script {
        name: "one-survivor",
        ending: Ending::Moves(|scene, running| recover_without_group_1(scene, running).boxed_local()),
        goals_of_ending: &[
            Meet(Event::Recovery, During::Anything),
            Meet(Event::Acknowledgement, During::Recovery),
            Take("the rows of these slots did not survive"),
        ],
        ..ON_STAGE
    },
    Script {
        name: "lost-database",
        branches: &[(Branch::LoseDatabase, true)],
        ending: Ending::Moves(|scene, running| recover_without_group_1(scene, running).boxed_local()),
        goals_of_ending: &[Take("setting the lost database aside")],
        ..ON_STAGE
    },
    Script {
        name: "held-halt",
        modes: &[Moves],
        branches: &[(Branch::CalmGroupRecovery, false), (Branch::AimAtHalt, true)],
        ending: Ending::Moves(|scene, running| lose_source_during_move(scene, running).boxed_local()),
        goals_of_ending: &[Meet(Event::Held(Moment::Halt), During::Anything)],
        ..ON_STAGE
    },
    Script {
        name: "replaced-replica",
        branches: IN_ONE_COMMAND,
        ending: Ending::Moves(|scene, running| recover_beside_old_replica(scene, running).boxed_local()),
        goals_of_ending: &[
            Take("could not move a replaced replica aside"),
            Take("moved the replica's data aside"),
        ],
        ..ON_STAGE
    },
];

fn with_feeds(settings: &mut Settings) {
    with_fixed_placement(settings);
    moves_of(settings).has_feeds = true;
}

/// Node 3 stops before or during the merge of group 2, so it keeps the rows. Then nothing is left of the target.
async fn lose_target_of_missed_merge(scene: &Scene, running: Vec<Running>) {
    stage::arrange(scene, [4, 2, 5], [4, 3, 5]).await;
    let user = returning::connect(scene).await;
    match scene.pick([None, Some(Step::Freeze), Some(Step::LastPiece)]).flatten() {
        Some(step) => stage::hold_resize(scene, 1, step).await,
        None => sleep(scene.millis(0, 2_000)).await,
    }
    stage::stop(scene, 3);
    stage::resize(scene, 1).await;
    sleep(scene.millis(0, 2_000)).await;

    lose(scene, running, &LOST);
    stage::start(scene, 3).await;
    stage::discard(scene, 2, Discard::of(1)).await;
    remove_lost(scene, LOST.into()).await.recover(scene, &user).await;
}

async fn return_slots(scene: &Scene, running: Vec<Running>) {
    lose_target_of_missed_merge(scene, running).await;
    check_that_old_rows_are_served(scene).await;
}

/// The lower half moves to group 1 without node 3, and is on its way back when nothing is left of group 1. Only node 3's
/// replica of the target has rows, from before both moves.
async fn cancel_move(scene: &Scene, running: Vec<Running>) {
    stage::arrange(scene, [4, 2, 5], [4, 3, 5]).await;
    let user = returning::connect(scene).await;
    stage::stop(scene, 3);
    stage::resize(scene, 1).await;
    stage::move_replica(scene, 2, 3, 2).await;
    // The move cannot end while a voter of its target is down.
    stage::stop(scene, 2);
    stage::begin_resize(scene, 2).await;
    until_plan(scene, "the plan names the target", |plan| plan.slots.group_of(0) == 2).await;
    sleep(scene.millis(0, 2_000)).await;

    lose(scene, running, &LOST);
    stage::start(scene, 2).await;
    stage::discard(scene, 2, Discard::of(2)).await;
    stage::discard(scene, 2, Discard::of(1)).await;
    stage::start(scene, 3).await;
    remove_lost(scene, LOST.into()).await.recover(scene, &user).await;
    check_that_old_rows_are_served(scene).await;
}

async fn check_that_old_rows_are_served(scene: &Scene) {
    let served = users::read_all(scene).await;
    for key in stage::moving_keys() {
        if scene.record().has_lost_all(&served[&key]) {
            scene.fail(format!("{key} has lost all its writes, although node 3 had some"));
        }
    }
}

/// The source has deleted its rows, and the move has not ended yet, when nothing is left of the target.
async fn lose_target_after_deletion(scene: &Scene, running: Vec<Running>) {
    stage::arrange(scene, [4, 3, 5], [1, 2, 3]).await;
    let user = returning::connect(scene).await;
    stage::hold_resize(scene, 1, Step::Deletion).await;
    lose(scene, running, &LOST);
    stage::discard(scene, 3, Discard::of(1)).await;
    remove_lost(scene, LOST.into()).await.recover(scene, &user).await;
}

/// Node 3 is the only survivor of the source of a move.
async fn lose_source_during_move(scene: &Scene, running: Vec<Running>) {
    stage::arrange(scene, [1, 2, 3], [4, 3, 5]).await;
    let user = returning::connect(scene).await;
    let step = scene.pick([Step::Freeze, Step::LastPiece]).expect("there are steps");
    stage::hold_resize(scene, 1, step).await;
    lose(scene, running, &LOST);
    remove_lost(scene, LOST.into()).await.recover(scene, &user).await;
}

/// Node 2 has missed that its replica moved to node 3, from which the group is recovered. It must keep the old replica
/// until it has a copy, and its first attempt at that fails.
async fn recover_beside_old_replica(scene: &Scene, running: Vec<Running>) {
    stage::arrange(scene, [1, 2, 3], [4, 2, 5]).await;
    let user = returning::connect(scene).await;
    stage::stop(scene, 2);
    stage::move_replica(scene, 2, 2, 3).await;

    lose(scene, running, &LOST);
    stage::start(scene, 2).await;
    let remains = remove_lost(scene, LOST.into()).await;
    let disk = scene.cluster.machine(2).disk().clone();
    futures::join!(until_call_fails(&disk, moves_aside), remains.recover(scene, &user));
}

/// Node 3 stops with a part of an early copy. Later it is all that is left of group 2, which must hand those slots back.
/// At first, no node can write the file for that part.
async fn recover_source_from_partial_copy(scene: &Scene, running: Vec<Running>) {
    stage::arrange(scene, [1, 2, 4], [4, 3, 5]).await;
    let user = returning::connect(scene).await;
    stage::resize(scene, 1).await;
    // That is too much to be frozen whole.
    stage::fill_bucket(scene, &stage::bucket_in(LOWER_HALF), 256).await;
    stage::hold_resize(scene, 2, Step::EarlyPiece).await;
    sleep(stage::HELD_FOR / 2).await;
    stage::stop(scene, 3);
    stage::move_replica(scene, 2, 3, 2).await;
    stage::resize(scene, 2).await;
    stage::hold_resize(scene, 1, Step::Freeze).await;

    lose(scene, running, &LOST);
    stage::discard(scene, 2, Discard::of(2)).await;
    stage::start(scene, 3).await;
    let remains = remove_lost(scene, LOST.into()).await;
    let refusing = stage::refuse_files_of_rows(scene, &[1, 2, 3], 5 * SECOND);
    futures::join!(refusing, remains.recover(scene, &user));
}

/// All nodes lose power during a merge, and the only disk that is left has no replica of the target.
async fn recover_without_group_1(scene: &Scene, running: Vec<Running>) {
    stage::arrange(scene, [4, 3, 5], [1, 2, 3]).await;
    let survivor = 1 + scene.below(2);
    stage::until_deleted(scene, survivor, 1).await;
    let step = scene.pick([Step::Freeze, Step::LastPiece, Step::Deletion]).expect("there are steps");
    stage::hold_resize(scene, 1, step).await;
    recover_from(scene, running, [survivor].into(), Volumes::default()).await;
}
