//! `Revisions`: which revision a member had when, for a retention by time.
//!
//! Every member notes them, so a new leader goes on where the old one was. A follower may have been behind, and then keeps more.

use std::collections::VecDeque;
use std::time::Duration;

use openraft_node::engine::Timestamp;

#[derive(Default)]
pub(super) struct Revisions(VecDeque<(Timestamp, i64)>);

/// A retention by time compacts ten times within its time, and at least hourly.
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

    /// The last one that is at least `kept` old.
    pub(super) fn oldest(&self, now: Timestamp, kept: Duration) -> Option<i64> {
        self.0.iter().take_while(|(then, _)| now.since(*then) >= kept).last().map(|(_, revision)| *revision)
    }
}
