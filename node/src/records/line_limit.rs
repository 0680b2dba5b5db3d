//! Limits how many lines a log gets per second, and reports how many it has missed.

use std::collections::BTreeMap;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::Env;
use openraft_engine::Timestamp;
use parking_lot::Mutex;

const INTERVAL: Duration = Duration::from_secs(1);

/// How many lines each interval allows.
#[derive(Clone, Copy)]
pub(super) struct Allowance {
    pub(super) in_total: u32,
    /// This is lower, so that one client cannot hide the lines of all others.
    pub(super) per_client: u32,
}

pub(super) struct LineLimit {
    node: u64,
    env: Env,
    allowance: Allowance,
    /// Logs the node's id and a number of dropped lines.
    report: fn(u64, u64),
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    interval_end: Timestamp,
    total: u32,
    /// Only clients that were allowed a line are listed, which bounds its size.
    by_client: BTreeMap<Option<IpAddr>, u32>,
    unreported_count: u64,
    dropped_count: u64,
}

/// Makes a report when it is dropped, so also if the runtime shuts down first.
struct PendingReport {
    node: u64,
    report: fn(u64, u64),
    state: Arc<Mutex<State>>,
}

impl Drop for PendingReport {
    fn drop(&mut self) {
        let count = mem::take(&mut self.state.lock().unreported_count);
        (self.report)(self.node, count);
    }
}

impl LineLimit {
    pub(super) fn new(node: u64, env: &Env, allowance: Allowance, report: fn(u64, u64)) -> Self {
        Self { node, env: env.clone(), allowance, report, state: Arc::default() }
    }

    /// Whether a line about `client` may be logged now. If not, it is counted in a report that follows within a second.
    pub(super) fn admit(&self, client: Option<IpAddr>) -> bool {
        let now = self.env.now();
        let mut state = self.state.lock();
        if now >= state.interval_end {
            state.interval_end = now + INTERVAL;
            state.total = 0;
            state.by_client.clear();
        }
        let of_client = state.by_client.get(&client).copied().unwrap_or(0);
        if state.total < self.allowance.in_total && of_client < self.allowance.per_client {
            state.total += 1;
            state.by_client.insert(client, of_client + 1);
            return true;
        }

        state.dropped_count += 1;
        state.unreported_count += 1;
        let is_first_unreported = state.unreported_count == 1;
        drop(state);
        if is_first_unreported {
            self.schedule_report();
        }
        false
    }

    pub(super) fn dropped_count(&self) -> u64 {
        self.state.lock().dropped_count
    }

    fn schedule_report(&self) {
        let pending = PendingReport { node: self.node, report: self.report, state: self.state.clone() };
        // A request can be dropped on any thread, such as the one that shuts the runtime down.
        if tokio::runtime::Handle::try_current().is_err() {
            return drop(pending);
        }
        let env = self.env.clone();
        self.env.spawn("dropped-lines", async move {
            env.sleep(INTERVAL).await;
            drop(pending);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_client_cannot_use_up_the_allowance_and_every_dropped_line_is_reported() {
        static REPORTED: AtomicU64 = AtomicU64::new(0);
        let allowance = Allowance { in_total: 5, per_client: 2 };
        let limit = LineLimit::new(1, &Env::tokio(), allowance, |_, count| {
            _ = REPORTED.fetch_add(count, Ordering::Relaxed)
        });
        for round in 1..=2 {
            let admitted = |client| (0..10).filter(|_| limit.admit(Some([127, 0, 0, client].into()))).count();
            assert_eq!([1, 2, 3, 4].map(admitted), [2, 2, 1, 0]);
            tokio::time::sleep(2 * INTERVAL).await;
            assert_eq!(REPORTED.load(Ordering::Relaxed), round * 35);
        }
        assert_eq!(limit.dropped_count(), 70);
    }
}
