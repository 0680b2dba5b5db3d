//! Whether the state of a replica is that of the majority. Without I/O.

use std::collections::{BTreeMap, BTreeSet};

use openraft_engine::{BasicNode, Membership, Replica, StateHash};

use super::{Told, ToldReplica};
use crate::base::sets::is_quorum;

/// How a state compares, after the entry at `index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// A majority of the voters has the same hash.
    Agrees { index: u64 },
    /// The `majority` has one hash, and this replica another.
    Differs { index: u64, majority: Vec<Replica<u64>> },
    /// Another replica has another hash, and no majority is known to have either.
    Disputed { index: u64 },
}

impl Finding {
    pub(super) fn index(&self) -> u64 {
        let (Self::Agrees { index } | Self::Differs { index, .. } | Self::Disputed { index }) = self;
        *index
    }
}

/// What the other members have told about one group.
pub(super) struct Witnesses<'a> {
    membership: &'a Membership<u64, BasicNode>,
    told: BTreeMap<u64, &'a ToldReplica>,
}

impl<'a> Witnesses<'a> {
    /// Takes only the answers of the stores that `membership` names, from programs that know the same `app_version`.
    /// `answers` is by address.
    pub(super) fn of(
        group: u64,
        membership: &'a Membership<u64, BasicNode>,
        app_version: u16,
        answers: &'a BTreeMap<String, Told>,
    ) -> Self {
        let told = membership.nodes().iter().filter_map(|(id, member)| {
            let answer = answers.get(&member.node.addr).filter(|answer| answer.app_version == app_version)?;
            Some((*id, answer.groups.get(&group).filter(|told| told.store_id == member.store_id)?))
        });
        Self { membership, told: told.collect() }
    }

    /// Judges the hashes `own` of the replica `me`. `None` if nothing can be compared.
    ///
    /// The newest index with a majority decides, because a difference may have been overwritten since an older one.
    pub(super) fn judge(&self, me: Replica<u64>, own: &[StateHash]) -> Option<Finding> {
        let mut dispute = None;
        for own in own.iter().rev() {
            match self.judge_at(me, *own) {
                Some(differs @ Finding::Differs { .. }) => return Some(differs),
                Some(agrees @ Finding::Agrees { .. }) => return dispute.or(Some(agrees)),
                found => dispute = dispute.or(found),
            }
        }
        dispute
    }

    fn judge_at(&self, me: Replica<u64>, StateHash { index, hash: own }: StateHash) -> Option<Finding> {
        let mut by_hash = BTreeMap::from([(own, BTreeSet::new())]);
        let others = self.told.iter().filter(|(id, _)| **id != me.node_id);
        let others = others
            .filter_map(|(id, told)| Some((*id, told.hashes.iter().find(|it| it.index == index)?.hash)));
        for (id, hash) in others.chain(self.membership.knows(&me).then_some((me.node_id, own))) {
            if self.membership.is_voter(&id) {
                by_hash.entry(hash).or_default().insert(id);
            }
        }
        let voters = self.membership.voters();
        let is_majority = |ids: &BTreeSet<u64>| !ids.is_empty() && is_quorum(voters, |id| ids.contains(&id));
        match by_hash.iter().find(|(_, ids)| is_majority(ids)) {
            Some((hash, _)) if *hash == own => Some(Finding::Agrees { index }),
            Some((_, ids)) => {
                Some(Finding::Differs { index, majority: ids.iter().map(|id| self.replica(*id)).collect() })
            }
            None => (by_hash.len() > 1).then_some(Finding::Disputed { index }),
        }
    }

    /// The members that have found their state to be that of the majority, at `index` or later.
    pub(super) fn agreeing_since(&self, index: u64) -> impl Iterator<Item = Replica<u64>> {
        self.told
            .iter()
            .filter(move |(_, told)| told.agrees_at >= Some(index))
            .map(|(id, _)| self.replica(*id))
    }

    /// Whether every member other than `me`, including learners, has said that it uses the hash of its tables.
    #[cfg(feature = "sled")]
    pub(super) fn all_use_table_hashes(&self, me: u64) -> bool {
        let confirms = |id: u64| id == me || self.told.get(&id).is_some_and(|told| told.uses_table_hash);
        self.membership.nodes().iter().all(|(id, _)| confirms(*id))
    }

    fn replica(&self, node_id: u64) -> Replica<u64> {
        Replica { node_id, store_id: self.told[&node_id].store_id }
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::StoreId;

    use super::*;

    fn replica(node_id: u64) -> Replica<u64> {
        Replica { node_id, store_id: StoreId(node_id.into()) }
    }

    fn hashes(pairs: &[(u64, u64)]) -> Vec<StateHash> {
        pairs.iter().map(|&(index, hash)| StateHash { index, hash }).collect()
    }

    fn answers(told: &[(u64, &[(u64, u64)])]) -> BTreeMap<String, Told> {
        let answer = |&(id, pairs): &(u64, &[(u64, u64)])| {
            let told = ToldReplica {
                store_id: replica(id).store_id,
                hashes: hashes(pairs),
                agrees_at: None,
                uses_table_hash: true,
            };
            (id.to_string(), Told { app_version: 0, groups: BTreeMap::from([(7, told)]) })
        };
        told.iter().map(answer).collect()
    }

    /// What node 1 finds. The nodes 1 to 5 are members.
    fn found(voters: &[&[u64]], own: &[(u64, u64)], answers: &BTreeMap<String, Told>) -> Option<Finding> {
        let all = Membership::new_initial(
            (1..=5).map(|id| (id, replica(id).store_id, BasicNode::new(id.to_string()))),
        );
        let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let membership = Membership::try_new(voters, all.nodes().clone(), (1..=5).collect()).unwrap();
        Witnesses::of(7, &membership, 0, answers).judge(replica(1), &hashes(own))
    }

    fn differs(index: u64, majority: &[u64]) -> Option<Finding> {
        Some(Finding::Differs { index, majority: majority.iter().copied().map(replica).collect() })
    }

    const THREE: &[&[u64]] = &[&[1, 2, 3]];
    const DISPUTED: Option<Finding> = Some(Finding::Disputed { index: 8 });

    #[test]
    fn a_majority_of_the_voters_decides() {
        let two = answers(&[(2, &[(8, 1)]), (3, &[(8, 1)])]);
        assert_eq!(found(THREE, &[(8, 0)], &two), differs(8, &[2, 3]));
        assert_eq!(found(&[&[2, 3]], &[(8, 0)], &two), differs(8, &[2, 3]), "a learner is judged too");
        let split = answers(&[(2, &[(8, 1)]), (3, &[(8, 0)])]);
        assert_eq!(found(THREE, &[(8, 0)], &split), Some(Finding::Agrees { index: 8 }));
    }

    #[test]
    fn without_a_majority_nobody_is_named() {
        assert_eq!(found(THREE, &[(8, 0)], &answers(&[(2, &[(8, 1)])])), DISPUTED);
        assert_eq!(found(THREE, &[(8, 0)], &answers(&[(2, &[(8, 1)]), (3, &[(8, 2)])])), DISPUTED);
        let with_learners = answers(&[(2, &[(8, 1)]), (4, &[(8, 1)]), (5, &[(8, 1)])]);
        assert_eq!(found(THREE, &[(8, 0)], &with_learners), DISPUTED);
        let two = answers(&[(2, &[(8, 1)]), (3, &[(8, 1)])]);
        assert_eq!(found(&[&[1, 2, 3], &[1, 3, 4]], &[(8, 0)], &two), DISPUTED, "both sets count");
        assert_eq!(found(&[&[1, 2, 3, 4]], &[(8, 0)], &two), DISPUTED);
    }

    #[test]
    fn only_one_index_one_version_and_the_named_stores_are_compared() {
        assert_eq!(found(THREE, &[(8, 0)], &answers(&[(2, &[(9, 1)]), (3, &[(9, 1)])])), None);
        let spoilers: [fn(&mut Told); 2] = [
            |told| told.app_version = 1,
            |told| told.groups.values_mut().for_each(|it| it.store_id = StoreId(9)),
        ];
        for spoil in spoilers {
            let mut two = answers(&[(2, &[(8, 1)]), (3, &[(8, 1)])]);
            two.values_mut().for_each(spoil);
            assert_eq!(found(THREE, &[(8, 0)], &two), None);
        }
    }

    #[cfg(feature = "sled")]
    #[test]
    fn a_rehash_waits_for_members_that_are_silent_or_have_another_kind_of_hash() {
        let membership = Membership::new_initial(
            (1..=3).map(|id| (id, replica(id).store_id, BasicNode::new(id.to_string()))),
        );
        let is_ready = |answers: &BTreeMap<String, Told>| {
            Witnesses::of(7, &membership, 0, answers).all_use_table_hashes(1)
        };
        let mut two = answers(&[(2, &[]), (3, &[(8, 1)])]);
        assert!(is_ready(&two));
        two.get_mut("3").unwrap().groups.get_mut(&7).unwrap().uses_table_hash = false;
        assert!(!is_ready(&two));
        assert!(!is_ready(&answers(&[(2, &[])])));
    }

    #[test]
    fn the_newest_index_with_a_majority_decides() {
        let two = answers(&[(2, &[(4, 1), (6, 1), (8, 1)]), (3, &[(4, 1), (6, 1)])]);
        assert_eq!(found(THREE, &[(4, 0), (6, 1)], &two), Some(Finding::Agrees { index: 6 }));
        assert_eq!(found(THREE, &[(4, 1), (6, 0), (8, 0)], &two), differs(6, &[2, 3]));
        assert_eq!(found(THREE, &[(6, 1), (8, 0)], &two), DISPUTED);
    }
}
