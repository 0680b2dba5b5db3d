//! Moves slots between groups, on the leader of group 0. `docs/internals/slots.md` has the rules and their reasons.
//!
//! Two loops run side by side. All progress is stored in the plan and in the groups, and every edit is a compare-and-set,
//! so a new leader can continue at any point, even while the old one is still running.
//!
//! **The `resizing` loop** works towards the plan's goal, in the order that `schedule` decides.
//!
//! - `fit` checks that the nodes can take more groups. `splitter` picks a group that is too large, after `measuring` it.
//! - `mover` moves a range of slots between two `sides`, if it passes the `preflight` checks. `meter` records the progress.
//! - `copier` copies a large range ahead of its move, until `catch_up` decides that it is time to freeze. If necessary,
//!   `throttle` decides how far to slow its writers, and `pacer` does that.
//! - `app_versions` raises the target to the source's application version.
//! - `hold` keeps all slots in place during a backup.
//!
//! **The `reconciling` loop** assigns each group its slots, initially and after a recovery.
//!
//! - `settling` deals with the rows that a recovery has lost or brought back, and `cancelling` with the active move.
//!
//! Both loops use `redundancy`, which checks that the new group of some rows has enough voters, `disposal`, which saves
//! rows that may be the only copy, and `deletion`, which deletes rows in slices. `requests` has the typed requests to the plan
//! and the groups, and `error` the ways to fail.

mod app_versions;
pub(in crate::plan) mod cancelling;
mod catch_up;
mod copier;
mod deletion;
mod disposal;
mod error;
pub(in crate::plan) mod fit;
pub(crate) mod hold;
mod measuring;
mod meter;
mod mover;
mod pacer;
mod preflight;
mod reconciling;
mod redundancy;
mod requests;
pub(in crate::plan) mod resizing;
mod schedule;
mod settling;
mod sides;
mod splitter;
mod throttle;

use std::time::Duration;

use futures::FutureExt;
use openraft_engine::{ClusterId, Timestamp};

use crate::host::replica::Replica;
use crate::plan::local::{Planning, submit};
use crate::plan::stored::moves::Obstacle;
use crate::plan::stored::view::PlanView;

/// The pause after a failed attempt.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// An obstacle is written to the plan once it has lasted this long, and at most once per this interval.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// How many groups are queried concurrently.
pub(in crate::plan) const QUERY_CONCURRENCY: usize = 16;

/// Runs while this node leads group 0, and never returns.
pub(super) async fn drive(node: &Replica, planning: &Planning) {
    if planning.keyed.is_some() {
        planning.until_begun().await;
        futures::join!(reconciling::run(node, planning).boxed(), resizing::run(node, planning).boxed());
    }
    std::future::pending().await
}

/// The id of `group` in the plan. Every recovery of the group changes it.
fn group_id(view: &PlanView, group: u64) -> Option<ClusterId> {
    view.group(group)?.id()
}

/// Limits how often a failing loop reports an obstacle, because each report is a write to the plan.
#[derive(Default)]
struct ReportTimer {
    failing_since: Option<Timestamp>,
}

impl ReportTimer {
    /// Records a failure, and returns whether to report it. If so, the timer starts over.
    fn record_failure(&mut self, node: &Replica) -> bool {
        let now = node.host.env.now();
        let failing_since = *self.failing_since.get_or_insert(node.host.env.now());
        let is_due = now >= failing_since + REPORT_AFTER;
        if is_due {
            self.reset();
        }
        is_due
    }

    fn reset(&mut self) {
        self.failing_since = None;
    }
}

/// Stores in the plan why no slots move, for operators to see. It has no effect if the layout has changed since `view`.
async fn report_obstacle(node: &Replica, view: &PlanView, reason: Obstacle) {
    let Some(moves) = &view.layout.moves else { return };
    if moves.obstacle.as_ref() == Some(&reason) {
        return;
    }
    tracing::warn!(%reason, "slot moves are blocked");
    let layout = view.layout.with_moves(|moves| moves.obstacle = Some(reason));
    // If this write fails, the next report repeats it.
    let _ = submit(node, vec![view.set_layout(&layout)]).await;
}
