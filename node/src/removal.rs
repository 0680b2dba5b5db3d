//! Removes nodes from the cluster, unless a group needs them.

use std::collections::BTreeSet;

use openraft_engine::{BasicNode, MembershipChange};
use tokio::sync::MutexGuard;

use crate::census::{CENSUS_WITHIN, named};
use crate::order::{Order, removal};
use crate::{Consistency, NodeTypeConfig, RaftNode, WriteError};

/// The removal of a node from its cluster, and which checks it skips. For [`RaftNode::remove`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Removal {
    /// The node.
    pub id: u64,
    /// Begin without asking whether the other voters run; see [`RaftNode::force_change_members`].
    pub force: bool,
    /// Remove it even if a group then has no majority of voters that answer and are in the cluster. Such a group takes no writes
    /// once the node is switched off, and its data may be lost.
    pub despite_groups: bool,
}

impl Removal {
    /// The removal of the node `id`, with all checks.
    pub fn of(id: u64) -> Self {
        Self { id, force: false, despite_groups: false }
    }
}

/// Takes the nodes that `change` removes out of `members`, and adds those that it adds.
fn apply(change: &MembershipChange<u64, BasicNode>, members: &mut BTreeSet<u64>) {
    match change {
        MembershipChange::AddLearners(nodes) => members.extend(nodes.keys()),
        MembershipChange::RemoveNodes(ids) => members.retain(|id| !ids.contains(id)),
        MembershipChange::ReplaceNodes(nodes) => *members = nodes.keys().copied().collect(),
        MembershipChange::Batch(changes) => changes.iter().for_each(|change| apply(change, members)),
        _ => {}
    }
}

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Like [`remove_member`](Self::remove_member), without the checks that `how` skips. Returns the index of the committed entry
    /// with the new membership, or `None` if the node is not a member.
    ///
    /// # Errors
    /// Like [`change_members`](Self::change_members).
    ///
    /// # Cancellation
    /// If the future is dropped, the node may still be removed.
    pub async fn remove(&self, how: Removal) -> Result<Option<u64>, WriteError> {
        let change = removal(how.id);
        let _turn = if how.despite_groups { None } else { self.check_groups(&change).await? };
        self.order(if how.force { Order::ForceChange(change) } else { Order::Change(change) }).await
    }

    /// Refuses a change of the cluster that removes a node which a group needs. Keep the result until the change is done.
    pub(crate) async fn check_groups(
        &self,
        change: &MembershipChange<u64, BasicNode>,
    ) -> Result<Option<MutexGuard<'_, ()>>, WriteError> {
        let members: BTreeSet<u64> =
            self.raft().metrics().borrow().membership.membership.nodes().keys().copied().collect();
        let mut staying = members.clone();
        apply(change, &mut staying);
        let leaving = &members - &staying;
        if leaving.is_empty() || self.replica.group().is_some() {
            return Ok(None);
        }
        let turn = match self.host().removing.try_lock() {
            Ok(turn) => turn,
            Err(_) => {
                let turn = self.host().removing.lock().await;
                // A follower may not have the earlier removal yet. Without a leader, the change fails anyway.
                let _ = self.confirm_read(Consistency::Linearizable).await;
                turn
            }
        };
        let endangered = self.census(None, CENSUS_WITHIN).await.endangered_by(&leaving);
        if endangered.is_empty() {
            return Ok(Some(turn));
        }
        Err(WriteError::Refused {
            reason: format!(
                "without {}, {} would have no majority of voters that answer and are in the cluster. First move those replicas to \
                 other nodes, or start the voters that do not answer. To remove it anyway, use --despite-groups \
                 (?despite_groups=true)",
                named("node", &leaving),
                named("group", &endangered)
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::{NewNode, StoreId};

    use super::*;

    #[test]
    fn every_change_that_removes_nodes_is_recognised() {
        use MembershipChange::*;
        let node = NewNode { store_id: StoreId(1), node: BasicNode::new("host:1"), promote: true };
        for (change, left) in [
            (removal(2), vec![1, 3]),
            (ReplaceNodes([(1, node)].into()), vec![1]),
            (Batch(vec![RemoveVoters([1].into()), removal(3)]), vec![1, 2]),
            (ReplaceVoters([1].into()), vec![1, 2, 3]),
        ] {
            let mut members = BTreeSet::from([1, 2, 3]);
            apply(&change, &mut members);
            assert_eq!(Vec::from_iter(members), left, "{change:?}");
        }
    }
}
