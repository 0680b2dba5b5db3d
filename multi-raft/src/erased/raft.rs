//! `AnyRaft`: the handle of one replica's core.

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use openraft_adapters::{
    GroupStore, IdsOf, LogIdOf, RaftLogStorage, RaftTypeConfig, ReplicaOf, Snapshot, StorageError,
};
use openraft_core::{ChangeMembershipError, Fatal, Raft, ReadIndexError, ReadPolicy};
use openraft_engine::{ChangePrecondition, ChangeRefused, ClusterVersion, InvalidChange, MembershipChange};

use super::metrics::{self, Metrics};
use super::store::{AnyLog, TypedLog};

type Condition<'a, C> = &'a (dyn Fn(&Metrics<C>) -> bool + Sync);

/// Why a call that needs the leader has failed.
pub(crate) struct CallError<N> {
    pub(crate) kind: CallErrorKind<N>,
    pub(crate) message: String,
}

pub(crate) enum CallErrorKind<N> {
    /// With the address of the leader, if it is known.
    NotLeader(Option<N>),
    /// The membership change would leave no voter.
    NoVoters,
    Other,
}

/// A type-erased [`Raft`] with its [`Trigger`](openraft_core::Trigger). See their methods of the same names.
#[async_trait]
pub(crate) trait AnyRaft<C: RaftTypeConfig>: Any + Send + Sync {
    fn replica(&self) -> ReplicaOf<C>;
    fn is_initialized(&self) -> bool;
    fn refuse_clients(&self);
    fn refuses_clients(&self) -> bool;
    fn has_state_on_disk(&self) -> bool;
    fn state_loss(&self) -> Option<StorageError>;
    fn avoid_as_leaders(&self, nodes: Arc<dyn Fn() -> BTreeSet<C::NodeId> + Send + Sync>);
    fn repair(&self, error: StorageError);

    /// The log that the core has open, unless the core has stopped. A store need not open a log twice.
    fn log(&self) -> Option<Box<dyn AnyLog<C>>>;

    fn current_metrics(&self) -> Metrics<C>;

    /// Returns the first metrics that meet `condition`. Fails if the core stops before `what` happens.
    async fn wait_for(&self, condition: Condition<'_, C>, what: &str) -> Result<Metrics<C>, String>;
    async fn wait_for_event(&self, condition: Condition<'_, C>) -> Result<(), Fatal>;

    /// Writes the first membership, with this replica at `address` as the only voter.
    async fn initialize_alone(&self, address: C::Node) -> Result<(), String>;
    async fn ensure_linearizable(&self, policy: ReadPolicy) -> Result<LogIdOf<C>, CallError<C::Node>>;
    async fn change_membership_if(
        &self,
        change: MembershipChange<C::NodeId, C::Node>,
        preconditions: Vec<ChangePrecondition<C::NodeId>>,
    ) -> Result<(), CallError<C::Node>>;
    async fn raise_version(&self, to: ClusterVersion) -> Result<(), String>;
    async fn transfer_leader(&self, to: Option<C::NodeId>) -> Result<(), String>;
    async fn current_snapshot(&self) -> Result<Option<Snapshot<C>>, StorageError>;
    async fn trigger(&self, action: Action) -> Result<bool, Fatal>;
    async fn lacks(&self, log_id: LogIdOf<C>) -> Result<bool, Fatal>;
    async fn shutdown(&self) -> Result<(), Fatal>;
}

/// A method of [`Trigger`](openraft_core::Trigger).
#[derive(Clone, Copy)]
pub(crate) enum Action {
    Elect,
    Heartbeat,
    DoubtLeader,
    Snapshot,
    Purge,
    Contradiction,
}

/// Reads a replica's metrics, like the receiver from [`Raft::metrics`].
pub(crate) struct MetricsReader<'a, C: RaftTypeConfig>(&'a dyn AnyRaft<C>);

impl<C: RaftTypeConfig> MetricsReader<'_, C> {
    /// The latest metrics. Unlike a borrow of the receiver, this does not block the core.
    pub(crate) fn borrow(&self) -> Metrics<C> {
        self.0.current_metrics()
    }
}

impl<C: RaftTypeConfig> dyn AnyRaft<C> {
    pub(crate) fn metrics(&self) -> MetricsReader<'_, C> {
        MetricsReader(self)
    }

    pub(crate) async fn wait_for_leader(&self) -> Result<(), String> {
        self.wait_for(&|metrics| metrics.current_leader.is_some(), "a leader").await.map(drop)
    }

    /// The handle with the types `T`, with which the core was started.
    pub(crate) fn typed<T: RaftTypeConfig>(&self) -> &Raft<T> {
        let typed = (self as &dyn Any).downcast_ref::<TypedRaft<T>>();
        &typed.expect("all replicas of a node have the same types").raft
    }
}

/// Like a [`Raft`], it does not keep the store open.
pub(super) struct TypedRaft<C: RaftTypeConfig> {
    pub(super) raft: Raft<C>,
    pub(super) group: u64,
    pub(super) log: Weak<dyn RaftLogStorage<C>>,
    pub(super) store: Weak<dyn GroupStore<C>>,
}

#[async_trait]
impl<C: RaftTypeConfig> AnyRaft<IdsOf<C>> for TypedRaft<C> {
    fn replica(&self) -> ReplicaOf<C> {
        self.raft.replica()
    }

    fn is_initialized(&self) -> bool {
        self.raft.is_initialized()
    }

    fn refuse_clients(&self) {
        self.raft.refuse_clients();
    }

    fn refuses_clients(&self) -> bool {
        self.raft.refuses_clients()
    }

    fn has_state_on_disk(&self) -> bool {
        self.raft.has_state_on_disk()
    }

    fn state_loss(&self) -> Option<StorageError> {
        self.raft.state_loss()
    }

    fn avoid_as_leaders(&self, nodes: Arc<dyn Fn() -> BTreeSet<C::NodeId> + Send + Sync>) {
        self.raft.avoid_as_leaders(nodes);
    }

    fn repair(&self, error: StorageError) {
        self.raft.trigger().repair(error);
    }

    fn log(&self) -> Option<Box<dyn AnyLog<IdsOf<C>>>> {
        Some(Box::new(TypedLog { log: self.log.upgrade()?, store: self.store.upgrade()?, group: self.group }))
    }

    fn current_metrics(&self) -> Metrics<IdsOf<C>> {
        metrics::copy_of(&self.raft.metrics().borrow())
    }

    async fn wait_for(
        &self,
        condition: Condition<'_, IdsOf<C>>,
        what: &str,
    ) -> Result<Metrics<IdsOf<C>>, String> {
        let met = self.raft.wait(None).metrics(|now| condition(&metrics::copy_of(now)), what).await;
        met.map(|metrics| metrics::copy_of(&metrics)).map_err(|error| error.to_string())
    }

    async fn wait_for_event(&self, condition: Condition<'_, IdsOf<C>>) -> Result<(), Fatal> {
        self.raft.wait_for_event(|now| condition(&metrics::copy_of(now))).await
    }

    async fn initialize_alone(&self, address: C::Node) -> Result<(), String> {
        let me = self.raft.replica();
        let alone = [(me.node_id, (me.store_id, address))].into();
        self.raft.initialize(alone).await.map_err(|error| error.to_string())
    }

    async fn ensure_linearizable(&self, policy: ReadPolicy) -> Result<LogIdOf<C>, CallError<C::Node>> {
        self.raft.ensure_linearizable(policy).await.map_err(|error| CallError {
            message: error.to_string(),
            kind: match error {
                ReadIndexError::NotLeader(forward) => {
                    CallErrorKind::NotLeader(forward.leader.map(|(_, node)| node))
                }
                _ => CallErrorKind::Other,
            },
        })
    }

    async fn change_membership_if(
        &self,
        change: MembershipChange<C::NodeId, C::Node>,
        preconditions: Vec<ChangePrecondition<C::NodeId>>,
    ) -> Result<(), CallError<C::Node>> {
        self.raft.change_membership_if(change, preconditions).await.map(drop).map_err(|error| CallError {
            message: error.to_string(),
            kind: match error {
                ChangeMembershipError::NotLeader(forward) => {
                    CallErrorKind::NotLeader(forward.leader.map(|(_, node)| node))
                }
                ChangeMembershipError::Refused(ChangeRefused::Invalid(InvalidChange::NoVoters)) => {
                    CallErrorKind::NoVoters
                }
                _ => CallErrorKind::Other,
            },
        })
    }

    async fn raise_version(&self, to: ClusterVersion) -> Result<(), String> {
        self.raft.raise_version(Some(to)).await.map(drop).map_err(|error| error.to_string())
    }

    async fn transfer_leader(&self, to: Option<C::NodeId>) -> Result<(), String> {
        self.raft.transfer_leader(to).await.map_err(|error| error.to_string())
    }

    async fn current_snapshot(&self) -> Result<Option<Snapshot<IdsOf<C>>>, StorageError> {
        Ok(self.raft.current_snapshot().await?.map(Snapshot::cast))
    }

    async fn trigger(&self, action: Action) -> Result<bool, Fatal> {
        let trigger = self.raft.trigger();
        match action {
            Action::Elect => trigger.elect().await,
            Action::Heartbeat => trigger.heartbeat().await,
            Action::DoubtLeader => trigger.doubt_leader().await,
            Action::Snapshot => trigger.snapshot().await,
            Action::Purge => trigger.purge().await,
            Action::Contradiction => trigger.contradiction().await,
        }
    }

    async fn lacks(&self, log_id: LogIdOf<C>) -> Result<bool, Fatal> {
        self.raft.trigger().lacks(log_id).await
    }

    async fn shutdown(&self) -> Result<(), Fatal> {
        self.raft.shutdown().await
    }
}
