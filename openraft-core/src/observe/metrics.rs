//! `RaftMetrics`, the published state of a node, and `Wait`, which waits for a certain state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{Env, LogIdOf, RaftTypeConfig, StoredMembershipOf, VoteOf};
use tokio::sync::watch;

use openraft_engine::{ClusterVersion, Engine, HumanTime};

use crate::log::budget::Budget;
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
    /// Why this node gave up its last leadership. `None` if it leads, never led, or another leader replaced
    /// it.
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
    /// The first log entry whose stored copy is known to be corrupt. The node fetches it from the other
    /// members, and applies nothing from there on until it has. Check the node's disk.
    pub damaged: Option<u64>,
    /// How many corrupt log entries have been repaired since the node started.
    pub repaired_entries: u64,
    /// The membership in force.
    pub membership: Arc<StoredMembershipOf<C>>,
    /// Whether this node knows that it was removed from its cluster: a committed membership does not contain
    /// it, or a member told it so. It no longer participates in the cluster, and its process may exit.
    pub removed: bool,
    /// Why this node is quarantined, if it is: it is a member, but its directory does not contain what the
    /// other nodes expect. [`Misfit`] says what to do.
    #[doc(alias = "quarantine")]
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
    /// The first time that this node's state differed from the leader's. It means that the state machine is
    /// not deterministic, or that a state is corrupt. See
    /// [`Config::state_hash_every`](crate::Config::state_hash_every).
    pub state_hash_mismatch: Option<StateHashMismatch<C>>,
    /// Why the node has stopped, if it has.
    pub fatal: Option<Fatal>,
}

impl<C: RaftTypeConfig> RaftMetrics<C> {
    /// On the leader: the followers that do not answer.
    pub fn unreachable(&self) -> impl Iterator<Item = C::NodeId> {
        self.followers.iter().filter(|(_, follower)| !follower.reachable).map(|(id, _)| *id)
    }

    /// The metrics of a node that starts.
    pub(crate) fn of(id: C::NodeId, engine: &Engine<C::NodeId, C::Node>, budget: &Budget) -> Self {
        let mut metrics = Self {
            id,
            state: ServerState::Learner,
            vote: VoteOf::<C>::default(),
            stepped_down: None,
            current_leader: None,
            last_log: None,
            flushed: None,
            committed: None,
            applied: None,
            snapshot: None,
            purged: None,
            damaged: None,
            repaired_entries: 0,
            membership: Arc::new(engine.membership().clone()),
            removed: false,
            misfit: None,
            followers: BTreeMap::new(),
            held_bytes: budget.held(),
            held_bytes_limit: budget.limit(),
            uncommitted_bytes: 0,
            unapplied_bytes: 0,
            state_hash_mismatch: None,
            fatal: None,
        };
        metrics.update(engine, |_| None);
        metrics
    }

    /// Updates what comes from the engine, except the membership. This happens several times for each write,
    /// so it allocates memory only if the followers have changed. `known_version` returns the newest cluster
    /// version that a follower is known to support.
    pub(crate) fn update(
        &mut self,
        engine: &Engine<C::NodeId, C::Node>,
        known_version: impl Fn(&C::NodeId) -> Option<ClusterVersion>,
    ) -> Updated {
        let mut changed = false;
        let mut revised = set(&mut self.removed, engine.is_removed());
        let published = self.followers.iter().map(|(id, follower)| (*id, follower.reachable));
        let current = engine.followers().map(|(id, _, reachable)| (id, reachable));
        if !published.eq(current) {
            let unreachable = engine.followers().filter(|(_, _, reachable)| !reachable).map(|(id, _, _)| id);
            changed = true;
            revised = revised || !self.unreachable().eq(unreachable);
            self.followers.clear();
            for (id, _, reachable) in engine.followers() {
                self.followers.insert(id, FollowerMetrics { matched: None, reachable, known_version: None });
            }
        }
        for (follower, (id, matched, _)) in self.followers.values_mut().zip(engine.followers()) {
            changed |=
                set(&mut follower.matched, matched) | set(&mut follower.known_version, known_version(&id));
        }
        revised |= set(&mut self.misfit, engine.misfit());
        changed |= set(&mut self.state, engine.role())
            | set(&mut self.vote, engine.vote())
            | set(&mut self.stepped_down, engine.stepped_down())
            | set(&mut self.current_leader, engine.leader())
            | set(&mut self.last_log, engine.last_log_id())
            | set(&mut self.flushed, engine.flushed())
            | set(&mut self.committed, engine.committed())
            | set(&mut self.applied, engine.applied())
            | set(&mut self.snapshot, engine.snapshot())
            | set(&mut self.purged, engine.purged())
            | set(&mut self.damaged, engine.damaged());
        Updated { changed: changed || revised, revised }
    }
}

/// What an update of the metrics has changed.
pub(crate) struct Updated {
    /// Whether any value has changed.
    pub(crate) changed: bool,
    /// Whether the node's removal, its quarantine or the set of unreachable followers has changed: see
    /// [`Sleepers::revision`](crate::Sleepers::revision).
    pub(crate) revised: bool,
}

/// Sets `field`, and returns whether its value has changed.
pub(crate) fn set<T: PartialEq>(field: &mut T, value: T) -> bool {
    std::mem::replace(field, value) != *field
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
    /// The timeout has expired.
    #[error("timed out after {} waiting for {what}; the last metrics were {last:?}", HumanTime(*timeout))]
    Timeout {
        /// What was waited for.
        what: String,
        /// The time limit.
        timeout: Duration,
        /// The metrics at the timeout.
        last: Box<RaftMetrics<C>>,
    },
    /// The node stopped first.
    #[error("the node stopped while waiting for {what}")]
    Stopped {
        /// What was waited for.
        what: String,
    },
}

impl<C: RaftTypeConfig> Wait<C> {
    /// Waits until `condition` returns true for the metrics, and returns them. `what` describes the condition
    /// in the error.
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
