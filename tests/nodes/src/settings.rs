//! What a seed switches on, and how large things are.

use std::time::Duration;

use openraft_adapters::simulation::Conditions;
use openraft_node::Config;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::faults::Fault;
use crate::operator::Task;
use crate::tools::Tool;

/// One step of a run's plan.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Fault(Fault),
    Tool(Tool),
    Task(Task),
}

#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) nodes: u64,
    /// How many groups there are at first, besides the group 0.
    pub(crate) groups: u64,
    pub(crate) clients: u64,
    /// One write in this many has a large ballast.
    pub(crate) heavy_one_in: u32,
    /// Whether the run ends with a recovery.
    pub(crate) recovers: bool,
    pub(crate) spreads_leaders: bool,
    pub(crate) conditions: Conditions,
    pub(crate) config: Config,
    /// The kinds of steps. Each run has only some, because many at once can hide what a few would show.
    pub(crate) steps: Vec<Step>,
}

impl Settings {
    pub(crate) fn draw(rng: &mut SmallRng) -> Self {
        let mut conditions = Conditions::default();
        conditions.latency = Duration::from_millis(rng.random_range(0..6));
        conditions.sync = Duration::from_millis(rng.random_range(0..12));
        conditions.lose_one_in = [0, 0, 300, 2_000][rng.random_range(0..4)];
        conditions.yield_one_in = [0, 2, 4, 8][rng.random_range(0..4)];
        conditions.drift_ppm = rng.random_range(0..100_000);
        conditions.scale = [8, 16, 32][rng.random_range(0..3)];
        let config = Config {
            heartbeat_interval_ms: rng.random_range(100..=200),
            lease_reads: rng.random(),
            clock_drift_ppm: conditions.drift_ppm + 1_000,
            write_timeout_ms: rng.random_range(1_000..4_000),
            read_timeout_ms: 2_000,
            // No decision may depend on them.
            metrics_interval_ms: [1, 1, 30, 300][rng.random_range(0..4)],
            snapshot_every_entries: rng.random_bool(0.8).then(|| rng.random_range(10..150)),
            snapshot_keep_entries: rng.random_range(0..30),
            purge_pin_bytes: if rng.random() { rng.random_range(0..20_000) } else { 1 << 30 },
            purge_pin_absence_ms: rng.random_range(500..5_000),
            max_apply_bytes: if rng.random() { rng.random_range(1..3_000) } else { 1 << 20 },
            // Without it, the group 0 never rests and the others after minutes.
            rest_ms: rng.random_bool(0.7).then(|| rng.random_range(1_500..6_000)),
            ..Config::default()
        };
        let groups = if rng.random_bool(0.6) { rng.random_range(1..=3) } else { 0 };
        let faults = Fault::ALL.into_iter().map(Step::Fault).filter(|_| rng.random_bool(0.4));
        let mut steps: Vec<_> = faults.collect();
        steps.extend(Tool::ALL.into_iter().map(Step::Tool).filter(|_| rng.random_bool(0.5)));
        for task in Task::ALL.into_iter().filter(|task| groups > 0 || !task.needs_groups()) {
            steps.extend(vec![Step::Task(task); if rng.random_bool(0.6) { task.weight() } else { 0 }]);
        }
        steps.push(Step::Fault(Fault::PowerFailure));
        Self {
            nodes: [3, 3, 4, 5][rng.random_range(0..4)],
            groups,
            clients: rng.random_range(2..6),
            heavy_one_in: [0, 10, 40][rng.random_range(0..3)],
            recovers: rng.random_bool(0.25),
            spreads_leaders: rng.random(),
            conditions,
            config,
            steps,
        }
    }
}
