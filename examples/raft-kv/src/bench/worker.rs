//! One benchmark client. It runs one operation at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::http::Method;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::client::{Answered, CallError, Client, Repeat};
use crate::http::Call;
use crate::state::NO_VERSION;
use crate::wire::{self, Consistency};

use super::history::{self, Clock, History, Invocation};
use super::mix::{Mix, Op};
use super::outcome::{self, Outcome};
use super::stats::Stats;

/// What all clients of a run share.
pub(super) struct Load {
    /// Follows the leader.
    pub(super) client: Client,
    /// One client for each endpoint, which asks that one first. Empty if reads go to the leader.
    pub(super) readers: Vec<Client>,
    pub(super) consistency: Consistency,
    pub(super) mix: Mix,
    pub(super) keys: Keys,
    pub(super) value_size: usize,
    /// The pause between two operations of a client.
    pub(super) pause: Duration,
    pub(super) end: Instant,
    /// Set when the run is to end early.
    pub(super) stopping: AtomicBool,
    pub(super) clock: Clock,
    pub(super) stats: Mutex<Stats>,
    pub(super) history: Option<History>,
}

/// The keys, each with the last value that a client has seen.
pub(super) struct Keys {
    prefix: String,
    count: usize,
    /// Empty if the mix has no cas.
    seen: Mutex<Vec<Option<SeenValue>>>,
}

/// A value and its version.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SeenValue {
    version: u64,
    name: Arc<str>,
}

impl Keys {
    /// `count` keys whose names begin with `prefix`. Set `versions` if the mix has cas.
    pub(super) fn new(prefix: String, count: usize, versions: bool) -> Self {
        Self { prefix, count, seen: Mutex::new(vec![None; if versions { count } else { 0 }]) }
    }

    fn name(&self, index: usize) -> String {
        format!("{}{index}", self.prefix)
    }

    fn seen(&self, index: usize) -> Option<SeenValue> {
        self.seen.lock().get(index).cloned().flatten()
    }

    /// Records that the key had this value and version at some time. Answers may arrive out of order, so an
    /// older version is ignored.
    fn record(&self, index: usize, version: u64, name: &str) {
        if let Some(slot) = self.seen.lock().get_mut(index)
            && slot.as_ref().is_none_or(|seen| seen.version < version)
        {
            *slot = Some(SeenValue { version, name: name.into() });
        }
    }

    /// Records that the key had no value.
    fn record_absent(&self, index: usize) {
        if let Some(slot) = self.seen.lock().get_mut(index) {
            *slot = None;
        }
    }
}

/// Runs one client until the end of the run. `id` and `seed` determine its random operations.
pub(super) async fn work(load: Arc<Load>, id: usize, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed.wrapping_add(id as u64));
    let mut written = 0;
    while Instant::now() < load.end && !load.stopping.load(Ordering::Relaxed) {
        let op = load.mix.draw(&mut rng);
        let index = rng.random_range(0..load.keys.count);
        let value = matches!(op, Op::Put | Op::Cas).then(|| {
            written += 1;
            format!("c{id}-{written}")
        });
        load.execute(id, op, index, value).await;
        if !load.pause.is_zero() {
            tokio::time::sleep(load.pause).await;
        }
    }
}

impl Load {
    async fn execute(&self, client: usize, op: Op, index: usize, value: Option<String>) {
        let key = self.keys.name(index);
        let expected = if op == Op::Cas { self.keys.seen(index) } else { None };
        let call = self.call_for(op, &key, value.as_deref(), expected.as_ref());
        let expect = expected.map(|seen| seen.name.as_ref().to_owned());
        let invocation = Invocation { client, op, key, value, expect, call_ns: self.clock.now_ns() };
        let result = self.send(op, client, &call).await;
        let return_ns = self.clock.now_ns();
        let outcome = outcome::judge(op, result);
        let read = self.observe(index, &invocation, &outcome);
        if let Some(history) = &self.history {
            history.add(&invocation, &outcome, return_ns, read.as_deref());
        }
        let latency = Duration::from_nanos(return_ns - invocation.call_ns);
        self.stats().add(op, outcome, latency, Instant::now());
    }

    fn call_for(&self, op: Op, key: &str, value: Option<&str>, expected: Option<&SeenValue>) -> Call {
        let body = value.map(|name| history::value_bytes(name, self.value_size)).unwrap_or_default();
        match op {
            Op::Put => Call::new(Method::PUT, wire::key_path(key)).body(body),
            Op::Cas => {
                let version = expected.map_or(NO_VERSION, |seen| seen.version);
                Call::new(Method::PUT, wire::key_path_if(key, Some(version))).body(body)
            }
            Op::Get if self.consistency == Consistency::Linearizable => {
                Call::new(Method::GET, wire::key_path(key))
            }
            Op::Get => Call::new(Method::GET, self.consistency.on(&wire::key_path(key))),
            Op::Delete => Call::new(Method::DELETE, wire::key_path(key)),
        }
    }

    /// Retries a write only if it certainly had no effect, because each may take effect at most once.
    async fn send(&self, op: Op, client: usize, call: &Call) -> Result<Answered, CallError> {
        match op {
            Op::Get if self.readers.is_empty() => self.client.call(call, Repeat::Freely).await,
            Op::Get => self.readers[client % self.readers.len()].call_anyone(call).await,
            _ => self.client.call(call, Repeat::OnlyIfNotDone).await,
        }
    }

    /// Records what the outcome reveals about the key, and returns the name of the value that was read.
    fn observe(&self, index: usize, invocation: &Invocation, outcome: &Outcome) -> Option<String> {
        match outcome {
            Outcome::Written { version } => {
                match (&invocation.value, version) {
                    (Some(name), Some(version)) => self.keys.record(index, *version, name),
                    (Some(_), None) => {}
                    (None, _) => self.keys.record_absent(index),
                }
                None
            }
            Outcome::Found { value, version } => {
                let name = history::value_name(value, self.value_size);
                if let Some(version) = version {
                    self.keys.record(index, *version, &name);
                }
                Some(name)
            }
            Outcome::Absent => {
                self.keys.record_absent(index);
                None
            }
            Outcome::OtherVersion { current } => {
                let seen = self.keys.seen(index)?;
                (Some(seen.version) == *current).then(|| seen.name.as_ref().to_owned())
            }
            Outcome::Failed { .. } | Outcome::Unknown { .. } => None,
        }
    }

    /// The counters.
    pub(super) fn stats(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_seen_of_a_key_never_goes_back_to_an_older_version() {
        let keys = Keys::new("k".to_owned(), 2, true);
        assert_eq!(keys.seen(0), None);
        keys.record(0, 5, "five");
        keys.record(0, 4, "four");
        assert_eq!(keys.seen(0), Some(SeenValue { version: 5, name: "five".into() }));
        assert_eq!(keys.seen(1), None);
        keys.record_absent(0);
        assert_eq!(keys.seen(0), None);
    }

    #[test]
    fn without_cas_nothing_is_kept_of_the_keys() {
        let keys = Keys::new("k".to_owned(), 2, false);
        keys.record(0, 5, "five");
        assert_eq!((keys.seen(0), keys.name(1).as_str()), (None, "k1"));
    }
}
