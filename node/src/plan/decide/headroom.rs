//! Keeps rebalancing from filling a disk. It limits only the moves that `placing` makes to improve the balance, and never a
//! repair or a drain.

use std::collections::BTreeMap;

use super::balancing::COST_FACTOR;
use super::placing::MOVES_PER_NODE;
use crate::budget::disk::Space;
use crate::host::group_info::GroupLoad;
use crate::peers::report::Report;
use crate::plan::stored::view::PlanView;

/// The nodes that are short of space. A node is not short if it could receive [`MOVES_PER_NODE`] copies of the largest group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Headroom {
    /// The space for moves, on the nodes that are short.
    spare_bytes: BTreeMap<u64, u64>,
    /// The size of each group. Known only while a node is short.
    group_bytes: BTreeMap<u64, u64>,
    /// The size of each node's largest state. It is rounded up to a power of two, because every change of this struct makes
    /// the driver decide again.
    largest_states: BTreeMap<u64, u64>,
}

impl Headroom {
    /// Whether any node is short of space.
    pub(crate) fn is_short(&self) -> bool {
        !self.spare_bytes.is_empty()
    }

    /// Whether `group` may move to `node`, while `incoming` other groups are moving there.
    ///
    /// A node that is short receives one group at a time, and only one that is known to fit.
    pub(crate) fn allows(&self, group: u64, node: u64, incoming: usize) -> bool {
        let Some(&spare_bytes) = self.spare_bytes.get(&node) else {
            return true;
        };
        let fits =
            self.group_bytes.get(&group).is_some_and(|bytes| spare_bytes > bytes.saturating_mul(COST_FACTOR));
        incoming == 0 && fits
    }

    /// Records the nodes' disk space, and forgets the group sizes. A node without a report keeps its last figures.
    pub(crate) fn record_reports(&mut self, view: &PlanView, reports: &[(u64, Report)]) {
        for (node, report) in reports {
            if let Some(space) = report.space() {
                self.spare_bytes.insert(*node, space.for_rebalancing());
            }
            if let Some(Space::Measured { disk, .. }) = &report.space {
                let rounded = disk.largest_state.checked_next_power_of_two().unwrap_or(u64::MAX);
                self.largest_states.insert(*node, rounded);
            }
        }
        self.largest_states.retain(|node, _| view.store_of(*node).is_some());
        let plenty = self.largest_state().saturating_mul(COST_FACTOR * MOVES_PER_NODE as u64);
        self.spare_bytes.retain(|node, spare| *spare <= plenty && view.store_of(*node).is_some());
        self.group_bytes.clear();
    }

    /// Records the group sizes. Call this whenever [`record_reports`](Self::record_reports) leaves a node short. A group that does
    /// not report its size counts as the largest.
    pub(crate) fn record_loads(&mut self, loads: BTreeMap<u64, GroupLoad>) {
        let largest = self.largest_state();
        for (group, load) in loads {
            self.group_bytes.insert(group, load.footprint().unwrap_or(largest));
        }
    }

    fn largest_state(&self) -> u64 {
        self.largest_states.values().copied().max().unwrap_or(0)
    }
}
