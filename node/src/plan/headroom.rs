//! `Headroom`: keeps moves that only even out the replica counts from filling a disk. Repairs and drains ignore it.

use std::collections::BTreeMap;

use super::balancing::COST_FACTOR;
use super::placing::MOVES_PER_NODE;
use super::view::View;
use crate::budget::disk::{Purpose, Space};
use crate::cluster::inventory::{self, INVENTORY_WITHIN};
use crate::host::replica::Replica;
use crate::peers::report::Report;

/// Limits nothing while every node could take a full set of moves of the largest group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Headroom {
    /// The space for background work on the nodes that could not.
    spare_bytes: BTreeMap<u64, u64>,
    group_bytes: BTreeMap<u64, u64>,
    /// By node, rounded up so that this value seldom changes.
    largest_states: BTreeMap<u64, u64>,
}

impl Headroom {
    pub(super) fn is_short(&self) -> bool {
        !self.spare_bytes.is_empty()
    }

    /// Whether `group` may move to `node`, while `incoming` others are moving there.
    pub(super) fn allows(&self, group: u64, node: u64, incoming: usize) -> bool {
        let fits = |spare: u64| {
            self.group_bytes.get(&group).is_some_and(|bytes| spare > bytes.saturating_mul(COST_FACTOR))
        };
        self.spare_bytes.get(&node).is_none_or(|spare| incoming == 0 && fits(*spare))
    }

    /// A node without a report keeps its last figures.
    pub(super) async fn update(&mut self, node: &Replica, view: &View, reports: &[(u64, Report)]) {
        for (id, report) in reports {
            self.spare_bytes.extend(report.space().map(|space| (*id, space.allowance(Purpose::Move, None))));
            if let Some(Space::Measured { disk, .. }) = &report.space {
                self.largest_states
                    .insert(*id, disk.largest_state.checked_next_power_of_two().unwrap_or(u64::MAX));
            }
        }
        self.largest_states.retain(|id, _| view.store_of(*id).is_some());
        let largest = self.largest_states.values().copied().max().unwrap_or(0);
        let plenty = largest.saturating_mul(COST_FACTOR * MOVES_PER_NODE as u64);
        self.spare_bytes.retain(|id, spare| *spare <= plenty && view.store_of(*id).is_some());
        self.group_bytes.clear();
        if self.is_short() {
            let loads = inventory::take(node, None, INVENTORY_WITHIN).await.loads();
            self.group_bytes
                .extend(loads.into_iter().map(|(group, load)| (group, load.bytes.unwrap_or(largest))));
        }
    }
}
