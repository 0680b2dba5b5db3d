//! Creates a group from a list of nodes that all make the same call.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{GroupReply, RaftTypeConfig};

use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::error::GroupError;
use crate::lifecycle::founding::Founder;
use crate::lifecycle::joining::{JoinAs, join};
use crate::lifecycle::replicas::Replicas;
use crate::peers::{Addressee, has_replica};
use crate::placement::preferred_leader;

/// The pause before all nodes are asked again.
const PAUSE: Duration = Duration::from_millis(100);

/// See [`MultiRaft::create`](crate::MultiRaft::create).
pub(crate) async fn create<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    founder: &Arc<Founder<C>>,
    group: u64,
    mut voters: BTreeMap<C::NodeId, C::Node>,
) -> Result<Arc<dyn AnyRaft<C>>, GroupError> {
    replicas.wait_until_restored(group).await?;
    replicas.check_available(group)?;
    if let Some(running) = replicas.running(group) {
        return Ok(running.raft.clone());
    }
    let me = replicas.parts.node_id;
    let voter_count = voters.len();
    let is_first = preferred_leader(group, &voters.keys().copied().collect()) == Some(me);
    if voters.remove(&me).is_none() {
        let reason = format!("node {me} is not in the list: add it, or have it join the group");
        return Err(GroupError::Refused { group, reason });
    }
    let others: Vec<_> = voters.iter().map(|(id, node)| (Some(*id), node.clone())).collect();
    let raft = loop {
        match replicas.changes.until_stopped(exists(replicas, group, &others)).await?? {
            Some(true) => break join(replicas, group, voters.into_values().collect(), JoinAs::Voter).await?,
            Some(false) if is_first => break founder.lead(replicas, group).await?,
            _ => replicas.parts.env.sleep(PAUSE).await,
        }
    };
    raft.wait_for_event(&|metrics| has_all_voters(metrics, voter_count))
        .await
        .map_err(|fatal| GroupError::failed(group, fatal))?;
    Ok(raft)
}

/// Whether the membership has at least `count` voters, and is not joint.
fn has_all_voters<C: RaftTypeConfig>(metrics: &Metrics<C>, count: usize) -> bool {
    matches!(metrics.membership.membership.voters(), [voters] if voters.len() >= count)
}

/// Whether any of these nodes has the group. `None` if that is uncertain.
async fn exists<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    nodes: &[Addressee<C>],
) -> Result<Option<bool>, GroupError> {
    let answers = replicas.peers().inquire_all(nodes.to_vec(), group).await;
    // A replica outweighs a report that the group was destroyed, which may refer to a duplicate group.
    if answers.iter().flatten().any(has_replica) {
        return Ok(Some(true));
    }
    let mut exists = Some(false);
    for answer in answers {
        match answer {
            Some(GroupReply::NoReplica { .. }) => {}
            Some(GroupReply::Ended { .. } | GroupReply::Destroyed) => {
                return Err(GroupError::Destroyed { group });
            }
            Some(GroupReply::Refused { reason }) => return Err(GroupError::Refused { group, reason }),
            _ => exists = None,
        }
    }
    Ok(exists)
}
