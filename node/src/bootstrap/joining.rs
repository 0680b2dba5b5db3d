//! Which cluster a node joins. Another one of the same name may have a node at a member's address.
//!
//! A node that is replaced knows the id of its cluster, and joins no other. A new node knows only addresses. It
//! waits while these are in different clusters.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use openraft_adapters::{Env, JoinReply, JoinRequest, NetworkError};
use openraft_engine::{BasicNode, ClusterId, Timestamp};
use parking_lot::Mutex;

use crate::erased::bootstrap::{AnyBootstrap, AnyJoinNetwork};
use crate::peers::forward::Forwarder;
use crate::peers::report::{DIALS_PATH, Report};
use crate::peers::whois::Found;

/// How long a node may take to say in which cluster it is. A member that hangs must not keep others from joining.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The same for one that has refused this node, and may be in another cluster than the rest.
const REFUSER_STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// Such a node counts as gone when it has taken no connection for this time. A restart takes less.
const GONE_AFTER: Duration = Duration::from_secs(30);

/// The network for joining a cluster. It asks the nodes for their clusters before it asks one to join.
pub(super) struct OneCluster {
    pub(super) bootstrap: Arc<dyn AnyBootstrap>,
    /// `None` with a network of the application, whose addresses this node may be unable to dial.
    pub(super) forwarder: Option<Forwarder>,
    pub(super) env: Env,
    /// The cluster to join, if it is known.
    pub(super) wanted: Option<ClusterId>,
    /// The addresses that the operator has given.
    pub(super) given: Vec<BasicNode>,
    /// The addresses that have refused a new node, perhaps for the cluster id that it had from others. Either side may be
    /// the wrong one. So the node joins nothing while a process there does not say in which cluster it is.
    /// Each has the time since which it takes no connection.
    pub(super) refusers: Mutex<BTreeMap<String, Option<Timestamp>>>,
}

impl OneCluster {
    /// What the node at this address says of itself, if it is in a cluster that may have this `name`.
    async fn report_of(&self, node: &BasicNode, name: &str) -> Option<(ClusterId, Vec<ClusterId>)> {
        let asked = self.forwarder.as_ref()?.ask::<Report>(&node.addr, DIALS_PATH);
        let within = if self.has_refused(node) { REFUSER_STATUS_TIMEOUT } else { STATUS_TIMEOUT };
        let found = self.env.timeout(within, asked).await.unwrap_or(Found::Silent);
        self.record_presence(node, !matches!(found, Found::Nobody));
        let Found::Node(report) = found else { return None };
        let has_name = report.cluster_name.as_ref().is_none_or(|theirs| theirs == name);
        let cluster_id = report.cluster_id.filter(|_| has_name);
        if cluster_id.is_none() {
            self.refusers.lock().remove(&node.addr);
        }
        Some((cluster_id?, report.replaces))
    }

    fn has_refused(&self, node: &BasicNode) -> bool {
        self.refusers.lock().contains_key(&node.addr)
    }

    /// Forgets the refusal of a node that is gone.
    fn record_presence(&self, node: &BasicNode, is_there: bool) {
        let mut refusers = self.refusers.lock();
        let Some(absent_since) = refusers.get_mut(&node.addr) else { return };
        let now = self.env.now();
        if is_there {
            *absent_since = None;
        } else if now.since(*absent_since.get_or_insert(now)) >= GONE_AFTER {
            refusers.remove(&node.addr);
        }
    }

    /// What the refusal of `member` means, if this node has taken the `cluster_id` in its request from other nodes. A
    /// member that was too slow to name its cluster may be in another one. Then this node must go on asking.
    async fn classify_refusal(
        &self,
        member: &BasicNode,
        (name, cluster_id): (&str, ClusterId),
        reason: String,
    ) -> JoinReply<BasicNode> {
        let Some(forwarder) = &self.forwarder else { return JoinReply::Refused { reason } };
        let status = match forwarder.whois(&member.addr).await {
            Found::Node(status) => status,
            Found::Closed => return JoinReply::Refused { reason },
            _ => return JoinReply::NotNow { reason },
        };
        // The operator has given a new node the wrong name, or the wrong address.
        let is_mistaken = self.wanted.is_none() && status.cluster != name;
        match status.cluster_id {
            Some(theirs) if is_mistaken || theirs == cluster_id.to_string() => JoinReply::Refused { reason },
            Some(theirs) => JoinReply::NotNow { reason: self.in_another_cluster(member, theirs, cluster_id) },
            None => JoinReply::NotNow { reason },
        }
    }

    /// Why this node waits while `outsider` is in the cluster `theirs`.
    fn in_another_cluster(&self, outsider: &BasicNode, theirs: impl Display, ours: ClusterId) -> String {
        match self.wanted {
            Some(_) => format!("{outsider} is in cluster {theirs}, but this node must join cluster {ours}"),
            None => format!(
                "{outsider} is in cluster {theirs}, but another address leads to cluster {ours}: list only \
                 addresses of the cluster that you want to join"
            ),
        }
    }
}

#[async_trait]
impl AnyJoinNetwork for OneCluster {
    async fn join(
        &self,
        member: &BasicNode,
        mut request: JoinRequest<u64, BasicNode>,
    ) -> Result<JoinReply<BasicNode>, NetworkError> {
        let (name, wanted) = (request.cluster_name.clone(), request.cluster_id.or(self.wanted));
        let others = self.given.iter().filter(|other| wanted.is_none() && *other != member);
        let asked = [member]
            .into_iter()
            .chain(others)
            .map(async |node| Some((node, self.report_of(node, &name).await?)));
        let found: Vec<_> = join_all(asked.collect::<Vec<_>>()).await.into_iter().flatten().collect();
        let cluster_id = wanted.or(found.first().map(|(_, (id, _))| *id));
        // If the directory belongs to a cluster, the member refuses it in its own words.
        let outsider =
            found.iter().find(|(_, (id, _))| Some(*id) != cluster_id && request.cluster_id.is_none());
        if let Some(((outsider, (theirs, _)), ours)) = outsider.zip(cluster_id) {
            return Ok(JoinReply::NotNow { reason: self.in_another_cluster(outsider, theirs, ours) });
        }
        let is_silent = |node: &BasicNode| node != member && found.iter().all(|(other, _)| *other != node);
        if let Some(refuser) =
            self.given.iter().find(|node| wanted.is_none() && self.has_refused(node) && is_silent(node))
        {
            let reason = format!(
                "{refuser} refused this node and has not said which cluster it is in: list only addresses of \
                 the cluster that you want to join"
            );
            return Ok(JoinReply::NotNow { reason });
        }
        let is_admitted_again = request.cluster_id.is_some();
        // Another process may listen there by now. The member compares this id with its own.
        request.cluster_id = cluster_id;
        let reply = self.bootstrap.ask_to_join(member, request).await?;
        if let Some(cluster_id) = cluster_id.filter(|_| !is_admitted_again)
            && let JoinReply::Refused { reason } = reply
        {
            if wanted.is_none() {
                self.refusers.lock().insert(member.addr.clone(), None);
            }
            return Ok(self.classify_refusal(member, (&name, cluster_id), reason).await);
        }
        if let JoinReply::Admitted { cluster_id } = reply {
            let lists =
                found.into_iter().filter(|(_, (id, _))| *id == cluster_id).map(|(_, (_, replaces))| replaces);
            // Otherwise the list in the directory may be of another cluster, from an attempt that a crash has ended.
            let known = is_admitted_again.then(|| self.bootstrap.replaced_clusters());
            let replaces = lists.chain(known).max_by_key(Vec::len).unwrap_or_default();
            if let Err(error) = self.bootstrap.record_replaced_clusters(replaces).await {
                return Ok(JoinReply::NotNow { reason: error.to_string() });
            }
        }
        Ok(reply)
    }
}
