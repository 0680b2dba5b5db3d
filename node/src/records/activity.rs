//! `Activity`: what the clients of a cluster are doing, and how long they wait. There is no I/O here.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::findings::findings;
use super::latency::Histogram;
use super::recent::PERIOD_SECONDS;
use super::recorder::Finished;
use super::stages::{Stage, StageTimes};

/// How many entries each list of a cluster's activity has.
const LISTED: usize = 20;
/// A prefix is not listed if a longer one has this much of its load.
const DOMINANT_SHARE: f64 = 0.8;

/// The requests of the last 10 to 20 seconds, as `raftctl top` and the status page show them.
///
/// It is served at `GET /node/v1/cluster/activity`. Each request counts once, on the node where it arrived. Above about 50
/// requests per second and node, the figures are estimated from a sample. Keys and callers are text that clients have chosen, so
/// escape them before you print them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Activity {
    /// What stands out, in sentences for an operator.
    pub findings: Vec<String>,
    /// All reads.
    pub reads: RequestSummary,
    /// All writes.
    pub writes: RequestSummary,
    /// The nodes whose requests are included, by id.
    pub nodes: Vec<NodeActivity>,
    /// The members that did not answer, or run release 0.5.0 or older.
    pub missing_nodes: Vec<u64>,
    /// Whether keys and callers are included. They need the operator role.
    pub shows_keys: bool,
    /// The operations with the most load, in descending order like the next four lists.
    pub operations: Vec<HotSpot>,
    /// The callers. Connections with the same credentials and IP address count as one.
    pub callers: Vec<HotSpot>,
    /// The keys and ranges.
    pub keys: Vec<HotSpot>,
    /// The first three levels of the keys, up to a `/`.
    pub prefixes: Vec<HotSpot>,
    /// The groups, named by their numbers.
    pub groups: Vec<HotSpot>,
    /// The latest slow requests of the last ten minutes, newest first.
    pub slow: Vec<SlowRequest>,
    /// The latest admin requests, newest first. A node forgets them when it restarts.
    pub admin: Vec<AdminRequest>,
    /// The last ten minutes in periods of ten seconds, oldest first. Periods without requests are left out.
    pub history: Vec<PastLatency>,
}

/// The reads or the writes in an [`Activity`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RequestSummary {
    /// Requests per second.
    pub per_s: f64,
    /// Those that found the cluster unavailable or overloaded, have an unknown outcome, or were cancelled.
    pub failed_per_s: f64,
    /// Bytes of requests and responses per second.
    pub bytes_per_s: f64,
    /// The median latency. This and the next two leave out requests that wait on purpose, and are `None` if there are no others.
    pub p50_ms: Option<f64>,
    /// The 99th percentile.
    pub p99_ms: Option<f64>,
    /// The highest latency.
    pub max_ms: Option<f64>,
    /// The mean time in each stage.
    pub stages: StageMillis,
    load: f64,
    histogram: Histogram,
}

/// Milliseconds in each stage of a request. `docs/slow-requests.md` says what makes each of them slow.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StageMillis {
    /// Waiting for the request's body, a leader, a permit or disk space.
    pub queue: f64,
    /// On the way to another node and back.
    pub forward: f64,
    /// From a write's proposal until a quorum has it on disk.
    pub commit: f64,
    /// From then until it is applied.
    pub apply: f64,
    /// Making sure that the state is fresh enough for a read.
    pub confirm: f64,
    /// Reading the state.
    pub query: f64,
    /// From the result until the response begins.
    pub response: f64,
}

/// One node in an [`Activity`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeActivity {
    /// The node's id.
    pub id: u64,
    /// The reads that arrived at this node.
    pub reads: RequestSummary,
    /// The writes that arrived at this node.
    pub writes: RequestSummary,
    /// How often it synced its log.
    pub syncs_per_s: f64,
    /// The mean duration of those syncs, or `None` if there were none.
    pub sync_ms: Option<f64>,
}

/// An operation, caller, key, prefix or group with a lot of load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HotSpot {
    /// Its name. A range of keys is written as `PREFIX*` or `START..END`.
    pub name: String,
    /// The group of its requests, if they all went to the same.
    pub group: Option<u64>,
    /// Its reads per second.
    pub reads_per_s: f64,
    /// Its writes per second.
    pub writes_per_s: f64,
    /// Bytes of its requests and responses per second.
    pub bytes_per_s: f64,
    /// The mean latency of its requests.
    pub mean_ms: f64,
    /// Its part of all load, from 0 to 1. A request counts as one unit of load, plus one for every 4 KiB and for every
    /// millisecond of its query.
    pub share: f64,
    pub(super) load: f64,
}

/// A request that took longer than the [threshold](crate::NodeBuilder::slow_request_threshold).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SlowRequest {
    /// The node where it arrived.
    pub node: u64,
    /// How long ago it ended.
    pub age_ms: u64,
    /// The name of its operation.
    pub operation: String,
    /// Its first key, if it has one and [keys are shown](Activity::shows_keys).
    pub key: Option<String>,
    /// Who sent it, if callers are shown.
    pub caller: Option<String>,
    /// The last group that it used.
    pub group: Option<u64>,
    /// The [name](crate::RequestOutcome::name) of its outcome.
    pub outcome: String,
    /// The size of the request.
    pub request_bytes: u64,
    /// The size of the response.
    pub response_bytes: u64,
    /// Its latency, which is the sum of its stages.
    pub took_ms: f64,
    /// The time in each stage.
    pub stages: StageMillis,
}

/// An admin request that has ended.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct AdminRequest {
    /// The node where it arrived.
    pub node: u64,
    /// How long ago it ended.
    pub age_ms: u64,
    /// The kind of request, such as `POST /plan/resize`.
    pub operation: String,
    /// The request with its arguments, if [keys are shown](Activity::shows_keys).
    pub summary: Option<String>,
    /// Who sent it, if callers are shown.
    pub caller: Option<String>,
    /// The [name](crate::RequestOutcome::name) of its outcome.
    pub outcome: String,
}

/// Ten seconds of an [`Activity::history`]. Each percentile is that of the node where it was highest.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PastLatency {
    /// How long ago the period ended, rounded down to a multiple of ten seconds.
    pub age_s: u64,
    /// Reads per second.
    pub reads_per_s: f64,
    /// Writes per second.
    pub writes_per_s: f64,
    /// Reads and writes that [failed](RequestSummary::failed_per_s), per second.
    pub failed_per_s: f64,
    /// The median latency of the reads.
    pub read_p50_ms: Option<f64>,
    /// Their 99th percentile.
    pub read_p99_ms: Option<f64>,
    /// The median latency of the writes.
    pub write_p50_ms: Option<f64>,
    /// Their 99th percentile.
    pub write_p99_ms: Option<f64>,
}

/// Milliseconds, with three decimals.
pub(super) fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}

fn weighted_mean(left: f64, left_weight: f64, right: f64, right_weight: f64) -> f64 {
    let weight = left_weight + right_weight;
    if weight > 0.0 { (left * left_weight + right * right_weight) / weight } else { 0.0 }
}

fn higher(left: Option<f64>, right: Option<f64>) -> Option<f64> {
    left.into_iter().chain(right).reduce(f64::max)
}

impl StageMillis {
    /// Returns each stage's name and time, in the order of the fields.
    pub fn by_name(&self) -> impl Iterator<Item = (&'static str, f64)> + use<> {
        Stage::ALL.map(Stage::name).into_iter().zip(self.to_array())
    }

    /// Returns the name and time of the longest stage.
    pub fn longest(&self) -> (&'static str, f64) {
        self.by_name().max_by(|left, right| left.1.total_cmp(&right.1)).expect("there are stages")
    }

    pub(super) fn of(times: &StageTimes) -> Self {
        Self::from_array(Stage::ALL.map(|stage| millis(times.get(stage))))
    }

    fn to_array(&self) -> [f64; Stage::ALL.len()] {
        [self.queue, self.forward, self.commit, self.apply, self.confirm, self.query, self.response]
    }

    fn from_array(
        [queue, forward, commit, apply, confirm, query, response]: [f64; Stage::ALL.len()],
    ) -> Self {
        Self { queue, forward, commit, apply, confirm, query, response }
    }
}

impl RequestSummary {
    /// The summary of a sampled `request`, which has the figures in `sample`.
    pub(super) fn of(request: &Finished<'_>, sample: &HotSpot) -> Self {
        let weight = sample.requests_per_s();
        let mut summary =
            Self { per_s: weight, bytes_per_s: sample.bytes_per_s, load: sample.load, ..Self::default() };
        if request.has_failed() {
            summary.failed_per_s = weight;
        }
        if let Some(latency) = request.latency() {
            summary.histogram.add(latency, weight);
            summary.stages = StageMillis::of(&request.times);
        }
        summary
    }

    /// Adds `other`, with its rates multiplied by `factor`. This leaves the percentiles out of date.
    pub(super) fn add_scaled(&mut self, other: &Self, factor: f64) {
        let own_weight = self.histogram.weight();
        let other_weight = other.histogram.weight() * factor;
        let mut stages = self.stages.to_array();
        for (mean, other_mean) in stages.iter_mut().zip(other.stages.to_array()) {
            *mean = weighted_mean(*mean, own_weight, other_mean, other_weight);
        }
        self.stages = StageMillis::from_array(stages);
        self.per_s += other.per_s * factor;
        self.failed_per_s += other.failed_per_s * factor;
        self.bytes_per_s += other.bytes_per_s * factor;
        self.load += other.load * factor;
        self.histogram.add_scaled(&other.histogram, factor);
    }

    pub(super) fn without_histogram(&self) -> Self {
        Self { histogram: Histogram::default(), ..self.clone() }
    }

    fn update_percentiles(&mut self) {
        self.p50_ms = self.histogram.quantile_ms(0.5);
        self.p99_ms = self.histogram.quantile_ms(0.99);
        self.max_ms = self.histogram.quantile_ms(1.0);
    }
}

impl HotSpot {
    pub(super) fn requests_per_s(&self) -> f64 {
        self.reads_per_s + self.writes_per_s
    }

    /// Adds `other`, with its rates multiplied by `factor`.
    pub(super) fn add_scaled(&mut self, other: &Self, factor: f64) {
        if self.load == 0.0 {
            self.group = other.group;
        } else if self.group != other.group {
            self.group = None;
        }
        self.mean_ms = weighted_mean(
            self.mean_ms,
            self.requests_per_s(),
            other.mean_ms,
            other.requests_per_s() * factor,
        );
        self.reads_per_s += other.reads_per_s * factor;
        self.writes_per_s += other.writes_per_s * factor;
        self.bytes_per_s += other.bytes_per_s * factor;
        self.load += other.load * factor;
    }
}

/// Adds up the `spots` of each name, multiplies their rates by `factor`, and returns the `count` with the most load.
pub(super) fn busiest(spots: Vec<HotSpot>, factor: f64, count: usize) -> Vec<HotSpot> {
    let mut by_name: BTreeMap<String, HotSpot> = BTreeMap::new();
    for spot in spots {
        by_name.entry(spot.name.clone()).or_default().add_scaled(&spot, factor);
    }
    let mut merged: Vec<_> = by_name.into_iter().map(|(name, spot)| HotSpot { name, ..spot }).collect();
    merged.sort_by(|left, right| right.load.total_cmp(&left.load));
    merged.truncate(count);
    merged
}

/// Drops each prefix that says little more than a longer one.
fn most_specific(prefixes: &[HotSpot]) -> Vec<HotSpot> {
    let mut kept = Vec::new();
    for prefix in prefixes {
        let mut longer =
            prefixes.iter().filter(|other| other.name != prefix.name && other.name.starts_with(&prefix.name));
        if !longer.any(|other| other.load >= DOMINANT_SHARE * prefix.load) {
            kept.push(prefix.clone());
        }
    }
    kept
}

impl PastLatency {
    /// The rates in `reads` and `writes` are the totals of a period.
    pub(super) fn of_period(reads: &RequestSummary, writes: &RequestSummary) -> Self {
        let seconds = PERIOD_SECONDS as f64;
        Self {
            age_s: 0,
            reads_per_s: reads.per_s / seconds,
            writes_per_s: writes.per_s / seconds,
            failed_per_s: (reads.failed_per_s + writes.failed_per_s) / seconds,
            read_p50_ms: reads.histogram.quantile_ms(0.5),
            read_p99_ms: reads.histogram.quantile_ms(0.99),
            write_p50_ms: writes.histogram.quantile_ms(0.5),
            write_p99_ms: writes.histogram.quantile_ms(0.99),
        }
    }

    fn add(&mut self, other: &Self) {
        self.age_s = other.age_s;
        self.reads_per_s += other.reads_per_s;
        self.writes_per_s += other.writes_per_s;
        self.failed_per_s += other.failed_per_s;
        self.read_p50_ms = higher(self.read_p50_ms, other.read_p50_ms);
        self.read_p99_ms = higher(self.read_p99_ms, other.read_p99_ms);
        self.write_p50_ms = higher(self.write_p50_ms, other.write_p50_ms);
        self.write_p99_ms = higher(self.write_p99_ms, other.write_p99_ms);
    }
}

impl Activity {
    /// Combines the activities of single nodes. `shows_keys` says whether the result may have keys and callers.
    pub(crate) fn of_cluster(parts: Vec<Self>, missing_nodes: Vec<u64>, shows_keys: bool) -> Self {
        let mut all = Self { missing_nodes, shows_keys, ..Self::default() };
        let mut history: BTreeMap<u64, PastLatency> = BTreeMap::new();
        for part in parts {
            all.reads.add_scaled(&part.reads, 1.0);
            all.writes.add_scaled(&part.writes, 1.0);
            all.nodes.extend(part.nodes);
            all.operations.extend(part.operations);
            all.callers.extend(part.callers);
            all.keys.extend(part.keys);
            all.prefixes.extend(part.prefixes);
            all.groups.extend(part.groups);
            all.slow.extend(part.slow);
            all.admin.extend(part.admin);
            for past in &part.history {
                history.entry(past.age_s).or_default().add(past);
            }
        }

        all.history = history.into_values().rev().collect();
        all.nodes.sort_by_key(|node| node.id);
        all.slow.sort_by_key(|request| request.age_ms);
        all.slow.truncate(LISTED);
        all.admin.sort_by_key(|request| request.age_ms);
        all.admin.truncate(LISTED);
        all.prefixes = most_specific(&busiest(all.prefixes, 1.0, 4 * LISTED));
        for spots in all.hot_spots() {
            *spots = busiest(std::mem::take(spots), 1.0, LISTED);
        }
        all.complete_rates();
        if !shows_keys {
            all.hide_keys();
        }
        all.findings = findings(&all);
        all
    }

    /// Removes everything that only an operator may see. The findings must not have been drawn yet.
    pub(crate) fn hide_keys(&mut self) {
        assert!(self.findings.is_empty(), "findings may name keys and callers");
        self.shows_keys = false;
        self.callers.clear();
        self.keys.clear();
        self.prefixes.clear();
        for request in &mut self.slow {
            request.key = None;
            request.caller = None;
        }
        for request in &mut self.admin {
            request.summary = None;
            request.caller = None;
        }
    }

    /// Derives the percentiles and shares.
    pub(super) fn complete_rates(&mut self) {
        self.reads.update_percentiles();
        self.writes.update_percentiles();
        let load = self.reads.load + self.writes.load;
        for spot in self.hot_spots().into_iter().flatten() {
            spot.share = (spot.load / load).min(1.0);
        }
    }

    fn hot_spots(&mut self) -> [&mut Vec<HotSpot>; 5] {
        [&mut self.operations, &mut self.callers, &mut self.keys, &mut self.prefixes, &mut self.groups]
    }
}
