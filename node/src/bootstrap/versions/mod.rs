//! Raises a new cluster and its groups to a version with client sessions, before a client is told that there are
//! none.
//!
//! The first membership has no version, because every node writes it independently, and some may run an earlier
//! release. So a leader has to raise it. During bootstrap, each node asks the others which version they support,
//! and records the answer before it takes part in Raft. Any leader can then raise the version, even if the first
//! one has died and cannot be asked. Without such a record, only an operator raises it.
//!
//! If the nodes have a token, the entry that raises the version also requires the token.

pub(crate) mod negotiation;
pub(crate) mod record;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::Duration;

use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{Env, Identity};
use openraft_engine::{ChangeRefused, ClusterVersion};
use tokio::sync::watch;

use self::record::VersionRecord;
use crate::erased::error::{CallError, ChangeError};
use crate::erased::metrics::{Metrics, MetricsReader};
use crate::erased::raft::AnyRaft;

/// The pause before a leader retries raising the version.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a request for a session waits for the version.
const SESSION_WAIT_MAX: Duration = Duration::from_secs(2);

/// How the version of a new cluster is raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RaisePlan {
    /// All nodes that bootstrapped it support this version. Any leader raises it.
    Agreed { version: ClusterVersion, requires_token: bool },
    /// Their versions are unknown. The first leader raises it to the newest version, if all turn out to support it.
    Ask,
}

pub(crate) struct Versions {
    env: Env,
    /// The metrics of group 0.
    metrics: MetricsReader,
    /// Where the record is kept. A node with custom stores keeps the plan only in memory.
    dir: Option<PathBuf>,
    /// `None` if the cluster is not new, or its version has been raised.
    plan: watch::Sender<Option<RaisePlan>>,
    /// The highest version for a cluster that this node bootstraps. `None` if its cluster cannot be new.
    first: Option<ClusterVersion>,
    /// Whether the last attempt to follow the plan failed because a member did not respond.
    lacks_an_answer: AtomicBool,
    /// The highest version that was seen committed.
    committed: AtomicU16,
}

impl Versions {
    /// `raft` is the replica of group 0, whose store has this `identity` and is in `dir`.
    pub(crate) fn new(env: Env, raft: &dyn AnyRaft, identity: &Identity<u64>, dir: Option<PathBuf>) -> Self {
        let record = dir.as_deref().and_then(VersionRecord::read).filter(|record| record.is_of(identity));
        Self {
            env,
            metrics: raft.metrics_reader(),
            dir,
            plan: watch::Sender::new(record.map(|record| RaisePlan::Agreed {
                version: record.version(),
                requires_token: record.requires_token,
            })),
            first: Some(ClusterVersion::NEWEST),
            lacks_an_answer: AtomicBool::new(false),
            committed: AtomicU16::new(ClusterVersion::FIRST.0),
        }
    }

    /// Sets the highest version for a new cluster. `None` is for a node that has lost its log: it goes through the
    /// bootstrap again, but makes no plan.
    pub(crate) fn with_first_version(self, first: Option<ClusterVersion>) -> Self {
        Self { first, ..self }
    }

    /// The version that the groups may have: that of the cluster, or the one that it is about to get.
    pub(crate) fn for_groups(&self) -> ClusterVersion {
        // Read the plan first, because it is cleared after the version is committed.
        let agreed = match *self.plan.borrow() {
            Some(RaisePlan::Agreed { version, .. }) => version,
            _ => ClusterVersion::FIRST,
        };
        agreed.max(self.committed(&(self.metrics)()))
    }

    /// Whether the cluster was bootstrapped with a token, and the entry that requires it may not be committed yet.
    pub(crate) fn plans_to_require_token(&self) -> bool {
        matches!(*self.plan.borrow(), Some(RaisePlan::Agreed { requires_token: true, .. }))
    }

    /// Returns a function that reports the version with which the token is about to be required, if any.
    pub(crate) fn pending_token_version(&self) -> impl Fn() -> Option<ClusterVersion> + Send + Sync + use<> {
        let plan = self.plan.subscribe();
        move || match *plan.borrow() {
            Some(RaisePlan::Agreed { version, requires_token: true }) => Some(version),
            _ => None,
        }
    }

    /// Completes at the first change of the plan after this call.
    pub(crate) fn plan_changed(&self) -> impl Future<Output = ()> + Send + '_ {
        let mut plans = self.plan.subscribe();
        // The channel cannot close: `self` holds its sender.
        async move { plans.changed().await.unwrap_or_default() }
    }

    /// The committed cluster version. It never decreases, even while a later membership is uncommitted.
    fn committed(&self, metrics: &Metrics) -> ClusterVersion {
        if metrics.membership.log_id <= metrics.committed {
            self.committed.fetch_max(metrics.membership.membership.version().0, Ordering::Relaxed);
        }
        ClusterVersion(self.committed.load(Ordering::Relaxed))
    }

    /// Follows the plan whenever there is one, until the node stops. `raft` is the replica of group 0.
    pub(crate) async fn raise_new_cluster(&self, raft: &dyn AnyRaft) {
        let mut plans = self.plan.subscribe();
        loop {
            let Ok(Some(plan)) = plans.wait_for(Option::is_some).await.map(|plan| *plan) else { return };
            let Some(()) = self.follow(plan, raft).await else { return };
            self.plan.send_replace(None);
            self.store(None).await;
        }
    }

    /// Returns once the version is raised, or never will be. `None` if the node stops first.
    async fn follow(&self, plan: RaisePlan, raft: &dyn AnyRaft) -> Option<()> {
        let to = match plan {
            RaisePlan::Agreed { version, .. } => version,
            RaisePlan::Ask => self.first.unwrap_or(ClusterVersion::NEWEST),
        };
        loop {
            let metrics =
                raft.wait_for(|metrics| self.is_finished(plan, to, metrics) || metrics.leads()).await?;
            if self.is_finished(plan, to, &metrics) {
                return Some(());
            }
            let raised = match plan {
                RaisePlan::Agreed { requires_token, .. } => {
                    raft.raise_agreed_version(to, requires_token).await
                }
                RaisePlan::Ask => raft.raise_version(Some(to)).await,
            };
            match RaiseAttempt::of(raised) {
                RaiseAttempt::Raised => {
                    // The plan must not be cleared before the core has published the entry, or the token would not
                    // be required in between.
                    raft.wait_for(|metrics| self.committed(metrics) >= to).await?;
                    return Some(());
                }
                RaiseAttempt::Impossible => return Some(()),
                RaiseAttempt::Ended => return None,
                attempt => {
                    self.lacks_an_answer.store(attempt == RaiseAttempt::LacksAnAnswer, Ordering::Relaxed)
                }
            }
            self.env.sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether this node has nothing left to do for a `plan` to reach version `to`.
    fn is_finished(&self, plan: RaisePlan, to: ClusterVersion, metrics: &Metrics) -> bool {
        self.committed(metrics) >= to || (plan == RaisePlan::Ask && metrics.follows())
    }

    /// Waits up to `within` for a version with sessions, if one is being raised. The leader `raft` calls this before
    /// it opens a session.
    ///
    /// # Errors
    /// Fails if the version is still being raised. The client should retry.
    pub(crate) async fn await_sessions(&self, raft: &dyn AnyRaft, within: Duration) -> Result<(), String> {
        if has_sessions(&raft.metrics()) {
            return Ok(());
        }
        let mut lacks_an_answer = false;
        let raised = async {
            // The channel cannot close: `self` holds its sender.
            let _ = self.plan.subscribe().wait_for(Option::is_none).await;
            // A group that is behind its cluster need not wait for the next round of upkeep.
            let to = self.for_groups();
            while to >= ClusterVersion::SESSIONS && !has_sessions(&raft.metrics()) {
                match RaiseAttempt::of(raft.raise_version(Some(to)).await) {
                    RaiseAttempt::Raised | RaiseAttempt::Impossible | RaiseAttempt::Ended => break,
                    attempt => lacks_an_answer = attempt == RaiseAttempt::LacksAnAnswer,
                }
                self.env.sleep(RETRY_PAUSE).await;
            }
        };
        let in_time = self.env.timeout(within.min(SESSION_WAIT_MAX), raised).await.is_ok();
        // A member may never respond. Then the correct answer is that there are no sessions.
        if in_time || lacks_an_answer || self.lacks_an_answer.load(Ordering::Relaxed) {
            return Ok(());
        }
        Err("client sessions are not available yet: the leader is still raising the cluster version"
            .to_owned())
    }

    /// Makes the record durable, or removes it.
    async fn store(&self, record: Option<VersionRecord>) {
        let Some(dir) = self.dir.clone() else { return };
        let stored = spawn_blocking(move || match record {
            Some(record) => record.write(&dir),
            None => VersionRecord::remove(&dir),
        });
        if let Ok(Err(error)) = stored.await {
            tracing::warn!(%error, "cannot update the file `{}` in the data directory", record::FILE);
        }
    }
}

fn has_sessions(metrics: &Metrics) -> bool {
    metrics.membership.membership.version() >= ClusterVersion::SESSIONS
}

/// The result of an attempt to raise the version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RaiseAttempt {
    Raised,
    /// A member does not support the version.
    Impossible,
    /// A member has not reported which version it supports.
    LacksAnAnswer,
    /// Another change is in progress, or another node is the leader.
    Busy,
    Ended,
}

impl RaiseAttempt {
    fn of<T>(raised: Result<T, ChangeError>) -> Self {
        match raised {
            Ok(_) => Self::Raised,
            Err(CallError::Refused(ChangeRefused::MembersBehind { behind, .. })) => {
                if behind.values().all(Option::is_none) { Self::LacksAnAnswer } else { Self::Impossible }
            }
            Err(CallError::Fatal(_)) => Self::Ended,
            Err(_) => Self::Busy,
        }
    }
}
