//! Describes diverged states to an operator, in the status and the health report.
//!
//! A message names a node only if a majority has outvoted it. In a dispute, any of the replicas may be right.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Comparisons;
use super::judge::Finding;
use super::round::recorded_fences;
use crate::base::sets::named;
use crate::directory::fences::Stage;
use crate::host::replica::Replica;

/// How a replica's state has diverged. Nodes send this to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Difference {
    /// It differs from the majority, but is not fenced and still serves.
    Serves,
    /// It differs from the majority, is fenced, and is fetching the majority's state.
    Fetches,
    /// It differs from the majority for the second time, and stays fenced.
    Again,
    /// It differs from another replica, and no majority decides. This also stands for any kind that only a newer release
    /// knows, because no action is taken against a disputed node.
    #[serde(other)]
    Disputed,
}

/// The differences on one node, by group.
pub(crate) type Differences = BTreeMap<u64, Difference>;

impl Difference {
    /// Whether a majority agrees on a different state.
    pub(crate) fn is_outvoted(self) -> bool {
        self != Self::Disputed
    }

    /// Whether the state serves neither reads nor snapshots.
    pub(crate) fn is_fenced(self) -> bool {
        matches!(self, Self::Fetches | Self::Again)
    }

    /// The message for this difference in `groups` on node `id`. The message for a dispute does not use `id`.
    fn advice(self, id: u64, groups: &BTreeSet<u64>) -> String {
        let groups = named("group", groups);
        let replace = format!("`raftctl member replace {id}`, which moves its files aside");
        let next_step = match self {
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
        format!("in {groups}, the state of node {id} differs from the majority of voters. {next_step}")
    }
}

/// Returns one message for each outvoted node and kind of difference, and one for all disputes together.
pub(crate) fn advice<'a>(nodes: impl IntoIterator<Item = (u64, &'a Differences)>) -> Vec<String> {
    let mut groups_by_message: BTreeMap<(Difference, u64), BTreeSet<u64>> = BTreeMap::new();
    for (id, differences) in nodes {
        for (group, difference) in differences {
            // Disputes name no node, so they all share one placeholder id.
            let named_id = if difference.is_outvoted() { id } else { 0 };
            groups_by_message.entry((*difference, named_id)).or_default().insert(*group);
        }
    }
    groups_by_message.into_iter().map(|((difference, id), groups)| difference.advice(id, &groups)).collect()
}

/// Returns the differences of all replicas on this node. `node` must be the replica of group 0.
pub(crate) fn differences(node: &Replica) -> Differences {
    let mut differences = Differences::new();
    for (group, record) in Comparisons::on(&node.host).replicas.lock().iter() {
        let difference = match record.finding {
            Some(Finding::Differs { .. }) => Difference::Serves,
            Some(Finding::Disputed { .. }) if record.is_dispute_confirmed => Difference::Disputed,
            _ => continue,
        };
        differences.insert(*group, difference);
    }

    // A fence overrides the finding.
    for (group, stage) in fence_stages(node) {
        match stage {
            Stage::Fetches => {
                differences.insert(group, Difference::Fetches);
            }
            Stage::DiffersAgain => {
                differences.insert(group, Difference::Again);
            }
            Stage::Replaced => {
                // If the new state were outvoted, it would be fenced. So such a finding is about the old state.
                if differences.get(&group).is_some_and(|difference| difference.is_outvoted()) {
                    differences.remove(&group);
                }
            }
        }
    }
    differences
}

/// How many replicas on this node are serving a state that they fetched after their own had diverged.
pub(crate) fn replaced_states(node: &Replica) -> usize {
    fence_stages(node).values().filter(|stage| **stage == Stage::Replaced).count()
}

/// The stage of each running replica that has ever been fenced, by group.
fn fence_stages(node: &Replica) -> BTreeMap<u64, Stage> {
    let fences = &Comparisons::on(&node.host).fences;
    let mut stages = BTreeMap::new();
    for fence in recorded_fences(node) {
        let Some(record) = fences.record_for(fence.group, fence.store_id) else { continue };
        // When a state is replaced, the fence is lowered first, and the record follows a moment later.
        let stage = if fence.is_raised { record.stage } else { Stage::Replaced };
        stages.insert(fence.group, stage);
    }
    stages
}
