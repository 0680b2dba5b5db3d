//! What an operator is told about states that differ.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Comparisons;
use super::judge::Finding;
use super::round::noted_replicas;
use crate::base::sets::named;
use crate::directory::fences::Stage;
use crate::host::replica::Replica;

/// How the state of a replica differs, as nodes tell it to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Difference {
    /// From the majority, and it serves.
    Serves,
    /// From the majority. It is fenced, and fetches their state.
    Fetches,
    /// From the majority, for the second time. It stays fenced.
    Again,
    /// From another replica, and no majority decides. A kind that this release does not know counts as this one, because
    /// nothing is done to such a node.
    #[serde(other)]
    Disputed,
}

/// By the number of the group.
pub(crate) type Differences = BTreeMap<u64, Difference>;

impl Difference {
    /// Whether a majority has named the replica.
    pub(crate) fn is_outvoted(self) -> bool {
        self != Self::Disputed
    }

    fn advice(self, id: u64, groups: &BTreeSet<u64>) -> String {
        let (groups, replace) =
            (named("group", groups), format!("`raftctl member replace {id}`, which moves its files aside"));
        let next = match self {
            Self::Serves => format!("It is still serving and may return wrong results: run {replace}"),
            Self::Fetches => "It is fenced until it has fetched the majority's state".to_owned(),
            Self::Again => format!(
                "It has already fetched the majority's state once, so it stays fenced. Check the machine and \
                 whether `apply` is deterministic, then run {replace}"
            ),
            Self::Disputed => {
                return format!(
                    "the replicas of {groups} have diverged, and no majority of voters agrees on a state. \
                     Any of them may be right: keep all data directories, do not replace any node, and start \
                     the voters that are down"
                );
            }
        };
        format!("in {groups}, the state of node {id} differs from the majority of voters. {next}")
    }
}

/// Sentences about the differences that these nodes tell. A dispute names nobody.
pub(crate) fn advice<'a>(nodes: impl IntoIterator<Item = (u64, &'a Differences)>) -> Vec<String> {
    let mut alike: BTreeMap<(Difference, u64), BTreeSet<u64>> = BTreeMap::new();
    for (id, differences) in nodes {
        for (group, difference) in differences {
            alike
                .entry((*difference, if difference.is_outvoted() { id } else { 0 }))
                .or_default()
                .insert(*group);
        }
    }
    alike.into_iter().map(|((difference, id), groups)| difference.advice(id, &groups)).collect()
}

/// Those of all replicas of this node. Call this on the replica of the group 0.
pub(crate) fn differences(node: &Replica) -> Differences {
    let (comparisons, mut differences) = (Comparisons::on(&node.host), Differences::new());
    for (group, compared) in comparisons.replicas.lock().iter() {
        match compared.finding {
            Some(Finding::Differs { .. }) => differences.insert(*group, Difference::Serves),
            Some(Finding::Disputed { .. }) if compared.is_confirmed => {
                differences.insert(*group, Difference::Disputed)
            }
            _ => None,
        };
    }
    for (group, stage) in fence_stages(node) {
        match stage {
            Stage::Fetches => differences.insert(group, Difference::Fetches),
            Stage::DiffersAgain => differences.insert(group, Difference::Again),
            // If it differed now, it would be fenced. So such a finding is about the state before.
            Stage::Replaced => {
                differences.retain(|other, it| *other != group || !it.is_outvoted());
                None
            }
        };
    }
    differences
}

/// How many replicas of this node serve with a state that they have fetched because theirs differed.
pub(crate) fn replaced_states(node: &Replica) -> usize {
    fence_stages(node).filter(|(_, stage)| *stage == Stage::Replaced).count()
}

/// The running replicas whose states have ever been fenced.
fn fence_stages(node: &Replica) -> impl Iterator<Item = (u64, Stage)> {
    let fences = &Comparisons::on(&node.host).fences;
    noted_replicas(node).into_iter().filter_map(|(group, store_id, is_raised)| {
        let stage = fences.note(group, store_id)?.stage;
        // The note says only a moment later that the state was replaced.
        Some((group, if is_raised { stage } else { Stage::Replaced }))
    })
}
