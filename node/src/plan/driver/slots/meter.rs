//! Keeps the plan's row with the progress of a resize up to date.
//!
//! The row is only for display, so a failed write merely loses figures. It is never written while slots may be frozen, because
//! that would keep clients waiting longer.

use std::time::Duration;

use openraft_engine::Timestamp;

use crate::cluster::inventory::{self, INVENTORY_TIMEOUT};
use crate::host::replica::Replica;
use crate::plan::local::submit;
use crate::plan::stored::copying::{PROGRESS, Progress};
use crate::plan::stored::moves::{Goal, Moves};
use crate::plan::stored::rows;
use crate::plan::stored::view::PlanView;

const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// The rate is a moving average over about this time.
const RATE_WINDOW: Duration = Duration::from_secs(5);

/// What has happened since the row was last updated.
pub(super) struct Meter {
    since: Timestamp,
    moved_bytes: u64,
    /// What is known to be left, which the first estimate may have missed.
    expected_bytes: u64,
}

impl Meter {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { since: now, moved_bytes: 0, expected_bytes: 0 }
    }

    /// Counts `bytes` as moved.
    pub(super) fn add(&mut self, bytes: u64) {
        self.moved_bytes += bytes;
        self.expected_bytes = self.expected_bytes.saturating_sub(bytes);
    }

    /// Records that at least `bytes` are still to move.
    pub(super) fn expect(&mut self, bytes: u64) {
        self.expected_bytes = bytes;
    }

    /// Writes, updates or deletes the row, if that is due.
    pub(super) async fn publish(&mut self, node: &Replica, view: &PlanView) {
        let Some(moves) = &view.layout.moves else { return };
        let may_be_frozen =
            moves.current.is_some_and(|moving| view.layout.slots.group_of(moving.first) != moving.to);
        // The row needs the same cluster version as early copies.
        if may_be_frozen || !view.copies_early() {
            return;
        }

        let now = node.host.env.now();
        let elapsed = now.since(self.since);
        let published = view.progress();
        let progress = if let Some(published) = published {
            if elapsed < PUBLISH_INTERVAL {
                return;
            }
            Some(self.updated(published, elapsed))
        } else if let Some(goal) = moves.goal {
            Some(first_estimate(node, view, moves, goal).await)
        } else {
            None
        };
        self.since = now;
        self.moved_bytes = 0;

        let edit = match progress {
            Some(row) if progress != published => rows::write(&view.table, PROGRESS, &row),
            None if view.table.get(PROGRESS).is_some() => view.table.edit(PROGRESS, None),
            _ => return,
        };
        let _ = submit(node, vec![edit]).await;
    }

    /// Adds what has moved in the `elapsed` time since `published` was written.
    fn updated(&self, published: Progress, elapsed: Duration) -> Progress {
        // The previous rate counts as if it had lasted for the whole window. A rate of zero is not averaged in.
        let past_seconds = if published.bytes_per_s == 0 { 0.0 } else { RATE_WINDOW.as_secs_f64() };
        let past_bytes = published.bytes_per_s as f64 * past_seconds;
        let rate = (past_bytes + self.moved_bytes as f64) / (past_seconds + elapsed.as_secs_f64());

        let moved_bytes = published.moved_bytes + self.moved_bytes;
        let total_bytes = published.total_bytes.max(moved_bytes + self.expected_bytes);
        Progress { moved_bytes, total_bytes, bytes_per_s: rate as u64, ..published }
    }
}

/// The row for a new `goal`, with a total that is estimated from the sizes of the groups.
async fn first_estimate(node: &Replica, view: &PlanView, moves: &Moves, goal: Goal) -> Progress {
    let loads = inventory::take(node, None, INVENTORY_TIMEOUT).await.loads();
    let total_bytes = goal
        .bytes_left(&view.layout.slots, |group| loads.get(&group).and_then(|load| load.bytes).unwrap_or(0));
    Progress { of: (moves.orders, goal), moved_bytes: 0, total_bytes, bytes_per_s: 0 }
}
