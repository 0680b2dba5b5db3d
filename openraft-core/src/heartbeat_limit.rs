//! `HeartbeatLimit`: counts the heartbeats of all groups that a node leads. Above 1,000 a second, the groups leave out those that
//! they do not need:
//!
//! - Notices of commits. If writes are spread over many groups, each write is a batch of its own, and its notice costs nearly as
//!   much as its append. Followers then learn of a commit with the next append or regular heartbeat. Only stale reads can see this.
//! - Those of idle leaders, which [rest early](openraft_engine::Engine::rest_early). Otherwise, thirty heartbeats follow each
//!   write to a group that slept.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use openraft_engine::Timestamp;

/// The average time between two heartbeats of a node that is at its limit.
const INTERVAL_NS: u64 = 1_000_000;
/// How many may be sent at once after a pause.
const BURST: u64 = 64;

/// The time at which the last heartbeat would have left if all had kept the interval.
#[derive(Default)]
pub(crate) struct HeartbeatLimit(AtomicU64);

impl HeartbeatLimit {
    /// Whether the node is below its limit.
    pub(crate) fn allows(&self, now: Timestamp) -> bool {
        self.0.load(Relaxed) < now.as_nanos() + BURST * INTERVAL_NS
    }

    /// Counts a heartbeat to all followers of one group. However many were sent, the node is below its limit soon after the last.
    pub(crate) fn count(&self, now: Timestamp) {
        let (now, longest) = (now.as_nanos(), 2 * BURST * INTERVAL_NS);
        self.0.update(Relaxed, Relaxed, |last| last.clamp(now, now + longest) + INTERVAL_NS);
    }
}
