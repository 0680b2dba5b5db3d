//! The calls of `RaftNode` that say how the node and its cluster are.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_network_http::{SnapshotTransfers, Traffic};

use super::RaftNode;
use crate::base::requirements::NodeTypeConfig;
use crate::base::status::{FoundNode, NodeStatus};
use crate::cluster::inventory::health::{self, GroupsHealth};
use crate::host::group_info::GroupInfo;
use crate::observe::{metrics, readiness, status};
use crate::safeguards::dials::report;
use crate::safeguards::room::shortages;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// The node's view of itself and its cluster.
    pub fn status(&self) -> NodeStatus {
        status::of(&self.replica)
    }

    /// What this node and each member of its cluster say of themselves. This node asks the members all at
    /// once, and waits for a second at most. While it is no member itself, it comes last.
    pub async fn cluster_status(&self) -> Vec<FoundNode> {
        status::cluster_status(&self.replica).await
    }

    /// The status of each of this node's groups.
    pub fn group_list(&self) -> Vec<GroupInfo> {
        self.replica.group_list()
    }

    /// Asks all members for their groups at once, and waits `within` for them at most.
    pub async fn groups_health(&self, within: Duration) -> GroupsHealth {
        health::groups_health(&self.replica, within).await
    }

    /// The metrics of this node in the text form of Prometheus, whose name is
    /// [`PROMETHEUS`](crate::PROMETHEUS). `GET /node/v1/metrics` answers with them.
    pub fn prometheus(&self) -> String {
        metrics::prometheus(&self.replica)
    }

    /// Why the node should be sent no requests, if it should not.
    pub fn why_not_ready(&self) -> Option<String> {
        readiness::why_not_ready(&self.replica)
    }

    /// As [`why_not_ready`](Self::why_not_ready), but asks the leader: a node is ready if it has, within a
    /// second, everything that was committed when this was called.
    ///
    /// # Errors
    /// Why it is not, in words for an operator.
    pub async fn check_ready(&self) -> Result<(), String> {
        readiness::check_ready(&self.replica).await
    }

    /// If the node is no member and cannot become one by itself: the reason. Then it can neither serve nor
    /// forward requests.
    pub fn why_no_member(&self) -> Option<String> {
        self.replica.why_no_member()
    }

    /// Whether this node's disk is too full for new data, or one of its states waits for room.
    pub fn lacks_room(&self) -> bool {
        shortages::spare_bytes(&self.replica.host) == Some(0)
    }

    /// How many bytes this node's disk has left for new data. `None` if its store does not tell.
    pub fn spare_bytes(&self) -> Option<u64> {
        shortages::spare_bytes(&self.replica.host)
    }

    /// How long the syncs of this node's log have taken. `None` if its store does not tell.
    pub fn sync_times(&self) -> Option<openraft_core::TimeCounts> {
        self.replica.host.disk.sync_times()
    }

    /// Why this node knows no leader.
    pub fn why_no_leader(&self) -> String {
        self.replica.why_no_leader()
    }

    /// What a quorum is, and who is missing, as far as this node knows.
    pub fn why_no_quorum(&self) -> String {
        self.replica.why_no_quorum()
    }

    /// Where the leader is found, if it is known and is another node. `None` in a route that answers a
    /// request at the [address for clients](crate::NodeBuilder::listen_clients): that client may be unable to
    /// reach the leader there.
    pub fn leader_elsewhere(&self) -> Option<String> {
        status::leader_elsewhere(&self.replica)
    }

    /// The nodes to which this node or another voter has failed to connect, and has not connected since. A
    /// program that moves leaders should give them no group: writes might not reach them, and they would hand
    /// it over again.
    ///
    /// Only leaders are dialled regularly, so a node that is down may be missing. With a
    /// [network of its own](crate::NodeBuilder::network), a node dials nobody, and this is empty.
    pub fn undialled_nodes(&self) -> BTreeSet<u64> {
        report::undialled_nodes(&self.replica)
    }

    /// The counters of what this node sends to each of its peers. A node with a [network of its
    /// own](crate::NodeBuilder::network) counts nothing.
    pub fn traffic(&self) -> &Traffic<u64> {
        &self.replica.host.traffic
    }

    /// The snapshots that this node sends to others and receives from them.
    pub fn snapshot_transfers(&self) -> &SnapshotTransfers {
        &self.replica.host.transfers
    }
}
