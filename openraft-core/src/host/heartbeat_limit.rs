//! `HeartbeatLimit`: counts the heartbeats of all groups that a node leads. Above a limit the node is busy,
//! and its groups skip the messages that they can do without:
//!
//! - Followers learn of commits later, and spare followers get entries later: `core/notices.rs` says when.
//! - Idle leaders [quiesce early](openraft_engine::Engine::rest_early). Otherwise, thirty heartbeats follow
//!   each write to a sleeping group.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use openraft_adapters::Tuning;
use openraft_engine::Timestamp;

/// After an idle period, this much time's worth of heartbeats may be sent in one burst.
const BURST_NS: u64 = 64_000_000;

/// Whether a node is above its limit. A core reads this once a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Normal,
    Busy,
}

pub(crate) struct HeartbeatLimit {
    /// The average time between two heartbeats of a node that is at its limit.
    interval_ns: u64,
    /// When the last heartbeat would have been sent, had all of them been spaced by the interval.
    last_ns: AtomicU64,
}

impl HeartbeatLimit {
    /// A limit of 0 counts as 1.
    pub(crate) fn new(per_second: u32) -> Self {
        Self { interval_ns: 1_000_000_000 / u64::from(per_second.max(1)), last_ns: AtomicU64::new(0) }
    }

    pub(crate) fn load(&self, now: Timestamp) -> Load {
        let is_above = self.last_ns.load(Relaxed) >= now.as_nanos() + BURST_NS;
        if is_above && Tuning::HeartbeatLimit.is_on() { Load::Busy } else { Load::Normal }
    }

    /// Counts a heartbeat to all followers of one group. However many were sent, the node is below its limit
    /// soon after the last.
    pub(crate) fn count(&self, now: Timestamp) {
        let now = now.as_nanos();
        self.last_ns.update(Relaxed, Relaxed, |last| last.clamp(now, now + 2 * BURST_NS) + self.interval_ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// How many heartbeats are allowed in ten seconds, if one is wanted every 100 µs.
    fn allowed(per_second: u32) -> usize {
        let limit = HeartbeatLimit::new(per_second);
        let times = (0..100_000).map(|tick| Timestamp::from_nanos(tick * MS / 10));
        times.filter(|now| limit.load(*now) == Load::Normal).inspect(|now| limit.count(*now)).count()
    }

    #[test]
    fn a_node_may_send_as_many_as_its_limit_and_a_first_burst() {
        assert_eq!([0, 1, 25, 1_000, u32::MAX].map(allowed), [11, 11, 252, 10_064, 100_000]);
    }

    #[test]
    fn a_node_is_below_its_limit_soon_after_any_number_of_heartbeats() {
        let limit = HeartbeatLimit::new(1_000);
        (0..100_000).for_each(|_| limit.count(Timestamp::ZERO));
        assert_eq!([65, 66].map(|ms| limit.load(Timestamp::from_nanos(ms * MS))), [Load::Busy, Load::Normal]);
    }
}
