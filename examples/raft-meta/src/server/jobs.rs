//! What the leader does by itself. Its writes hold only in its term, so a deposed leader ends no lease.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join3;
use openraft_node::Leader;

use super::shared::State;
use super::{Retention, Shared};
use crate::store::{Action, Expiry, Store, sweep_step};

/// A new leader ends no lease for this long, so that clients can find it.
const GRACE: Duration = Duration::from_secs(3);
/// How often the leader looks at the deadlines, and how long it waits after a write that has failed.
const PAUSE: Duration = Duration::from_millis(100);
const EXPIRED_AT_ONCE: usize = 256;
/// How often a retention by revisions compacts. One by time does so ten times within its time, and at least hourly.
const COMPACTS_EVERY: Duration = Duration::from_secs(300);

pub(super) async fn lead(shared: Arc<Shared>, leader: Leader<Store>) {
    join3(expire(&shared, &leader), sweep(&shared, &leader), retain(&shared, &leader)).await;
}

async fn expire(shared: &Shared, leader: &Leader<Store>) {
    shared.env.sleep(GRACE).await;
    loop {
        let leases: Vec<_> = shared.state().deadlines.over(shared.env.now()).take(EXPIRED_AT_ONCE).collect();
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
            if leader.write(Action::Sweep(step).into()).await.is_err() {
                shared.env.sleep(PAUSE).await;
            }
        }
    }
}

/// A new leader begins to count anew, so it keeps more history at first, and never less.
async fn retain(shared: &Shared, leader: &Leader<Store>) {
    let (Some(retention), mut seen) = (shared.settings.retention, VecDeque::new()) else { return };
    loop {
        let (now, head) = (shared.env.now(), shared.state().head.clone());
        let (oldest, pause) = match retention {
            Retention::Revisions(kept) => (Some(head.revision - kept), COMPACTS_EVERY),
            Retention::Time(kept) => {
                seen.push_back((now, head.revision));
                let old = std::iter::from_fn(|| seen.pop_front_if(|(then, _)| now.since(*then) >= kept));
                (
                    old.last().map(|(_, revision)| revision),
                    (kept / 10).clamp(PAUSE, Duration::from_secs(3_600)),
                )
            }
        };
        if let Some(revision) = oldest.filter(|oldest| *oldest > head.compacted.max(1)) {
            match leader.write(Action::Compact(revision).into()).await {
                Ok(()) => tracing::info!(revision, "the history before this revision is compacted"),
                Err(error) => {
                    tracing::warn!(revision, %error, "the history was not compacted; the next round tries again")
                }
            }
        }
        shared.env.sleep(pause).await;
    }
}
