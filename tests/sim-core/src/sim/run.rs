//! One run: clients and faults for a number of steps. Then a quorum is healed, then everything, and the
//! results are checked.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::Env;
use openraft_adapters::simulation::{Chance, sleep, start};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::cluster::Cluster;
use super::coverage::Coverage;
use super::doubt::doubt_the_deposed;
use super::observer::Observer;
use super::plan::{Chosen, Plan};
use super::settings::{Drift, Settings};
use super::subject::Subject;
use super::workload::Clients;

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed of everything random.
    pub seed: u64,
    /// The number of steps before the cluster is healed. Steps are delivered messages, completed writes,
    /// timers, operations of clients, and faults.
    pub steps: u64,
    /// The faults that are carried out.
    pub faults: Chosen,
    /// How many of the last events a failure contains.
    pub shown: usize,
}

impl Options {
    /// All faults, and 120 events in a failure.
    pub fn new(seed: u64, steps: u64) -> Self {
        Self { seed, steps, faults: Chosen::All, shown: 120 }
    }
}

/// What happened in a run that did not fail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of steps, including those after the cluster was healed.
    pub steps: u64,
    /// The number of faults.
    pub faults: u64,
    /// The number of terms that had a leader.
    pub elections: u64,
    /// The number of committed entries.
    pub commits: u64,
    /// The number of operations of clients, with those of unknown outcome.
    pub operations: u64,
    /// How often each fault and each path of the protocol happened.
    pub coverage: Coverage,
    /// A hash of all events. The same seed gives the same hash.
    pub digest: u64,
}

/// A run that broke an invariant, or failed in another way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The step in which it was noticed.
    pub step: u64,
    /// What is wrong.
    pub what: String,
    /// The last events before it, oldest first.
    pub events: Vec<String>,
    /// The numbers of the faults that were carried out. The same run with only these ([`Chosen::Only`]) has
    /// the same events.
    pub faults: BTreeSet<u64>,
}

/// Simulates one cluster of `subject`, on virtual time and on a tokio runtime of its own.
///
/// # Errors
/// The first thing that went wrong: a broken invariant, a cluster that did not recover, or an error of
/// [`Subject::judge`].
pub fn run<S: Subject>(options: &Options, subject: S) -> Result<Report, Box<Failure>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime of one thread");
    runtime.block_on(simulate(options, subject))
}

async fn simulate<S: Subject>(options: &Options, subject: S) -> Result<Report, Box<Failure>> {
    let observer = Observer::new(options.shown);
    let chance = Chance::new(options.seed);
    let settings = Settings::draw(&mut SmallRng::seed_from_u64(options.seed ^ 0x5e77_1465));
    observer.note(format!("{settings:?}"));
    let subject = Arc::new(subject);
    let lease_is_right = matches!(settings.drift, Drift::Within(_));
    let (count, sessions) = (settings.clients, settings.sessions);
    let mut cluster = Cluster::new(subject.clone(), settings, chance.clone(), observer.clone());
    for id in cluster.ids() {
        cluster.start(id).await;
    }
    let clients = Clients::new(
        subject.clone(),
        count,
        cluster.doors.clone(),
        chance,
        observer.clone(),
        lease_is_right,
        sessions,
    );
    clients.begin();
    if lease_is_right {
        start(&observer, doubt_the_deposed::<S>(cluster.doors.clone(), observer.clone()));
    }
    let (tried, made) = break_things(options, &mut cluster).await;
    if observer.violation().is_none() {
        cluster.heal_a_quorum(&clients).await;
    }
    if observer.violation().is_none() {
        cluster.heal_all(&clients).await;
    }
    clients.stop();
    // This is longer than any client waits.
    sleep(Duration::from_secs(5)).await;
    let history = clients.history();
    if observer.violation().is_none()
        && let Err(what) = subject.judge(&history)
    {
        observer.fail(what);
    }
    if let Some((step, what)) = observer.violation() {
        let (seed, events) = (options.seed, observer.recent());
        return Err(Box::new(Failure { seed, step, what, events, faults: tried }));
    }
    let (elections, commits) =
        observer.invariants(|invariants| (invariants.elections(), invariants.committed_end()));
    Ok(Report {
        steps: observer.steps(),
        faults: made,
        elections,
        commits,
        operations: history.len() as u64,
        coverage: observer.coverage(),
        digest: observer.digest(),
    })
}

/// Carries out faults until the steps are done or something has failed. Returns the numbers of the faults
/// that were tried, and how many of them affected a node.
async fn break_things<S: Subject>(options: &Options, cluster: &mut Cluster<S>) -> (BTreeSet<u64>, u64) {
    let (mut tried, mut made) = (BTreeSet::new(), 0);
    for fault in Plan::new(options.seed) {
        let died = cluster.died.clone();
        let env = Env::tokio();
        // If a process dies in the middle of its work, the cluster learns of it at once.
        if env.timeout(fault.after, died.notified()).await.is_ok() {
            cluster.tend().await;
            sleep(fault.after / 2).await;
        }
        cluster.tend().await;
        let over = cluster.observer.steps() >= options.steps || cluster.observer.violation().is_some();
        if over {
            break;
        }
        if options.faults.has(fault.number) {
            tried.insert(fault.number);
            made += u64::from(cluster.make(&fault).await);
        }
    }
    (tried, made)
}
