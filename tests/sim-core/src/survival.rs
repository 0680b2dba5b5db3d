//! Which stores a cluster may lose.

use std::collections::BTreeSet;

use openraft_engine::{BasicNode, Membership, Replica};

/// Whether every voter set keeps a majority when these stores are lost.
///
/// Learners that wait for promotion count too, because the leader promotes them by itself, even if their
/// store has damage that was not read yet. In the worst case, all lost learners become voters and no healthy
/// one does.
pub(crate) fn survives(membership: &Membership<u64, BasicNode>, lost: &BTreeSet<Replica<u64>>) -> bool {
    let nodes = membership.nodes();
    let is_lost = |id: &u64| lost.contains(&Replica { node_id: *id, store_id: nodes[id].store_id });
    let promoted = nodes.iter().filter(|(id, member)| member.promote && is_lost(id)).map(|(id, _)| *id);
    let promoted: BTreeSet<u64> = promoted.collect();
    membership.voters().iter().all(|set| {
        let voters = set | &promoted;
        voters.iter().filter(|id| is_lost(id)).count() <= (voters.len() - 1) / 2
    })
}

#[cfg(test)]
mod tests {
    use openraft_engine::{LogId, MembershipChange, NewNode, StoreId};

    use super::*;

    fn replica(id: u64) -> Replica<u64> {
        Replica { node_id: id, store_id: StoreId(id.into()) }
    }

    /// Voters 1 to 3, and learner 4, which is to be promoted or not.
    fn with_a_learner(promote: bool) -> Membership<u64, BasicNode> {
        let of = |id| (id, replica(id).store_id, BasicNode::new(""));
        let new = NewNode { store_id: replica(4).store_id, node: BasicNode::new(""), promote };
        let change = MembershipChange::AddLearners([(4, new)].into());
        let changed = Membership::new_initial((1..=3).map(of)).changed(&change, LogId::new(1, 1, 1));
        changed.expect("a sound change").expect("a change")
    }

    #[test]
    fn the_store_of_a_learner_that_will_vote_counts_as_a_voters() {
        let lost = |ids: &[u64]| ids.iter().map(|id| replica(*id)).collect();
        assert!(survives(&with_a_learner(false), &lost(&[1, 4])));
        assert!(!survives(&with_a_learner(true), &lost(&[1, 4])), "two of four voters");
        assert!(survives(&with_a_learner(true), &lost(&[1])));
        assert!(!survives(&with_a_learner(false), &lost(&[1, 2])));
    }
}
