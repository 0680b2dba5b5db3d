//! Finds out during bootstrap which version all nodes support, and checks that they have the same token.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_adapters::{FormReply, FormRequest, NetworkError};
use openraft_engine::{BasicNode, ClusterId, ClusterVersion, Replica, StoreId};
use parking_lot::Mutex;

use super::record::VersionRecord;
use super::{RaisePlan, Versions};
use crate::erased::bootstrap::{AnyBootstrap, AnyFormationNetwork, AnyTokenNetwork};
use crate::peers::forward::Forwarder;
use crate::peers::whois::Found;

/// The network for bootstrapping a cluster. It also asks each node that agrees for its status, and holds back the
/// last agreement until the plan is recorded. So no node votes or leads without the plan.
pub(crate) struct AskVersions {
    pub(crate) bootstrap: Arc<dyn AnyBootstrap>,
    /// `None` with a custom transport. Only that transport can say which version it carries: see
    /// `RaftNetwork::known_version`.
    pub(crate) forwarder: Option<Forwarder>,
    /// If this node sends a token, it does not bootstrap with a node of this release that has no token or a
    /// different one.
    pub(crate) token_network: Option<Arc<dyn AnyTokenNetwork>>,
    pub(crate) versions: Arc<Versions>,
    pub(crate) store_id: StoreId,
    pub(crate) cluster_id: ClusterId,
    /// How many other nodes are listed.
    pub(crate) others: usize,
    /// The newest version that each of them supports, or `None` if it has not reported one.
    pub(crate) known: Mutex<BTreeMap<u64, Option<ClusterVersion>>>,
}

impl AskVersions {
    /// Records the plan, once all other nodes have been asked.
    pub(crate) async fn settle(&self) {
        let Some(first) = self.versions.first else { return };
        let mut known: Vec<_> = self.known.lock().values().copied().collect();
        if known.len() < self.others || self.versions.plan.borrow().is_some() {
            return;
        }
        known.push(Some(first));
        let plan = plan(&known, self.token_network.is_some());
        if let Some(RaisePlan::Agreed { version, requires_token }) = plan {
            let record = VersionRecord {
                store_id: self.store_id,
                cluster_id: self.cluster_id,
                version,
                requires_token,
            };
            self.versions.store(Some(record)).await;
        }
        self.versions.plan.send_replace(plan);
    }

    async fn version_of(&self, peer: Replica<u64>, node: &BasicNode) -> Option<ClusterVersion> {
        match self.forwarder.as_ref()?.whois(&node.addr).await {
            // Release 0.1.0 does not report a version.
            Found::Node(status) if status.store_id == peer.store_id.to_string() => {
                Some(status.known_version.map_or(ClusterVersion::FIRST, ClusterVersion))
            }
            _ => None,
        }
    }
}

#[async_trait]
impl AnyFormationNetwork for AskVersions {
    async fn form(
        &self,
        target: u64,
        node: &BasicNode,
        request: FormRequest<u64>,
    ) -> Result<FormReply<u64>, NetworkError> {
        let has_shown_token = match &self.token_network {
            Some(network) => network.compare_token(target, node).await?.is_some(),
            None => false,
        };
        let reply = self.bootstrap.ask_to_form(target, node, request).await?;
        if let FormReply::Recorded { from, .. } = reply {
            let was_asked = self.known.lock().get(&target).is_some_and(Option::is_some);
            if !was_asked && from.node_id == target {
                let mut version = self.version_of(from, node).await;
                if version.is_none() && has_shown_token {
                    version = Some(ClusterVersion::TOKEN);
                }
                self.known.lock().insert(target, version);
            }
            self.settle().await;
        }
        Ok(reply)
    }
}

/// The plan for a cluster whose nodes support these versions. `None` if it stays at the first version.
fn plan(known: &[Option<ClusterVersion>], has_token: bool) -> Option<RaisePlan> {
    match known.iter().flatten().copied().fold(ClusterVersion::NEWEST, ClusterVersion::min) {
        common if common <= ClusterVersion::FIRST => None,
        _ if known.contains(&None) => Some(RaisePlan::Ask),
        version => {
            Some(RaisePlan::Agreed { version, requires_token: has_token && version >= ClusterVersion::TOKEN })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cluster_gets_the_newest_version_that_all_its_nodes_know() {
        let [first, stated, newest] = [ClusterVersion::FIRST, ClusterVersion::STATED, ClusterVersion::NEWEST];
        let later = ClusterVersion(newest.0 + 1);
        let agreed = |version| Some(RaisePlan::Agreed { version, requires_token: false });
        for (known, planned) in [
            (vec![], agreed(newest)),
            (vec![Some(newest), Some(later)], agreed(newest)),
            (vec![Some(newest), Some(stated)], agreed(stated)),
            (vec![Some(newest), Some(first)], None),
            (vec![None, Some(first)], None),
            (vec![None, Some(newest)], Some(RaisePlan::Ask)),
        ] {
            assert_eq!(plan(&known, false), planned, "{known:?}");
        }
    }

    #[test]
    fn a_new_cluster_with_a_token_requires_it_unless_a_node_runs_an_earlier_release() {
        for (version, requires_token) in [(ClusterVersion::TOKEN, true), (ClusterVersion::SESSIONS, false)] {
            assert_eq!(plan(&[Some(version)], true), Some(RaisePlan::Agreed { version, requires_token }));
        }
    }
}
