//! Decides whether a replica's state matches that of the majority. Everything here is pure.
//!
//! Hashes are compared only if they were taken at the same log index, by the stores that the membership names, and by
//! applications that know the same version. Learners are judged too, but only voters count towards a majority.

use std::collections::{BTreeMap, BTreeSet};

use openraft_engine::{BasicNode, Membership, Replica, StateHash};

use super::{HashReport, ReplicaHashes};
use crate::base::sets::is_quorum;

/// How a replica's state compares with the voters' states after the entry at `index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// A majority of the voters has the same hash as this replica.
    Agrees { index: u64 },
    /// The voters in `majority` agree on a hash that is not this replica's.
    Differs { index: u64, majority: Vec<Replica<u64>> },
    /// Another replica has a different hash, and no hash is known to have a majority.
    Disputed { index: u64 },
}

impl Finding {
    pub(super) fn index(&self) -> u64 {
        match self {
            Self::Agrees { index } | Self::Differs { index, .. } | Self::Disputed { index } => *index,
        }
    }
}

/// What the members of one group have reported about their replicas.
pub(super) struct Witnesses<'a> {
    membership: &'a Membership<u64, BasicNode>,
    /// By node id.
    reports: BTreeMap<u64, &'a ReplicaHashes>,
}

impl<'a> Witnesses<'a> {
    /// Selects the reports about `group` that can be compared: those from the stores that `membership` names, on nodes that
    /// know the same `app_version`.
    pub(super) fn of(
        group: u64,
        membership: &'a Membership<u64, BasicNode>,
        app_version: u16,
        answers_by_address: &'a BTreeMap<String, HashReport>,
    ) -> Self {
        let mut reports = BTreeMap::new();
        for (id, member) in membership.nodes() {
            if let Some(answer) = answers_by_address.get(&member.node.addr)
                && answer.app_version == app_version
                && let Some(report) = answer.groups.get(&group)
                && report.store_id == member.store_id
            {
                reports.insert(*id, report);
            }
        }
        Self { membership, reports }
    }

    /// Judges replica `me` by its `hashes`, which are ordered oldest first. Returns `None` if nothing can be compared.
    ///
    /// The newest index with a majority decides, because an older difference may have been overwritten since. But an
    /// agreement does not settle a dispute at a later index.
    pub(super) fn judge(&self, me: Replica<u64>, hashes: &[StateHash]) -> Option<Finding> {
        let mut newest_dispute = None;
        for local in hashes.iter().rev() {
            let Some(finding) = self.judge_hash(me, *local) else { continue };
            match finding {
                Finding::Differs { .. } => return Some(finding),
                Finding::Agrees { .. } => return Some(newest_dispute.unwrap_or(finding)),
                Finding::Disputed { .. } => {
                    newest_dispute.get_or_insert(finding);
                }
            }
        }
        newest_dispute
    }

    /// Judges one hash of replica `me`. Returns `None` if no hash has a majority and no voter contradicts this one.
    fn judge_hash(&self, me: Replica<u64>, local: StateHash) -> Option<Finding> {
        let index = local.index;
        let voters_by_hash = self.voters_by_hash(me, local);
        for (hash, ids) in &voters_by_hash {
            if !is_majority(self.membership.voters(), ids) {
                continue;
            }
            if *hash == local.hash {
                return Some(Finding::Agrees { index });
            }
            debug_assert!(
                !ids.contains(&me.node_id),
                "{me} is in the majority {ids:?} that outvotes it at {index}"
            );
            return Some(Finding::Differs { index, majority: self.replicas_on(ids) });
        }
        if voters_by_hash.keys().any(|hash| *hash != local.hash) {
            return Some(Finding::Disputed { index });
        }
        None
    }

    /// Groups the voters by their hash at the index of `local`. Voters that have no hash for that index are left out.
    fn voters_by_hash(&self, me: Replica<u64>, local: StateHash) -> BTreeMap<u64, BTreeSet<u64>> {
        let mut voters_by_hash: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
        if self.membership.knows(&me) && self.membership.is_voter(&me.node_id) {
            voters_by_hash.entry(local.hash).or_default().insert(me.node_id);
        }
        for (id, report) in &self.reports {
            if *id != me.node_id
                && self.membership.is_voter(id)
                && let Some(reported) = report.hashes.iter().find(|reported| reported.index == local.index)
            {
                voters_by_hash.entry(reported.hash).or_default().insert(*id);
            }
        }
        voters_by_hash
    }

    /// The reporting replicas on the nodes `ids`.
    fn replicas_on(&self, ids: &BTreeSet<u64>) -> Vec<Replica<u64>> {
        self.reports
            .iter()
            .filter(|(id, _)| ids.contains(*id))
            .map(|(id, report)| Replica { node_id: *id, store_id: report.store_id })
            .collect()
    }

    /// The members that have found their state to match the majority's, at `index` or later.
    pub(super) fn agreeing_since(&self, index: u64) -> impl Iterator<Item = Replica<u64>> {
        self.reports
            .iter()
            .filter(move |(_, report)| report.agrees_at >= Some(index))
            .map(|(id, report)| Replica { node_id: *id, store_id: report.store_id })
    }

    /// Whether every member other than `me`, including learners, has reported that it uses the hash of its tables.
    #[cfg(feature = "sled")]
    pub(super) fn all_use_table_hashes(&self, me: u64) -> bool {
        let mut other_members = self.membership.nodes().iter().filter(|(id, _)| **id != me);
        other_members.all(|(id, _)| self.reports.get(id).is_some_and(|report| report.uses_table_hash))
    }
}

/// Whether `ids` are a majority of every set of `voters`. During joint consensus there are two sets.
fn is_majority(voters: &[BTreeSet<u64>], ids: &BTreeSet<u64>) -> bool {
    !ids.is_empty() && is_quorum(voters, |id| ids.contains(&id))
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

    /// The answers of these nodes about group 7. Each node has pairs of an index and a hash.
    fn answers(nodes: &[(u64, &[(u64, u64)])]) -> BTreeMap<String, HashReport> {
        let mut answers = BTreeMap::new();
        for &(id, pairs) in nodes {
            let report = ReplicaHashes {
                store_id: replica(id).store_id,
                hashes: hashes(pairs),
                agrees_at: None,
                uses_table_hash: true,
            };
            answers
                .insert(id.to_string(), HashReport { app_version: 0, groups: BTreeMap::from([(7, report)]) });
        }
        answers
    }

    /// The finding of node 1, which has the `local` hashes. Nodes 1 to 5 are members.
    fn found(
        voters: &[&[u64]],
        local: &[(u64, u64)],
        answers: &BTreeMap<String, HashReport>,
    ) -> Option<Finding> {
        let all = Membership::new_initial(
            (1..=5).map(|id| (id, replica(id).store_id, BasicNode::new(id.to_string()))),
        );
        let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let membership = Membership::try_new(voters, all.nodes().clone(), (1..=5).collect()).unwrap();
        Witnesses::of(7, &membership, 0, answers).judge(replica(1), &hashes(local))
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
    fn without_a_majority_no_replica_is_outvoted() {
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
        let spoilers: [fn(&mut HashReport); 2] = [
            |report| report.app_version = 1,
            |report| report.groups.values_mut().for_each(|replica| replica.store_id = StoreId(9)),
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
        let is_ready = |answers: &BTreeMap<String, HashReport>| {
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
