//! The background jobs of every member: sampling revisions, detecting that it is stuck, logging a full
//! quota, and dropping slow readers.

use std::time::Duration;

use futures::future::join3;
use openraft_node::engine::{LogIdOptionExt, Timestamp};
use openraft_node::{ReplicaProgress, Standstill};

use super::retention::step_of;
use super::{Retention, Server};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const QUOTA_LOGGED_EVERY: Duration = Duration::from_secs(60);
pub(super) const QUOTA_USED_UP: &str = "the quota is used up, so puts and lease grants are refused";
pub(super) const QUOTA_ADVICE: &str = "Run `etcdctl compact REVISION`, deleting keys first if necessary, or raise --quota-backend-bytes on all members";

impl Server {
    pub(super) async fn run_upkeep(&self) {
        join3(self.record_revisions(), self.check_periodically(), self.shared.responses.enforce()).await;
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
        let mut standstill = Standstill::default();
        let mut quota_logged = None;
        loop {
            self.shared.env.sleep(CHECK_INTERVAL).await;
            self.check_if_stuck(&mut standstill);
            self.forget_old_relay_failure();
            self.log_quota(&mut quota_logged);
            self.report_quota();
        }
    }

    fn check_if_stuck(&self, standstill: &mut Standstill) {
        let progress = {
            let metrics = self.node.raft().metrics();
            let metrics = metrics.borrow();
            ReplicaProgress {
                applied: metrics.applied,
                flushed: metrics.flushed,
                committed: metrics.committed,
            }
        };
        let is_stuck = standstill.is_stuck(self.shared.env.now(), progress);
        if is_stuck != self.shared.state().is_stuck {
            self.shared.change(|state| state.is_stuck = is_stuck);
            match is_stuck {
                true => tracing::warn!(
                    applied = progress.applied.next_index(),
                    flushed = progress.flushed.next_index(),
                    committed = progress.committed.next_index(),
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
                    "alarm NOSPACE: {QUOTA_USED_UP}. {QUOTA_ADVICE}"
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
