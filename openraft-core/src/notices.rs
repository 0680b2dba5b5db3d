//! `Notices`: limits how often the groups of a node send messages only to tell their followers of a commit.
//!
//! If writes are spread over many groups, each write is a batch of its own, and its notice costs nearly as much as its append.
//! Beyond the limit, followers learn of a commit with the next append or regular heartbeat. Only stale reads can see this.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use openraft_engine::Timestamp;

/// The average time between two notices of a node that is at its limit.
const INTERVAL_NS: u64 = 1_000_000;
/// How many may be sent at once after a pause.
const BURST: u64 = 64;

/// The time at which the last notice would have left if all had kept the interval.
#[derive(Default)]
pub(crate) struct Notices(AtomicU64);

impl Notices {
    /// Whether the node is below its limit.
    pub(crate) fn allow(&self, now: Timestamp) -> bool {
        self.0.load(Relaxed) < now.as_nanos() + BURST * INTERVAL_NS
    }

    /// Counts a notice that is sent. Many groups may have been allowed one at the same time: this blocks others only briefly.
    pub(crate) fn count(&self, now: Timestamp) {
        let (now, longest) = (now.as_nanos(), 2 * BURST * INTERVAL_NS);
        self.0.update(Relaxed, Relaxed, |last| last.clamp(now, now + longest) + INTERVAL_NS);
    }
}
