//! Advice for operators about a quarantined replica.

use std::collections::{BTreeMap, BTreeSet};

use openraft_core::Misfit;
use serde::{Deserialize, Serialize};

use crate::base::sets::named;
use crate::erased::metrics::Metrics;

/// The wire form of a [`Misfit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Quarantine {
    SetBack,
    LostVote,
    OtherStore,
    /// Kinds that this release does not know also map to this one, because such a node is left untouched.
    #[serde(other)]
    Contradicted,
}

impl Quarantine {
    pub(crate) fn of(metrics: &Metrics) -> Option<Self> {
        metrics.quarantine.map(|kind| match kind {
            Misfit::SetBack => Self::SetBack,
            Misfit::LostVote => Self::LostVote,
            Misfit::OtherStore => Self::OtherStore,
            _ => Self::Contradicted,
        })
    }

    /// Explains why node `id` is quarantined in `place`, and what to do.
    pub(crate) fn advice(self, id: u64, place: &str, is_only_voter: bool) -> String {
        let cause = match self {
            Self::SetBack => {
                "its directory is missing writes that it acknowledged: it was rolled back to an older copy, \
                 or is corrupt"
            }
            Self::LostVote => "its log is corrupt, so it has lost its last vote",
            Self::OtherStore => {
                "the leader knows it with a different data directory: this one belongs to an earlier \
                 cluster, or was replaced"
            }
            Self::Contradicted => {
                "a leader's log conflicts with entries that this node knows are committed, or two leaders \
                 were elected in one term. Restoring another node from a volume snapshot can cause this"
            }
        };
        let remedy = match self {
            Self::Contradicted => {
                "Its directory may be the only correct copy: keep it, and do not replace the node. Stop the \
                 nodes and compare their directories with `raftctl recover`"
                    .to_owned()
            }
            Self::SetBack | Self::LostVote if is_only_voter => {
                "It is the only voter. Stop it and run `raftctl recover DIR` to see what is left, then add \
                 --new-cluster to continue from there. Or restore a backup into a new directory"
                    .to_owned()
            }
            _ => format!(
                "Run `raftctl member replace {id}`: the node will move its files aside and rejoin with a new \
                 store"
            ),
        };
        format!("node {id} is quarantined in {place}, because {cause}. {remedy}")
    }
}

/// If this node is quarantined in its cluster or in `group`, explains why and what to do.
pub(crate) fn advice(metrics: &Metrics, group: Option<u64>) -> Option<String> {
    let quarantine = Quarantine::of(metrics)?;
    let place = group.map_or("its cluster".to_owned(), |group| format!("group {group}"));
    Some(quarantine.advice(metrics.id, &place, metrics.votes_alone()))
}

/// Advice for node `id`, with one message for all groups that have the same fault. Each item is a group, its
/// fault, and whether the node is its only voter.
pub(crate) fn advice_for_groups(
    id: u64,
    quarantined: impl Iterator<Item = (u64, Quarantine, bool)>,
) -> Vec<String> {
    let mut groups_by_fault: BTreeMap<(Quarantine, bool), BTreeSet<u64>> = BTreeMap::new();
    for (group, quarantine, is_only_voter) in quarantined {
        groups_by_fault.entry((quarantine, is_only_voter)).or_default().insert(group);
    }
    let advice = groups_by_fault.into_iter().map(|((quarantine, is_only_voter), groups)| {
        quarantine.advice(id, &named("group", &groups), is_only_voter)
    });
    advice.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_sent_to_member_replace_only_if_others_have_the_true_data() {
        for (quarantine, is_only_voter, remedy) in [
            (Quarantine::SetBack, false, "member replace 3"),
            (Quarantine::LostVote, false, "member replace 3"),
            (Quarantine::OtherStore, true, "member replace 3"),
            (Quarantine::SetBack, true, "restore a backup"),
            (Quarantine::LostVote, true, "raftctl recover"),
            (Quarantine::Contradicted, false, "only correct copy"),
            (Quarantine::Contradicted, true, "only correct copy"),
        ] {
            let advice = quarantine.advice(3, "its cluster", is_only_voter);
            assert!(advice.contains(remedy) && !advice.contains("empty"), "{advice}");
            assert_eq!(advice.contains("member replace"), remedy.contains("member replace"), "{advice}");
        }
    }

    #[test]
    fn a_misfit_of_a_later_release_is_treated_as_one_that_may_be_sound() {
        assert_eq!(serde_json::from_str::<Quarantine>("\"new_kind\"").unwrap(), Quarantine::Contradicted);
    }
}
