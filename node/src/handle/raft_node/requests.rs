//! The methods of `RaftNode` that record requests, and report on them.

use std::net::SocketAddr;

use hyper::HeaderMap;

use super::RaftNode;
use crate::base::requirements::NodeTypeConfig;
use crate::observe::activity::cluster_activity;
use crate::records::activity::Activity;
use crate::records::origin::Origin;
use crate::records::record::{OpenRequest, RequestRecord};
use crate::records::recorder::Purpose;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Begins the [record](RequestRecord) of a request that has arrived at a server of your own, from `address`. The node
    /// takes only the trace context from `headers`. Requests on the node's port are recorded automatically.
    ///
    /// ```no_run
    /// # use openraft_node::{Node, Protocol, RequestOutcome};
    /// # async fn serve<A: Protocol>(node: Node<A>, command: A::Command, client: std::net::SocketAddr) {
    /// let request = node.raft_node().open_request(Some(client), &Default::default());
    /// request.record().set_user("alice");
    /// let reply = request.record().scope(node.write(command)).await;
    /// request.finish(RequestOutcome::Ok);
    /// # }
    /// ```
    pub fn open_request(&self, address: Option<SocketAddr>, headers: &HeaderMap) -> OpenRequest {
        self.replica.host.recorder.open(Origin::ApplicationServer(address), Purpose::Client, Some(headers))
    }

    /// Returns a record that no log or statistic gets, for work that is not one client's request.
    #[doc(hidden)]
    pub fn unreported_record(&self) -> RequestRecord {
        RequestRecord::new(&self.replica.host.recorder, Origin::Application, Purpose::Unreported, None)
    }

    /// Returns the cluster's recent requests: their latencies, the busiest callers, keys and groups, and the slow ones. The
    /// members are queried in parallel, with a timeout of one second.
    ///
    /// The result has keys and callers, so show it only to operators.
    pub async fn activity(&self) -> Activity {
        cluster_activity(&self.replica, true).await
    }
}
