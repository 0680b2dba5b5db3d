//! The methods of `Node` that do not depend on the application. `RaftNode` implements and documents them.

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
use crate::cluster::skip::assessment::FailedCommand;
use crate::cluster::skip::request::SkipRequest;
use crate::offline::backup::BackupError;
use crate::plan::admin::drain::Drain;
use crate::plan::admin::recover::GroupRecovery;
use crate::plan::admin::status::PlanStatus;
use crate::plan::decide::recovery::lost::LostGroup;

impl<A: Protocol> Node<A> {
    /// Returns this node's id.
    pub fn id(&self) -> u64 {
        self.raft_node().replica().node_id
    }

    /// Returns the configuration that the node was started with. See [`RaftNode::config`].
    pub fn config(&self) -> &Config {
        self.raft_node().config()
    }

    /// Waits until this node's state satisfies `consistency`. See [`RaftNode::confirm_read`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::confirm_read`].
    pub async fn confirm_read(&self, consistency: Consistency) -> Result<(), ReadError> {
        self.raft_node().confirm_read(consistency).await
    }

    /// Streams a backup of all groups. See [`RaftNode::backup`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::backup`].
    pub async fn backup(
        &self,
        consistency: Consistency,
    ) -> Result<BoxStream<'static, Result<Bytes, StorageError>>, BackupError> {
        self.raft_node().backup(consistency).await
    }

    /// Streams a partial backup, without `groups`. See [`RaftNode::backup_leaving_out`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::backup_leaving_out`].
    pub async fn backup_leaving_out(
        &self,
        consistency: Consistency,
        groups: impl IntoIterator<Item = u64>,
    ) -> Result<BoxStream<'static, Result<Bytes, StorageError>>, BackupError> {
        self.raft_node().backup_leaving_out(consistency, groups).await
    }

    /// Changes the cluster's membership. See [`RaftNode::change_members`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::change_members`].
    #[doc(alias = "joint consensus", alias = "conf change")]
    pub async fn change_members(
        &self,
        change: MembershipChange<u64, BasicNode>,
    ) -> Result<Option<u64>, WriteError> {
        self.raft_node().change_members(change).await
    }

    /// Removes a node, skipping the checks that `how` disables. See [`RaftNode::remove`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::remove`].
    pub async fn remove(&self, how: Removal) -> Result<Option<u64>, WriteError> {
        self.raft_node().remove(how).await
    }

    /// Lets another node rejoin with a new store. See [`RaftNode::replace_member`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::replace_member`].
    pub async fn replace_member(&self, id: u64, address: Option<&str>) -> Result<Replacement, WriteError> {
        self.raft_node().replace_member(id, address).await
    }

    /// Drops this node's replica of a group and sets its data aside. See [`RaftNode::discard`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::discard`].
    #[cfg(feature = "sled")]
    pub async fn discard(&self, how: Discard) -> Result<PathBuf, GroupError> {
        self.raft_node().discard(how).await
    }

    /// Raises the cluster version, as the last step of an upgrade. See [`RaftNode::raise_version`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::raise_version`].
    pub async fn raise_version(&self, to: Option<ClusterVersion>) -> Result<ClusterVersion, WriteError> {
        self.raft_node().raise_version(to).await
    }

    /// Sets whether nodes require the token from each other. See [`RaftNode::set_token_required`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::set_token_required`].
    pub async fn set_token_required(&self, required: bool) -> Result<(), WriteError> {
        self.raft_node().set_token_required(required).await
    }

    /// Returns whether this node requires the token from other nodes. See [`RaftNode::requires_token`].
    pub fn requires_token(&self) -> bool {
        self.raft_node().requires_token()
    }

    /// Returns the group plan, as far as this node has applied it. See [`RaftNode::plan`].
    pub fn plan(&self) -> Option<PlanStatus> {
        self.raft_node().plan()
    }

    /// Starts a deferred plan. See [`RaftNode::begin_plan`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::begin_plan`].
    pub async fn begin_plan(&self, groups: u16, replicas: u8) -> Result<(), WriteError> {
        self.raft_node().begin_plan(groups, replicas).await
    }

    /// Starts a deferred plan with the groups that your application created. See [`RaftNode::adopt_groups`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::adopt_groups`].
    pub async fn adopt_groups(&self, groups: u16, replicas: u8) -> Result<(), WriteError> {
        self.raft_node().adopt_groups(groups, replicas).await
    }

    /// Starts moving all replicas off node `id`. See [`RaftNode::drain`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::drain`].
    #[doc(alias = "decommission")]
    pub async fn drain(&self, id: u64) -> Result<Drain, WriteError> {
        self.raft_node().drain(id).await
    }

    /// Cancels a drain. See [`RaftNode::cancel_drain`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::cancel_drain`].
    pub async fn cancel_drain(&self, id: u64) -> Result<Drain, WriteError> {
        self.raft_node().cancel_drain(id).await
    }

    /// Inspects groups that have lost their majority, and recovers them if `request` accepts the data loss. See
    /// [`RaftNode::recover_groups`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::recover_groups`].
    pub async fn recover_groups(&self, request: GroupRecovery) -> Result<Vec<LostGroup>, WriteError> {
        self.raft_node().recover_groups(request).await
    }

    /// Returns the command on which the application has failed in `group`. See [`RaftNode::failed_command`].
    pub async fn failed_command(&self, group: u64) -> Option<FailedCommand> {
        self.raft_node().failed_command(group).await
    }

    /// Asks the replicas of `group` to skip a command. See [`RaftNode::skip_command`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::skip_command`].
    pub async fn skip_command(
        &self,
        group: u64,
        request: impl Into<SkipRequest>,
    ) -> Result<FailedCommand, WriteError> {
        self.raft_node().skip_command(group, request).await
    }

    /// Returns the status of this node and of every member. See [`RaftNode::cluster_status`].
    pub async fn cluster_status(&self) -> Vec<FoundNode> {
        self.raft_node().cluster_status().await
    }

    /// Returns the health status of the cluster and all its groups. See [`RaftNode::groups_health`].
    pub async fn groups_health(&self, within: Duration) -> GroupsHealth {
        self.raft_node().groups_health(within).await
    }

    /// Returns this node's metrics in the Prometheus text format. See [`RaftNode::prometheus`].
    pub fn prometheus(&self) -> String {
        self.raft_node().prometheus()
    }

    /// Checks that this node catches up with everything committed within one second. See
    /// [`RaftNode::check_ready`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::check_ready`].
    pub async fn check_ready(&self) -> Result<(), String> {
        self.raft_node().check_ready().await
    }

    /// Explains why this node is not a member, if it cannot become one automatically. See
    /// [`RaftNode::why_no_member`].
    pub fn why_no_member(&self) -> Option<String> {
        self.raft_node().why_no_member()
    }

    /// Explains why this node does not know of a leader. See [`RaftNode::why_no_leader`].
    pub fn why_no_leader(&self) -> String {
        self.raft_node().why_no_leader()
    }

    /// Explains which nodes are needed for a quorum and which are missing. See [`RaftNode::why_no_quorum`].
    pub fn why_no_quorum(&self) -> String {
        self.raft_node().why_no_quorum()
    }

    /// Returns the leader's address, if the leader is another node. See [`RaftNode::leader_elsewhere`].
    pub fn leader_elsewhere(&self) -> Option<String> {
        self.raft_node().leader_elsewhere()
    }

    /// Returns whether this node's disk is too full for new data. See [`RaftNode::lacks_room`].
    pub fn lacks_room(&self) -> bool {
        self.raft_node().lacks_room()
    }

    /// Returns the nodes that a voter has failed to connect to. See [`RaftNode::undialled_nodes`].
    pub fn undialled_nodes(&self) -> BTreeSet<u64> {
        self.raft_node().undialled_nodes()
    }

    /// Reads a request body of at most `limit` bytes, within the memory budget. See [`RaftNode::read_body`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::read_body`].
    pub async fn read_body<B>(&self, body: B, limit: u64) -> Result<Bytes, BodyError>
    where
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        self.raft_node().read_body(body, limit).await
    }

    /// Returns the admin routes, so that you can also serve them under another path. See
    /// [`RaftNode::admin_routes`].
    #[cfg(feature = "routes")]
    pub fn admin_routes(&self) -> Router {
        self.raft_node().admin_routes()
    }
}
