//! One run: clients, faults and an operator for a number of steps. Then the faults end, and the cluster must
//! serve, or is recovered.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_simulation::sim::{Failure, Options, Report};
use rand::rngs::SmallRng;

use rand::{Rng, SeedableRng};

use crate::application::Application;
use crate::excuses::Excuses;
use crate::excuses::Waiver;
use crate::meetings::Meetings;
use crate::scene::{SECOND, Scene};
use crate::schedule::Schedule;
use crate::settings::{Ending, Settings, States};
use crate::{
    backups, blackout, clients, differing, faults, features, first_node, groups, operator, planned, recovery,
    replies, service, succession, supervisor, verdict, watch, windows,
};

/// How long anything may take once the faults have ended. A group at rest may need minutes to miss a replica.
const PATIENCE: Duration = Duration::from_secs(600);

/// How many with random damage follow each other at the end of a run.
const BLACKOUTS: u64 = 3;

/// What happened in a run that did not fail.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// Its steps are packets and syncs, and its commits the acknowledged writes of clients.
    pub report: Report,
    /// Which features and faults have met.
    pub meetings: Meetings,
    /// What it has let pass because of its own faults.
    pub excuses: Excuses,
    /// The virtual time of the run.
    pub time: Duration,
}

/// Simulates one cluster of whole nodes, on virtual time and on a tokio runtime of its own.
///
/// # Errors
/// The first violation, with the end of the story that led to it.
pub fn run(options: &Options) -> Result<Outcome, Box<Failure>> {
    run_with(options, States::InMemory, &[])
}

/// Like [`run`], with states on disk. With one seed in four, the nodes begin in memory and move there one by one.
///
/// # Errors
/// Like [`run`].
pub fn run_on_disk(options: &Options) -> Result<Outcome, Box<Failure>> {
    run_with(options, States::on_disk(options.seed), &[])
}

/// Like [`run_on_disk`], with the states in the library's tables.
///
/// # Errors
/// Like [`run`].
pub fn run_on_tables(options: &Options) -> Result<Outcome, Box<Failure>> {
    run_with(options, States::on_tables(options.seed), &[With::Tables])
}

/// Like [`run`], in a cluster whose plan places the groups. The odd seeds have their states on disk.
///
/// # Errors
/// Like [`run`].
pub fn run_with_plan(options: &Options) -> Result<Outcome, Box<Failure>> {
    run_with(options, if options.seed % 2 == 1 { States::OnDisk } else { States::InMemory }, &[With::Plan])
}

/// Like [`run_with_plan`], with all states in the library's tables.
///
/// # Errors
/// Like [`run`].
pub fn run_on_tables_with_plan(options: &Options) -> Result<Outcome, Box<Failure>> {
    let states = if options.seed % 4 == 1 { States::on_tables(options.seed) } else { States::OnDisk };
    run_with(options, states, &[With::Plan, With::Tables])
}

#[derive(PartialEq)]
enum With {
    Plan,
    Tables,
}

fn run_with(options: &Options, states: States, with: &[With]) -> Result<Outcome, Box<Failure>> {
    let (mut plan, has_plan) =
        (SmallRng::seed_from_u64(options.seed ^ 0x5e77_1465), with.contains(&With::Plan));
    let settings = Settings::draw(options.seed, &mut plan, states);
    let settings = if with.contains(&With::Tables) { settings.with_tables(&mut plan) } else { settings };
    let settings = if has_plan { settings.with_plan(options.seed, &mut plan) } else { settings };
    simulate(options, settings, async |scene, made| {
        play(scene, options, plan, made).await;
        verdict::history(scene);
    })
}

/// Runs `play` in a new scene, until it ends or a check fails. It notes the numbers of the steps that it carries out.
pub(crate) fn simulate<A: Application>(
    options: &Options,
    settings: Settings,
    play: impl AsyncFnOnce(&Scene<A>, &mut BTreeSet<u64>),
) -> Result<Outcome, Box<Failure>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime of one thread").block_on(outcome_of(options, settings, play))
}

async fn outcome_of<A: Application>(
    options: &Options,
    settings: Settings,
    play: impl AsyncFnOnce(&Scene<A>, &mut BTreeSet<u64>),
) -> Result<Outcome, Box<Failure>> {
    let scene = Scene::new(options.seed, settings);
    scene.tell(format_args!(
        "{} nodes, {} groups, {:?}; {:?}",
        scene.settings.nodes, scene.settings.groups, scene.settings.credentials.access, scene.settings.steps
    ));
    tracing::info!("{:?}", scene.settings);
    scene.waive_by_settings();
    let mut made = BTreeSet::new();
    let has_failed = async {
        while !scene.has_failed() {
            sleep(SECOND / 10).await;
        }
    };
    tokio::select! {
        biased;
        () = has_failed => {}
        () = play(&scene, &mut made).boxed_local() => {}
    }
    // Its tasks hold the scene.
    drop(std::mem::take(&mut *scene.lasting.lock()));
    let world = scene.cluster.world();
    world.take_panics().first().inspect(|panic| scene.fail(format!("a task has panicked: {panic}")));
    let book = scene.book();
    if let Some((step, what)) = book.violation.clone() {
        let events = book.story[book.story.len().saturating_sub(options.shown)..].to_vec();
        return Err(Box::new(Failure { seed: options.seed, step, what, events, faults: made }));
    }
    let report = Report {
        steps: world.steps(),
        faults: made.len() as u64,
        elections: book.elections,
        commits: book.groups.values().map(|group| group.acknowledged.len() as u64).sum(),
        operations: book.history.len() as u64,
        digest: world.digest(),
        ..Report::default()
    };
    Ok(Outcome { report, meetings: book.meetings.clone(), excuses: book.excuses.clone(), time: scene.now() })
}

/// Fails the run if `work` takes too long. The time begins again when the simulation interrupts a recovery.
pub(crate) async fn in_time<A: Application>(scene: &Scene<A>, what: &str, work: impl Future<Output = ()>) {
    let (mut work, mut left) = (pin!(work), PATIENCE);
    scene.obstacle.lock().clear();
    while Env::tokio().timeout(left, &mut work).await.is_err() {
        left = ({ scene.book().recovery_struck_at } + PATIENCE).saturating_sub(scene.now());
        if left.is_zero() {
            return scene.fail(format!(
                "{what} takes more than {PATIENCE:?} without faults; {}",
                scene.obstacle.lock()
            ));
        }
        scene.waive(Waiver::DeadlineExtended);
    }
}

/// Like [`in_time`]. An error of `story` fails the run too.
pub(crate) async fn tell_story<A: Application>(
    scene: &Scene<A>,
    what: &str,
    story: BoxFuture<'_, Result<(), String>>,
) {
    in_time(scene, what, story.map(|done| done.unwrap_or_else(|cause| scene.fail(cause)))).await;
}

/// Waits until the cluster has formed, and creates the groups that no plan creates.
pub(crate) async fn found(scene: &Scene) {
    faults::heal_lines(scene);
    if scene.settings.planned.is_some_and(|planned| !planned.adopts) {
        // The faults begin while the groups are created.
        scene.book().groups.extend((1..=scene.settings.groups).map(|group| (group, Default::default())));
        let has_formed =
            async |id| crate::ask::ask(&scene.cluster, id, async |node| node.ready().await).await;
        for id in scene.members() {
            scene.until("forming the cluster", || has_formed(id)).await;
        }
        return;
    }
    groups::settle(scene, 0).await;
    for _ in 0..scene.settings.groups {
        groups::create(scene, 1, scene.settings.planned.map_or(3, |planned| planned.replicas)).await;
    }
    scene.book().awaits_adoption = scene.settings.planned.is_some();
}

/// The checks of a cluster whose faults have ended.
pub(crate) async fn get_into_order(scene: &Scene) {
    if scene.settings.planned.is_some() {
        in_time(scene, "the plan", planned::checks::come_to_rest(scene)).await;
    }
    in_time(scene, "serving", verdict::all_serve(scene)).await;
    in_time(scene, "the last restarts", service::until_settled(scene)).await;
    in_time(scene, "getting into order", verdict::all_in_order(scene)).await;
}

/// `made` gets the numbers of the steps of the plan that are carried out.
async fn play(scene: &Scene, options: &Options, mut plan: SmallRng, made: &mut BTreeSet<u64>) {
    let (supervisor, watch) =
        (scene.begin(supervisor::supervise(scene.clone())), scene.begin(watch::watch(scene.clone())));
    let has_plan = scene.settings.planned.is_some();
    let plan_watch = has_plan.then(|| scene.begin(planned::checks::watch(scene.clone())));
    in_time(scene, "the founding", found(scene)).await;
    let client = |id| scene.begin(clients::work(scene.clone(), id, options.seed));
    let clients: Vec<_> = (1..=scene.settings.clients).map(client).collect();

    // Short runs reach more endings in the same time.
    let steps = options.steps / [1, 1, 3][plan.random_range(0..3)];
    let calm_ms = plan.random_range(1_500..6_000);
    let has_tables = scene.settings.table_memory.is_some();
    let schedule = Schedule {
        last_step: steps,
        least_number: if has_tables { 7 } else { 0 },
        calm_ms,
        fixed_step: &|number| {
            let is_window = if has_tables { matches!(number % 12, 1 | 5) } else { number % 12 == 3 };
            is_window.then(|| windows::open(scene.clone(), number).boxed())
        },
        task: &|number, drawn| match has_plan {
            true => Some(planned::tasks::carry_out(scene, number).boxed()),
            false => drawn.map(|task| operator::carry_out(scene, number, task).boxed()),
        },
    };
    let task = schedule.follow(scene, options, &mut plan, made).await;
    if scene.settings.ending == Ending::Recovery {
        drop((watch, plan_watch, clients, task));
        return tell_story(scene, "the recovery", recovery::recover(scene, supervisor).boxed()).await;
    }
    scene.book().is_quiet = true;
    // A damaged node is still as it was.
    if !scene.book().damaged.is_empty() {
        scene.tell("the faults end; the cluster must serve without the operator");
        in_time(scene, "serving beside a damaged node", verdict::all_serve(scene)).await;
    }
    scene.tell("the faults have ended; the operator finishes");
    in_time(scene, "the operator's task", task.unwrap_or_else(|| async {}.boxed())).await;
    if !has_plan && options.faults.has(0) {
        made.insert(0);
        in_time(scene, "the operator's last task", operator::last_task(scene)).await;
    }
    in_time(scene, "the adoption", planned::adopt(scene)).await;
    if has_plan && options.seed % 3 == 1 && options.faults.has(0) {
        made.insert(0);
        in_time(scene, "passing writes on", replies::cut_off_gateway_without_replica(scene)).await;
    }
    in_time(scene, "the upgrade", features::finish_upgrade(scene)).await;
    // These judge by one history for each group.
    let mut of_one_history: Vec<_> = clients.into_iter().chain([watch]).chain(plan_watch).collect();
    if scene.settings.ending == Ending::LostGroups {
        let losing = planned::loss::lose_two_nodes(scene, std::mem::take(&mut of_one_history));
        in_time(scene, "the recovery of groups", losing).await;
    }
    let balances = scene.settings.planned.is_some_and(|planned| planned.balances);
    let _follower = balances.then(|| scene.begin(planned::placement::follow(scene.clone())));
    get_into_order(scene).await;
    in_time(scene, "using the features", features::check(scene)).await;
    in_time(scene, "a backup and its restore", backups::without_faults(scene).boxed()).await;
    if scene.settings.ending == Ending::Blackout {
        // A plan moves replicas after the first one.
        let (aimed, random) =
            if has_plan { (options.seed % 4 / 2, 1 - options.seed % 4 / 2) } else { (1, BLACKOUTS) };
        for _ in 0..aimed {
            in_time(scene, "serving after a blackout", blackout::with_known_entries(scene)).await;
        }
        for _ in 0..random {
            scene.book().is_quiet = false;
            in_time(scene, "serving after a blackout", blackout::with_random_bits(scene)).await;
        }
    }
    if scene.settings.ending == Ending::Order {
        in_time(scene, "replacing a state that differs", differing::spoil_a_state(scene)).await;
        drop((supervisor, of_one_history));
        tell_story(scene, "replacing the cluster", succession::replace_cluster(scene).boxed()).await;
        scene.cluster.ids().into_iter().for_each(|id| scene.cluster.crash(id));
        tell_story(scene, "the loss of a first node", first_node::lose_directory(scene).boxed()).await;
    }
}
