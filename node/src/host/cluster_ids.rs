//! The id of the node's cluster, and those of the clusters that it replaces.
//!
//! A restore or a recovery writes the list of replaced ids into the one directory of the new cluster, and it
//! never changes after that. So it needs no log: every node takes it from any member that has it.

use std::sync::Arc;

use openraft_engine::ClusterId;

use super::Host;
use crate::erased::bootstrap::AnyBootstrap;

impl Host {
    fn bootstrap(&self) -> Option<Arc<dyn AnyBootstrap>> {
        Some(self.open().as_ref()?.bootstrap.clone())
    }

    /// `None` if the node belongs to no cluster yet, or was shut down.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.open().as_ref()?.bootstrap.identity().cluster_id
    }

    /// The oldest comes first.
    pub(crate) fn replaced_clusters(&self) -> Vec<ClusterId> {
        self.bootstrap().map(|bootstrap| bootstrap.replaced_clusters()).unwrap_or_default()
    }

    /// What a cluster replaces that is restored from a backup of this one.
    pub(crate) fn cluster_ids(&self) -> Vec<ClusterId> {
        self.replaced_clusters().into_iter().chain(self.cluster_id()).collect()
    }

    /// Takes the list that another member has told, if this node lacks it.
    pub(crate) async fn learn_replaced_clusters(&self, reported: Vec<ClusterId>) {
        if let Some(bootstrap) = self.bootstrap().filter(|it| it.replaced_clusters().len() < reported.len())
            && let Err(error) = bootstrap.record_replaced_clusters(reported).await
        {
            tracing::debug!(%error, "the ids of the replaced clusters are not recorded");
        }
    }
}
