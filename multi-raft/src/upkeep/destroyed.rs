//! Notifies the former members of groups that this node has destroyed, until each has recorded it.

use std::collections::BTreeMap;

use openraft_adapters::{GroupQuestion, GroupRecord, GroupReply, GroupStage, RaftTypeConfig};
use openraft_engine::Replica;

use crate::lifecycle::replicas::Replicas;
use crate::peers::ANSWER_TIMEOUT;
use crate::table::Phase;

/// Notifies the nodes that may still have a replica of a destroyed group. An unresponsive node is tried only
/// once per call, and never again if it has left the cluster.
pub(super) async fn notify_former_members<C: RaftTypeConfig>(replicas: &Replicas<C>) {
    let destroyed = replicas.lock().all_destroyed();
    let cluster = (replicas.parts.members)().unwrap_or_default();
    let mut silent: Vec<C::Node> = Vec::new();
    for (group, record) in destroyed {
        let GroupStage::Destroyed { untold } = &record.stage else { continue };
        if untold.is_empty() {
            continue;
        }
        let me = Replica { node_id: replicas.parts.node_id, store_id: record.store_id };
        let request = replicas.peers().question(group, record.group_id, me, GroupQuestion::Destroyed);
        let asked: Vec<_> = untold.iter().filter(|node| !silent.contains(*node)).collect();
        let requests = asked.iter().map(|node| ((None, C::Node::clone(node)), request.clone())).collect();
        let answers = replicas.peers().ask_all(requests, ANSWER_TIMEOUT).await;
        let mut remaining = untold.clone();
        for (node, answer) in asked.into_iter().zip(answers) {
            match answer {
                Some(GroupReply::Done { .. }) => remaining.retain(|other| other != node),
                Some(_) => {}
                None => silent.push(node.clone()),
            }
        }
        remaining.retain(|node| !(silent.contains(node) && has_left::<C>(&cluster, node)));
        if remaining.len() == untold.len() {
            continue;
        }
        // If the group is busy, they are simply notified again.
        let Ok(_change) = replicas.changes.begin(group) else { continue };
        if replicas.lock().destroyed(group) != Some(&record) {
            continue;
        }
        let record = GroupRecord { stage: GroupStage::Destroyed { untold: remaining }, ..record };
        // If this fails, they are notified again after a restart.
        if let Err(error) = replicas.parts.store.record(group, Some(record.clone())).await {
            tracing::warn!(group, %error, "could not record which nodes know that the group was destroyed");
        }
        replicas.advance(group, |phase| match phase {
            Some(Phase::Ended { data, .. }) => Some(Phase::Ended { record: Box::new(record), data }),
            other => other,
        });
    }
}

/// Whether `node` is known not to be in `cluster`, which is empty if its members are unknown.
fn has_left<C: RaftTypeConfig>(cluster: &BTreeMap<C::NodeId, C::Node>, node: &C::Node) -> bool {
    !cluster.is_empty() && cluster.values().all(|member| member != node)
}
