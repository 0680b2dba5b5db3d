//! Runs in which slots move between groups. They share the scene, faults, supervisor and operator of the runs with a plan.
//!
//! - `registers`: the application, and `application` its part in the scene. `settings`: what a seed draws.
//! - `users`: who writes, reads and lists, also through the `json` routes. `record`: what they were told.
//! - `feeds`: deadlines, and the consumers of change feeds.
//! - `operator`: resizes. `backups`: restores each backup and compares it with the record. `hand_made`: a group outside the plan.
//! - `faults`: those that are aimed at a move.
//! - `copies`: which replicas have which rows. `survivors`: what a recovery must keep.
//! - `new_cluster` and `lost_groups`: restores and recoveries. `returning`: replaced nodes come back.
//! - `verdict`: the checks at the end.
//! - `scarcity`: other runs of this application, on small disks. `directed`: its directed seeds.

mod application;
mod backups;
mod copies;
pub(crate) mod directed;
mod faults;
mod feeds;
mod hand_made;
mod json;
mod lost_groups;
mod new_cluster;
mod operator;
mod record;
mod registers;
mod returning;
mod scarcity;
mod settings;
mod survivors;
mod users;
mod verdict;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::simulation::sleep;
use openraft_node::tables::Store;
use openraft_simulation::sim::{Failure, Options};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

pub use self::feeds::{CHANGES, Change, Timing};
pub(crate) use self::hand_made::HAND_MADE;
pub use self::registers::{Done, Register, Registers, Set, Stray};
pub use self::scarcity::bulk::Bulk;
pub use self::scarcity::run_with_scarcity;
pub(crate) use self::settings::Moves;
use self::settings::{Beginning, Ending};
use crate::faults::heal_lines;
use crate::meetings::During;
use crate::run::{Outcome, in_time, simulate};
use crate::scene::{Running, UNTIL_FURTHER_NOTICE};
use crate::schedule::Schedule;
use crate::{planned, service, supervisor, watch, windows};

pub(crate) type State = Store<Registers>;
pub(crate) type Scene = crate::scene::Scene<State>;

/// An error is a violation, in a sentence.
type Checked = Result<(), String>;

/// The operator waits this long after faults, so that an abandoned request cannot replace a later one.
const ORDERS_ARRIVE_WITHIN: Duration = Duration::from_secs(5);

/// Simulates one cluster whose groups are split and merged, on virtual time and on a tokio runtime of its own.
///
/// # Errors
/// The first violation, with the end of the story that led to it.
pub fn run_with_moves(options: &Options) -> Result<Outcome, Box<Failure>> {
    let mut rng = SmallRng::seed_from_u64(options.seed ^ 0x5107_5107);
    let settings = settings::draw(options.seed, &mut rng);
    simulate(options, settings, async |scene, made| play(scene, options, rng, made).await)
}

async fn play(scene: &Scene, options: &Options, rng: SmallRng, made: &mut BTreeSet<u64>) {
    let _supervisor = scene.begin(supervisor::supervise(scene.clone()));
    let _observer = scene.begin(operator::observe(scene.clone()));
    in_time(scene, "the beginning", begin(scene).boxed()).await;

    let running = start_clients_and_checks(scene);
    disturb(scene, options, rng, made).boxed_local().await;

    let ending = match scene.moves().ending {
        Ending::Intact => async {
            operator::resize_to_the_end(scene).await;
            drop(running);
        }
        .boxed(),
        Ending::Restore => new_cluster::restore_during_a_resize(scene, running).boxed(),
        Ending::LostGroups => lost_groups::lose_and_recover(scene, running).boxed(),
        Ending::Recovery => new_cluster::recover_during_a_move(scene, running).boxed(),
    };
    in_time(scene, "the ending", ending).await;
    in_time(scene, "the last checks", verdict::check(scene).boxed()).await;
    close_record(scene);
}

/// These assume that each group has one history.
fn start_clients_and_checks(scene: &Scene) -> Vec<Running> {
    let mut running = users::start(scene);
    running.extend(feeds::start(scene));
    running.push(scene.begin(users::keep_listing(scene.clone())));
    running.extend(scene.moves().has_large_slots.then(|| scene.begin(faults::follow_moves(scene.clone()))));
    running.push(scene.begin(watch::watch(scene.clone())));
    running.push(scene.begin(planned::checks::watch(scene.clone())));
    running
}

/// Hands the clients' history to the book, for the run's report.
fn close_record(scene: &Scene) {
    let (mut record, mut book) = (scene.record(), scene.book());
    book.history = std::mem::take(&mut record.history);
    book.groups.entry(0).or_default().acknowledged = std::mem::take(&mut record.acknowledged);
}

async fn begin(scene: &Scene) {
    let Moves { beginning, has_hand_made_group, .. } = scene.moves();
    scene.tell(format_args!("{:?}", scene.settings.planned));
    let conditions = [
        (During::Replicas(planned::replicas(scene)), true),
        (During::HandMade, has_hand_made_group),
        (During::Upgraded, beginning == Beginning::Upgrade),
        (During::Successor, matches!(beginning, Beginning::Restore | Beginning::Recovery)),
    ];
    for (during, _) in conditions.into_iter().filter(|(_, holds)| *holds) {
        scene.lasts(during, UNTIL_FURTHER_NOTICE);
    }
    heal_lines(scene);
    planned::tasks::until_whole(scene).await;
    hand_made::create(scene).await;
    users::with_each_key(scene, |key| async move { users::set(scene, &key).await }).await;
    scene.tell("all keys are written");
    match beginning {
        Beginning::Bootstrap if scene.moves().splits => operator::until_splitting(scene).await,
        Beginning::Bootstrap => {}
        Beginning::Upgrade => operator::check_that_nothing_moves(scene).await,
        Beginning::Restore => new_cluster::restore(scene, backups::take(scene).await.bytes).await,
        Beginning::Recovery => drop(new_cluster::recover(scene, &scene.members()).await),
    }
}

/// Causes faults while the operator resizes and replaces machines. Returns when the cluster is healthy again.
async fn disturb(scene: &Scene, options: &Options, mut rng: SmallRng, made: &mut BTreeSet<u64>) {
    let resizing = scene.begin(operator::keep_ordering(scene.clone()));
    let schedule = Schedule {
        last_step: scene.cluster.world().steps() + options.steps,
        least_number: 11,
        calm_ms: rng.random_range(3_000..7_000),
        fixed_step: &|number| match number % 12 {
            1 | 7 => Some(faults::hold_a_move(scene.clone(), number).boxed()),
            3 => Some(faults::cause(scene.clone(), number).boxed()),
            9 => Some(windows::open(scene.clone(), number).boxed()),
            _ => None,
        },
        // Most tasks block moves for a while, so the operator rests between them.
        task: &|number, _| {
            (number % 8 == 6)
                .then(|| planned::tasks::carry_out(scene, number).then(|()| hand_made::spread(scene)).boxed())
        },
    };
    let task = schedule.follow(scene, options, &mut rng, made).await;
    drop(resizing);
    scene.tell("the faults have ended; the operator finishes");
    scene.book().is_quiet = true;
    let finishing = async {
        if let Some(task) = task {
            task.await;
        }
        operator::raise_version(scene).await;
        sleep(ORDERS_ARRIVE_WITHIN).await;
        service::until_settled(scene).await;
        verdict::until_healthy(scene).await;
    };
    in_time(scene, "the operator's task", finishing).await;
    // Other faults would keep the slots from moving meanwhile.
    if planned::replicas(scene) >= 3 && options.seed % 5 < 2 && options.faults.has(0) {
        made.insert(0);
        let missing = async {
            faults::miss_moves(scene).await;
            heal_lines(scene);
            sleep(ORDERS_ARRIVE_WITHIN).await;
            service::until_settled(scene).await;
            verdict::until_healthy(scene).await;
        };
        in_time(scene, "catching up with missed moves", missing).await;
    }
    scene.book().is_quiet = false;
}
