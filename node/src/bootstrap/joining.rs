//! Keeps a node from joining the wrong cluster. Another cluster of the same name may have a node at a member's
//! address.
//!
//! A replaced node knows its cluster's id, and joins no other. A new node knows only addresses, and waits for as
//! long as they lead to different clusters.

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

/// How long a node may take to report its cluster. A member that hangs must not keep others from joining.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The same for a node that has refused this one, and so may be in a different cluster from the rest.
const REFUSER_STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// Such a node counts as gone once it has accepted no connection for this long. A restart takes less.
const GONE_AFTER: Duration = Duration::from_secs(30);

/// The network for joining a cluster. It asks the nodes which cluster they are in before it sends a join request.
pub(super) struct OneCluster {
    pub(super) bootstrap: Arc<dyn AnyBootstrap>,
    /// `None` with a custom transport, whose addresses this node may be unable to dial.
    pub(super) forwarder: Option<Forwarder>,
    pub(super) env: Env,
    /// The cluster to join, if it is known.
    pub(super) wanted: Option<ClusterId>,
    /// The addresses that the operator has given.
    pub(super) given: Vec<BasicNode>,
    /// The addresses that have refused this new node, perhaps because of the cluster id that it got from others.
    /// Either side may be the wrong one, so the node does not join while a process there fails to report its
    /// cluster. Each value is the time since which the address has accepted no connection.
    pub(super) refusers: Mutex<BTreeMap<String, Option<Timestamp>>>,
}

/// A node that has reported which cluster it is in.
struct Contact<'a> {
    node: &'a BasicNode,
    cluster_id: ClusterId,
    /// The clusters that its cluster has replaced.
    replaces: Vec<ClusterId>,
}

impl OneCluster {
    /// Asks `node` for its cluster. `None` unless it is in a cluster that may have this `name`.
    async fn contact<'a>(&self, node: &'a BasicNode, name: &str) -> Option<Contact<'a>> {
        let asked = self.forwarder.as_ref()?.ask::<Report>(&node.addr, DIALS_PATH);
        let within = if self.has_refused(node) { REFUSER_STATUS_TIMEOUT } else { STATUS_TIMEOUT };
        let found = self.env.timeout(within, asked).await.unwrap_or(Found::Silent);
        self.record_presence(node, !matches!(found, Found::Nobody));
        let Found::Node(report) = found else { return None };
        let has_name = report.cluster_name.as_ref().is_none_or(|theirs| theirs == name);
        match report.cluster_id {
            Some(cluster_id) if has_name => Some(Contact { node, cluster_id, replaces: report.replaces }),
            _ => {
                self.refusers.lock().remove(&node.addr);
                None
            }
        }
    }

    fn has_refused(&self, node: &BasicNode) -> bool {
        self.refusers.lock().contains_key(&node.addr)
    }

    /// Records whether a node that has refused this one is still there, and forgets its refusal once it is gone.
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

    /// Decides whether the refusal of `member` is final, if this node got the `cluster_id` in its request from other
    /// nodes. A member that was too slow to report its cluster may be in another one. Then this node must retry.
    async fn classify_refusal(
        &self,
        member: &BasicNode,
        name: &str,
        cluster_id: ClusterId,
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

    /// A given address other than `member` that has refused this node, and is not among the `contacts`.
    fn silent_refuser(&self, member: &BasicNode, contacts: &[Contact<'_>]) -> Option<&BasicNode> {
        self.given.iter().find(|node| {
            self.has_refused(node) && *node != member && contacts.iter().all(|contact| contact.node != *node)
        })
    }

    /// The longest known list of the clusters that `cluster_id` has replaced.
    fn replaced_clusters(
        &self,
        cluster_id: ClusterId,
        contacts: Vec<Contact<'_>>,
        is_admitted_again: bool,
    ) -> Vec<ClusterId> {
        let members = contacts.into_iter().filter(|contact| contact.cluster_id == cluster_id);
        let mut lists: Vec<_> = members.map(|contact| contact.replaces).collect();
        // On a first admission, the directory may have another cluster's list, from an attempt that ended in a crash.
        if is_admitted_again {
            lists.push(self.bootstrap.replaced_clusters());
        }
        lists.into_iter().max_by_key(Vec::len).unwrap_or_default()
    }
}

#[async_trait]
impl AnyJoinNetwork for OneCluster {
    async fn join(
        &self,
        member: &BasicNode,
        mut request: JoinRequest<u64, BasicNode>,
    ) -> Result<JoinReply<BasicNode>, NetworkError> {
        let name = request.cluster_name.clone();
        let is_admitted_again = request.cluster_id.is_some();
        let wanted = request.cluster_id.or(self.wanted);
        let mut queries = vec![self.contact(member, &name)];
        if wanted.is_none() {
            let others = self.given.iter().filter(|other| *other != member);
            queries.extend(others.map(|other| self.contact(other, &name)));
        }
        let contacts: Vec<_> = join_all(queries).await.into_iter().flatten().collect();
        let cluster_id = wanted.or(contacts.first().map(|contact| contact.cluster_id));
        // If the directory already belongs to a cluster, leave it to the member to explain the mismatch.
        if !is_admitted_again
            && let Some(ours) = cluster_id
            && let Some(outsider) = contacts.iter().find(|contact| contact.cluster_id != ours)
        {
            let reason = self.in_another_cluster(outsider.node, outsider.cluster_id, ours);
            return Ok(JoinReply::NotNow { reason });
        }
        if wanted.is_none()
            && let Some(refuser) = self.silent_refuser(member, &contacts)
        {
            let reason = format!(
                "{refuser} refused this node and has not said which cluster it is in: list only addresses of \
                 the cluster that you want to join"
            );
            return Ok(JoinReply::NotNow { reason });
        }
        // Another process may be listening there by now. The member compares this id with its own.
        request.cluster_id = cluster_id;
        let reply = self.bootstrap.ask_to_join(member, request).await?;
        if !is_admitted_again
            && let Some(cluster_id) = cluster_id
            && let JoinReply::Refused { reason } = reply
        {
            if wanted.is_none() {
                self.refusers.lock().insert(member.addr.clone(), None);
            }
            return Ok(self.classify_refusal(member, &name, cluster_id, reason).await);
        }
        if let JoinReply::Admitted { cluster_id } = reply {
            let replaces = self.replaced_clusters(cluster_id, contacts, is_admitted_again);
            if let Err(error) = self.bootstrap.record_replaced_clusters(replaces).await {
                return Ok(JoinReply::NotNow { reason: error.to_string() });
            }
        }
        Ok(reply)
    }
}
