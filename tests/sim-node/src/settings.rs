//! What a seed switches on, and how large things are.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_adapters::simulation::{Chance, Conditions};
use openraft_node::{ClusterVersion, Config};
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::access::{Access, Credentials};
use crate::aims::Moment;
use crate::branches::Branch;
use crate::faults::Fault;
use crate::features::Features;
use crate::moves::Moves;
use crate::operator::Task;
use crate::planned::Planned;
use crate::tools::Tool;
use crate::workload::Workload;

/// What may happen at any time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Fault(Fault),
    Tool(Tool),
}

/// How a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The operator finishes, and the cluster gets into order. Then another one replaces it.
    Order,
    /// It gets into order, and has blackouts.
    Blackout,
    /// A recovery, in the middle of whatever goes on.
    Recovery,
    /// With a plan: the operator finishes, two nodes are lost at once, and their groups are recovered.
    LostGroups,
}

impl Ending {
    /// The endings take turns, so that a short range of seeds has each several times. Their order shifts, because the
    /// seed's number also says where the states are.
    fn of(seed: u64) -> Self {
        [Self::Order, Self::Blackout, Self::Recovery, Self::Blackout][((seed % 4 + seed / 4) % 4) as usize]
    }
}

/// The task that the operator does most of the time with this seed, if there is one. Chance alone would seldom bring
/// these tasks together with the cluster that they need.
fn favourite_task(seed: u64) -> Option<Task> {
    match seed % 9 {
        1 => Some(Task::ReplaceTwice),
        4 => Some(Task::LeadElsewhere),
        7 => Some(Task::Damage),
        _ => None,
    }
}

/// Where the nodes keep their states.
#[derive(Debug)]
pub(crate) enum States {
    InMemory,
    OnDisk,
    /// Each node goes from memory to disk at one of its starts. These have.
    Moving(Mutex<BTreeSet<u64>>),
    /// The same from journals to tables.
    Converting(Mutex<BTreeSet<u64>>),
}

impl States {
    pub(crate) fn on_disk(seed: u64) -> Self {
        if seed % 4 == 3 { Self::Moving(Default::default()) } else { Self::OnDisk }
    }

    pub(crate) fn on_tables(seed: u64) -> Self {
        if seed % 4 == 1 { Self::Converting(Default::default()) } else { Self::on_disk(seed) }
    }

    /// Whether node `id` keeps its states on disk from this start on.
    pub(crate) fn are_on_disk(&self, id: u64, chance: &Chance) -> bool {
        match self {
            Self::InMemory => false,
            Self::OnDisk | Self::Converting(_) => true,
            Self::Moving(moved) => has_moved(moved, id, chance.one_in(3)),
        }
    }

    /// Whether node `id` still keeps journals in a run with tables, from this start on.
    pub(crate) fn await_tables(&self, id: u64, chance: &Chance) -> bool {
        matches!(self, Self::Converting(moved) if !has_moved(moved, id, chance.one_in(5)))
    }
}

fn has_moved(moved: &Mutex<BTreeSet<u64>>, id: u64, moves_now: bool) -> bool {
    let mut moved = moved.lock();
    moved.extend(moves_now.then_some(id));
    moved.contains(&id)
}

#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) states: States,
    /// The memory of the library's tables, if states on disk are in these.
    pub(crate) table_memory: Option<u64>,
    /// What each write does with tables, besides setting its key.
    pub(crate) workload: Workload,
    pub(crate) nodes: u64,
    /// How many groups there are at first, besides the group 0.
    pub(crate) groups: u64,
    /// If the library places them.
    pub(crate) planned: Option<Planned>,
    pub(crate) clients: u64,
    /// Clients and faults use up most steps, and keep groups from resting. A sparse run has few of both, and an
    /// operator who does one kind of task again and again, each time while a node is away.
    pub(crate) is_sparse: bool,
    /// Most damage is to many entries at once. Threads are slow and logs are long, so reads overlap repairs.
    pub(crate) has_old_disks: bool,
    /// Other runs check only some promises about entries.
    pub(crate) checks_all_promises: bool,
    /// One write in this many has a large ballast.
    pub(crate) heavy_one_in: u32,
    /// How long it takes to apply one write.
    pub(crate) apply_time: Duration,
    pub(crate) ending: Ending,
    pub(crate) credentials: Credentials,
    pub(crate) features: Features,
    pub(crate) first_version: ClusterVersion,
    /// How much longer the line between the nodes 1 and 2 takes than the others.
    pub(crate) distance: Duration,
    pub(crate) spreads_leaders: bool,
    pub(crate) conditions: Conditions,
    pub(crate) config: Config,
    /// The kinds of steps. Each run has only some, because many at once can hide what a few would show.
    pub(crate) steps: Vec<Step>,
    /// The same for the operator. A kind that is listed several times is drawn more often.
    pub(crate) tasks: Vec<Task>,
    /// The branches that are not left to chance, and whether each is taken.
    pub(crate) branches: &'static [(Branch, bool)],
}

impl Settings {
    pub(crate) fn draw(seed: u64, rng: &mut SmallRng, states: States) -> Self {
        let favourite = favourite_task(seed);
        let has_old_disks = matches!(favourite, Some(Task::Damage));
        let mut conditions = Conditions::default();
        conditions.latency = Duration::from_millis(rng.random_range(0..6));
        conditions.sync = Duration::from_millis(rng.random_range(0..12));
        let thread_ms = [3, 3, 20, 60][rng.random_range(0..4)];
        conditions.thread_start = Duration::from_millis(if has_old_disks { 60 } else { thread_ms });
        conditions.thread_end = conditions.thread_start;
        conditions.lose_one_in = [0, 0, 300, 2_000][rng.random_range(0..4)];
        conditions.yield_one_in = [0, 2, 4, 8][rng.random_range(0..4)];
        conditions.drift_ppm = rng.random_range(0..100_000);
        conditions.scale = [8, 16, 32][rng.random_range(0..3)];
        conditions.client_sessions = rng.random_ratio(1, 3).then(|| rng.random_range(4..16));
        let config = Config {
            heartbeat_interval_ms: rng.random_range(100..=200),
            lease_reads: rng.random(),
            clock_drift_ppm: conditions.drift_ppm + 1_000,
            write_timeout_ms: rng.random_range(1_000..4_000),
            read_timeout_ms: 2_000,
            // No decision may depend on them.
            metrics_interval_ms: [1, 1, 30, 300][rng.random_range(0..4)],
            snapshot_every_entries: (rng.random_bool(0.85) && !has_old_disks)
                .then(|| rng.random_range(20..200)),
            snapshot_keep_entries: [0, 5, 30][rng.random_range(0..3)],
            purge_pin_bytes: if rng.random() { rng.random_range(0..20_000) } else { 1 << 30 },
            purge_pin_absence_ms: rng.random_range(500..5_000),
            max_apply_bytes: if rng.random() { rng.random_range(1..3_000) } else { 1 << 20 },
            // Without it, the group 0 never rests and the others for minutes.
            rest_ms: rng.random_bool(0.4).then(|| rng.random_range(1_500..6_000)),
            state_hash_every: matches!(states, States::OnDisk | States::Converting(_)).then_some(32),
            ..Config::default()
        };
        let needs_groups = favourite.is_some_and(Task::needs_groups);
        let groups = if rng.random_bool(0.7) || needs_groups { rng.random_range(1..=3) } else { 0 };
        let access =
            [Access::Open, Access::Open, Access::Open, Access::Token, Access::Tls][rng.random_range(0..5)];
        // The proxy does not speak TLS.
        let faults =
            Fault::ALL.into_iter().filter(|fault| access != Access::Tls || !matches!(fault, Fault::Proxy));
        let share = [0.15, 0.3, 0.5][rng.random_range(0..3)];
        let mut steps: Vec<_> = faults.map(Step::Fault).filter(|_| rng.random_bool(share)).collect();
        steps.extend(Tool::ALL.into_iter().map(Step::Tool).filter(|_| rng.random_bool(0.5)));
        let first_version = match rng.random_range(0..8) {
            0 => ClusterVersion::FIRST,
            1 => ClusterVersion::SESSIONS,
            _ => ClusterVersion::NEWEST,
        };
        let comes = |moment: &Moment| match moment {
            Moment::StateSync => !matches!(states, States::InMemory),
            Moment::Migration => {
                matches!(states, States::Moving(_)) || first_version < ClusterVersion::NEWEST
            }
            Moment::AfterRecord => groups > 0,
            _ => true,
        };
        let aimed = Moment::OF_NODES.into_iter().filter(comes).map(Fault::Aimed);
        steps.extend(aimed.map(Step::Fault).filter(|_| rng.random_bool(0.15 + share / 2.0)));
        let features = Features::draw(rng);
        steps.extend(features.has_versions.then_some(Step::Tool(Tool::RaiseAppVersion)));
        steps.extend(conditions.client_sessions.map(|_| Step::Fault(Fault::LostReplies)));
        let possible = Task::ALL.into_iter().filter(|task| groups > 0 || !task.needs_groups());
        let mut tasks: Vec<_> =
            possible.filter(|_| rng.random_bool(0.5)).flat_map(|task| vec![task; task.weight()]).collect();
        tasks.extend(
            favourite.into_iter().flat_map(|task| vec![task; 2 * tasks.len() + 1]).collect::<Vec<_>>(),
        );
        let is_sparse = favourite.is_none() && groups > 0 && config.rest_ms.is_none() && rng.random_bool(0.6);
        if is_sparse {
            tasks = Task::ALL.into_iter().filter(|task| task.has_absence()).collect();
            tasks = vec![*tasks.choose_weighted(rng, |task| task.weight()).expect("there are such tasks")];
        }
        steps.push(Step::Fault(Fault::PowerFailure));
        if seed % 7 == 3 {
            steps.push(Step::Fault(Fault::StalledReaders));
        }
        let nodes = match groups {
            _ if is_sparse || needs_groups => [4, 5, 5, 5],
            0 => [3, 3, 3, 5],
            _ => [3, 4, 5, 5],
        };
        Self {
            states,
            table_memory: None,
            workload: Workload(seed),
            nodes: nodes[rng.random_range(0..4)],
            groups,
            planned: None,
            clients: rng.random_range(2..6),
            is_sparse,
            has_old_disks,
            checks_all_promises: seed % 17 == 5,
            heavy_one_in: [0, 10, 40][rng.random_range(0..3)],
            ending: Ending::of(seed),
            credentials: Credentials::new(access),
            features,
            first_version,
            distance: Duration::from_millis(if rng.random_bool(0.4) { rng.random_range(10..80) } else { 0 }),
            spreads_leaders: rng.random(),
            apply_time: Duration::from_millis([0, 0, 5, 20][rng.random_range(0..4)]),
            conditions,
            config,
            steps,
            tasks,
            branches: &[],
        }
    }

    /// The same with tables. Disks fill more often, and the operator shrinks files.
    pub(crate) fn with_tables(mut self, rng: &mut SmallRng) -> Self {
        let more = [
            Fault::FullDisk,
            Fault::NearlyFullDisk,
            Fault::Quota,
            Fault::Aimed(Moment::Fold),
            Fault::Aimed(Moment::Commit),
            Fault::Shrinking,
        ];
        self.steps.extend(more.into_iter().map(Step::Fault).filter(|_| rng.random_bool(0.5)));
        if matches!(self.states, States::Converting(_)) {
            let aimed =
                [Moment::Conversion, Moment::ConversionEnd].map(|moment| Step::Fault(Fault::Aimed(moment)));
            self.steps.extend(aimed.repeat(self.steps.len().div_ceil(8)));
        }
        Self { table_memory: Some([64 << 10, 1 << 20, 64 << 20][rng.random_range(0..3)]), ..self }
    }

    /// The same faults, in a cluster with a plan.
    pub(crate) fn with_plan(self, seed: u64, rng: &mut SmallRng) -> Self {
        let (mut planned, mut nodes) = (Planned::draw(seed, rng), [3, 4, 5, 5, 6][rng.random_range(0..5)]);
        if planned.first_task.is_some() {
            nodes = nodes.max(5);
        }
        if self.ending == Ending::Blackout && seed.is_multiple_of(3) {
            // A group that loses two of four replicas has two survivors.
            (planned.replicas, planned.groups, nodes) = (4, planned.groups.min(5), nodes.max(5));
        }
        // These need a node that lacks a group and knows where it is. A run with a plan has time for only a few faults.
        let of_plans = [Step::Fault(Fault::LostGateway), Step::Tool(Tool::BackupBesideCut)];
        let mut steps = self.steps;
        let weight = steps.len().div_ceil(4);
        steps.extend(
            of_plans.into_iter().filter(|_| rng.random_ratio(1, 3)).flat_map(|step| vec![step; weight]),
        );
        Self {
            steps,
            nodes,
            groups: planned.groups.into(),
            planned: Some(planned),
            is_sparse: false,
            ending: if self.ending == Ending::Blackout && seed % 3 != 1 {
                Ending::LostGroups
            } else {
                self.ending
            },
            first_version: if planned.adopts {
                Planned::VERSION_WITHOUT_PLANS
            } else {
                ClusterVersion::NEWEST
            },
            ..self
        }
    }

    /// # Panics
    /// If the run has no plan.
    pub(crate) fn planned_mut(&mut self) -> &mut Planned {
        self.planned.as_mut().expect("the run has a plan")
    }

    pub(crate) fn moves(&self) -> Option<Moves> {
        self.planned?.moves
    }

    /// How long `group` is idle before it rests, if it does.
    pub(crate) fn rests_after(&self, group: u64) -> Option<Duration> {
        (group > 0 || self.config.rest_ms.is_some())
            .then(|| Duration::from_millis(3 * self.config.election_timeout_max_ms))
    }

    /// The configuration for one start of a node. Nodes take their snapshots at different entries.
    pub(crate) fn config_of_a_start(&self, rng: &mut SmallRng) -> Config {
        let snapshot_every_entries =
            self.config.snapshot_every_entries.map(|most| rng.random_range(10..=most));
        Config { seed: rng.random(), snapshot_every_entries, ..self.config.clone() }
    }
}
