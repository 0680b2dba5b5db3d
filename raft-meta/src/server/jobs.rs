//! What the leader does by itself. Its writes hold only in its term, so a deposed leader ends no lease.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join3;
use openraft_node::Leader;

use super::retention::step_of;
use super::shared::State;
use super::{Retention, Shared};
use crate::store::{Action, Expiry, Store, longest_step_for, sweep_step};

/// A new leader ends no lease for this long, so that clients can find it.
const GRACE: Duration = Duration::from_secs(3);
/// How often the leader looks at the deadlines, and how long it waits after a write that has failed.
const PAUSE: Duration = Duration::from_millis(100);
const EXPIRY_BATCH_LEASES: usize = 256;
/// How often a retention by revisions compacts.
const COMPACTS_EVERY: Duration = Duration::from_secs(300);

pub(super) async fn lead(shared: Arc<Shared>, leader: Leader<Store>) {
    join3(expire(&shared, &leader), sweep(&shared, &leader), retain(&shared, &leader)).await;
}

async fn expire(shared: &Shared, leader: &Leader<Store>) {
    shared.env.sleep(GRACE).await;
    loop {
        let leases: Vec<_> =
            shared.state().deadlines.over(shared.env.now()).take(EXPIRY_BATCH_LEASES).collect();
        if leases.is_empty() || leader.write(Action::Expire(Expiry { leases }).into()).await.is_err() {
            shared.env.sleep(PAUSE).await;
        }
    }
}

async fn sweep(shared: &Shared, leader: &Leader<Store>) {
    let is_due = |state: &State| !state.head.is_swept_to(state.head.compacted);
    loop {
        shared.until(is_due).await;
        let (mut counted, mut step) = (shared.state().written, 0);
        while is_due(&shared.state()) {
            let written = shared.state().written;
            step = sweep_step(step, written - std::mem::replace(&mut counted, written));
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
