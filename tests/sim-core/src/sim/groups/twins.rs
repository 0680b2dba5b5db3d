//! Twins: a node that has no replica of a group, or has lost it with its disk, creates another group with the
//! same number. Later the operator destroys that one. The first group must not be harmed by any of this.

use std::time::Duration;

use openraft_adapters::GroupStore;
use openraft_adapters::simulation::sleep;
use openraft_core::ReadPolicy;
use openraft_engine::{ChangePrecondition, ClusterId, MembershipChange};

use super::super::kv::Action;
use super::nodes::Nodes;
use super::operator::{GroupHistory, PATIENCE};

/// The numbers that are written to twins begin here. No group gets as many writes.
const FOREIGN: u64 = 1 << 40;
/// After this time, none of the operator's leave requests is still under way.
const LATEST_REQUEST: Duration = Duration::from_secs(20);

/// The id of the group with this number of which the store of the node has a replica.
pub(super) fn recorded_id(nodes: &Nodes, id: u64, group: u64) -> Option<ClusterId> {
    let record = nodes.store(id).records().expect("a store in memory does not fail").remove(&group)?;
    record.group_id.filter(|_| record.stage.has_replica())
}

fn has_twin(nodes: &Nodes, id: u64, group: u64, history: &GroupHistory) -> bool {
    recorded_id(nodes, id, group).is_some_and(|recorded| Some(recorded) != history.id)
}

/// Wipes the node's replica, if the group can tolerate that, and calls `lead` on the node. If that creates a
/// twin, writes to it.
pub(super) async fn create(nodes: &Nodes, group: u64, id: u64, history: &mut GroupHistory) {
    sleep(LATEST_REQUEST).await;
    if can_lose(nodes, group, id, history).await
        && let Some(raft) = history.replica(nodes, id, group)
    {
        history.lost = Some(raft.replica());
        nodes.wipe(id, group).await;
    }
    let led = nodes.call(id, PATIENCE, |multi| async move { multi.lead(group).await }).await;
    let Some(Ok(twin)) = led.filter(|_| has_twin(nodes, id, group, history)) else { return };
    nodes.observer.note(format!("group {group} has a twin on n{id}"));
    let writes = async move {
        for number in FOREIGN..FOREIGN + 10 {
            // The result is ignored: no check reads the state of a twin.
            let _ = twin.client_write(super::change(Action::Put(number.to_string()))).await;
        }
    };
    nodes.call(id, PATIENCE, |_| writes).await;
}

/// Whether the group keeps a majority of its voters without this node.
async fn can_lose(nodes: &Nodes, group: u64, id: u64, history: &GroupHistory) -> bool {
    let Some((leader, raft)) = history.leaders(nodes, group).pop() else { return false };
    let confirm = |_| async move {
        raft.ensure_linearizable(ReadPolicy::ReadIndex).await.ok()?;
        Some(raft.metrics().borrow().clone())
    };
    let Some(Some(metrics)) = nodes.call(leader, PATIENCE, confirm).await else { return false };
    let enough = matches!(metrics.membership.membership.voters(), [voters] if voters.len() >= 3 && voters.contains(&id));
    enough && metrics.membership.log_id <= metrics.committed
}

/// Tries once to destroy the twins of the group, and to remove its lost replica. Returns whether nothing is
/// left to do.
pub(super) async fn clear_up(nodes: &Nodes, group: u64, history: &GroupHistory) -> bool {
    let mut is_clear = true;
    for id in nodes.ids() {
        if has_twin(nodes, id, group, history) {
            is_clear = false;
            let Some(twin) = nodes.replica(id, group).map(|replica| replica.raft.replica()) else { continue };
            let destroy = |multi: openraft_multi::MultiRaft<_>| async move {
                let is_there = multi.group(group).is_some_and(|raft| raft.replica() == twin);
                if is_there { Some(multi.destroy(group).await) } else { None }
            };
            let told = nodes.call(id, PATIENCE, destroy).await;
            nodes.observer.note(format!("group {group}: n{id} destroys a twin: {told:?}"));
        }
    }
    let Some(lost) = history.lost else { return is_clear };
    for (id, raft) in history.leaders(nodes, group) {
        let remove = |_| async move {
            raft.ensure_linearizable(ReadPolicy::ReadIndex).await.ok()?;
            let metrics = raft.metrics().borrow().clone();
            if !metrics.membership.membership.knows(&lost) {
                return (metrics.membership.log_id <= metrics.committed).then_some(());
            }
            let unchanged = vec![ChangePrecondition::Membership(metrics.membership.log_id?)];
            let change = MembershipChange::RemoveNodes([lost.node_id].into());
            raft.change_membership_if(change, unchanged).await.ok().map(drop)
        };
        if nodes.call(id, PATIENCE, remove).await == Some(Some(())) {
            return is_clear;
        }
    }
    false
}
