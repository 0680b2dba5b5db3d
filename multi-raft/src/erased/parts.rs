//! `Parts`: `MultiParts` with the types of commands and replies erased.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::{Env, GroupNetwork, GroupReply, GroupRequest, IdsOf, NetworkError, RaftTypeConfig};
use openraft_core::{Config, SharedBudget};
use openraft_engine::{ClusterVersion, StoreId};

use super::cores::AnyCores;
use super::store::{AnyStore, TypedStore};
use crate::parts::{Admits, MultiNetwork, MultiParts};

type Getter<T> = Arc<dyn Fn() -> T + Send + Sync>;

/// [`MultiParts`] documents the fields.
pub(crate) struct Parts<C: RaftTypeConfig> {
    pub(crate) node_id: C::NodeId,
    pub(crate) address: C::Node,
    pub(crate) store: Arc<dyn AnyStore<C>>,
    pub(crate) network: Arc<dyn GroupNetwork<C>>,
    pub(crate) cores: Box<dyn AnyCores<C>>,
    pub(crate) cluster_name: String,
    pub(crate) config: Config,
    pub(crate) campaigns_at_once: usize,
    pub(crate) heartbeats_per_second: u32,
    pub(crate) budget: SharedBudget,
    pub(crate) spread_leaders: bool,
    pub(crate) chosen_leader: Arc<dyn Fn(u64) -> Option<C::NodeId> + Send + Sync>,
    pub(crate) undialled: Getter<BTreeSet<C::NodeId>>,
    pub(crate) version: Getter<ClusterVersion>,
    pub(crate) members: Getter<Option<BTreeMap<C::NodeId, C::Node>>>,
    pub(crate) admits: Admits<C>,
    pub(crate) may_delete_removed: Arc<dyn Fn(u64, StoreId, u64) -> bool + Send + Sync>,
    pub(crate) may_have_history: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    pub(crate) env: Env,
}

impl<C: RaftTypeConfig> Parts<C> {
    /// How long a call waits for a group's leader.
    pub(crate) fn call_timeout(&self) -> Duration {
        Duration::from_millis(self.config.write_timeout_ms)
    }
}

impl<C: RaftTypeConfig> MultiParts<C> {
    pub(crate) fn erased(self) -> Parts<IdsOf<C>> {
        Parts {
            node_id: self.node_id,
            address: self.address.clone(),
            store: Arc::new(TypedStore(self.store.clone())),
            network: Arc::new(TypedNetwork(self.network.clone())),
            cluster_name: self.cluster_name.clone(),
            config: self.config.clone(),
            campaigns_at_once: self.campaigns_at_once,
            heartbeats_per_second: self.heartbeats_per_second,
            budget: self.budget.clone(),
            spread_leaders: self.spread_leaders,
            chosen_leader: self.chosen_leader.clone(),
            undialled: self.undialled.clone(),
            version: self.version.clone(),
            members: self.members.clone(),
            admits: self.admits.clone(),
            may_delete_removed: self.may_delete_removed.clone(),
            may_have_history: self.may_have_history.clone(),
            env: self.env.clone(),
            cores: Box::new(self),
        }
    }
}

struct TypedNetwork<C: RaftTypeConfig>(Arc<dyn MultiNetwork<C>>);

#[async_trait]
impl<C: RaftTypeConfig> GroupNetwork<IdsOf<C>> for TypedNetwork<C> {
    async fn ask_about_group(
        &self,
        node: &C::Node,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> Result<GroupReply<C::Node>, NetworkError> {
        self.0.ask_about_group(node, request).await
    }

    async fn ask_node_about_group(
        &self,
        target: C::NodeId,
        node: &C::Node,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> Result<GroupReply<C::Node>, NetworkError> {
        self.0.ask_node_about_group(target, node, request).await
    }
}
