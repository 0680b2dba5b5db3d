//! The partition of a vertex, and the plan that release 0.2.0 kept in the group 0.
//!
//! The library's plan places the partitions now. Logs and snapshots of an older graph still have this one, and it
//! says where the partitions are until the library has adopted them.

use std::collections::BTreeMap;

use openraft_node::multi::Placement;
use serde::{Deserialize, Serialize};

/// The partitions of the graph, numbered from 1 on. A partition's number is that of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// How many replicas each partition is to have.
    pub replicas: usize,
    /// By number.
    pub partitions: BTreeMap<u64, Place>,
}

/// Where one partition is to be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The nodes that are to have a replica. The first one is to lead.
    pub nodes: Vec<u64>,
    /// How far its creation has come.
    pub stage: Stage,
}

/// How far the creation of a partition has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// The first of the nodes is to create the group.
    #[default]
    Planned,
    /// The group exists. From now on it is only joined: a node that has lost its disk must not create it
    /// again.
    Created,
    /// All planned nodes have been voters at some time. The partition accepts data only from then on.
    Complete,
}

/// A change that the node's own group replicates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PlanChange {
    /// The first plan. A later one of this kind changes nothing.
    Begin {
        /// How many replicas each partition is to have.
        replicas: usize,
        /// The nodes of each partition.
        placement: Placement<u64>,
    },
    /// The partition has come to this stage.
    Reached {
        /// Its number.
        partition: u64,
        /// An earlier stage than the present one changes nothing.
        stage: Stage,
    },
    /// The replicas are to move, if they are still planned as in `from`.
    Move {
        /// The plan that the mover has seen.
        from: Placement<u64>,
        /// The plan that it wants.
        to: Placement<u64>,
    },
}

impl Plan {
    /// Carries out a change.
    pub fn apply(&mut self, change: &PlanChange) {
        match change {
            PlanChange::Begin { replicas, placement } if self.partitions.is_empty() => {
                self.replicas = *replicas;
                let place = |nodes: &Vec<u64>| Place { nodes: nodes.clone(), stage: Stage::Planned };
                self.partitions = placement.iter().map(|(number, nodes)| (*number, place(nodes))).collect();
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
                    if let Some(nodes) = to.get(number).filter(|_| place.stage > Stage::Planned) {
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

/// The partition of a vertex in a graph with `count` partitions. Graphs of release 0.2.0 are divided in this way, which
/// slots cannot express.
pub(crate) fn partition_of(vertex: &str, count: u64) -> u64 {
    hash(vertex) % count + 1
}

/// FNV-1a. Stored data depends on it: it must never change.
fn hash(text: &str) -> u64 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, mix)
}
