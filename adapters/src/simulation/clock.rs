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
    on_wake: Arc<dyn Fn() + Send + Sync>,
    origin: tokio::time::Instant,
    offset_nanos: u64,
    /// How many nanoseconds this clock counts in a million true nanoseconds.
    rate: u64,
    /// For how many true nanoseconds the clock was stopped.
    suspended_nanos: Arc<AtomicU64>,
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
    /// `on_wake` whenever a sleep ends.
    pub fn new(offset_nanos: u64, rate: u64, on_wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            on_wake: Arc::new(on_wake),
            origin: virtual_now(),
            offset_nanos,
            rate,
            suspended_nanos: Arc::default(),
        }
    }

    /// Records that the clock was stopped for `duration`, because its machine was suspended.
    pub fn stand_still(&self, duration: Duration) {
        self.suspended_nanos.fetch_add(duration.as_nanos() as u64, Ordering::Relaxed);
    }

    /// The virtual time at which this clock will show `deadline`, if it is not stopped before.
    fn virtual_time_at(&self, deadline: Timestamp) -> tokio::time::Instant {
        let counted = deadline.as_nanos().saturating_sub(self.offset_nanos);
        // Round up: a sleep must not end before the clock of the node has reached the deadline.
        let true_nanos = (u128::from(counted) * 1_000_000).div_ceil(u128::from(self.rate)) as u64;
        self.origin + Duration::from_nanos(true_nanos + self.suspended_nanos.load(Ordering::Relaxed))
    }
}

impl Clock for NodeClock {
    fn now(&self) -> Timestamp {
        let passed = (virtual_now() - self.origin).as_nanos() as u64;
        let true_nanos = passed.saturating_sub(self.suspended_nanos.load(Ordering::Relaxed));
        Timestamp::from_nanos(
            self.offset_nanos + (u128::from(true_nanos) * u128::from(self.rate) / 1_000_000) as u64,
        )
    }

    fn sleep_until(&self, deadline: Timestamp) -> BoxFuture<'static, ()> {
        let clock = self.clone();
        Box::pin(async move {
            if clock.now() >= deadline {
                return;
            }
            loop {
                sleep_until(clock.virtual_time_at(deadline)).await;
                // The clock may have been stopped meanwhile.
                if clock.now() >= deadline {
                    break;
                }
            }
            (clock.on_wake)();
        })
    }
}
