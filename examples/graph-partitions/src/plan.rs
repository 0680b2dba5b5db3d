//! Maps vertices to partitions, and defines the plan that release 0.2.0 kept in group 0.
//!
//! The library's plan places the partitions. The logs and snapshots of a legacy graph still contain this one,
//! which locates the partitions until the library has adopted them.

use std::collections::BTreeMap;

use openraft_node::multi::Placement;
use serde::{Deserialize, Serialize};

/// The partitions of the graph, numbered from 1. A partition's number is its group id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// How many replicas each partition should have.
    pub replicas: usize,
    /// The placement of each partition, by number.
    pub partitions: BTreeMap<u64, Place>,
}

/// The placement of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The nodes that should have a replica. The first is the preferred leader.
    pub nodes: Vec<u64>,
    /// How far its creation has progressed.
    pub stage: Stage,
}

/// How far the creation of a partition has progressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// The first of the nodes should create the group.
    #[default]
    Planned,
    /// The group exists. From now on it is only joined: a node that has lost its disk must not create it
    /// again.
    Created,
    /// All planned nodes have been voters at some time. The partition accepts data only from then on.
    Complete,
}

/// A change to the plan, replicated by group 0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PlanChange {
    /// Sets the initial plan. Ignored if a plan exists.
    Begin {
        /// How many replicas each partition should have.
        replicas: usize,
        /// The nodes of each partition.
        placement: Placement<u64>,
    },
    /// The partition has reached this stage.
    Reached {
        /// Its number.
        partition: u64,
        /// Ignored if it is earlier than the current stage.
        stage: Stage,
    },
    /// Changes the placement, if it still equals `from`.
    Move {
        /// The placement that the proposer saw.
        from: Placement<u64>,
        /// The new placement.
        to: Placement<u64>,
    },
}

impl Plan {
    /// Applies a change.
    pub fn apply(&mut self, change: &PlanChange) {
        match change {
            PlanChange::Begin { replicas, placement } if self.partitions.is_empty() => {
                self.replicas = *replicas;
                for (number, nodes) in placement {
                    self.partitions.insert(*number, Place { nodes: nodes.clone(), stage: Stage::Planned });
                }
            }
            PlanChange::Begin { .. } => {}
            PlanChange::Reached { partition, stage } => {
                if let Some(place) = self.partitions.get_mut(partition) {
                    place.stage = place.stage.max(*stage);
                }
            }
            PlanChange::Move { from, to } if *from == self.placement() => {
                for (number, place) in &mut self.partitions {
                    // A partition that is not created yet stays with the node that may be creating it.
                    if place.stage > Stage::Planned
                        && let Some(nodes) = to.get(number)
                    {
                        place.nodes.clone_from(nodes);
                    }
                }
            }
            PlanChange::Move { .. } => {}
        }
    }

    /// The nodes of each partition.
    pub fn placement(&self) -> Placement<u64> {
        self.partitions.iter().map(|(number, place)| (*number, place.nodes.clone())).collect()
    }

    /// The partition of a vertex; `None` if there is no plan yet.
    pub fn partition_of(&self, vertex: &str) -> Option<u64> {
        let count = self.partitions.len() as u64;
        (count > 0).then(|| partition_of(vertex, count))
    }
}

/// The partition of a vertex in a graph with `count` partitions. Release 0.2.0 partitioned graphs this way,
/// and the library's slots cannot express it.
pub(crate) fn partition_of(vertex: &str, count: u64) -> u64 {
    hash(vertex) % count + 1
}

/// FNV-1a. Stored data depends on it: it must never change.
fn hash(text: &str) -> u64 {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in text.bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash
}
