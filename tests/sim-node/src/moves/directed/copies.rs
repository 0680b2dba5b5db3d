//! An early copy is held, and then overtaken by writes, stopped, or short of space.

use futures::FutureExt;
use openraft_adapters::simulation::sleep;
use openraft_node::slot_of;

use super::moves_of;
use super::stage::{self, HELD_FOR, LOWER_HALF};
use crate::directed::acts::Act;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Script, Step};
use crate::faults::note_full;
use crate::meetings::{During, Event};
use crate::mode::Mode::{Moves, Scarce};
use crate::moves::operator::{progress, stop_resize, until_at_rest};
use crate::moves::{Scene, copies};
use crate::planned::confirmed_plan;
use crate::scene::SECOND;
use crate::settings::Settings;

const MOVE_KIB: u32 = 16;
/// The library's limit for the journal of a copy.
const JOURNAL_KIB: u32 = 64 * MOVE_KIB;

pub(super) const SCRIPTS: &[Script] = &[Script {
    name: "early-copies",
    modes: &[Moves, Scarce],
    prepare: with_small_moves,
    steps: &[
        Step(
            Act::Moves(|scene| overflow_journal(scene).boxed_local()),
            &[
                Meet(Event::HeldCopy, During::Anything),
                Take("restarting the copy of slots"),
                Take("the copy of slots has caught up"),
            ],
        ),
        Step(Act::Moves(|scene| stop_copy(scene).boxed_local()), &[Take("| cancelling the copy of slots |")]),
        Step(
            Act::Moves(|scene| fill_disks(scene).boxed_local()),
            &[Take("cancelling the copy of slots, because")],
        ),
    ],
    ..Script::PLAIN
}];

fn with_small_moves(settings: &mut Settings) {
    settings.nodes = 3;
    settings.planned_mut().groups = 1;
    moves_of(settings).move_bytes = u64::from(MOVE_KIB) << 10;
}

/// Makes a slot large, and returns while some early copy is held.
async fn hold_a_copy(scene: &Scene) {
    until_at_rest(scene).await;
    stage::fill_bucket(scene, &stage::bucket_in(LOWER_HALF), 4 * MOVE_KIB).await;
    let plan = scene.until("reading the plan", || confirmed_plan(scene)).await;
    let groups = if plan.slots.group_of(slot_of_bucket()) == 1 { 2 } else { 1 };
    stage::hold_resize(scene, groups, copies::Step::EarlyPiece).await;
    scene.count(Event::HeldCopy, 0);
}

fn slot_of_bucket() -> u16 {
    slot_of(stage::bucket_in(LOWER_HALF).as_bytes())
}

async fn overflow_journal(scene: &Scene) {
    hold_a_copy(scene).await;
    let Some(moving) = scene.until("asking for the move", || progress(scene)).await.moving else { return };
    let bucket = stage::bucket_in(moving.first..=moving.last);
    stage::fill_bucket(scene, &bucket, JOURNAL_KIB).await;
    // The copy would take a minute with these rows.
    stage::empty_bucket(scene, &bucket).await;
    until_at_rest(scene).await;
}

async fn stop_copy(scene: &Scene) {
    hold_a_copy(scene).await;
    scene.until("stopping the resize", || stop_resize(scene)).await;
    sleep(HELD_FOR).await;
}

async fn fill_disks(scene: &Scene) {
    hold_a_copy(scene).await;
    let id = scene.any_member();
    let Ok(Some(disk)) = scene.cluster.look(id, |node| node.status().disk) else { return };
    let duration = HELD_FOR + 2 * SECOND;
    scene.tell(format_args!("node {id} has space only for deletions"));
    note_full(scene, id, duration + SECOND);
    scene.cluster.machine(id).disk().tell_room(Some(2 * disk.needed_bytes));
    sleep(duration).await;
}
