//! `Signals`: values that are passed to a follower's task without waking it. The task reads them in its next
//! turn.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// They share one allocation, because the task reads them in every turn.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    /// The promise that heartbeats ask for, in nanoseconds.
    promise: AtomicU64,
    /// The shortest timeout for replies, in nanoseconds.
    min_timeout: AtomicU64,
    /// Whether to send a snapshot although the log has all entries that the follower needs.
    pub(crate) snapshot_wanted: AtomicBool,
    /// Whether the follower gets only heartbeats.
    pub(crate) is_withheld: AtomicBool,
    /// Whether to retry soon if the follower is unreachable.
    pub(crate) retry_wanted: AtomicBool,
    /// Whether the connection has taken, or the follower has stored, more of the snapshot since the last report.
    pub(crate) snapshot_taken: AtomicBool,
}

impl Signals {
    pub(crate) fn new(promise: Duration) -> Self {
        let signals = Self::default();
        signals.ask_promise(promise);
        signals
    }

    /// The promise that heartbeats ask for.
    #[inline]
    pub(crate) fn promise(&self) -> Duration {
        Duration::from_nanos(self.promise.load(Ordering::Relaxed))
    }

    #[inline]
    pub(crate) fn ask_promise(&self, promise: Duration) {
        store_duration(&self.promise, promise);
    }

    #[inline]
    pub(crate) fn min_timeout(&self) -> Duration {
        Duration::from_nanos(self.min_timeout.load(Ordering::Relaxed))
    }

    pub(crate) fn set_min_timeout(&self, min_timeout: Duration) {
        store_duration(&self.min_timeout, min_timeout);
    }
}

#[inline]
fn store_duration(nanos: &AtomicU64, duration: Duration) {
    nanos.store(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
}

/// Clears a flag, and returns whether it was set. It rarely is, and a load is much cheaper than a swap.
#[inline]
pub(crate) fn take_flag(flag: &AtomicBool) -> bool {
    flag.load(Ordering::Relaxed) && flag.swap(false, Ordering::Relaxed)
}
