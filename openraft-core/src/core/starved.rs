//! The core's side of [starvation](crate::host::starvation): it reports its late timers, and extends the timeouts of its
//! engine, its replication tasks and its own requests.

use std::time::Duration;

use openraft_adapters::RaftTypeConfig;
use openraft_engine::Timestamp;

use super::RaftCore;

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Call this at the start of each turn.
    pub(super) fn adapt_timeouts(&mut self, now: Timestamp) {
        let waiter = &mut self.awake.waiter;
        let due = waiter.alarm_due.take();
        let starvation = match &self.host {
            Some(host) => &host.starvation,
            None => &waiter.starvation,
        };
        if let Some(due) = due {
            starvation.record_timer(due, now);
        }
        let round_trip = starvation.round_trip(now);
        if round_trip.is_zero() && !self.is_starved() {
            return;
        }
        self.engine.set_min_timeout(round_trip);
        for (_, replication) in self.awake.replications.iter() {
            replication.handle.set_min_timeout(round_trip);
        }
    }

    pub(super) fn is_starved(&self) -> bool {
        !self.engine.min_timeout().is_zero()
    }

    /// How long a peer may take to answer a vote request or a read index request.
    pub(super) fn request_timeout(&self) -> Duration {
        self.config.election_timeout_max().max(self.engine.min_timeout())
    }
}
