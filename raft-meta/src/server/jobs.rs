//! The leader's background jobs. Their writes are only valid in its term, so a deposed leader expires no lease.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{join_all, join3};
use openraft_node::Leader;

use super::retention::step_of;
use super::shared::State;
use super::{Retention, Shared};
use crate::store::{Action, Expiry, Store, longest_step_for, sweep_step};

/// A new leader expires no lease for this long, so that clients have time to find it.
const GRACE: Duration = Duration::from_secs(3);
/// How often the leader checks the deadlines, and how long it waits after a failed write.
const PAUSE: Duration = Duration::from_millis(100);
/// How many leases one round expires, unless expiry is falling behind.
const USUAL_EXPIRY_LEASES: usize = 256;
/// A round takes as long as a write, so it must be able to expire more leases than all members can be granting.
const MAX_EXPIRY_LEASES: usize = 1 << 15;
/// A larger round is several commands, so that each fits the smallest limit on a proposal.
const LEASES_PER_COMMAND: usize = 4_096;
/// Rounds grow once they have been full for this long. A short burst is spread over small ones, which delay writes less.
const GROW_AFTER: Duration = Duration::from_millis(500);
/// How often revision-based retention compacts.
const COMPACTS_EVERY: Duration = Duration::from_secs(300);

pub(super) async fn lead(shared: Arc<Shared>, leader: Leader<Store>) {
    join3(expire(&shared, &leader), sweep(&shared, &leader), retain(&shared, &leader)).await;
}

async fn expire(shared: &Shared, leader: &Leader<Store>) {
    shared.env.sleep(GRACE).await;
    let mut round_leases = USUAL_EXPIRY_LEASES;
    let mut full_since = None;
    loop {
        let now = shared.env.now();
        let leases: Vec<_> = shared.state().deadlines.over(now).take(round_leases).collect();
        if leases.len() < round_leases {
            full_since = None;
            round_leases = (round_leases / 2).max(USUAL_EXPIRY_LEASES);
        } else if now.since(*full_since.get_or_insert(now)) >= GROW_AFTER {
            round_leases = (round_leases * 2).min(MAX_EXPIRY_LEASES);
        }

        let mut writes = Vec::new();
        for leases in leases.chunks(LEASES_PER_COMMAND) {
            writes.push(leader.write(Action::Expire(Expiry { leases: leases.to_vec() }).into()));
        }
        let has_failed = join_all(writes).await.iter().any(Result::is_err);
        if leases.is_empty() || has_failed {
            shared.env.sleep(PAUSE).await;
        }
    }
}

fn needs_sweep(state: &State) -> bool {
    !state.head.is_swept_to(state.head.compacted)
}

async fn sweep(shared: &Shared, leader: &Leader<Store>) {
    loop {
        shared.until(needs_sweep).await;
        let mut previously_written = shared.state().written;
        let mut step = 0;
        while needs_sweep(&shared.state()) {
            let written = shared.state().written;
            step = sweep_step(step, written - previously_written);
            previously_written = written;
            step = step.min(longest_step_for(shared.spare_bytes.load(Ordering::Relaxed)));
            if leader.write(Action::Sweep(step).into()).await.is_err() {
                shared.env.sleep(PAUSE).await;
            }
        }
    }
}

async fn retain(shared: &Shared, leader: &Leader<Store>) {
    let Some(retention) = shared.settings.retention else { return };
    loop {
        let head = shared.state().head.clone();
        let (oldest, pause) = match retention {
            Retention::Revisions(kept) => (Some(head.revision - kept), COMPACTS_EVERY),
            Retention::Time(kept) => (shared.state().revisions.oldest(shared.env.now(), kept), step_of(kept)),
        };
        if let Some(revision) = oldest.filter(|oldest| *oldest > head.compacted.max(1)) {
            match leader.write(Action::Compact(revision).into()).await {
                Ok(()) => tracing::info!(revision, "compacted the history before this revision"),
                Err(error) => {
                    tracing::warn!(
                        revision,
                        %error,
                        "automatic compaction failed; retrying at the next interval"
                    )
                }
            }
        }
        shared.env.sleep(pause).await;
    }
}
