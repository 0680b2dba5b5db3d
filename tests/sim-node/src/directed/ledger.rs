//! The beginning and the endings of a directed run without moves.

use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::simulation::sleep;
use openraft_node::ClusterVersion;
use openraft_simulation::sim::{Failure, Options};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::director::Director;
use super::script::Ending;
use crate::features::Features;
use crate::mode::Mode;
use crate::planned::{self, Planned};
use crate::run::{Outcome, found, get_into_order, in_time, simulate, tell_story};
use crate::scene::{Running, Scene};
use crate::settings::{Settings, States};
use crate::{blackout, clients, differing, first_node, recovery, succession, supervisor, verdict, watch};

pub(super) fn run(options: &Options, mode: Mode, director: &Director<'_>) -> Result<Outcome, Box<Failure>> {
    let mut settings = draw(options.seed, mode);
    director.prepare(&mut settings);
    settings.groups = settings.planned.map_or(settings.groups, |planned| planned.groups.into());
    simulate(options, settings, async |scene, _| {
        play(scene, options.seed, director).await;
        verdict::history(scene);
        director.check_goals(scene);
    })
}

/// The smallest cluster in which a replica can move.
fn draw(seed: u64, mode: Mode) -> Settings {
    let mut rng = SmallRng::seed_from_u64(seed ^ 0xd12e_c7ed);
    let states = if mode == Mode::Memory { States::InMemory } else { States::OnDisk };
    let mut settings = Settings::draw(seed, &mut rng, states);
    if matches!(mode, Mode::Tables | Mode::TablesWithPlan) {
        settings = settings.with_tables(&mut rng);
    }
    if matches!(mode, Mode::Plan | Mode::TablesWithPlan) {
        settings.planned = Some(Planned {
            groups: 2,
            replicas: 3,
            repair_after: Duration::from_secs(10),
            zones: 0,
            first_task: None,
            adopts: false,
            balances: false,
            moves: None,
        });
    }
    Settings {
        nodes: 4,
        groups: 1,
        clients: 3,
        features: Features::default(),
        first_version: ClusterVersion::NEWEST,
        ..settings
    }
}

async fn play(scene: &Scene, seed: u64, director: &Director<'_>) {
    if let Ending::FirstNode(origin) = director.ending() {
        // This scenario has a cluster of its own.
        let losing = first_node::lose_directory_after(scene, origin);
        return tell_story(scene, "the loss of a first node", losing.boxed()).await;
    }
    let supervisor = scene.begin(supervisor::supervise(scene.clone()));
    let _follower = scene.begin(planned::placement::follow(scene.clone()));
    let mut running = vec![scene.begin(watch::watch(scene.clone()))];
    if scene.settings.planned.is_some() {
        running.push(scene.begin(planned::checks::watch(scene.clone())));
    }
    in_time(scene, "the founding", found(scene)).await;
    if scene.settings.planned.is_some_and(|planned| !planned.adopts) {
        in_time(scene, "creating the groups", planned::tasks::until_whole(scene)).await;
    }
    for id in 1..=scene.settings.clients {
        running.push(scene.begin(clients::work(scene.clone(), id, seed)));
    }
    in_time(scene, "the first writes", write_to_all_groups(scene)).await;
    director.follow_steps(scene).await;
    end(scene, director.ending(), supervisor, running).boxed_local().await;
}

async fn write_to_all_groups(scene: &Scene) {
    for group in scene.groups() {
        let attempt = || scene.write(scene.any_present(0), group);
        scene.until(format!("writing to group {group}"), attempt).await;
    }
    sleep(scene.millis(500, 3_000)).await;
}

/// `running` has the clients, and the checks that assume one history for each group.
async fn end(scene: &Scene, ending: Ending, supervisor: Running, mut running: Vec<Running>) {
    scene.calm_down();
    if let Ending::Recovery = ending {
        drop(running);
        return tell_story(scene, "the recovery", recovery::recover(scene, supervisor).boxed()).await;
    }
    if let Ending::LostGroups = ending {
        let losing = planned::loss::lose_two_nodes(scene, std::mem::take(&mut running));
        in_time(scene, "the recovery of groups", losing).await;
    }
    scene.book().is_quiet = true;
    get_into_order(scene).await;
    match ending {
        Ending::Divergence => {
            in_time(scene, "replacing a diverged state", differing::spoil_a_state(scene)).await
        }
        Ending::AimedBlackout => {
            in_time(scene, "serving after a blackout", blackout::with_known_entries(scene)).await;
        }
        Ending::RandomBlackout => {
            scene.book().is_quiet = false;
            in_time(scene, "serving after a blackout", blackout::with_random_bits(scene)).await;
        }
        Ending::Succession => {
            drop((supervisor, running));
            tell_story(scene, "replacing the cluster", succession::replace_cluster(scene).boxed()).await;
        }
        Ending::Ledger(end) => in_time(scene, "the ending", end(scene)).await,
        Ending::Order | Ending::Recovery | Ending::LostGroups | Ending::FirstNode(_) => {}
        Ending::FullDisks | Ending::Moves(_) => unreachable!("this ending needs a mode with moves"),
    }
}
