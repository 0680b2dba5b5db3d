//! Directed seeds in which slots move. `crate::directed` explains scripts.
//!
//! - `stage`: places groups, stops nodes and holds a chosen move.
//! - `recoveries`: a group or the cluster is lost at some step of a move.
//! - `lagging`: a replica that has missed a move may have the last copy of its rows.
//! - `corrupt`: the last replica of a group is corrupt.
//! - `copies`: an early copy is disturbed.
//! - `resizes`: slots move during other faults and tasks, and in each kind of cluster.
//! - `shortages`: nodes run out of disk space or file descriptors.

mod copies;
mod corrupt;
mod lagging;
mod recoveries;
mod resizes;
mod shortages;
mod stage;

use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::simulation::sleep;
use openraft_node::ClusterVersion;
use openraft_simulation::sim::{Failure, Options};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::settings::Beginning;
use super::{Moves, ORDERS_ARRIVE_WITHIN, Scene, operator, scarcity, settings, verdict};
use crate::directed::director::Director;
use crate::directed::script::{Ending, Script};
use crate::mode::Mode;
use crate::run::{Outcome, in_time, simulate};
use crate::settings::Settings;
use crate::supervisor;

pub(crate) const SCRIPTS: [&[Script]; 6] = [
    recoveries::SCRIPTS,
    lagging::SCRIPTS,
    corrupt::SCRIPTS,
    copies::SCRIPTS,
    resizes::SCRIPTS,
    shortages::SCRIPTS,
];

pub(crate) fn run(options: &Options, mode: Mode, director: &Director<'_>) -> Result<Outcome, Box<Failure>> {
    let mut settings = draw(options.seed, mode);
    director.prepare(&mut settings);
    settings.groups = settings.planned_mut().groups.into();
    simulate(options, settings, async |scene, _| {
        play(scene, director).await;
        super::close_record(scene);
        director.check_goals(scene);
    })
}

/// A plain cluster with two groups, whose resizes take only a few moves.
fn draw(seed: u64, mode: Mode) -> Settings {
    let mut rng = SmallRng::seed_from_u64(seed ^ 0xd12e_c7ed);
    let mut settings = match mode {
        Mode::Scarce => scarcity::settings::draw(seed, &mut rng),
        _ => settings::draw(seed, &mut rng),
    };
    settings.nodes = 4;
    settings.first_version = ClusterVersion::NEWEST;
    let planned = settings.planned_mut();
    planned.groups = 2;
    planned.replicas = 3;
    planned.zones = 0;
    planned.balances = false;
    let moves = moves_of(&mut settings);
    moves.beginning = Beginning::Bootstrap;
    moves.has_hand_made_group = false;
    moves.splits = false;
    moves.has_large_slots = false;
    moves.move_bytes = 32 << 10;
    moves.keep_empty_for = Duration::from_secs(2);
    if let Some(scarcity) = &mut moves.scarcity {
        scarcity.small_node = None;
    }
    settings
}

fn moves_of(settings: &mut Settings) -> &mut Moves {
    settings.planned_mut().moves.as_mut().expect("the run has moves")
}

async fn play(scene: &Scene, director: &Director<'_>) {
    if scene.moves().is_scarce() {
        scarcity::limit_machines(scene);
    }
    let _supervisor = scene.begin(supervisor::supervise(scene.clone()));
    let _observer = scene.begin(operator::observe(scene.clone()));
    in_time(scene, "the beginning", super::begin(scene).boxed()).await;
    let running = super::start_clients_and_checks(scene);
    in_time(scene, "the upgrade", operator::raise_version(scene)).await;

    director.follow_steps(scene).await;
    if director.has_steps() {
        sleep(ORDERS_ARRIVE_WITHIN).await;
        in_time(scene, "getting healthy", verdict::until_healthy(scene)).await;
    }
    match director.ending() {
        Ending::Order => drop(running),
        Ending::Moves(end) => in_time(scene, "the ending", end(scene, running)).await,
        Ending::FullDisks => return scarcity::fill_and_free(scene, running).boxed().await,
        _ => unreachable!("this ending needs a mode without moves"),
    }
    in_time(scene, "the last checks", verdict::check(scene).boxed()).await;
}
