//! What a node counts itself: its writes as the leader, its reads and backups, and the changes of the leader.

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

/// The time from a proposal to its answer: in seconds, from 0.1 ms to 13 s.
const FIRST_BUCKET_SECONDS: f64 = 0.0001;
const FACTOR: f64 = 2.0;
const BUCKETS: u16 = 18;

pub(crate) type Label = [(&'static str, String); 1];

pub(crate) fn label(name: &'static str, value: impl ToString) -> Label {
    [(name, value.to_string())]
}

/// What a node counts itself.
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
    /// The time that it took to confirm each read, and the reads that were not confirmed.
    pub(crate) read_duration: Histogram,
    pub(crate) failed_reads: Counter,
    /// When the last backup began that this node has sent to its end, since 1970. 0 if there was none.
    pub(crate) last_backup_s: AtomicU64,
    /// The same for the last one of which this node was told that it is stored.
    pub(crate) last_stored_backup_s: AtomicU64,
    pub(crate) history: History,
}

impl Counters {
    pub(crate) fn new(now: Timestamp) -> Arc<Self> {
        let by_outcome = Family::<Label, Counter>::default();
        let of = |outcome: &str| by_outcome.get_or_create_owned(&label("outcome", outcome));
        let (done, not_proposed) = (of("done"), of("not_proposed"));
        let (overloaded, unknown) = (of("overloaded"), of("unknown"));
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

    /// Counts a write that this node has taken as the leader.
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
            Outcome::NotInSession(SessionError::Moved | SessionError::OtherSlot) => &self.not_proposed,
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

    /// Counts a read that is not stale, with the time until it was confirmed.
    pub(crate) fn record_read(&self, confirmed_after: Option<Duration>) {
        match confirmed_after {
            Some(elapsed) => self.read_duration.observe(elapsed.as_secs_f64()),
            None => _ = self.failed_reads.inc(),
        }
    }

    /// How many writes this node has carried out as the leader.
    pub(crate) fn writes(&self) -> u64 {
        self.done.get()
    }

    /// How long they took together, in microseconds.
    pub(crate) fn write_time_us(&self) -> u64 {
        self.duration_us.load(Ordering::Relaxed)
    }

    /// Counts the leaders that this node learns of, until the returned guard is dropped.
    pub(crate) fn watch_leaders(self: &Arc<Self>, raft: &dyn AnyRaft, env: Env) -> Box<dyn Send> {
        let counters = self.clone();
        raft.on_leader_change(Box::new(move |leader| {
            counters.leader_changes.inc_by(u64::from(leader.is_some()));
            counters.history.record_leader(env.now(), leader);
        }))
    }
}

impl fmt::Debug for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Counters({} writes)", self.done.get())
    }
}
