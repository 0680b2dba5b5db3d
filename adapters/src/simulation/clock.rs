//! The clock of a simulated node. It has its own offset and speed, and stops while the machine is suspended.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft_engine::Timestamp;

use crate::runtime::Clock;

/// The clock of a node.
#[derive(Clone)]
pub struct NodeClock {
    /// Called when a sleep ends.
    rings: Arc<dyn Fn() + Send + Sync>,
    origin: tokio::time::Instant,
    offset_nanos: u64,
    /// How many nanoseconds this clock counts in a million true nanoseconds.
    rate: u64,
    /// For how many true nanoseconds the clock was stopped.
    stood_still: Arc<AtomicU64>,
}

/// The true virtual time.
#[allow(clippy::disallowed_methods)] // This is a clock.
pub fn virtual_now() -> tokio::time::Instant {
    tokio::time::Instant::now()
}

/// Sleeps in true virtual time, not in that of a node.
#[allow(clippy::disallowed_methods)] // The simulator's own time.
pub async fn sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Sleeps until this virtual time.
pub async fn sleep_until(instant: tokio::time::Instant) {
    tokio::time::sleep_until(instant).await;
}

impl NodeClock {
    /// A clock that shows `offset_nanos` now, and counts `rate` nanoseconds in a million true ones. It calls
    /// `rings` whenever a sleep ends.
    pub fn new(offset_nanos: u64, rate: u64, rings: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            rings: Arc::new(rings),
            origin: virtual_now(),
            offset_nanos,
            rate,
            stood_still: Arc::default(),
        }
    }

    /// Notes that the clock was stopped for `duration`, because its machine was suspended.
    pub fn stand_still(&self, duration: Duration) {
        self.stood_still.fetch_add(duration.as_nanos() as u64, Ordering::Relaxed);
    }

    /// The virtual time at which this clock will show `deadline`, if it is not stopped before.
    fn truth(&self, deadline: Timestamp) -> tokio::time::Instant {
        let counted = deadline.as_nanos().saturating_sub(self.offset_nanos);
        // Round up: a sleep must not end before the clock of the node has reached the deadline.
        let truth = (u128::from(counted) * 1_000_000).div_ceil(u128::from(self.rate)) as u64;
        self.origin + Duration::from_nanos(truth + self.stood_still.load(Ordering::Relaxed))
    }
}

impl Clock for NodeClock {
    fn now(&self) -> Timestamp {
        let passed = (virtual_now() - self.origin).as_nanos() as u64;
        let truth = passed.saturating_sub(self.stood_still.load(Ordering::Relaxed));
        Timestamp::from_nanos(
            self.offset_nanos + (u128::from(truth) * u128::from(self.rate) / 1_000_000) as u64,
        )
    }

    fn sleep_until(&self, deadline: Timestamp) -> BoxFuture<'static, ()> {
        let clock = self.clone();
        Box::pin(async move {
            if clock.now() >= deadline {
                return;
            }
            loop {
                sleep_until(clock.truth(deadline)).await;
                // The clock may have been stopped meanwhile.
                if clock.now() >= deadline {
                    break;
                }
            }
            (clock.rings)();
        })
    }
}
