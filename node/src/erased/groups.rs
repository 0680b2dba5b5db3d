//! `AnyGroups`: a node's replicas of the groups other than 0.

use std::any::Any;
#[cfg(feature = "sled")]
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_core::{Fatal, GroupTotals};
use openraft_engine::{BasicNode, ClusterId, LogId, StoreId};
use openraft_multi::{
    GroupError, GroupReplica, GroupStatus, HaltedReplica, MultiRaft, ReplicaCheck, Standing,
};
use tokio::sync::watch;

use super::raft::AnyRaft;
use crate::base::requirements::NodeTypeConfig;
#[cfg(feature = "sled")]
use crate::directory::discarding::ReplicaCopy;

/// A type-erased [`GroupStatus`].
pub(crate) enum AnyGroupStatus {
    Running(AnyGroupReplica),
    Changing,
    Halted { replica: HaltedReplica<LogId<u64>>, reason: String },
    Failed { reason: String, is_contradicted: bool },
    Destroyed,
}

/// A type-erased [`GroupReplica`], which documents the fields.
pub(crate) struct AnyGroupReplica {
    pub(crate) raft: Arc<dyn AnyRaft>,
    pub(crate) group_id: Option<ClusterId>,
    pub(crate) named_group: Option<ClusterId>,
    pub(crate) standing: watch::Receiver<Standing>,
    pub(crate) waiting: watch::Receiver<String>,
    pub(crate) failure: Option<Fatal>,
}

impl AnyGroupStatus {
    fn of<C: NodeTypeConfig>(multi: &MultiRaft<C>, group: u64, status: GroupStatus<C>) -> Self {
        match status {
            GroupStatus::Running(replica) => Self::Running(AnyGroupReplica::of(replica)),
            GroupStatus::Failed { reason } => match multi.halted(group) {
                Some(replica) => Self::Halted { replica, reason },
                None => Self::Failed { reason, is_contradicted: multi.has_failed_contradicted(group) },
            },
            GroupStatus::Destroyed => Self::Destroyed,
            _ => Self::Changing,
        }
    }
}

impl AnyGroupReplica {
    fn of<C: NodeTypeConfig>(replica: GroupReplica<C>) -> Self {
        let failure = replica.failure();
        let GroupReplica { raft, group_id, named_group, standing, waiting, .. } = replica;
        Self { raft: Arc::new(raft), group_id, named_group, standing, waiting, failure }
    }
}

/// A type-erased [`MultiRaft`], which documents the methods.
#[async_trait]
pub(crate) trait AnyGroups: Any + Send + Sync {
    fn replica(&self, group: u64) -> Option<AnyGroupReplica>;
    fn groups(&self) -> Vec<(u64, AnyGroupStatus)>;
    fn revision(&self) -> u64;
    fn totals(&self) -> GroupTotals;
    fn is_starved(&self) -> bool;
    async fn announce_address(&self);
    async fn create_assigned(
        &self,
        group: u64,
        id: ClusterId,
        store: StoreId,
        members: Vec<BasicNode>,
        promote: bool,
    ) -> Result<(), GroupError>;
    async fn drop_abandoned(&self, group: u64, id: ClusterId) -> Result<(), GroupError>;
    async fn drop_empty(&self, group: u64) -> Result<(), GroupError>;
    async fn drop_if_removed(&self, group: u64);
    async fn check(&self, group: u64) -> Result<ReplicaCheck<LogId<u64>>, GroupError>;
    async fn restart_failed(&self, group: u64) -> Result<(), GroupError>;
    fn close(&self, group: u64, id: ClusterId);
    async fn halt(&self, group: u64, id: ClusterId) -> Result<(), GroupError>;
    async fn refound(
        &self,
        group: u64,
        old: ClusterId,
        id: ClusterId,
        store: StoreId,
    ) -> Result<(), GroupError>;
    #[cfg(feature = "sled")]
    async fn refound_keeping(
        &self,
        copy: ReplicaCopy,
        old: ClusterId,
        id: ClusterId,
        store: StoreId,
    ) -> Result<(), GroupError>;
    #[cfg(feature = "sled")]
    async fn discard(&self, copy: ReplicaCopy) -> Result<PathBuf, GroupError>;
    async fn shutdown(&self);
}

#[async_trait]
impl<C: NodeTypeConfig> AnyGroups for MultiRaft<C> {
    fn replica(&self, group: u64) -> Option<AnyGroupReplica> {
        MultiRaft::replica(self, group).map(AnyGroupReplica::of)
    }

    fn groups(&self) -> Vec<(u64, AnyGroupStatus)> {
        MultiRaft::groups(self)
            .into_iter()
            .map(|(group, status)| (group, AnyGroupStatus::of(self, group, status)))
            .collect()
    }

    fn revision(&self) -> u64 {
        MultiRaft::revision(self)
    }

    fn totals(&self) -> GroupTotals {
        MultiRaft::totals(self)
    }

    fn is_starved(&self) -> bool {
        MultiRaft::is_starved(self)
    }

    async fn announce_address(&self) {
        MultiRaft::tell_address(self).await;
    }

    async fn create_assigned(
        &self,
        group: u64,
        id: ClusterId,
        store: StoreId,
        members: Vec<BasicNode>,
        promote: bool,
    ) -> Result<(), GroupError> {
        if promote {
            MultiRaft::create_assigned(self, group, id, store, members).await
        } else {
            MultiRaft::create_assigned_learner(self, group, id, store, members).await
        }
    }

    async fn drop_abandoned(&self, group: u64, id: ClusterId) -> Result<(), GroupError> {
        MultiRaft::drop_abandoned(self, group, id).await
    }

    async fn drop_empty(&self, group: u64) -> Result<(), GroupError> {
        MultiRaft::drop_empty(self, group).await
    }

    async fn drop_if_removed(&self, group: u64) {
        MultiRaft::drop_if_removed(self, group).await;
    }

    async fn check(&self, group: u64) -> Result<ReplicaCheck<LogId<u64>>, GroupError> {
        MultiRaft::check(self, group).await
    }

    async fn restart_failed(&self, group: u64) -> Result<(), GroupError> {
        MultiRaft::restart_failed(self, group).await
    }

    fn close(&self, group: u64, id: ClusterId) {
        MultiRaft::close(self, group, id);
    }

    async fn halt(&self, group: u64, id: ClusterId) -> Result<(), GroupError> {
        MultiRaft::halt(self, group, id).await
    }

    async fn refound(
        &self,
        group: u64,
        old: ClusterId,
        id: ClusterId,
        store: StoreId,
    ) -> Result<(), GroupError> {
        MultiRaft::refound(self, group, old, id, store).await
    }

    #[cfg(feature = "sled")]
    async fn refound_keeping(
        &self,
        copy: ReplicaCopy,
        old: ClusterId,
        id: ClusterId,
        store: StoreId,
    ) -> Result<(), GroupError> {
        let group = copy.group;
        let keep: openraft_multi::KeepCut<C> = Box::new(move |log, since| {
            Box::pin(async move {
                let place = copy.of_cut(log, since).await?;
                tracing::warn!(
                    group, to = %place.display(),
                    "copied the entries that follow the corrupt part of the log"
                );
                Ok(())
            })
        });
        MultiRaft::refound_keeping(self, group, old, id, store, keep).await
    }

    #[cfg(feature = "sled")]
    async fn discard(&self, copy: ReplicaCopy) -> Result<PathBuf, GroupError> {
        MultiRaft::discard(self, copy.group, move |log, snapshots| copy.make(log, snapshots)).await
    }

    async fn shutdown(&self) {
        MultiRaft::shutdown(self).await;
    }
}
