//! Decides which voters the leader of a group may remove, given which members have received a test entry.
//!
//! A voter is normally removed only once the full number of desired nodes vote with their claimed stores and have caught up.
//! The one exception is a void voter that misses the test entry: see [`Retirement::removable`].

use std::collections::BTreeSet;

use crate::plan::stored::rows::GroupRow;
use crate::plan::stored::view::PlanView;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Retirement {
    /// The voters that the plan does not want, or that are void.
    leaving: Vec<u64>,
    /// The voters whose stores have no valid claim.
    void: Vec<u64>,
    /// The nodes that should have a replica.
    wanted: Vec<u64>,
    /// The desired nodes that vote with the store that they have claimed.
    staying: Vec<u64>,
    /// How many replicas the plan asks for. `wanted` is shorter if the cluster has too few nodes.
    replicas: usize,
}

impl Retirement {
    /// `row` must have the group's current members.
    pub(crate) fn of(view: &PlanView, row: &GroupRow) -> Self {
        let staying: Vec<u64> =
            row.wanted.iter().copied().filter(|node| view.is_in_place(row, *node)).collect();
        let mut leaving = Vec::new();
        let mut void = Vec::new();
        for voter in row.seats.iter().filter(|seat| seat.votes) {
            if !staying.contains(&voter.node) {
                leaving.push(voter.node);
            }
            if view.is_void(row, voter) {
                void.push(voter.node);
            }
        }
        Self { leaving, void, wanted: row.wanted.clone(), staying, replicas: view.layout.replicas.into() }
    }

    /// Leaves in the group all voters that the plan merely wants elsewhere, or considers dead.
    pub(crate) fn only_void(&self) -> Self {
        Self { leaving: self.void.clone(), ..self.clone() }
    }

    /// The voters that may be removed. `has_caught_up` is true for the members that have the test entry, and `is_silent` for
    /// those that did not receive it in time.
    ///
    /// While the group has too few caught-up voters, only a void voter that is silent may be removed, and only if waiting
    /// would not bring a successor. A void voter that still answers keeps contributing to the quorum.
    pub(crate) fn removable(
        &self,
        has_caught_up: impl Fn(u64) -> bool,
        is_silent: impl Fn(u64) -> bool,
    ) -> BTreeSet<u64> {
        let caught_up = self.staying.iter().filter(|node| has_caught_up(**node)).count();
        if caught_up >= self.replicas {
            return self.leaving.iter().copied().collect();
        }

        let no_successor_is_pending = caught_up == self.wanted.len();
        let mut removable = BTreeSet::new();
        for &node in &self.leaving {
            let is_lost = self.void.contains(&node) && is_silent(node);
            // A node's new store can join only after its old one has been removed.
            let blocks_its_successor = self.wanted.contains(&node);
            if is_lost && (no_successor_is_pending || blocks_its_successor) {
                removable.insert(node);
            }
        }
        removable
    }
}
