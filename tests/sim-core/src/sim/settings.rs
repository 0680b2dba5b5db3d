//! What is drawn once for each run or each node: configuration, clocks and network.

use std::time::Duration;

use openraft_adapters::LOWEST_RATE;
use openraft_core::{Config, ReplicationConfig};
use rand::Rng;
use rand::rngs::SmallRng;

/// How much the timeouts of a node differ at most from those of its cluster, in percent.
const NODE_SPREAD_PERCENT: u64 = 35;

/// How much the clocks differ in speed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Drift {
    /// At most by the configured bound, in millionths. Lease reads must be correct.
    Within(u32),
    /// By more than the bound, and machines may be suspended. Everything but lease reads must be correct.
    Beyond(u32),
}

/// The network of a run while no fault affects it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Weather {
    /// The usual delay of a message, in microseconds.
    pub(super) latency_micros: u64,
    /// One message in this many is late, and some of those are very late.
    pub(super) late_one_in: u32,
    /// One message in this many is lost. 0: none.
    pub(super) lose_one_in: u32,
    /// One call in this many arrives a second time, later.
    pub(super) twice_one_in: u32,
    /// Bytes per second that a line carries. 0: no limit.
    pub(super) line_rate: u64,
}

/// The settings of one run.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    /// The number of nodes that form the cluster.
    pub(super) nodes: u64,
    /// The number of further nodes, which an operator may add.
    pub(super) spares: u64,
    pub(super) clients: u64,
    /// Whether clients write in sessions as soon as the cluster supports them. Then they repeat writes of
    /// unknown outcome.
    pub(super) sessions: bool,
    pub(super) drift: Drift,
    pub(super) weather: Weather,
    /// One time in this many, a task that could run lets other tasks run first. 0: never.
    pub(super) yield_one_in: u32,
    /// The heartbeat limit of a node whose group may rest. With a low one, the group behaves as if the node
    /// had many busy groups.
    pub(super) heartbeats_per_second: u32,
    base: Config,
}

impl Settings {
    pub(super) fn draw(rng: &mut SmallRng) -> Self {
        // Only runs whose clocks keep the bound get a wide one: no simulated clock could exceed a wide bound.
        let (kept, wide) = (rng.random_bool(0.75), rng.random_bool(0.5));
        let bound = rng.random_range(if kept && wide { 200_000..700_000 } else { 10_000..200_000 });
        let drift = if kept { Drift::Within(bound) } else { Drift::Beyond(bound) };
        let nodes = [3, 3, 3, 4, 5, 5][rng.random_range(0..6)];
        let small = rng.random_bool(0.3);
        let base = Config {
            heartbeat_interval_ms: rng.random_range(30..=100),
            election_timeout_min_ms: 300,
            election_timeout_max_ms: rng.random_range(450..650),
            stall_timeout_ms: rng.random_bool(0.5).then(|| rng.random_range(1_000..2_500)),
            clock_drift_ppm: bound,
            write_timeout_ms: 2_000,
            read_timeout_ms: 2_000,
            memory_budget_bytes: if small { rng.random_range(4_000..30_000) } else { 64 << 20 },
            max_proposal_bytes: if small { 2_000 } else { 8 << 20 },
            max_uncommitted_bytes: if small { rng.random_range(500..20_000) } else { 32 << 20 },
            snapshot_every_entries: rng.random_bool(0.5).then_some(40),
            snapshot_every_bytes: Some(rng.random_range(2_000..20_000)),
            snapshot_interval_ms: rng.random_bool(0.3).then_some(1_500),
            purge_pin_absence_ms: if rng.random_bool(0.5) { 1_000 } else { 600_000 },
            max_apply_bytes: rng.random_range(1..3_000),
            max_unapplied_bytes: rng.random_range(1..20_000),
            // All nodes must hash after the same entries, or there is nothing to compare.
            state_hash_every: Some(5),
            snapshot_keep_entries: rng.random_range(0..20),
            purge_pin_bytes: rng.random_range(0..60) * 150,
            // The invariants are checked after each step, with the metrics of the nodes.
            metrics_interval_ms: 0,
            // Derived from `bound`: a draw of its own would change the other settings of existing seeds.
            rest_ms: (bound % 2 == 0).then_some(3_000),
            replication: ReplicationConfig::default(),
            ..Config::default()
        };
        let weather = Weather {
            latency_micros: rng.random_range(200..4_000),
            late_one_in: rng.random_range(20..100),
            lose_one_in: rng.random_range(10..60),
            twice_one_in: rng.random_range(10..60),
            line_rate: if rng.random_bool(0.2) { rng.random_range(LOWEST_RATE..4 * LOWEST_RATE) } else { 0 },
        };
        let yield_one_in = [0, 2, 4, 4, 8][rng.random_range(0..5)];
        let clients = rng.random_range(3..8);
        // Derived from `bound`, for the same reason.
        let sessions = bound / 2 % 2 == 0;
        let heartbeats_per_second = [1_000, 1_000, 25, 1][(bound / 4 % 4) as usize];
        Self {
            nodes,
            spares: 7 - nodes,
            clients,
            sessions,
            drift,
            weather,
            yield_one_in,
            heartbeats_per_second,
            base,
        }
    }

    /// The configuration of a node from this start on. The nodes of a cluster may have different ones.
    pub(super) fn config(&self, rng: &mut SmallRng) -> Config {
        let base = &self.base;
        let mut about = |ms: u64| {
            rng.random_range(ms * (100 - NODE_SPREAD_PERCENT) / 100..=ms * (100 + NODE_SPREAD_PERCENT) / 100)
        };
        let election_timeout_min_ms = about(base.election_timeout_min_ms);
        let range = about(base.election_timeout_max_ms - base.election_timeout_min_ms);
        let heartbeat_interval_ms = about(base.heartbeat_interval_ms).min(election_timeout_min_ms / 2);
        let small = rng.random_bool(0.3);
        let replication = ReplicationConfig {
            max_inflight_messages: if small { rng.random_range(1..8) } else { 64 },
            max_inflight_bytes: if small { rng.random_range(200..4_000) } else { 4 << 20 },
            max_append_bytes: if small { rng.random_range(100..2_000) } else { 512 << 10 },
            max_append_entries: if small { rng.random_range(1..20) } else { 4_096 },
            rpc_timeout: Duration::from_millis(rng.random_range(300..1_500)),
            backoff_max: Duration::from_millis(rng.random_range(100..500)),
            snapshot_timeout: Duration::from_millis(rng.random_range(2_000..10_000)),
            ..base.replication
        };
        Config {
            heartbeat_interval_ms,
            election_timeout_min_ms,
            election_timeout_max_ms: election_timeout_min_ms + range,
            election_priority: if rng.random_bool(0.8) { 3 } else { rng.random_range(0..3) },
            pre_vote: rng.random_bool(0.75),
            lease_reads: rng.random_bool(0.8),
            max_peer_messages: if rng.random_bool(0.9) { 4_096 } else { rng.random_range(8..64) },
            turn_messages: if rng.random_bool(0.8) { 1_024 } else { rng.random_range(1..8) },
            replication,
            seed: rng.random(),
            ..base.clone()
        }
    }

    /// The speed of a clock: how many nanoseconds it counts in a million true nanoseconds.
    pub(super) fn clock_rate(&self, rng: &mut SmallRng) -> u64 {
        match self.drift {
            // Two clocks keep the bound together if each is wrong by half of it.
            Drift::Within(ppm) => {
                let half = u64::from(ppm) / 2;
                let extreme = [1_000_000 - half, 1_000_000 + half];
                if rng.random_bool(0.5) {
                    extreme[rng.random_range(0..2)]
                } else {
                    rng.random_range(extreme[0]..=extreme[1])
                }
            }
            Drift::Beyond(_) => rng.random_range(700_000..1_400_000),
        }
    }
}
