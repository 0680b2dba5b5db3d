//! `AnyCores`: starts the core of a replica, and connects it to the application's network and hooks.

use std::sync::Arc;

use async_trait::async_trait;
use openraft_adapters::{
    GroupRecord, GroupReply, GroupRequest, GroupServer, GroupStage, Identity, IdentityStore, IdsOf,
    JoinReply, JoinRequest, JoinServer, LogIdOf, RaftNetworkFactory, RaftTypeConfig, ReplicaOf, StorageError,
    recovery,
};
use openraft_core::join::Admission;
use openraft_core::{Raft, RaftParts, StartError, StartOptions};
use openraft_engine::{ClusterId, Replica, StoreId};

use super::raft::{AnyRaft, TypedRaft};
use super::reading::{Base, ReplicaReadError, read_state};
use crate::error::GroupError;
use crate::parts::MultiParts;

/// Why a core has not started.
pub(crate) enum NotStarted {
    NoSnapshotYet(GroupError),
    /// The disk is full. `cause` is the store's own error, which `error` explains further.
    DiskFull {
        error: GroupError,
        cause: String,
    },
    Failed(GroupError),
}

/// The operations that need the application's types.
#[async_trait]
pub(crate) trait AnyCores<C: RaftTypeConfig>: Send + Sync {
    async fn start(
        &self,
        group: u64,
        replica: ReplicaOf<C>,
        options: StartOptions,
    ) -> Result<Arc<dyn AnyRaft<C>>, NotStarted>;

    /// Creates the server that admits other replicas to the group while `raft` leads it.
    fn admission(
        &self,
        group: u64,
        raft: &dyn AnyRaft<C>,
        identity: Arc<dyn IdentityStore<C>>,
    ) -> Result<Box<dyn JoinServer<C>>, GroupError>;

    /// Calls [`MultiParts::on_start`], and returns its result.
    fn on_start(
        &self,
        group: u64,
        id: Option<ClusterId>,
        raft: &dyn AnyRaft<C>,
    ) -> Option<Box<dyn Send + Sync>>;

    fn open_mailbox(&self, group: u64, raft: &dyn AnyRaft<C>);
    fn close_mailbox(&self, group: u64);
    fn answer_by(&self, server: Arc<dyn GroupServer<C>>);

    /// [`read_state`], with a new state machine for `group`.
    async fn read_state(&self, group: u64, me: ReplicaOf<C>) -> Result<Base<LogIdOf<C>>, ReplicaReadError>;

    /// [`recovery::begin_after_cut`], with the log of `group`.
    async fn begin_after_cut(&self, group: u64, me: ReplicaOf<C>) -> Result<(), StorageError>;

    /// Makes a halted replica the only member of a new group with these ids. Returns the stored record.
    async fn refound(
        &self,
        group: u64,
        group_id: ClusterId,
        store_id: StoreId,
    ) -> Result<GroupRecord<C::Node>, GroupError>;
}

#[async_trait]
impl<C: RaftTypeConfig> AnyCores<IdsOf<C>> for MultiParts<C> {
    async fn start(
        &self,
        group: u64,
        replica: ReplicaOf<C>,
        options: StartOptions,
    ) -> Result<Arc<dyn AnyRaft<IdsOf<C>>>, NotStarted> {
        let parts = RaftParts {
            config: self.config.clone(),
            replica,
            env: self.env.clone(),
            network: network_of(group, &*self.network).map_err(NotStarted::Failed)?,
            log: self.store.log(group),
            state_machine: (self.state_machine)(group, self.store.snapshots(group)),
        };
        let log = Arc::downgrade(&parts.log);
        let raft = Raft::start_with(parts, options).await.map_err(|cause| {
            let error = GroupError::failed(group, &cause);
            match cause {
                StartError::NoSnapshotYet { .. } => NotStarted::NoSnapshotYet(error),
                StartError::NoRoomYet { cause } => NotStarted::DiskFull { error, cause: cause.to_string() },
                _ => NotStarted::Failed(error),
            }
        })?;
        Ok(Arc::new(TypedRaft { raft, group, log, store: Arc::downgrade(&self.store) }))
    }

    fn admission(
        &self,
        group: u64,
        raft: &dyn AnyRaft<IdsOf<C>>,
        identity: Arc<dyn IdentityStore<IdsOf<C>>>,
    ) -> Result<Box<dyn JoinServer<IdsOf<C>>>, GroupError> {
        let mut admission = Admission::<C>::new(Arc::new(TypedIdentity(identity)), raft.typed().clone());
        if let Some((network, show)) = &self.probe {
            admission = admission.verify_by(network_of(group, &**network)?, *show);
        }
        Ok(Box::new(TypedAdmission(admission)))
    }

    fn on_start(
        &self,
        group: u64,
        id: Option<ClusterId>,
        raft: &dyn AnyRaft<IdsOf<C>>,
    ) -> Option<Box<dyn Send + Sync>> {
        self.on_start.as_ref().map(|on_start| on_start(group, id, raft.typed()))
    }

    fn open_mailbox(&self, group: u64, raft: &dyn AnyRaft<IdsOf<C>>) {
        self.mailboxes.open(group, Arc::new(raft.typed::<C>().clone()));
    }

    fn close_mailbox(&self, group: u64) {
        self.mailboxes.close(group);
    }

    fn answer_by(&self, server: Arc<dyn GroupServer<IdsOf<C>>>) {
        self.mailboxes.answer_by(Arc::new(TypedServer(server)));
    }

    async fn read_state(&self, group: u64, me: ReplicaOf<C>) -> Result<Base<LogIdOf<C>>, ReplicaReadError> {
        read_state((self.state_machine)(group, self.store.snapshots(group)), me).await
    }

    async fn begin_after_cut(&self, group: u64, me: ReplicaOf<C>) -> Result<(), StorageError> {
        let log = self.store.log(group);
        recovery::begin_after_cut(&*log, me, self.address.clone(), (self.version)()).await
    }

    async fn refound(
        &self,
        group: u64,
        group_id: ClusterId,
        store_id: StoreId,
    ) -> Result<GroupRecord<C::Node>, GroupError> {
        let parts = self;
        let failed = |error: StorageError| GroupError::failed(group, error);
        let log = parts.store.log(group);
        let me = Replica { node_id: parts.node_id, store_id };
        let snapshot = parts.store.snapshots(group).current().map(|snapshot| snapshot.meta);
        recovery::leave_others(&*log, snapshot, me, parts.address.clone(), false).await.map_err(failed)?;
        drop(log);
        let stage = GroupStage::Joined { members: Vec::new(), promote: true };
        let record = GroupRecord { store_id, group_id: Some(group_id), stage };
        parts.store.record(group, Some(record.clone())).await.map_err(failed)?;
        Ok(record)
    }
}

fn network_of<C: RaftTypeConfig>(
    group: u64,
    network: &dyn RaftNetworkFactory<C>,
) -> Result<Arc<dyn RaftNetworkFactory<C>>, GroupError> {
    network.for_group(group).ok_or_else(|| GroupError::failed(group, "its transport supports only one group"))
}

struct TypedIdentity<C: RaftTypeConfig>(Arc<dyn IdentityStore<IdsOf<C>>>);

#[async_trait]
impl<C: RaftTypeConfig> IdentityStore<C> for TypedIdentity<C> {
    fn identity(&self) -> Identity<C::NodeId> {
        self.0.identity()
    }

    async fn record_peer(&self, peer: ReplicaOf<C>) -> Result<ReplicaOf<C>, StorageError> {
        self.0.record_peer(peer).await
    }

    async fn record_cluster(&self, group_id: ClusterId) -> Result<(), StorageError> {
        self.0.record_cluster(group_id).await
    }

    fn replaced_clusters(&self) -> Vec<ClusterId> {
        self.0.replaced_clusters()
    }

    async fn record_replaced_clusters(&self, ids: Vec<ClusterId>) -> Result<(), StorageError> {
        self.0.record_replaced_clusters(ids).await
    }
}

struct TypedAdmission<C: RaftTypeConfig>(Admission<C>);

#[async_trait]
impl<C: RaftTypeConfig> JoinServer<IdsOf<C>> for TypedAdmission<C> {
    async fn join(&self, request: JoinRequest<C::NodeId, C::Node>) -> JoinReply<C::Node> {
        self.0.join(request).await
    }
}

struct TypedServer<C: RaftTypeConfig>(Arc<dyn GroupServer<IdsOf<C>>>);

#[async_trait]
impl<C: RaftTypeConfig> GroupServer<C> for TypedServer<C> {
    async fn answer(&self, request: GroupRequest<C::NodeId, C::Node>) -> GroupReply<C::Node> {
        self.0.answer(request).await
    }
}
