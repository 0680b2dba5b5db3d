//! The calls of `Node` that do not depend on the application. `RaftNode` does them, and documents them.

use std::collections::BTreeSet;
use std::fmt::Display;
#[cfg(feature = "sled")]
use std::path::PathBuf;
use std::time::Duration;

#[cfg(feature = "routes")]
use axum::Router;
use bytes::Bytes;
use futures::stream::BoxStream;
use hyper::body::Body;
use openraft_adapters::StorageError;
use openraft_client::{Consistency, Protocol, ReadError, WriteError};
use openraft_core::Config;
use openraft_engine::{BasicNode, ClusterVersion, MembershipChange};
#[cfg(feature = "sled")]
use openraft_multi::GroupError;

use super::node::Node;
#[cfg(doc)]
use super::raft_node::RaftNode;
use crate::base::bodies::BodyError;
use crate::base::status::FoundNode;
#[cfg(feature = "sled")]
use crate::cluster::discard::Discard;
use crate::cluster::inventory::health::GroupsHealth;
use crate::cluster::removal::Removal;
use crate::cluster::replacement::Replacement;
use crate::offline::backup::BackupError;
use crate::plan::recovery::order::{GroupRecovery, LostGroup};
use crate::plan::{Drain, PlanStatus};

impl<A: Protocol> Node<A> {
    /// The id of this node.
    pub fn id(&self) -> u64 {
        self.raft_node().replica().node_id
    }

    /// The configuration with which the node was started; see [`RaftNode::config`].
    pub fn config(&self) -> &Config {
        self.raft_node().config()
    }

    /// Waits until this node's state is as new as `consistency` requires; see [`RaftNode::confirm_read`].
    ///
    /// # Errors
    /// Like [`RaftNode::confirm_read`].
    pub async fn confirm_read(&self, consistency: Consistency) -> Result<(), ReadError> {
        self.raft_node().confirm_read(consistency).await
    }

    /// The state of all groups as a backup, in pieces; see [`RaftNode::backup`].
    ///
    /// # Errors
    /// Like [`RaftNode::backup`].
    pub async fn backup(
        &self,
        consistency: Consistency,
    ) -> Result<BoxStream<'static, Result<Bytes, StorageError>>, BackupError> {
        self.raft_node().backup(consistency).await
    }

    /// Changes the members of the cluster; see [`RaftNode::change_members`].
    ///
    /// # Errors
    /// Like [`RaftNode::change_members`].
    #[doc(alias = "joint consensus", alias = "conf change")]
    pub async fn change_members(
        &self,
        change: MembershipChange<u64, BasicNode>,
    ) -> Result<Option<u64>, WriteError> {
        self.raft_node().change_members(change).await
    }

    /// Removes a node, without the checks that `how` skips; see [`RaftNode::remove`].
    ///
    /// # Errors
    /// Like [`RaftNode::remove`].
    pub async fn remove(&self, how: Removal) -> Result<Option<u64>, WriteError> {
        self.raft_node().remove(how).await
    }

    /// Lets another node come back with a new store; see [`RaftNode::replace_member`].
    ///
    /// # Errors
    /// Like [`RaftNode::replace_member`].
    pub async fn replace_member(&self, id: u64, address: Option<&str>) -> Result<Replacement, WriteError> {
        self.raft_node().replace_member(id, address).await
    }

    /// Drops this node's replica of a group, and keeps its data aside; see [`RaftNode::discard`].
    ///
    /// # Errors
    /// Like [`RaftNode::discard`].
    #[cfg(feature = "sled")]
    pub async fn discard(&self, how: Discard) -> Result<PathBuf, GroupError> {
        self.raft_node().discard(how).await
    }

    /// Raises the version of the cluster, as the last step of an upgrade; see [`RaftNode::raise_version`].
    ///
    /// # Errors
    /// Like [`RaftNode::raise_version`].
    pub async fn raise_version(&self, to: Option<ClusterVersion>) -> Result<ClusterVersion, WriteError> {
        self.raft_node().raise_version(to).await
    }

    /// Sets whether nodes demand the token from each other; see [`RaftNode::set_token_required`].
    ///
    /// # Errors
    /// Like [`RaftNode::set_token_required`].
    pub async fn set_token_required(&self, required: bool) -> Result<(), WriteError> {
        self.raft_node().set_token_required(required).await
    }

    /// Whether this node demands the token from other nodes; see [`RaftNode::requires_token`].
    pub fn requires_token(&self) -> bool {
        self.raft_node().requires_token()
    }

    /// The plan of groups, as far as this node has applied it; see [`RaftNode::plan`].
    pub fn plan(&self) -> Option<PlanStatus> {
        self.raft_node().plan()
    }

    /// Begins a deferred plan; see [`RaftNode::begin_plan`].
    ///
    /// # Errors
    /// Like [`RaftNode::begin_plan`].
    pub async fn begin_plan(&self, groups: u16, replicas: u8) -> Result<(), WriteError> {
        self.raft_node().begin_plan(groups, replicas).await
    }

    /// Begins a deferred plan with the groups that the program has created; see [`RaftNode::adopt_groups`].
    ///
    /// # Errors
    /// Like [`RaftNode::adopt_groups`].
    pub async fn adopt_groups(&self, groups: u16, replicas: u8) -> Result<(), WriteError> {
        self.raft_node().adopt_groups(groups, replicas).await
    }

    /// Lets the plan move all replicas of the node `id` to other nodes; see [`RaftNode::drain`].
    ///
    /// # Errors
    /// Like [`RaftNode::drain`].
    #[doc(alias = "decommission")]
    pub async fn drain(&self, id: u64) -> Result<Drain, WriteError> {
        self.raft_node().drain(id).await
    }

    /// Takes a drain back; see [`RaftNode::cancel_drain`].
    ///
    /// # Errors
    /// Like [`RaftNode::cancel_drain`].
    pub async fn cancel_drain(&self, id: u64) -> Result<Drain, WriteError> {
        self.raft_node().cancel_drain(id).await
    }

    /// Looks at groups that have lost their majority, and recovers them if `order` accepts the loss; see [`RaftNode::recover_groups`].
    ///
    /// # Errors
    /// Like [`RaftNode::recover_groups`].
    pub async fn recover_groups(&self, order: GroupRecovery) -> Result<Vec<LostGroup>, WriteError> {
        self.raft_node().recover_groups(order).await
    }

    /// What this node and each member say of themselves; see [`RaftNode::cluster_status`].
    pub async fn cluster_status(&self) -> Vec<FoundNode> {
        self.raft_node().cluster_status().await
    }

    /// The verdict on the cluster and all its groups; see [`RaftNode::groups_health`].
    pub async fn groups_health(&self, within: Duration) -> GroupsHealth {
        self.raft_node().groups_health(within).await
    }

    /// The metrics of this node in the text form of Prometheus; see [`RaftNode::prometheus`].
    pub fn prometheus(&self) -> String {
        self.raft_node().prometheus()
    }

    /// Whether this node has everything that is committed, within a second; see [`RaftNode::check_ready`].
    ///
    /// # Errors
    /// Like [`RaftNode::check_ready`].
    pub async fn check_ready(&self) -> Result<(), String> {
        self.raft_node().check_ready().await
    }

    /// Why this node is no member, if it cannot become one by itself; see [`RaftNode::why_no_member`].
    pub fn why_no_member(&self) -> Option<String> {
        self.raft_node().why_no_member()
    }

    /// Why this node knows no leader; see [`RaftNode::why_no_leader`].
    pub fn why_no_leader(&self) -> String {
        self.raft_node().why_no_leader()
    }

    /// What a quorum is, and who is missing; see [`RaftNode::why_no_quorum`].
    pub fn why_no_quorum(&self) -> String {
        self.raft_node().why_no_quorum()
    }

    /// The address of the leader, if that is another node; see [`RaftNode::leader_elsewhere`].
    pub fn leader_elsewhere(&self) -> Option<String> {
        self.raft_node().leader_elsewhere()
    }

    /// Whether this node's disk is too full for new data; see [`RaftNode::lacks_room`].
    pub fn lacks_room(&self) -> bool {
        self.raft_node().lacks_room()
    }

    /// The nodes to which a voter has failed to connect; see [`RaftNode::undialled_nodes`].
    pub fn undialled_nodes(&self) -> BTreeSet<u64> {
        self.raft_node().undialled_nodes()
    }

    /// Reads the body of a request within the memory budget, if it has at most `limit` bytes; see [`RaftNode::read_body`].
    ///
    /// # Errors
    /// Like [`RaftNode::read_body`].
    pub async fn read_body<B>(&self, body: B, limit: u64) -> Result<Bytes, BodyError>
    where
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        self.raft_node().read_body(body, limit).await
    }

    /// The admin routes, to serve them under another path too; see [`RaftNode::admin_routes`].
    #[cfg(feature = "routes")]
    pub fn admin_routes(&self) -> Router {
        self.raft_node().admin_routes()
    }
}
