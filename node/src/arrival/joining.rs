//! Which cluster a node joins. Another one of the same name may have a node at a member's address.
//!
//! A node that is replaced knows the id of its cluster, and joins no other. A new node knows only addresses. It
//! waits while these are in different clusters.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use openraft_adapters::{Env, JoinReply, JoinRequest, NetworkError};
use openraft_engine::{BasicNode, ClusterId};

use crate::dials::report::{DIALS_PATH, Report};
use crate::erased::bootstrap::{AnyBootstrap, AnyJoinNetwork};
use crate::order::forward::Forwarder;
use crate::order::whois::Found;

/// How long a node may take to say in which cluster it is. A member that hangs must not keep others from joining.
const ASKED_WITHIN: Duration = Duration::from_millis(500);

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
}

impl OneCluster {
    /// What the node at this address says of itself, if it is in a cluster that may have this `name`.
    async fn report_of(&self, node: &BasicNode, name: &str) -> Option<(ClusterId, Vec<ClusterId>)> {
        let asked = self.forwarder.as_ref()?.ask::<Report>(&node.addr, DIALS_PATH);
        let Ok(Found::Node(report)) = self.env.timeout(ASKED_WITHIN, asked).await else { return None };
        let has_name = report.cluster_name.as_ref().is_none_or(|theirs| theirs == name);
        Some((report.cluster_id.filter(|_| has_name)?, report.replaces))
    }
}

#[async_trait]
impl AnyJoinNetwork for OneCluster {
    async fn join(
        &self,
        member: &BasicNode,
        mut request: JoinRequest<u64, BasicNode>,
    ) -> Result<JoinReply<BasicNode>, NetworkError> {
        let (name, wanted) = (&request.cluster_name, request.cluster_id.or(self.wanted));
        let others = self.given.iter().filter(|other| wanted.is_none() && *other != member);
        let asked = [member]
            .into_iter()
            .chain(others)
            .map(async |node| Some((node, self.report_of(node, name).await?)));
        let found: Vec<_> = join_all(asked.collect::<Vec<_>>()).await.into_iter().flatten().collect();
        let cluster_id = wanted.or(found.first().map(|(_, (id, _))| *id));
        // If the directory belongs to a cluster, the member refuses it in its own words.
        let stranger =
            found.iter().find(|(_, (id, _))| Some(*id) != cluster_id && request.cluster_id.is_none());
        if let Some(((stranger, (theirs, _)), ours)) = stranger.zip(cluster_id) {
            let reason = match wanted {
                Some(_) => format!("{stranger} is in the cluster {theirs}, and this node is to join {ours}"),
                None => format!(
                    "{} is in the cluster {ours}, and {stranger} in {theirs}: give only addresses of the cluster to join",
                    found[0].0
                ),
            };
            return Ok(JoinReply::NotNow { reason });
        }
        let is_admitted_again = request.cluster_id.is_some();
        // Another process may listen there by now. The member compares this id with its own.
        request.cluster_id = cluster_id;
        let reply = self.bootstrap.ask_to_join(member, request).await?;
        // It may have been too slow to say before that it is a stranger. Its refusal must not end the joining.
        if let (JoinReply::Refused { reason }, false, Some(wanted)) = (&reply, is_admitted_again, self.wanted)
            && let Some(forwarder) = &self.forwarder
            && let Found::Node(report) = forwarder.ask::<Report>(&member.addr, DIALS_PATH).await
            && report.cluster_id != Some(wanted)
        {
            return Ok(JoinReply::NotNow { reason: reason.clone() });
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
