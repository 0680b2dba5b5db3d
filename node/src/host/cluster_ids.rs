//! The id of the node's cluster, and those of the clusters that it replaces.
//!
//! A restore or recovery writes the list of replaced ids into the new cluster's only directory, and the list
//! never changes afterwards. So it need not go through the log: a node can copy it from any member.

use std::sync::Arc;

use openraft_engine::ClusterId;

use super::Host;
use crate::erased::bootstrap::AnyBootstrap;

impl Host {
    fn bootstrap(&self) -> Option<Arc<dyn AnyBootstrap>> {
        Some(self.open().as_ref()?.bootstrap.clone())
    }

    /// `None` if the node does not belong to a cluster yet, or was shut down.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.open().as_ref()?.bootstrap.identity().cluster_id
    }

    /// The ids of the clusters that this one replaces, oldest first.
    pub(crate) fn replaced_clusters(&self) -> Vec<ClusterId> {
        self.bootstrap().map(|bootstrap| bootstrap.replaced_clusters()).unwrap_or_default()
    }

    /// The replaced ids followed by the current one. A cluster restored from this one's backup replaces them
    /// all.
    pub(crate) fn cluster_ids(&self) -> Vec<ClusterId> {
        self.replaced_clusters().into_iter().chain(self.cluster_id()).collect()
    }

    /// Adopts the list that another member reported, if it is longer than this node's.
    pub(crate) async fn learn_replaced_clusters(&self, reported: Vec<ClusterId>) {
        if let Some(bootstrap) = self.bootstrap()
            && bootstrap.replaced_clusters().len() < reported.len()
            && let Err(error) = bootstrap.record_replaced_clusters(reported).await
        {
            tracing::debug!(%error, "the ids of the replaced clusters are not recorded");
        }
    }
}
