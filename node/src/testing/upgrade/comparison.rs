//! Decides whether all replicas of every group have the same state, from rounds of reports. It has no I/O and no clock.
//!
//! Expiry, jobs and slot moves keep writing while the workload is paused, so a group's replicas may not have a hash for the same
//! index at first. A group is compared again in each round until they do.

use std::collections::{BTreeMap, BTreeSet};

use openraft_engine::{ClusterId, StateHash};

use super::failure::UpgradeFailureKind;
use crate::base::sets::named;

/// After this many consecutive rounds in which an intact state gave no hash, it is taken to have none.
const ROUNDS_WITHOUT_HASH_MAX: u32 = 10;

/// Identifies a group. A resize may reuse the number of one that it has removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupKey {
    pub(super) number: u64,
    pub(super) id: Option<ClusterId>,
}

/// Only hashes of the same kind can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HashKind {
    /// The library's hash of its tables.
    Tables,
    /// The application's own hash, which may change with the version that it supports.
    Application { version: u16 },
}

/// What one replica reports in one round.
#[derive(Clone, Debug)]
pub(super) struct ReplicaReport {
    pub(super) node: u64,
    pub(super) group: GroupKey,
    pub(super) committed: u64,
    /// The voters and learners in its applied membership.
    pub(super) members: BTreeSet<u64>,
    pub(super) kind: HashKind,
    pub(super) hashes: Vec<StateHash>,
}

impl ReplicaReport {
    fn hash_at(&self, index: u64) -> Option<u64> {
        self.hashes.iter().find(|hash| hash.index == index).map(|hash| hash.hash)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// All groups agree. Each has the hash of one of its replicas.
    Agreed(BTreeMap<GroupKey, u64>),
    /// These groups need another round.
    Pending(BTreeSet<u64>),
}

impl Progress {
    pub(super) fn into_result(self) -> Result<BTreeMap<GroupKey, u64>, String> {
        match self {
            Self::Agreed(hashes) => Ok(hashes),
            Self::Pending(groups) => {
                Err(format!("the replicas of {} do not reach the same log index", named("group", &groups)))
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Comparison {
    /// What each group had committed in its first round. An agreement at an earlier index would miss some writes.
    first_index: BTreeMap<GroupKey, u64>,
    agreed: BTreeMap<GroupKey, u64>,
    rounds_without_hash: u32,
}

impl Comparison {
    /// Takes the `reports` of all replicas on all nodes.
    pub(super) fn add_round(&mut self, reports: &[ReplicaReport]) -> Result<Progress, UpgradeFailureKind> {
        self.check_hashes_exist(reports)?;
        let mut by_group: BTreeMap<GroupKey, Vec<&ReplicaReport>> = BTreeMap::new();
        for report in reports {
            by_group.entry(report.group).or_default().push(report);
        }

        let mut pending = BTreeSet::new();
        if !by_group.keys().any(|group| group.number == 0) {
            pending.insert(0);
        }
        for (group, replicas) in by_group {
            check_no_difference(group, &replicas)?;
            let newest =
                replicas.iter().max_by_key(|replica| replica.committed).expect("a group has a report");
            let first_index = *self.first_index.entry(group).or_insert(newest.committed);
            if let Some(hash) = hash_at_common_index(newest, &replicas, first_index) {
                self.agreed.insert(group, hash);
            }
            if !self.agreed.contains_key(&group) {
                pending.insert(group.number);
            }
        }
        Ok(if pending.is_empty() {
            Progress::Agreed(self.agreed.clone())
        } else {
            Progress::Pending(pending)
        })
    }

    fn check_hashes_exist(&mut self, reports: &[ReplicaReport]) -> Result<(), UpgradeFailureKind> {
        let Some(report) = reports.iter().find(|report| report.hashes.is_empty()) else {
            self.rounds_without_hash = 0;
            return Ok(());
        };
        self.rounds_without_hash += 1;
        if self.rounds_without_hash >= ROUNDS_WITHOUT_HASH_MAX {
            return Err(UpgradeFailureKind::NoHash { node: report.node, group: report.group.number });
        }
        Ok(())
    }
}

/// Fails for the lowest index at which two comparable hashes differ.
fn check_no_difference(group: GroupKey, replicas: &[&ReplicaReport]) -> Result<(), UpgradeFailureKind> {
    let mut by_index: BTreeMap<(u64, HashKind), BTreeMap<u64, u64>> = BTreeMap::new();
    for replica in replicas {
        for hash in &replica.hashes {
            by_index.entry((hash.index, replica.kind)).or_default().insert(replica.node, hash.hash);
        }
    }
    for ((index, _), hashes) in by_index {
        if hashes.values().min() != hashes.values().max() {
            return Err(UpgradeFailureKind::Diverged { group: group.number, index, hashes });
        }
    }
    Ok(())
}

/// The hash of `newest` at an index from `first_index` on, for which every member has reported a hash.
fn hash_at_common_index(
    newest: &ReplicaReport,
    replicas: &[&ReplicaReport],
    first_index: u64,
) -> Option<u64> {
    for candidate in &newest.hashes {
        let mut lacking = newest.members.clone();
        for replica in replicas {
            if replica.hash_at(candidate.index).is_some() {
                lacking.remove(&replica.node);
            }
        }
        if candidate.index >= first_index && lacking.is_empty() {
            return Some(candidate.hash);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP_0: GroupKey = GroupKey { number: 0, id: None };

    /// A replica of a group with two members that has committed index 8. `hashes` has pairs of an index and a hash.
    fn report(node: u64, hashes: &[(u64, u64)]) -> ReplicaReport {
        let hashes = hashes.iter().map(|&(index, hash)| StateHash { index, hash }).collect();
        ReplicaReport {
            node,
            group: GROUP_0,
            committed: 8,
            members: [1, 2].into(),
            kind: HashKind::Tables,
            hashes,
        }
    }

    #[test]
    fn a_group_agrees_only_once_every_member_has_hashed_all_committed_writes() {
        let mut comparison = Comparison::default();
        let unfinished = [
            vec![],
            vec![report(1, &[(8, 1)])],
            vec![report(1, &[(4, 1), (8, 1)]), report(2, &[(4, 1)])],
            vec![report(1, &[(8, 1)]), report(2, &[(9, 2)])],
        ];
        for reports in unfinished {
            assert_eq!(comparison.add_round(&reports), Ok(Progress::Pending([0].into())), "{reports:?}");
        }
        let reports = [report(1, &[(8, 1), (9, 2)]), report(2, &[(9, 2)])];
        assert_eq!(comparison.add_round(&reports), Ok(Progress::Agreed([(GROUP_0, 2)].into())));
    }

    #[test]
    fn a_difference_counts_even_if_it_was_overwritten_unless_the_hashes_are_of_different_kinds() {
        let mut reports = [report(1, &[(4, 1), (8, 3)]), report(2, &[(4, 2), (8, 3)])];
        let diverged = UpgradeFailureKind::Diverged { group: 0, index: 4, hashes: [(1, 1), (2, 2)].into() };
        assert_eq!(Comparison::default().add_round(&reports), Err(diverged));

        reports[0].kind = HashKind::Application { version: 0 };
        reports[1].kind = HashKind::Application { version: 1 };
        assert_eq!(Comparison::default().add_round(&reports), Ok(Progress::Agreed([(GROUP_0, 3)].into())));
    }
}
