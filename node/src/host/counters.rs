//! The node's own counters: the writes that it handled as leader, its reads and backups, and leader changes.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft_adapters::Env;
use openraft_adapters::SessionError;
use openraft_engine::Timestamp;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::history::{History, Totals};
use crate::base::message::Outcome;
use crate::erased::raft::AnyRaft;

// The latency histograms range from 0.1 ms to 13 s.
const FIRST_BUCKET_SECONDS: f64 = 0.0001;
const FACTOR: f64 = 2.0;
const BUCKETS: u16 = 18;

pub(crate) type Label = [(&'static str, String); 1];

pub(crate) fn label(name: &'static str, value: impl ToString) -> Label {
    [(name, value.to_string())]
}

/// The node's own counters.
pub(crate) struct Counters {
    pub(crate) by_outcome: Family<Label, Counter>,
    done: Counter,
    not_proposed: Counter,
    overloaded: Counter,
    unknown: Counter,
    pub(crate) duration: Histogram,
    /// The sum of all values in `duration`, in microseconds.
    duration_us: AtomicU64,
    pub(crate) leader_changes: Counter,
    /// How long each read took to confirm.
    pub(crate) read_duration: Histogram,
    /// Reads that could not be confirmed.
    pub(crate) failed_reads: Counter,
    /// The Unix start time of the last backup that this node sent in full, or 0.
    pub(crate) last_backup_s: AtomicU64,
    /// The Unix start time of the last backup that was reported to this node as stored, or 0.
    pub(crate) last_stored_backup_s: AtomicU64,
    pub(crate) history: History,
}

impl Counters {
    pub(crate) fn new(now: Timestamp) -> Arc<Self> {
        let by_outcome = Family::<Label, Counter>::default();
        let done = by_outcome.get_or_create_owned(&label("outcome", "done"));
        let not_proposed = by_outcome.get_or_create_owned(&label("outcome", "not_proposed"));
        let overloaded = by_outcome.get_or_create_owned(&label("outcome", "overloaded"));
        let unknown = by_outcome.get_or_create_owned(&label("outcome", "unknown"));
        let duration = Histogram::new(exponential_buckets(FIRST_BUCKET_SECONDS, FACTOR, BUCKETS));
        let leader_changes = Counter::default();
        let duration_us = AtomicU64::new(0);
        Arc::new(Self {
            by_outcome,
            done,
            not_proposed,
            overloaded,
            unknown,
            duration,
            duration_us,
            leader_changes,
            read_duration: Histogram::new(exponential_buckets(FIRST_BUCKET_SECONDS, FACTOR, BUCKETS)),
            failed_reads: Counter::default(),
            last_backup_s: AtomicU64::new(0),
            last_stored_backup_s: AtomicU64::new(0),
            history: History::new(now),
        })
    }

    /// Counts a write that this node handled as leader.
    pub(crate) fn record_write(&self, outcome: &Outcome, started: Timestamp, now: Timestamp) {
        self.history.mark(now, || self.totals());
        let elapsed = now.since(started);
        let counter = match outcome {
            Outcome::Done(_) => {
                self.duration.observe(elapsed.as_secs_f64());
                self.duration_us.fetch_add(elapsed.as_micros() as u64, Ordering::Relaxed);
                &self.done
            }
            Outcome::NotTaken(_) | Outcome::Refused(_) | Outcome::NoSessions(_) => &self.not_proposed,
            Outcome::NotInSession(SessionError::Moved | SessionError::OtherSlot | SessionError::Skipped) => {
                &self.not_proposed
            }
            Outcome::Overloaded(_) => &self.overloaded,
            Outcome::Unknown(_) | Outcome::NotInSession(_) => &self.unknown,
        };
        counter.inc();
    }

    pub(crate) fn totals(&self) -> Totals {
        [
            self.writes(),
            self.write_time_us(),
            self.not_proposed.get() + self.overloaded.get() + self.unknown.get(),
        ]
    }

    /// Counts a linearizable or lease read. `confirmed_after` is `None` if it failed.
    pub(crate) fn record_read(&self, confirmed_after: Option<Duration>) {
        match confirmed_after {
            Some(elapsed) => self.read_duration.observe(elapsed.as_secs_f64()),
            None => _ = self.failed_reads.inc(),
        }
    }

    /// How many writes this node has completed as leader.
    pub(crate) fn writes(&self) -> u64 {
        self.done.get()
    }

    /// The total duration of those writes, in microseconds.
    pub(crate) fn write_time_us(&self) -> u64 {
        self.duration_us.load(Ordering::Relaxed)
    }

    /// Counts the leaders that this node learns of, until the returned guard is dropped.
    pub(crate) fn watch_leaders(self: &Arc<Self>, raft: &dyn AnyRaft, env: Env) -> Box<dyn Send> {
        let counters = self.clone();
        raft.on_leader_change(Box::new(move |leader| {
            if leader.is_some() {
                counters.leader_changes.inc();
            }
            counters.history.record_leader(env.now(), leader);
        }))
    }
}

impl fmt::Debug for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Counters({} writes)", self.done.get())
    }
}
