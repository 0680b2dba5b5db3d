//! Tells the former members of groups that this node has destroyed, until each has noted it.

use openraft_adapters::{GroupQuestion, GroupRecord, GroupReply, GroupStage, RaftTypeConfig};
use openraft_engine::Replica;

use crate::lifecycle::replicas::Replicas;
use crate::peers::ANSWER_TIMEOUT;
use crate::table::Phase;

/// Tells the nodes that may still have a replica of a destroyed group. A node that does not answer is asked
/// once in a call, and not again if it has left the cluster.
pub(super) async fn notify_former_members<C: RaftTypeConfig>(replicas: &Replicas<C>) {
    let destroyed = replicas.lock().all_destroyed();
    let cluster = (replicas.parts.members)().unwrap_or_default();
    let has_left = |node: &C::Node| !cluster.is_empty() && cluster.values().all(|member| member != node);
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
        let mut left = untold.clone();
        for (node, answer) in asked.into_iter().zip(answers) {
            match answer {
                Some(GroupReply::Done { .. }) => left.retain(|other| other != node),
                Some(_) => {}
                None => silent.push(node.clone()),
            }
        }
        left.retain(|node| !(silent.contains(node) && has_left(node)));
        if left.len() == untold.len() {
            continue;
        }
        // If the group is busy, they are told once more.
        let Ok(_change) = replicas.changes.begin(group) else { continue };
        if replicas.lock().destroyed(group) != Some(&record) {
            continue;
        }
        let record = GroupRecord { stage: GroupStage::Destroyed { untold: left }, ..record };
        // If this fails, they are told once more after a restart.
        if let Err(error) = replicas.parts.store.record(group, Some(record.clone())).await {
            tracing::warn!(group, %error, "could not record which nodes know that the group was destroyed");
        }
        replicas.advance(group, |phase| match phase {
            Some(Phase::Ended { data, .. }) => Some(Phase::Ended { record: Box::new(record), data }),
            other => other,
        });
    }
}
