//! `RaftMetrics`, the published state of a node, and `Wait`, which waits for a certain state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{Env, LogIdOf, RaftTypeConfig, StoredMembershipOf, VoteOf};
use tokio::sync::watch;

use openraft_engine::{ClusterVersion, Engine, HumanTime};

use crate::budget::Budget;
use crate::{Fatal, StateHashMismatch};

pub use openraft_engine::{Misfit, ServerState, StepDown};

/// The state of a node at the end of a turn. Not every turn is published: see
/// [`Config::metrics_interval_ms`](crate::Config::metrics_interval_ms).
#[derive(Clone, Debug, PartialEq)]
pub struct RaftMetrics<C: RaftTypeConfig> {
    /// The id of this node.
    pub id: C::NodeId,
    /// Its role.
    pub state: ServerState,
    /// The vote in force. It may not be durable yet.
    pub vote: VoteOf<C>,
    /// Why this node gave up its last leadership. `None` if it leads, never led, or another leader replaced it.
    pub stepped_down: Option<StepDown>,
    /// The leader that this node knows.
    pub current_leader: Option<C::NodeId>,
    /// The last entry of the log. It may not be durable yet.
    pub last_log: Option<LogIdOf<C>>,
    /// The last entry that is durable on this node.
    pub flushed: Option<LogIdOf<C>>,
    /// The last entry that this node knows to be committed.
    pub committed: Option<LogIdOf<C>>,
    /// The last entry that this node has applied.
    pub applied: Option<LogIdOf<C>>,
    /// The last entry that the durable snapshot covers.
    pub snapshot: Option<LogIdOf<C>>,
    /// The last entry that was purged from the log.
    pub purged: Option<LogIdOf<C>>,
    /// The first entry of the log whose stored copy is known to be damaged. The node gets it from the other members, and
    /// applies nothing from there on before. Check its disk.
    pub damaged: Option<u64>,
    /// How many damaged entries of the log were repaired since the node was started.
    pub repaired_entries: u64,
    /// The membership in force.
    pub membership: Arc<StoredMembershipOf<C>>,
    /// Whether this node knows that it was removed from its cluster: a committed membership does not contain it, or a
    /// member told it so. It no longer takes part in anything, and its process may end.
    pub removed: bool,
    /// If this node is a member but takes no part in its cluster: the reason. The content of its directory is not what
    /// the other nodes expect. Remove the node, and let it join again with an empty directory.
    pub misfit: Option<Misfit>,
    /// On the leader: the state of each follower.
    pub followers: BTreeMap<C::NodeId, FollowerMetrics<C>>,
    /// How many bytes of the memory budget are used by entries that are not yet both flushed and applied.
    pub held_bytes: u64,
    /// The limit for `held_bytes`.
    pub held_bytes_limit: u64,
    /// Bytes of entries in memory that are not known to be committed.
    pub uncommitted_bytes: u64,
    /// Bytes of entries in memory that are committed and not yet applied.
    pub unapplied_bytes: u64,
    /// The first time that the state of this node differed from the leader's. Then the state machine is not
    /// deterministic, or was damaged. See [`Config::state_hash_every`](crate::Config::state_hash_every).
    pub state_hash_mismatch: Option<StateHashMismatch<C>>,
    /// Why the node has stopped, if it has.
    pub fatal: Option<Fatal>,
}

impl<C: RaftTypeConfig> RaftMetrics<C> {
    /// On the leader: the followers that do not answer.
    pub fn unreachable(&self) -> impl Iterator<Item = C::NodeId> {
        self.followers.iter().filter(|(_, follower)| !follower.reachable).map(|(id, _)| *id)
    }

    /// The metrics that come from the engine and the budget. `membership` is the one in force, shared between
    /// successive metrics. `known_version` returns the newest cluster version that a follower is known to support.
    pub(crate) fn of(
        id: C::NodeId,
        engine: &Engine<C::NodeId, C::Node>,
        budget: &Budget,
        membership: Arc<StoredMembershipOf<C>>,
        known_version: impl Fn(&C::NodeId) -> Option<ClusterVersion>,
    ) -> Self {
        let mut followers = BTreeMap::new();
        for (id, matched, reachable) in engine.followers() {
            followers.insert(id, FollowerMetrics { matched, reachable, known_version: known_version(&id) });
        }
        Self {
            id,
            state: engine.role(),
            vote: engine.vote(),
            stepped_down: engine.stepped_down(),
            current_leader: engine.leader(),
            last_log: engine.last_log_id(),
            flushed: engine.flushed(),
            committed: engine.committed(),
            applied: engine.applied(),
            snapshot: engine.snapshot(),
            purged: engine.purged(),
            damaged: engine.damaged(),
            repaired_entries: 0,
            membership,
            removed: engine.is_removed(),
            misfit: engine.misfit(),
            followers,
            held_bytes: budget.held(),
            held_bytes_limit: budget.limit(),
            uncommitted_bytes: 0,
            unapplied_bytes: 0,
            state_hash_mismatch: None,
            fatal: None,
        }
    }
}

/// What the leader knows about a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerMetrics<C: RaftTypeConfig> {
    /// The last entry that is known to be durable on the follower.
    pub matched: Option<LogIdOf<C>>,
    /// Whether it answers.
    pub reachable: bool,
    /// The newest cluster version that the follower is known to support.
    pub known_version: Option<ClusterVersion>,
}

/// Waits until the metrics of a node meet a condition; see [`Raft::wait`](crate::Raft::wait).
pub struct Wait<C: RaftTypeConfig> {
    pub(crate) env: Env,
    pub(crate) timeout: Option<Duration>,
    pub(crate) metrics: watch::Receiver<RaftMetrics<C>>,
}

/// The metrics did not meet the condition.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError<C: RaftTypeConfig> {
    /// The time is over.
    #[error("waited {} for {what} without success; the last metrics were {last:?}", HumanTime(*timeout))]
    Timeout {
        /// What was waited for.
        what: String,
        /// The time limit.
        timeout: Duration,
        /// The metrics when the time was over.
        last: Box<RaftMetrics<C>>,
    },
    /// The node stopped first.
    #[error("the node stopped while something waited for {what}")]
    Stopped {
        /// What was waited for.
        what: String,
    },
}

impl<C: RaftTypeConfig> Wait<C> {
    /// Waits until `condition` returns true for the metrics, and returns them. `what` describes the condition in the
    /// error.
    ///
    /// # Errors
    /// If the condition is not met in time, or the node stops.
    pub async fn metrics(
        mut self,
        condition: impl Fn(&RaftMetrics<C>) -> bool,
        what: impl Into<String>,
    ) -> Result<RaftMetrics<C>, WaitError<C>> {
        let what = what.into();
        let mut metrics = self.metrics.clone();
        let found = async { metrics.wait_for(|m| condition(m)).await.map(|m| m.clone()) };
        let result = match self.timeout {
            None => Ok(found.await),
            Some(timeout) => self.env.timeout(timeout, found).await,
        };
        match result {
            Ok(Ok(metrics)) => Ok(metrics),
            Ok(Err(_)) => Err(WaitError::Stopped { what }),
            Err(_) => Err(WaitError::Timeout {
                what,
                timeout: self.timeout.unwrap_or_default(),
                last: Box::new(self.metrics.borrow_and_update().clone()),
            }),
        }
    }

    /// Waits until the node has applied the entry at `index`.
    ///
    /// # Errors
    /// Like [`metrics`](Wait::metrics).
    pub async fn applied(self, index: u64) -> Result<RaftMetrics<C>, WaitError<C>> {
        self.metrics(
            |m| m.applied.is_some_and(|applied| applied.index >= index),
            format!("index {index} to be applied"),
        )
        .await
    }

    /// Waits until the node knows a leader.
    ///
    /// # Errors
    /// Like [`metrics`](Wait::metrics).
    pub async fn leader(self) -> Result<RaftMetrics<C>, WaitError<C>> {
        self.metrics(|m| m.current_leader.is_some(), "a leader").await
    }

    /// Waits until the node has the role `state`.
    ///
    /// # Errors
    /// Like [`metrics`](Wait::metrics).
    pub async fn state(self, state: ServerState) -> Result<RaftMetrics<C>, WaitError<C>> {
        self.metrics(|m| m.state == state, format!("the node to be {state:?}")).await
    }
}
