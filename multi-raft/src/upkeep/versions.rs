//! Keeps the groups at the cluster version.

use std::time::Duration;

use openraft_adapters::RaftTypeConfig;

use crate::concurrent::for_each;
use crate::lifecycle::replicas::Replicas;
use crate::upkeep::survey::SurveyCache;

/// How long a group may take to raise its version.
const RAISE_TIMEOUT: Duration = Duration::from_secs(2);

/// Raises the groups that this node leads to the version of the cluster.
pub(super) async fn raise_versions<C: RaftTypeConfig>(replicas: &Replicas<C>, surveys: &SurveyCache<C>) {
    let version = (replicas.parts.version)();
    let behind: Vec<u64> = surveys
        .current(replicas)
        .led
        .iter()
        .filter(|(_, group_version)| *group_version < version)
        .map(|(group, _)| *group)
        .collect();
    for_each(replicas.running_of(&behind), |running| async move {
        let raised = running.raft.raise_version(version);
        // A later round tries again.
        if let Ok(Err(error)) = replicas.parts.env.timeout(RAISE_TIMEOUT, raised).await {
            tracing::debug!(group = running.group, %version, %error, "the version is not raised yet");
        }
    })
    .await;
}
