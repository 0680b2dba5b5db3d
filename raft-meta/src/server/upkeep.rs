//! The background jobs of every member: sampling revisions, detecting that it is stuck, and logging a full
//! quota.

use std::time::Duration;

use futures::future::join;
use openraft_node::engine::{LogIdOptionExt, Timestamp};

use super::retention::step_of;
use super::{Retention, Server};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A member is stuck when it has applied nothing for this long although more is committed, and its log has
/// nothing left to apply.
const LOG_STUCK_AFTER: Duration = Duration::from_secs(3);
/// The timeout if its log does have more. One large deletion may take long, and on all members at the same time.
const STATE_STUCK_AFTER: Duration = Duration::from_secs(20);
const QUOTA_LOGGED_EVERY: Duration = Duration::from_secs(60);
pub(super) const QUOTA_ADVICE: &str = "the quota is used up, so puts and lease grants are refused. Run \
    `etcdctl compact REVISION`, deleting keys first if necessary, or raise --quota-backend-bytes on all \
    members";

impl Server {
    pub(super) async fn run_upkeep(&self) {
        join(self.record_revisions(), self.check_periodically()).await;
    }

    async fn record_revisions(&self) {
        let shared = &self.shared;
        let Some(Retention::Time(kept)) = shared.settings.retention else { return };
        loop {
            {
                let state = &mut *shared.state();
                state.revisions.record(shared.env.now(), state.head.revision, kept);
            }
            shared.env.sleep(step_of(kept)).await;
        }
    }

    async fn check_periodically(&self) {
        let mut standstill = None;
        let mut quota_logged = None;
        loop {
            self.shared.env.sleep(CHECK_INTERVAL).await;
            self.check_if_stuck(&mut standstill);
            self.log_quota(&mut quota_logged);
        }
    }

    /// `standstill` holds the next index to apply, and since when committed entries have been waiting there.
    fn check_if_stuck(&self, standstill: &mut Option<(u64, Timestamp)>) {
        let [applied, flushed, committed] = {
            let metrics = self.node.raft().metrics();
            let metrics = metrics.borrow();
            [metrics.applied, metrics.flushed, metrics.committed].map(|last| last.next_index())
        };
        let now = self.shared.env.now();
        if applied >= committed {
            *standstill = None;
        } else if standstill.is_none_or(|(index, _)| index != applied) {
            *standstill = Some((applied, now));
        }
        let timeout = if flushed == applied { LOG_STUCK_AFTER } else { STATE_STUCK_AFTER };
        let is_stuck = standstill.is_some_and(|(_, since)| now.since(since) >= timeout);
        if is_stuck != self.shared.state().is_stuck {
            self.shared.change(|state| state.is_stuck = is_stuck);
            match is_stuck {
                true => tracing::warn!(
                    applied,
                    flushed,
                    committed,
                    "this member is stuck: closing the streams that require a leader"
                ),
                false => tracing::info!("this member is applying entries again"),
            }
        }
    }

    fn log_quota(&self, logged: &mut Option<Timestamp>) {
        let now = self.shared.env.now();
        let head = self.shared.state().head.clone();
        let used_bytes = head.used_bytes;
        let quota_bytes = self.quota();
        match (self.is_at_quota(&head), *logged) {
            (true, Some(logged_at)) if now.since(logged_at) < QUOTA_LOGGED_EVERY => {}
            (true, _) => {
                tracing::warn!(
                    used_bytes,
                    quota_bytes,
                    revision = head.revision,
                    "alarm NOSPACE: {QUOTA_ADVICE}"
                );
                *logged = Some(now);
            }
            (false, Some(_)) => {
                tracing::info!(used_bytes, quota_bytes, "usage is below the quota again");
                *logged = None;
            }
            (false, None) => {}
        }
    }
}
