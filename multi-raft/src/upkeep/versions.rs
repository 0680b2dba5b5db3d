//! Lets the groups follow the version of the cluster.

use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use openraft_adapters::RaftTypeConfig;

use crate::lifecycle::replicas::Replicas;
use crate::upkeep::survey::SurveyCache;

/// How many groups raise their version at the same time, and the time limit for each.
const RAISED_AT_ONCE: usize = 64;
const RAISED_WITHIN: Duration = Duration::from_secs(2);

/// Raises the groups that this node leads to the version of the cluster.
pub(super) async fn raise_versions<C: RaftTypeConfig>(replicas: &Replicas<C>, surveys: &SurveyCache<C>) {
    let version = (replicas.parts.version)();
    let behind: Vec<u64> = surveys
        .current(replicas)
        .led
        .iter()
        .filter(|(_, own)| *own < version)
        .map(|(group, _)| *group)
        .collect();
    let raising = stream::iter(replicas.running_of(&behind)).map(|running| {
        async move {
            let raised = running.raft.raise_version(Some(version));
            // Later this is tried again.
            if let Ok(Err(error)) = replicas.parts.env.timeout(RAISED_WITHIN, raised).await {
                tracing::debug!(group = running.group, %version, %error, "the version is not raised yet");
            }
        }
        .boxed()
    });
    raising.buffer_unordered(RAISED_AT_ONCE).collect::<()>().await;
}
