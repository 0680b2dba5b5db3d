//! `--quota-backend-bytes`. Members may have different quotas, so a write is refused before it is proposed
//! and never in `apply`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use openraft_node::engine::Timestamp;
use openraft_node::{Consistency, Severity};

use super::Server;
use super::upkeep::{QUOTA_ADVICE, QUOTA_USED_UP};
use crate::api::{Error, StatusResponse};
use crate::store::{Command, Head};

/// Puts are refused, and `NOSPACE` is raised, once less than this is left, or less than a sixteenth of a tiny
/// quota.
const SMALL_PUT_BYTES: u64 = 4 << 10;

/// For how long the health status shows a refused write, unless it would fit by then.
const REFUSAL_SHOWN_FOR: Duration = Duration::from_mins(1);
const HEALTH_CHECK: &str = "quota";

/// A write that would have crossed the quota.
#[derive(Clone, Copy)]
pub(super) struct Refusal {
    refused_at: Timestamp,
    bytes: u64,
}

/// The part of the quota that a write holds until this member has applied it.
pub(super) struct Claim<'a>(&'a AtomicU64, u64);

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

fn fits(bytes: u64, used_bytes: u64, quota: u64) -> bool {
    used_bytes.saturating_add(bytes.max(SMALL_PUT_BYTES.min(quota / 16))) <= quota
}

impl Server {
    /// The smaller of this member's quota and the leader's.
    pub(super) fn quota(&self) -> Option<u64> {
        let leader = self.node.raft().metrics().borrow().current_leader.filter(|leader| *leader != self.id());
        let of_leader = leader.and_then(|leader| self.node.raft_node().state_limit_of(leader));
        self.shared.settings.quota_bytes.into_iter().chain(of_leader).min()
    }

    /// The quota, or without one, the size at which the database file would fill the disk.
    pub(super) fn size_limit(&self, status: &StatusResponse) -> Option<u64> {
        if let Some(quota) = self.shared.settings.quota_bytes {
            return Some(quota);
        }
        Some(self.node.raft_node().spare_bytes()?.saturating_add(status.db_size.unsigned_abs()))
    }

    pub(super) fn is_at_quota(&self, head: &Head) -> bool {
        self.quota().is_some_and(|quota| !fits(0, head.used_bytes, quota))
    }

    /// Whether the quota is used up, even after this member has applied everything that is committed.
    pub(super) async fn has_used_up_quota(&self) -> bool {
        self.is_at_quota_now()
            && self.node.confirm_read(Consistency::Linearizable).await.is_ok()
            && self.is_at_quota_now()
    }

    fn is_at_quota_now(&self) -> bool {
        let head = self.shared.state().head.clone();
        self.is_at_quota(&head)
    }

    /// Claims `bytes` if they fit into `quota` together with the stored data and the other claims.
    fn try_claim(&self, bytes: u64, quota: u64) -> Option<Claim<'_>> {
        let claimed = &self.shared.claimed_quota;
        let used_bytes = self.shared.state().head.used_bytes;
        claimed
            .try_update(Relaxed, Relaxed, |others| {
                fits(bytes, used_bytes + others, quota).then_some(others + bytes)
            })
            .ok()?;
        Some(Claim(claimed, bytes))
    }

    /// Refuses a command that would cross the quota. The library's retries of an accepted one do not come
    /// through here.
    pub(super) async fn claim_quota(&self, command: &Command) -> Result<Option<Claim<'_>>, Error> {
        if !command.is_held_to_quota() {
            return Ok(None);
        }
        let Some(quota) = self.quota() else { return Ok(None) };
        let bytes = command.added_bytes();
        if let Some(claim) = self.try_claim(bytes, quota) {
            return Ok(Some(claim));
        }
        // A compaction may have freed space that this member does not know of yet.
        let confirmed = Box::pin(self.node.confirm_read(Consistency::Linearizable)).await;
        confirmed.map_err(|error| Error::NO_LEADER.because(error))?;
        // A client without valid credentials must not learn how much space is left.
        Box::pin(self.read_as_caller(Consistency::Stale, |_, _| Ok(()))).await?;
        if let Some(claim) = self.try_claim(bytes, quota) {
            return Ok(Some(claim));
        }
        self.shared.state().quota_refusal = Some(Refusal { refused_at: self.shared.env.now(), bytes });
        self.report_quota();
        let reason = format!("a write of {bytes} bytes would exceed the --quota-backend-bytes of {quota}");
        Err(Error::NO_SPACE.because(reason))
    }

    /// Brings the cluster's health status up to date. A large write can be refused long before the alarm is raised.
    pub(super) fn report_quota(&self) {
        match self.quota_problem() {
            Some(message) => self.node.raft_node().report_problem(HEALTH_CHECK, Severity::Fault, message),
            None => self.node.raft_node().withdraw_problem(HEALTH_CHECK),
        }
    }

    fn quota_problem(&self) -> Option<String> {
        let quota = self.quota()?;
        let used_bytes = self.shared.state().head.used_bytes;
        if !fits(0, used_bytes, quota) {
            return Some(format!("{QUOTA_USED_UP}. {QUOTA_ADVICE}"));
        }
        let Refusal { refused_at, bytes } = self.shared.state().quota_refusal?;
        if self.shared.env.now().since(refused_at) >= REFUSAL_SHOWN_FOR || fits(bytes, used_bytes, quota) {
            return None;
        }
        Some(format!(
            "the quota has refused a write of {bytes} bytes in the last minute, because only {} of {quota} bytes are \
             left. {QUOTA_ADVICE}",
            quota - used_bytes
        ))
    }
}
