//! The methods of `RaftNode` that report on the node and its cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_network_http::{SnapshotTransfers, Traffic};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::RaftNode;
use crate::base::requirements::NodeTypeConfig;
use crate::base::status::{FoundNode, NodeStatus};
use crate::cluster::inventory::health::{self, GroupsHealth};
use crate::host::group_info::GroupInfo;
use crate::observe::resources::{Resources, resources};
use crate::observe::{metrics, readiness, status};
use crate::peers::whois::Found;
use crate::safeguards::dials::report;
use crate::safeguards::problems::{Problems, Severity};
use crate::safeguards::space::permit::{self, DeletionsAnswer};
use crate::safeguards::space::rebuild;
use crate::safeguards::space::shortages;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Returns this node's view of itself and its cluster.
    pub fn status(&self) -> NodeStatus {
        status::of(&self.replica)
    }

    /// Returns the status of this node and of every member of its cluster. The members are queried in
    /// parallel, with a timeout of one second. If this node is not a member, it is listed last.
    pub async fn cluster_status(&self) -> Vec<FoundNode> {
        status::cluster_status(&self.replica).await
    }

    /// Returns the status of each of this node's groups.
    pub fn group_list(&self) -> Vec<GroupInfo> {
        self.replica.group_list()
    }

    /// Returns the health status of the cluster and all its groups. The members are queried in parallel, with
    /// a timeout of `within`.
    pub async fn groups_health(&self, within: Duration) -> GroupsHealth {
        health::groups_health(&self.replica, within).await
    }

    /// Returns this node's metrics in the Prometheus text format, as served at `GET /node/v1/metrics`. The
    /// content type is [`PROMETHEUS`](crate::PROMETHEUS).
    pub fn prometheus(&self) -> String {
        metrics::prometheus(&self.replica)
    }

    /// Sends `message` as JSON to a route of the application on the leader, with this node's credentials. Returns `None` if
    /// this node leads or knows no leader, or if no valid response arrives in time. Another process may be listening at the
    /// leader's address, so the message must name its cluster.
    #[doc(hidden)]
    pub async fn post_to_leader<T: DeserializeOwned>(
        &self,
        path: &str,
        message: &(impl Serialize + Sync),
        within: Duration,
    ) -> Option<T> {
        let metrics = self.replica.raft.metrics();
        let address = metrics.leader_address().filter(|_| metrics.follows())?;
        match self.replica.host.forwarder.forward_json(address, path, message, within).await {
            Found::Node(response) => Some(*response),
            _ => None,
        }
    }

    /// Explains why this node should not receive requests, or returns `None` if it is ready.
    pub fn why_not_ready(&self) -> Option<String> {
        readiness::why_not_ready(&self.replica)
    }

    /// Like [`why_not_ready`](Self::why_not_ready), but checks with the leader. The node is ready if, within
    /// one second, it has everything that was committed when you made the call.
    ///
    /// After a start, it also waits for the node's voters in other groups to catch up, unless they have
    /// failed or have no leader. Once they have, those groups no longer affect the result.
    ///
    /// # Errors
    /// Returns a message for operators that explains why the node is not ready.
    pub async fn check_ready(&self) -> Result<(), String> {
        readiness::check_ready(&self.replica).await
    }

    /// Explains why this node is not a member, if it cannot become one automatically. Such a node can neither
    /// serve nor forward requests.
    pub fn why_no_member(&self) -> Option<String> {
        self.replica.why_no_member()
    }

    /// Returns what uses this node's disk space, memory and open files, and how much is left.
    pub fn resources(&self) -> Resources {
        resources(&self.replica)
    }

    /// Returns whether this node's disk is too full for new data, or one of its states is waiting for free
    /// space.
    pub fn lacks_room(&self) -> bool {
        shortages::spare_bytes(&self.replica.host) == Some(0)
    }

    /// Returns the disk space available for new data in bytes, or `None` if the store does not report it.
    pub fn spare_bytes(&self) -> Option<u64> {
        shortages::spare_bytes(&self.replica.host)
    }

    /// Keeps at least `bytes` of this node's disk free for commands that are never refused, such as the
    /// expiry of a large lease. New data is refused that much earlier. Each call replaces the previous value,
    /// and a restart forgets it.
    ///
    /// The node already reserves half the size of its on-disk states, up to 500 MiB. Call this, on every
    /// node, only if such a command can need more.
    pub fn reserve_disk(&self, bytes: u64) {
        self.replica.host.budget.reserve_for_application(bytes);
    }

    /// Lets commands of up to 16 KiB use the disk space that is reserved for deletions, on all members, for `duration` or at
    /// most a day. Each call replaces the previous one, and a node that restarts forgets it.
    ///
    /// This only affects an application that has not called [`adds_data`](crate::NodeBuilder::adds_data), for which full
    /// disks refuse every command. Small writes pass too, so stop the clients that add data first.
    pub async fn allow_deletions(&self, duration: Duration) -> DeletionsAnswer {
        permit::grant(&self.replica, duration).await
    }

    /// Drops this node's on-disk state of `group`, which may be 0, and fetches a copy from another member. Use it to get back
    /// the unused space of a file that the disk has no space to rewrite.
    ///
    /// It returns once the state is dropped. Until the copy has arrived, the replica votes and stores entries, but serves no
    /// reads, and the group has one state fewer. A leader transfers its leadership first.
    ///
    /// # Errors
    /// [`WriteError::Refused`](crate::WriteError::Refused), with the state unchanged, unless a quorum formed by the other voters
    /// has up-to-date states, and the copy will fit.
    pub async fn rebuild_state(&self, group: u64) -> Result<(), crate::WriteError> {
        rebuild::rebuild_state(&self.replica, group).await
    }

    /// Returns the durations of this node's log syncs, or `None` if the store does not report them.
    pub fn sync_times(&self) -> Option<openraft_core::TimeCounts> {
        self.replica.host.budget.probe().sync_times()
    }

    /// Explains why this node does not know of a leader.
    pub fn why_no_leader(&self) -> String {
        self.replica.why_no_leader()
    }

    /// Explains which nodes are needed for a quorum and which are missing, as far as this node knows.
    pub fn why_no_quorum(&self) -> String {
        self.replica.why_no_quorum()
    }

    /// Returns the leader's address, if the leader is known and is another node.
    ///
    /// Returns `None` in a route that is handling a request on the
    /// [client address](crate::NodeBuilder::listen_clients), because that client may be unable to reach the
    /// leader's address.
    pub fn leader_elsewhere(&self) -> Option<String> {
        status::leader_elsewhere(&self.replica)
    }

    /// Returns the [state limit](crate::NodeBuilder::state_limit) of the member `id`, as it reported it
    /// within the last few seconds or before it went down. Returns `None` if it has no limit, has not
    /// answered yet, or runs release 0.4.0.
    pub fn state_limit_of(&self, id: u64) -> Option<u64> {
        crate::safeguards::dials::report::state_limit_of(&self.replica, id)
    }

    /// Adds a problem that only your application can see to the [cluster's health](Self::groups_health), in place of
    /// any that was reported for the same `check`. `message` should say what is wrong, and what to do.
    ///
    /// The node keeps serving, and stays ready. The problem lasts until you [withdraw](Self::withdraw_problem) it, or
    /// the node stops.
    pub fn report_problem(&self, check: &'static str, severity: Severity, message: impl Into<String>) {
        Problems::on(&self.replica.host).report(check, severity, message.into());
    }

    /// Withdraws the problem that was [reported](Self::report_problem) for `check`, if there is one.
    pub fn withdraw_problem(&self, check: &str) {
        Problems::on(&self.replica.host).withdraw(check);
    }

    /// Returns the nodes that this node or another voter failed to connect to and has not reached since.
    ///
    /// If your application moves leaders, avoid these nodes: writes might not reach them, and they would
    /// transfer leadership away again.
    ///
    /// Only leaders are dialled regularly, so a node that is down may not be listed. With a
    /// [custom transport](crate::NodeBuilder::network), the node makes no such checks and the set is empty.
    pub fn undialled_nodes(&self) -> BTreeSet<u64> {
        report::undialled_nodes(&self.replica)
    }

    /// Returns counters of what this node sends to each peer. With a
    /// [custom transport](crate::NodeBuilder::network), nothing is counted.
    pub fn traffic(&self) -> &Traffic<u64> {
        &self.replica.host.traffic
    }

    /// Returns the snapshot transfers to and from this node.
    pub fn snapshot_transfers(&self) -> &SnapshotTransfers {
        &self.replica.host.transfers
    }
}
