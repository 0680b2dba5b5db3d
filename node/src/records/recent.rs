//! A sample of the last 10 to 20 seconds of requests, the latencies of the last ten minutes, and the recent log syncs.
//!
//! Time is divided into periods. There is no task: the first request or reader in a period closes the one before.

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft_core::TimeCounts;
use openraft_engine::Timestamp;
use parking_lot::{Mutex, MutexGuard};

use super::activity::{Activity, HotSpot, NodeActivity, PastLatency, RequestSummary, busiest, millis};
use super::hot_spots::HotSpots;
use super::key_text::prefixes_of;
use super::recorder::{Finished, Kind, Recorder};
use super::stages::Stage;

pub(super) const PERIOD_SECONDS: u64 = 10;
const KEPT_PERIODS: u64 = 60;
/// This many requests of a period are all sampled. After that, the share falls by half whenever their number doubles.
const UNSAMPLED_REQUESTS: u64 = 512;
const MAX_STRIDE: u64 = 64;
/// Requests with this much load are sampled apart from the many ordinary ones, as are those that are slow or fail.
const HEAVY_LOAD: f64 = 16.0;
/// Transferring this much adds as much load as a request, and so does reading the state for this long.
const BYTES_PER_LOAD: f64 = 4_096.0;
const QUERY_TIME_PER_LOAD: Duration = Duration::from_millis(1);
/// How many of each kind of hot spot a node reports.
const REPORTED_SPOTS: usize = 40;
const SYNCS_WINDOW: Duration = Duration::from_secs(15);

pub(super) struct Recent {
    started: Timestamp,
    /// The number of the current period, and how many requests it has had. A request that is not sampled needs no lock.
    period: AtomicU64,
    ordinary_count: AtomicU64,
    remarkable_count: AtomicU64,
    periods: Mutex<Periods>,
    /// The oldest comes first.
    syncs: Mutex<VecDeque<SyncTotals>>,
}

#[derive(Default)]
struct Periods {
    current: Period,
    previous: Period,
    /// The closed periods that had requests, with their numbers.
    past: VecDeque<(u64, PastLatency)>,
}

/// The rates in its fields are totals.
#[derive(Default)]
struct Period {
    reads: RequestSummary,
    writes: RequestSummary,
    operations: HotSpots,
    callers: HotSpots,
    keys: HotSpots,
    prefixes: HotSpots,
    groups: HotSpots,
}

/// The log syncs from the node's start until `time`.
#[derive(Clone, Copy)]
struct SyncTotals {
    time: Timestamp,
    count: u64,
    duration: Duration,
}

impl SyncTotals {
    fn of(time: Timestamp, syncs: &TimeCounts) -> Self {
        Self { time, count: syncs.counts.iter().map(|(_, count)| count).sum(), duration: syncs.sum }
    }
}

impl Recent {
    pub(super) fn new(started: Timestamp) -> Self {
        let no_syncs = SyncTotals { time: started, count: 0, duration: Duration::ZERO };
        Self {
            started,
            period: AtomicU64::new(0),
            ordinary_count: AtomicU64::new(0),
            remarkable_count: AtomicU64::new(0),
            periods: Mutex::default(),
            syncs: Mutex::new([no_syncs].into()),
        }
    }

    pub(super) fn record(&self, now: Timestamp, kind: Kind, request: &Finished<'_>, is_slow: bool) {
        if self.period_at(now) > self.period.load(Ordering::Relaxed) {
            drop(self.periods_at(now));
        }
        let load = load_of(request);
        let is_remarkable = is_slow || request.has_failed() || load >= HEAVY_LOAD;
        let count = if is_remarkable { &self.remarkable_count } else { &self.ordinary_count };
        let weight = weight_of(count.fetch_add(1, Ordering::Relaxed));
        if weight > 0 {
            self.add_sample(now, kind, request, weight as f64);
        }
    }

    fn add_sample(&self, now: Timestamp, kind: Kind, request: &Finished<'_>, weight: f64) {
        let facts = &request.facts;
        let sample = HotSpot {
            name: String::new(),
            group: facts.group,
            reads_per_s: if kind == Kind::Read { weight } else { 0.0 },
            writes_per_s: if kind == Kind::Write { weight } else { 0.0 },
            bytes_per_s: weight * (facts.request_bytes + facts.response_bytes) as f64,
            mean_ms: request.latency().map_or(0.0, millis),
            load: weight * load_of(request),
            share: 0.0,
        };
        let summary = RequestSummary::of(request, &sample);
        let caller = request.origin.describe_client(facts.user.as_deref());
        let key = request.key();
        let prefixes = request.first_keys().map(prefixes_of).unwrap_or_default();

        let period = &mut self.periods_at(now).current;
        match kind {
            Kind::Read => period.reads.add_scaled(&summary, 1.0),
            Kind::Write => period.writes.add_scaled(&summary, 1.0),
        }
        period.operations.add(request.name(), &sample);
        period.callers.add(&caller, &sample);
        if let Some(key) = key {
            period.keys.add(&key, &sample);
        }
        for prefix in prefixes {
            period.prefixes.add(&prefix, &sample);
        }
        if let Some(group) = facts.group {
            period.groups.add(&group.to_string(), &sample);
        }
    }

    fn period_at(&self, now: Timestamp) -> u64 {
        now.since(self.started).as_secs() / PERIOD_SECONDS
    }

    /// Closes the periods that have ended by `now`.
    fn periods_at(&self, now: Timestamp) -> MutexGuard<'_, Periods> {
        let mut periods = self.periods.lock();
        let number = self.period_at(now);
        let closed_number = self.period.fetch_max(number, Ordering::Relaxed);
        if closed_number >= number {
            return periods;
        }
        self.ordinary_count.store(0, Ordering::Relaxed);
        self.remarkable_count.store(0, Ordering::Relaxed);
        let closed = mem::take(&mut periods.current);
        if closed.reads.per_s + closed.writes.per_s > 0.0 {
            periods.past.push_back((closed_number, PastLatency::of_period(&closed.reads, &closed.writes)));
        }
        while periods.past.pop_front_if(|(past, _)| *past + KEPT_PERIODS < number).is_some() {}
        periods.previous = if closed_number + 1 == number { closed } else { Period::default() };
        periods
    }

    /// Everything but the nodes and the two lists of requests.
    fn activity(&self, now: Timestamp) -> Activity {
        let periods = self.periods_at(now);
        let uptime = now.since(self.started);
        let first_second = self.period_at(now).saturating_sub(1) * PERIOD_SECONDS;
        let per_second = 1.0 / (uptime.as_secs_f64() - first_second as f64).max(1.0);

        let both = [&periods.previous, &periods.current];
        let mut activity = Activity::default();
        for period in both {
            activity.reads.add_scaled(&period.reads, per_second);
            activity.writes.add_scaled(&period.writes, per_second);
        }
        let spots = |table: fn(&Period) -> &HotSpots| {
            busiest(
                both.into_iter().flat_map(|period| table(period).list()).collect(),
                per_second,
                REPORTED_SPOTS,
            )
        };
        activity.operations = spots(|period| &period.operations);
        activity.callers = spots(|period| &period.callers);
        activity.keys = spots(|period| &period.keys);
        activity.prefixes = spots(|period| &period.prefixes);
        activity.groups = spots(|period| &period.groups);
        for (number, past) in &periods.past {
            let age_s = self.period_at(now).saturating_sub(number + 1) * PERIOD_SECONDS;
            activity.history.push(PastLatency { age_s, ..past.clone() });
        }
        activity.complete_rates();
        activity
    }
}

impl Recorder {
    /// Call this every few seconds with all of the node's log syncs so far. Otherwise, their mean covers a longer time.
    pub(crate) fn sample_syncs(&self, syncs: &TimeCounts) {
        let now = self.env.now();
        let mut samples = self.recent.syncs.lock();
        samples.push_back(SyncTotals::of(now, syncs));
        while samples.pop_front_if(|sample| now.since(sample.time) > SYNCS_WINDOW).is_some() {}
    }

    /// This node's share of the cluster's activity. `syncs` are all of its log syncs so far.
    pub(crate) fn activity(&self, syncs: Option<&TimeCounts>) -> Activity {
        let now = self.env.now();
        let mut activity = self.recent.activity(now);
        let mut node = NodeActivity {
            id: self.node,
            reads: activity.reads.without_histogram(),
            writes: activity.writes.without_histogram(),
            ..NodeActivity::default()
        };
        if let Some(syncs) = syncs {
            let oldest = *self.recent.syncs.lock().front().expect("the newest sample is never dropped");
            let newest = SyncTotals::of(now, syncs);
            let count = newest.count.saturating_sub(oldest.count);
            node.syncs_per_s = count as f64 / now.since(oldest.time).as_secs_f64().max(1.0);
            if count > 0 {
                node.sync_ms =
                    Some(millis(newest.duration.saturating_sub(oldest.duration).div_f64(count as f64)));
            }
        }
        activity.nodes.push(node);
        activity.slow = self.slow.latest(now);
        activity.admin = self.audit.latest_admin_requests(now);
        activity.shows_keys = true;
        activity
    }
}

/// How much a request costs, roughly, in units of one small request.
fn load_of(request: &Finished<'_>) -> f64 {
    let bytes = request.facts.request_bytes + request.facts.response_bytes;
    1.0 + bytes as f64 / BYTES_PER_LOAD
        + request.times.get(Stage::Query).div_duration_f64(QUERY_TIME_PER_LOAD)
}

/// For how many requests the one with this `number` in its period stands, or 0 if it is not sampled.
fn weight_of(number: u64) -> u64 {
    /// Multiplying by the golden ratio spreads the choice evenly, and keeps it from following a pattern in the requests.
    const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
    let stride = (number / UNSAMPLED_REQUESTS + 1).next_power_of_two().min(MAX_STRIDE);
    let is_sampled = number.wrapping_mul(GOLDEN_RATIO) <= u64::MAX / stride;
    if is_sampled { stride } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_sample_estimates_each_of_several_alternating_clients() {
        const REQUESTS: u64 = 240_000;
        for clients in [1, 2, 3, 8] {
            let weights: Vec<u64> =
                (0..REQUESTS).step_by(clients).map(weight_of).filter(|weight| *weight > 0).collect();
            let ratio = weights.iter().sum::<u64>() as f64 * clients as f64 / REQUESTS as f64;
            assert!((0.97..1.03).contains(&ratio), "{clients} clients: {ratio}");
            assert!(weights.len() * clients < 6_000, "{} samples", weights.len() * clients);
        }
    }
}
