//! `GroupTable`: the phase of each group on this node. It is plain data, which the node keeps behind one
//! lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use litemap::LiteMap;
use openraft_adapters::{GroupRecord, GroupStage, LogIdOf, RaftTypeConfig};
use openraft_engine::ClusterId;

use crate::error::GroupError;
use crate::lifecycle::halting::Halted;
use crate::parts::OWN_GROUP;
use crate::running::replica::{LeftReplica, Running};
use crate::running::status::{GroupReplica, GroupStatus};

/// The lifecycle phase of this node's replica of a group. A group that has no `Phase` has no data on this
/// node.
///
/// The rare variants are boxed, because a node may have thousands of groups.
pub(crate) enum Phase<C: RaftTypeConfig> {
    Running(Arc<Running<C>>),
    /// It is not running, and the change in progress has not yet started it, halted it or removed its data.
    Changing {
        /// Whether it was listed as failed before.
        had_failed: bool,
    },
    /// It starts when another member has sent a snapshot, or when the disk has free space.
    Restoring {
        record: Box<GroupRecord<C::Node>>,
        reason: String,
        /// Whether it is waiting for free space. Its state may be intact in that case.
        waits_for_space: bool,
    },
    /// It was stopped for a recovery.
    Halted {
        replica: Box<Halted<LogIdOf<C>>>,
        reason: String,
    },
    /// It could not be started or removed.
    Failed {
        reason: String,
    },
    /// The node has left the group, or the group was destroyed. The stage in the record says which.
    Ended {
        record: Box<GroupRecord<C::Node>>,
        data: Remains,
    },
}

/// What is left of the data of a replica that has ended.
pub(crate) enum Remains {
    Nothing,
    /// A crash may have interrupted its removal.
    Unknown,
    /// It could not be removed, for this reason.
    Stuck(String),
}

/// Why a halted replica does not run, if nothing else is wrong with it.
pub(crate) const HALTED: &str = "it was stopped for group recovery; its files are kept";

impl<C: RaftTypeConfig> Phase<C> {
    pub(crate) fn halted(record: &GroupRecord<C::Node>) -> Self {
        let replica = Box::new(Halted {
            group_id: record.group_id.unwrap_or_default(),
            store_id: record.store_id,
            check: None,
        });
        Self::Halted { replica, reason: HALTED.to_owned() }
    }

    /// Why the replica is listed as failed, if it is.
    fn failure(&self) -> Option<&str> {
        match self {
            Self::Restoring { reason, .. }
            | Self::Halted { reason, .. }
            | Self::Failed { reason }
            | Self::Ended { data: Remains::Stuck(reason), .. } => Some(reason),
            Self::Running(_) | Self::Changing { .. } | Self::Ended { .. } => None,
        }
    }

    fn destroyed(&self) -> Option<&GroupRecord<C::Node>> {
        match self {
            Self::Ended { record, .. } if matches!(record.stage, GroupStage::Destroyed { .. }) => {
                Some(record)
            }
            _ => None,
        }
    }

    fn status<T: RaftTypeConfig>(&self) -> Option<GroupStatus<T>> {
        match (self, self.failure()) {
            (_, Some(reason)) => Some(GroupStatus::Failed { reason: reason.to_owned() }),
            (Self::Running(running), _) => Some(GroupStatus::Running(GroupReplica::of(running))),
            (Self::Changing { .. }, _) => Some(GroupStatus::Changing),
            _ => self.destroyed().map(|_| GroupStatus::Destroyed),
        }
    }
}

pub(crate) struct GroupTable<C: RaftTypeConfig> {
    phases: LiteMap<u64, Phase<C>>,
    /// How often `phases` has changed.
    revision: u64,
    contradicted: BTreeSet<u64>,
    /// The groups that a call is about to create, while it still asks the other nodes whether they have one.
    pub(crate) founding: BTreeSet<u64>,
    /// The groups, with their ids, that are about to be halted. Their replicas serve nobody, even if
    /// restarted.
    pub(crate) closed: BTreeSet<(u64, ClusterId)>,
    /// The leave requests that are still being resent.
    pub(crate) left: Vec<LeftReplica<C>>,
}

impl<C: RaftTypeConfig> GroupTable<C> {
    pub(crate) fn new() -> Self {
        Self {
            phases: LiteMap::new(),
            revision: 0,
            contradicted: BTreeSet::new(),
            founding: BTreeSet::new(),
            closed: BTreeSet::new(),
            left: Vec::new(),
        }
    }

    /// Only `Replicas::advance` calls this.
    pub(crate) fn advance(&mut self, group: u64, next: impl FnOnce(Option<Phase<C>>) -> Option<Phase<C>>) {
        if let Some(phase) = next(self.phases.remove(&group)) {
            self.phases.insert(group, phase);
        }
        if !self.has_failed(group) {
            self.contradicted.remove(&group);
        }
        self.revision += 1;
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn phase(&self, group: u64) -> Option<&Phase<C>> {
        self.phases.get(&group)
    }

    pub(crate) fn running(&self, group: u64) -> Option<&Arc<Running<C>>> {
        if let Phase::Running(running) = self.phase(group)? { Some(running) } else { None }
    }

    pub(crate) fn all_running(&self) -> impl Iterator<Item = &Arc<Running<C>>> {
        self.phases.values().filter_map(|phase| match phase {
            Phase::Running(running) => Some(running),
            _ => None,
        })
    }

    pub(crate) fn has_failed(&self, group: u64) -> bool {
        self.phase(group).and_then(Phase::failure).is_some()
    }

    pub(crate) fn has_failed_contradicted(&self, group: u64) -> bool {
        self.contradicted.contains(&group)
    }

    /// Records that a failed replica may have the only copy of acknowledged writes, until it starts or is
    /// removed.
    pub(crate) fn mark_contradicted(&mut self, group: u64) {
        if self.has_failed(group) {
            self.contradicted.insert(group);
        }
    }

    pub(crate) fn halted(&self, group: u64) -> Option<&Halted<LogIdOf<C>>> {
        if let Phase::Halted { replica, .. } = self.phase(group)? { Some(replica) } else { None }
    }

    /// The record of a replica that has lost its state, and waits for a snapshot.
    pub(crate) fn restoring(&self, group: u64) -> Option<&GroupRecord<C::Node>> {
        match self.phase(group)? {
            Phase::Restoring { record, waits_for_space: false, .. } => Some(record),
            _ => None,
        }
    }

    /// The record of a replica that is waiting for a snapshot or for free space.
    pub(crate) fn waiting(&self, group: u64) -> Option<&GroupRecord<C::Node>> {
        if let Phase::Restoring { record, .. } = self.phase(group)? { Some(record) } else { None }
    }

    pub(crate) fn all_restoring(&self) -> Vec<(u64, GroupRecord<C::Node>)> {
        self.phases
            .iter()
            .filter_map(|(group, phase)| match phase {
                Phase::Restoring { record, .. } => Some((*group, (**record).clone())),
                _ => None,
            })
            .collect()
    }

    pub(crate) fn destroyed(&self, group: u64) -> Option<&GroupRecord<C::Node>> {
        self.phase(group)?.destroyed()
    }

    pub(crate) fn all_destroyed(&self) -> Vec<(u64, GroupRecord<C::Node>)> {
        self.phases.iter().filter_map(|(group, phase)| Some((*group, phase.destroyed()?.clone()))).collect()
    }

    /// The id of the group, if this node was a member of it and has left.
    pub(crate) fn former(&self, group: u64) -> Option<ClusterId> {
        match self.phase(group)? {
            Phase::Ended { record, .. } if record.stage == GroupStage::Removed => record.group_id,
            _ => None,
        }
    }

    /// The record of a replica that has ended, if some of its data may still have to be removed.
    pub(crate) fn leftover(&self, group: u64) -> Option<&GroupRecord<C::Node>> {
        if let Phase::Ended { record, data: Remains::Unknown } = self.phase(group)? {
            Some(record)
        } else {
            None
        }
    }

    pub(crate) fn all_leftovers(&self) -> Vec<u64> {
        self.phases
            .iter()
            .filter(|(_, phase)| matches!(phase, Phase::Ended { data: Remains::Unknown, .. }))
            .map(|(group, _)| *group)
            .collect()
    }

    /// Fails if this node cannot run a replica under this group number.
    pub(crate) fn check_available(&self, group: u64) -> Result<(), GroupError> {
        if group == OWN_GROUP {
            return Err(GroupError::Reserved);
        }
        if self.destroyed(group).is_some() {
            return Err(GroupError::Destroyed { group });
        }
        match self.phase(group).and_then(Phase::failure) {
            Some(reason) => Err(GroupError::failed(group, reason)),
            None => Ok(()),
        }
    }

    /// All groups of which this node has a replica, or had one when the group was destroyed.
    pub(crate) fn statuses<T: RaftTypeConfig>(&self) -> BTreeMap<u64, GroupStatus<T>> {
        self.phases.iter().filter_map(|(group, phase)| Some((*group, phase.status()?))).collect()
    }
}
