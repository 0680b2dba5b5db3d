//! Finds the next group to split, and where to divide its slots.
//!
//! A group is split only if it exceeds the split size in two consecutive checks within one epoch, because the tables keep
//! counting deleted rows for some seconds. Measuring a group reads all of its rows, so the splitter remembers the groups that
//! a split would not help.

use std::collections::{BTreeMap, BTreeSet};

use futures::{FutureExt, StreamExt, stream};
use openraft_client::SlotSet;

use super::copier::may_copy_early;
use super::error::StepError;
use super::fit::check_fit;
use super::measuring::{check_no_new_admin_request, measure};
use super::{QUERY_CONCURRENCY, requests};
use crate::cluster::inventory::{self, INVENTORY_TIMEOUT};
use crate::host::replica::Replica;
use crate::plan::decide::splitting::{Division, deserves_a_group, divide};
use crate::plan::stored::moves::{Goal, Moves};
use crate::plan::stored::view::PlanView;

/// A group with a dominant slot is measured again once its size has changed by the split size divided by this.
const REMEASURE_DIVISOR: u64 = 64;

pub(super) enum Finding {
    Split(Goal),
    /// A large group cannot be split, for this reason.
    Blocked(String),
    NoneIsLarge,
    /// A later check must decide, for example because a size is unknown, or a group is large for the first time.
    Undecided,
}

/// Why a large group is not split.
#[derive(Debug, thiserror::Error)]
enum NoSplit {
    /// The group reports this reason itself.
    #[error("{0}")]
    RowsCannotMove(String),
    #[error("group {group} has no slot that can move")]
    NoMovableSlot { group: u64 },
    #[error("nearly all data of group {group} is in slot {slot}, and a slot is never divided")]
    DominantSlot { group: u64, slot: u16 },
    #[error("group {group} has no rows in its slots")]
    NoRows { group: u64 },
    /// The message leaves out the `cause`. Its wording varies, and each new obstacle is a write to the plan.
    #[error("group {group} is not responding or has no quorum")]
    NoAnswer { group: u64, cause: StepError },
}

/// A possible split of group `from`, which has `bytes` of data.
#[derive(Clone, Copy)]
struct Candidate {
    from: u64,
    to: u16,
    bytes: u64,
    split_bytes: u64,
}

impl Candidate {
    fn no_answer(self, cause: StepError) -> NoSplit {
        NoSplit::NoAnswer { group: self.from, cause }
    }
}

/// A slot that has nearly all data of its group.
struct DominantSlot {
    slot: u16,
    /// The size of the group when this was last confirmed.
    group_bytes: u64,
}

#[derive(Default)]
pub(super) struct Splitter {
    /// The groups that were too large at the last check.
    large_groups: BTreeSet<u64>,
    /// The plan's epoch at the last check.
    epoch: u64,
    dominant_slots: BTreeMap<u64, DominantSlot>,
}

impl Splitter {
    /// Checks which groups exceed `split_bytes`, and picks the largest that can be split.
    pub(super) async fn check(
        &mut self,
        node: &Replica,
        view: &PlanView,
        moves: &Moves,
        split_bytes: u64,
    ) -> Finding {
        let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
        let loads = inventory.loads();
        let owners = view.layout.slots.owners();
        let mut large = BTreeMap::new();
        let mut are_all_sizes_known = true;
        for (group, _) in owners.iter().filter(|(_, slots)| !slots.is_empty()) {
            match loads.get(group).and_then(|load| load.bytes) {
                Some(bytes) if bytes > split_bytes => {
                    large.insert(*group, bytes);
                }
                Some(_) => {}
                None => are_all_sizes_known = false,
            }
        }
        self.dominant_slots
            .retain(|group, dominant| large.contains_key(group) && owners[group].contains(dominant.slot));
        let still_large = self.record_large_groups(&large, moves.epoch);
        if large.is_empty() && are_all_sizes_known {
            return Finding::NoneIsLarge;
        }

        let spare_group = owners.iter().find(|(_, slots)| slots.is_empty()).map(|(group, _)| *group as u16);
        let to = spare_group.unwrap_or(view.layout.slots.groups + 1);
        let mut queries = Vec::new();
        for from in still_large {
            let candidate = Candidate { from, to, bytes: large[&from], split_bytes };
            queries.push(requests::obstacle(node, view, from).map(move |answer| (candidate, answer)).boxed());
        }
        let mut answers = stream::iter(queries).buffered(QUERY_CONCURRENCY);
        let mut first_obstacle = None;
        while let Some((candidate, answer)) = answers.next().await {
            let planned = match answer {
                Ok(None) => self.plan_split(node, view, candidate).await,
                Ok(Some(reason)) => Err(NoSplit::RowsCannotMove(reason)),
                Err(cause) => Err(candidate.no_answer(cause)),
            };
            if check_no_new_admin_request(node, view).is_err() {
                return Finding::Undecided;
            }
            match planned {
                // Whether a split into a new group fits is checked when that group is added.
                Ok(goal) if spare_group.is_none() => return Finding::Split(goal),
                Ok(goal) => {
                    return match check_fit(node, view, &inventory, goal).await {
                        Ok(()) => Finding::Split(goal),
                        Err(reason) => Finding::Blocked(reason),
                    };
                }
                Err(obstacle) => {
                    if let NoSplit::NoAnswer { cause, .. } = &obstacle {
                        tracing::debug!(reason = cause.to_string(), "a large group does not answer");
                    }
                    first_obstacle.get_or_insert(obstacle);
                }
            }
        }
        first_obstacle.map_or(Finding::Undecided, |obstacle| Finding::Blocked(obstacle.to_string()))
    }

    /// Remembers the groups that are `large`, which are given with their sizes. Returns those that were also large at the last
    /// check, if that was in the same `epoch`. The largest comes first.
    fn record_large_groups(&mut self, large: &BTreeMap<u64, u64>, epoch: u64) -> Vec<u64> {
        let mut still_large = Vec::new();
        if epoch == self.epoch {
            still_large.extend(large.keys().filter(|group| self.large_groups.contains(group)));
        }
        still_large.sort_by_key(|group| large[group]);
        still_large.reverse();
        self.large_groups = large.keys().copied().collect();
        self.epoch = epoch;
        still_large
    }

    async fn plan_split(
        &mut self,
        node: &Replica,
        view: &PlanView,
        candidate: Candidate,
    ) -> Result<Goal, NoSplit> {
        let Candidate { from, to, bytes, split_bytes } = candidate;
        let owned = view.layout.slots_of(from);
        if !may_copy_early(node, view, from).await.map_err(|cause| candidate.no_answer(cause))? {
            return split_by_slot_count(view, candidate, &owned);
        }
        if owned.len() == 1
            && let Some(slot) = owned.ranges().flatten().next()
        {
            return Err(NoSplit::DominantSlot { group: from, slot });
        }
        // A dominant slot may be huge, so it is not read again while the others are small.
        if let Some(dominant) = self.dominant_slots.get_mut(&from) {
            let slot = dominant.slot;
            if bytes.abs_diff(dominant.group_bytes) <= split_bytes / REMEASURE_DIVISOR {
                return Err(NoSplit::DominantSlot { group: from, slot });
            }
            let others = &owned - &SlotSet::from(slot..=slot);
            let other_sizes =
                measure(node, view, from, &others).await.map_err(|cause| candidate.no_answer(cause))?;
            if !deserves_a_group(other_sizes.values().sum(), split_bytes) {
                dominant.group_bytes = bytes;
                return Err(NoSplit::DominantSlot { group: from, slot });
            }
        }
        self.dominant_slots.remove(&from);

        let sizes = measure(node, view, from, &owned).await.map_err(|cause| candidate.no_answer(cause))?;
        match divide((from, to), &owned, &sizes, split_bytes) {
            Division::Goal(goal) => Ok(goal),
            Division::Dominated(slot) => {
                self.dominant_slots.insert(from, DominantSlot { slot, group_bytes: bytes });
                Err(NoSplit::DominantSlot { group: from, slot })
            }
            Division::Empty => Err(NoSplit::NoRows { group: from }),
        }
    }
}

/// A group that cannot copy early is not measured. It gives away half of its `owned` slots.
fn split_by_slot_count(view: &PlanView, candidate: Candidate, owned: &SlotSet) -> Result<Goal, NoSplit> {
    let Candidate { from, to, .. } = candidate;
    let too_large = view.layout.moves.as_ref().map(|moves| moves.too_large.clone()).unwrap_or_default();
    let movable = owned - &too_large;
    if owned.len() <= 1 || movable.is_empty() {
        return Err(NoSplit::NoMovableSlot { group: from });
    }
    Ok(Goal::Split { from, to, keeps: owned.len().div_ceil(2) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_must_be_large_in_two_consecutive_checks_of_one_epoch() {
        let mut splitter = Splitter::default();
        let checks = [
            (1, BTreeMap::from([(1, 50), (2, 70)]), vec![]),
            (1, BTreeMap::from([(1, 50), (2, 70), (3, 90)]), vec![2, 1]),
            (1, BTreeMap::from([(1, 90), (3, 90)]), vec![3, 1]),
            (1, BTreeMap::from([(1, 90), (2, 70)]), vec![1]),
            (2, BTreeMap::from([(1, 90), (2, 70)]), vec![]),
            (2, BTreeMap::from([(1, 90), (2, 70)]), vec![1, 2]),
        ];
        for (epoch, large, expected) in checks {
            assert_eq!(splitter.record_large_groups(&large, epoch), expected, "epoch {epoch}, {large:?}");
        }
    }
}
