//! `Groups`: the implementation behind a `MultiRaft`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use async_trait::async_trait;
use futures::future::BoxFuture;
use openraft_adapters::{DefaultIds, LogIdOf, RaftTypeConfig};
use openraft_engine::{ClusterId, StoreId};

use crate::concurrent::for_each;
use crate::erased::parts::Parts;
use crate::erased::raft::AnyRaft;
use crate::erased::reading::ReplicaCheck;
use crate::error::{GroupError, MultiError};
use crate::handler::GroupRequestHandler;
use crate::lifecycle::founding::Founder;
use crate::lifecycle::halting::{self, KeepAnyCut};
use crate::lifecycle::joining::JoinAs;
use crate::lifecycle::replicas::Replicas;
use crate::lifecycle::{assigned, creation, discarding, excluded, joining, leaving, restarting};
use crate::running::address::announce_address;
use crate::upkeep;
use crate::upkeep::leaders;
use crate::upkeep::survey::SurveyCache;

type Started<C> = Result<Arc<dyn AnyRaft<C>>, GroupError>;

/// The calls of [`MultiRaft`](crate::MultiRaft), which documents them. They are in a trait so that
/// applications reach them through the precompiled [`start`].
#[async_trait]
pub(crate) trait Groups<C: RaftTypeConfig>: Send + Sync {
    fn replicas(&self) -> &Replicas<C>;
    async fn lead(&self, group: u64) -> Started<C>;
    async fn create(&self, group: u64, voters: BTreeMap<C::NodeId, C::Node>) -> Started<C>;
    async fn join(&self, group: u64, members: Vec<C::Node>, join_as: JoinAs) -> Started<C>;
    async fn leave(&self, group: u64) -> Result<(), GroupError>;
    async fn destroy(&self, group: u64) -> Result<(), GroupError>;
    async fn discard(
        &self,
        group: u64,
        keep: BoxFuture<'static, Result<(), String>>,
    ) -> Result<(), GroupError>;
    async fn create_assigned(
        &self,
        group: u64,
        group_id: ClusterId,
        store_id: StoreId,
        members: Vec<C::Node>,
        join_as: JoinAs,
    ) -> Result<(), GroupError>;
    async fn drop_abandoned(&self, group: u64, group_id: ClusterId) -> Result<(), GroupError>;
    async fn drop_empty(&self, group: u64) -> Result<(), GroupError>;
    async fn drop_if_removed(&self, group: u64);
    async fn check(&self, group: u64) -> Result<ReplicaCheck<LogIdOf<C>>, GroupError>;
    async fn restart_failed(&self, group: u64) -> Result<(), GroupError>;
    async fn halt(&self, group: u64, group_id: ClusterId) -> Result<(), GroupError>;
    async fn refound(
        &self,
        group: u64,
        old: ClusterId,
        group_id: ClusterId,
        store_id: StoreId,
        keep: Option<KeepAnyCut<C>>,
    ) -> Result<(), GroupError>;
    async fn spread_leaders(&self) -> usize;
    async fn announce_address(&self);
    async fn shutdown(&self);
}

openraft_adapters::precompile!(start::<DefaultIds>);

/// Restarts the replicas in the store, and spawns the upkeep tasks.
#[inline(never)]
pub(crate) fn start<C: RaftTypeConfig>(
    parts: Parts<C>,
) -> BoxFuture<'static, Result<Arc<dyn Groups<C>>, MultiError>> {
    Box::pin(async move {
        let records = parts.store.records()?;
        let logged = parts.store.logged_groups()?;
        let process = parts.store.draw()?;
        let inner = Arc::new(Replicas::new(parts));
        let founder = Arc::new(Founder::new(inner.parts.env.now()));
        inner.restart_all(records, logged).await;
        let surveys = Arc::new(SurveyCache::new());
        let disk_is_stuck = Arc::new(AtomicBool::new(false));
        inner.parts.cores.answer_by(Arc::new(GroupRequestHandler {
            replicas: Arc::downgrade(&inner),
            surveys: surveys.clone(),
            process,
            disk_is_stuck: disk_is_stuck.clone(),
        }));
        upkeep::spawn(&inner, surveys, disk_is_stuck);
        Ok(Arc::new(NodeGroups { inner, founder }) as _)
    })
}

struct NodeGroups<C: RaftTypeConfig> {
    inner: Arc<Replicas<C>>,
    founder: Arc<Founder<C>>,
}

#[async_trait]
impl<C: RaftTypeConfig> Groups<C> for NodeGroups<C> {
    fn replicas(&self) -> &Replicas<C> {
        &self.inner
    }

    async fn lead(&self, group: u64) -> Started<C> {
        self.founder.lead(&self.inner, group).await
    }

    async fn create(&self, group: u64, voters: BTreeMap<C::NodeId, C::Node>) -> Started<C> {
        creation::create(&self.inner, &self.founder, group, voters).await
    }

    async fn join(&self, group: u64, members: Vec<C::Node>, join_as: JoinAs) -> Started<C> {
        joining::join(&self.inner, group, members, join_as).await
    }

    async fn leave(&self, group: u64) -> Result<(), GroupError> {
        leaving::leave(&self.inner, group).await
    }

    async fn destroy(&self, group: u64) -> Result<(), GroupError> {
        leaving::destroy(&self.inner, group).await
    }

    async fn discard(
        &self,
        group: u64,
        keep: BoxFuture<'static, Result<(), String>>,
    ) -> Result<(), GroupError> {
        discarding::discard(&self.inner, group, keep).await
    }

    async fn create_assigned(
        &self,
        group: u64,
        group_id: ClusterId,
        store_id: StoreId,
        members: Vec<C::Node>,
        join_as: JoinAs,
    ) -> Result<(), GroupError> {
        assigned::create(&self.inner, group, group_id, store_id, members, join_as == JoinAs::Voter).await
    }

    async fn drop_abandoned(&self, group: u64, group_id: ClusterId) -> Result<(), GroupError> {
        assigned::drop_abandoned(&self.inner, group, group_id).await
    }

    async fn drop_empty(&self, group: u64) -> Result<(), GroupError> {
        assigned::drop_empty(&self.inner, group).await
    }

    async fn drop_if_removed(&self, group: u64) {
        if let Some(running) =
            self.inner.running(group).filter(|running| running.identity.group_id().is_some())
        {
            excluded::check_member(&self.inner, &running, running.others()).await;
        }
    }

    async fn check(&self, group: u64) -> Result<ReplicaCheck<LogIdOf<C>>, GroupError> {
        halting::check(&self.inner, group).await
    }

    async fn restart_failed(&self, group: u64) -> Result<(), GroupError> {
        restarting::restart_failed(&self.inner, group).await
    }

    async fn halt(&self, group: u64, group_id: ClusterId) -> Result<(), GroupError> {
        halting::halt(&self.inner, group, group_id).await
    }

    async fn refound(
        &self,
        group: u64,
        old: ClusterId,
        group_id: ClusterId,
        store_id: StoreId,
        keep: Option<KeepAnyCut<C>>,
    ) -> Result<(), GroupError> {
        halting::refound(&self.inner, group, old, group_id, store_id, keep).await
    }

    async fn spread_leaders(&self) -> usize {
        leaders::spread_now(&self.inner).await
    }

    async fn announce_address(&self) {
        let running: Vec<_> = self.inner.lock().all_running().cloned().collect();
        for_each(running, |running| {
            let inner = self.inner.clone();
            async move { announce_address(&inner.parts, &running).await }
        })
        .await;
    }

    async fn shutdown(&self) {
        self.inner.changes.stop();
        self.stop_all().await;
        // A change that was under way may have started another replica.
        self.inner.changes.all_ended().await;
        self.stop_all().await;
    }
}

impl<C: RaftTypeConfig> NodeGroups<C> {
    async fn stop_all(&self) {
        let running: Vec<_> = self.inner.lock().all_running().cloned().collect();
        for_each(running, |running| {
            let inner = self.inner.clone();
            async move { inner.stop(&running).await }
        })
        .await;
    }
}
