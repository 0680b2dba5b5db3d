//! Samples a member's revision over time, for time-based retention.
//!
//! Every member takes samples, so a new leader continues where the old one stopped. If it lagged as a follower,
//! it retains more history.

use std::collections::VecDeque;
use std::time::Duration;

use openraft_node::engine::Timestamp;

#[derive(Default)]
pub(super) struct Revisions(VecDeque<(Timestamp, i64)>);

/// Time-based retention compacts ten times per retention period, and at least hourly.
pub(super) fn step_of(kept: Duration) -> Duration {
    (kept / 10).clamp(Duration::from_millis(100), Duration::from_secs(3_600))
}

impl Revisions {
    pub(super) fn record(&mut self, now: Timestamp, revision: i64, kept: Duration) {
        self.0.push_back((now, revision));
        while self.0.get(1).is_some_and(|(then, _)| now.since(*then) >= kept) {
            self.0.pop_front();
        }
    }

    /// The newest sampled revision that is at least `kept` old.
    pub(super) fn oldest(&self, now: Timestamp, kept: Duration) -> Option<i64> {
        self.0.iter().take_while(|(then, _)| now.since(*then) >= kept).last().map(|(_, revision)| *revision)
    }
}
