//! Slots move during other faults and tasks, and in each kind of cluster.

use futures::FutureExt;
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::ClusterVersion;

use super::{moves_of, stage};
use crate::access::{Access, Credentials};
use crate::damage::Kind;
use crate::directed::acts::Act;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Ending, Script, Step};
use crate::faults::{Fault, leader};
use crate::meetings::{During, Event};
use crate::mode::Mode::Moves;
use crate::moves::settings::Beginning;
use crate::moves::{Scene, backups, copies, faults, new_cluster, operator};
use crate::planned::tasks::Task;
use crate::scene::SECOND;
use crate::settings::Settings;

pub(super) const MOVE_SLOTS: Act = Act::Moves(|scene| move_slots(scene).boxed_local());

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "held-moves",
        modes: &[Moves],
        prepare: |settings| moves_of(settings).has_feeds = true,
        steps: &[
            Step(
                Act::Moves(|scene| faults::hold_a_move(scene.clone(), 0).boxed_local()),
                &[
                    Meet(Event::HeldMove, During::Anything),
                    Meet(Event::Acknowledgement, During::Move),
                    Meet(Event::FollowedFeed, During::Move),
                    Meet(Event::FormerOwner, During::Anything),
                    Meet(Event::JsonAnswer, During::Anything),
                    Meet(Event::Listing, During::Resize),
                    Meet(Event::CountedCopies, During::Anything),
                ],
            ),
            Step(Act::Moves(|scene| enter_a_move(scene).boxed_local()), &[Meet(Event::Expiry, During::Move)]),
            Step(
                Act::Beside(
                    &Act::Moves(|scene| enter_a_move(scene).boxed_local()),
                    &Act::Moves(|scene| strike_in_a_move(scene).boxed_local()),
                ),
                &[Meet(Event::PowerFailure, During::Move), Meet(Event::UnknownOutcome, During::Move)],
            ),
        ],
        ending: Ending::Moves(|scene, running| {
            new_cluster::restore_during_a_resize(scene, running).boxed_local()
        }),
        goals_of_ending: &[Meet(Event::FollowedRestore, During::Anything)],
        ..Script::PLAIN
    },
    Script {
        name: "disturbed-moves",
        modes: &[Moves],
        steps: &[
            Step(
                Act::Beside(&MOVE_SLOTS, &Act::Fault(Fault::CutLine)),
                &[Meet(Event::MovedSlots, During::Partition)],
            ),
            Step(
                Act::Moves(|scene| move_beside_paused_node(scene).boxed_local()),
                &[Meet(Event::MovedSlots, During::Pause)],
            ),
            Step(
                Act::Beside(&MOVE_SLOTS, &Act::Fault(Fault::Quota)),
                &[Meet(Event::MovedSlots, During::FullDisk)],
            ),
            Step(
                Act::Beside(&Act::Damage(Kind::WhileRunning), &MOVE_SLOTS),
                &[Meet(Event::MovedSlots, During::Damage)],
            ),
            Step(
                Act::Beside(&Act::Planned(Task::LostDisk), &MOVE_SLOTS),
                &[Meet(Event::MovedSlots, During::Change)],
            ),
            Step(
                Act::Moves(|scene| grow_on_full_disks(scene).boxed_local()),
                &[Take("slot moves are blocked"), Take("a node's disk is nearly full")],
            ),
            Step(
                Act::Moves(|scene| back_up_without_a_node(scene).boxed_local()),
                &[Meet(Event::CheckedBackup, During::Outage)],
            ),
        ],
        ..Script::PLAIN
    },
    Script {
        name: "hand-made-group",
        modes: &[Moves],
        prepare: |settings| moves_of(settings).has_hand_made_group = true,
        steps: &[
            Step(
                MOVE_SLOTS,
                &[Meet(Event::MovedSlots, During::HandMade), Meet(Event::MovedSlots, During::Replicas(3))],
            ),
            Step(
                Act::Moves(|scene| back_up_during_a_resize(scene).boxed_local()),
                &[Meet(Event::CheckedBackup, During::HandMade), Meet(Event::CheckedBackup, During::Resize)],
            ),
        ],
        ending: Ending::Moves(|scene, running| {
            new_cluster::recover_during_a_move(scene, running).boxed_local()
        }),
        goals_of_ending: &[Meet(Event::Recovery, During::HandMade)],
        ..Script::PLAIN
    },
    Script {
        name: "one-replica",
        modes: &[Moves],
        prepare: with_one_replica_and_splits,
        steps: &[Step(
            MOVE_SLOTS,
            &[Meet(Event::MovedSlots, During::Replicas(1)), Meet(Event::MovedSlots, During::Token)],
        )],
        goals_of_ending: &[Take("splitting a group that exceeds")],
        ..Script::PLAIN
    },
    Script {
        name: "two-replicas",
        modes: &[Moves],
        prepare: with_two_replicas_and_tls,
        steps: &[Step(
            Act::Moves(|scene| merge_groups(scene).boxed_local()),
            &[
                Meet(Event::MovedSlots, During::Replicas(2)),
                Meet(Event::MovedSlots, During::Tls),
                Take("removing a group that has no slots"),
            ],
        )],
        ..Script::PLAIN
    },
    Script {
        name: "four-replicas",
        modes: &[Moves],
        prepare: with_four_replicas_after_an_upgrade,
        steps: &[Step(
            MOVE_SLOTS,
            &[Meet(Event::MovedSlots, During::Replicas(4)), Meet(Event::MovedSlots, During::Upgraded)],
        )],
        ..Script::PLAIN
    },
    Script {
        name: "five-replicas",
        modes: &[Moves],
        prepare: with_five_replicas_after_a_restore,
        steps: &[Step(
            MOVE_SLOTS,
            &[Meet(Event::MovedSlots, During::Replicas(5)), Meet(Event::MovedSlots, During::Successor)],
        )],
        ..Script::PLAIN
    },
];

pub(super) fn with_replicas(settings: &mut Settings, replicas: usize) {
    settings.nodes = replicas.max(3) as u64;
    settings.planned_mut().replicas = replicas;
}

fn with_one_replica_and_splits(settings: &mut Settings) {
    with_replicas(settings, 1);
    settings.credentials = Credentials::new(Access::Token);
    settings.planned_mut().groups = 1;
    moves_of(settings).splits = true;
}

fn with_two_replicas_and_tls(settings: &mut Settings) {
    with_replicas(settings, 2);
    settings.credentials = Credentials::new(Access::Tls);
}

fn with_four_replicas_after_an_upgrade(settings: &mut Settings) {
    with_replicas(settings, 4);
    settings.first_version = ClusterVersion::PLAN;
    moves_of(settings).beginning = Beginning::Upgrade;
}

fn with_five_replicas_after_a_restore(settings: &mut Settings) {
    with_replicas(settings, 5);
    moves_of(settings).beginning = Beginning::Restore;
}

async fn move_slots(scene: &Scene) {
    let _ = Env::tokio().timeout(6 * SECOND, faults::keep_moving(scene.clone())).await;
}

/// A node that leads no group is paused just before the plan names the target of a move.
async fn move_beside_paused_node(scene: &Scene) {
    operator::until_at_rest(scene).await;
    let groups = scene.until("asking for the groups", || operator::progress(scene)).await.groups;
    stage::hold_resize(scene, groups + 1, copies::Step::LastPiece).await;
    let leaders: Vec<u64> = scene.groups().into_iter().filter_map(|group| leader(scene, group)).collect();
    let follower = scene.pick(scene.members().into_iter().filter(|id| !leaders.contains(id)));
    if let Some(program) = scene.program(follower.unwrap_or_else(|| scene.any_member())) {
        program.pause();
        sleep(stage::HELD_FOR + 2 * SECOND).await;
    }
}

async fn merge_groups(scene: &Scene) {
    stage::resize(scene, 1).await;
    sleep(scene.moves().keep_empty_for + 2 * SECOND).await;
}

async fn enter_a_move(scene: &Scene) {
    if let Some((moving, _)) = faults::hold(scene, stage::HELD_FOR).await {
        faults::use_keys(scene, moving, stage::HELD_FOR).await;
    }
}

/// All nodes lose power while a move is held, and clients wait for it.
async fn strike_in_a_move(scene: &Scene) {
    let end = scene.now() + 10 * SECOND;
    while scene.now() < end && { scene.book().lasting.get(&During::Move).copied() } <= Some(scene.now()) {
        sleep(SECOND / 10).await;
    }
    sleep(SECOND).await;
    crate::faults::cause(scene.clone(), 0, Fault::PowerFailureEverywhere).await;
}

async fn grow_on_full_disks(scene: &Scene) {
    stage::resize(scene, 1).await;
    faults::grow_on_full_disks(scene, 12 * SECOND).await;
}

async fn back_up_without_a_node(scene: &Scene) {
    let id = scene.any_member();
    stage::stop(scene, id);
    sleep(3 * SECOND).await;
    backups::take_and_check(scene).await.ok();
    stage::start(scene, id).await;
}

async fn back_up_during_a_resize(scene: &Scene) {
    let _moving = scene.begin(faults::keep_moving(scene.clone()));
    operator::until_moving(scene).await;
    backups::take_and_check(scene).await.ok();
}
