//! `GroupTable`: what a node has of each group. It is plain data, which the node keeps behind one lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use litemap::LiteMap;
use openraft_adapters::{GroupRecord, GroupStage, LogIdOf, RaftTypeConfig};
use openraft_engine::ClusterId;

use crate::error::GroupError;
use crate::lifecycle::halting::HaltedReplica;
use crate::parts::OWN_GROUP;
use crate::running::replica::{LeftReplica, Running};
use crate::running::status::{GroupReplica, GroupStatus};

pub(crate) struct GroupTable<C: RaftTypeConfig> {
    pub(crate) running: LiteMap<u64, Arc<Running<C>>>,
    /// The replicas that could not be started or removed, each with the cause.
    pub(crate) failed: LiteMap<u64, String>,
    /// The records of the failed replicas that wait for the snapshot of another member.
    pub(crate) restoring: BTreeMap<u64, GroupRecord<C::Node>>,
    /// The failed replicas that were stopped for a recovery.
    pub(crate) halted: BTreeMap<u64, HaltedReplica<LogIdOf<C>>>,
    /// The records of groups that were destroyed.
    pub(crate) destroyed: BTreeMap<u64, GroupRecord<C::Node>>,
    /// The records that the start has found of replicas whose data must go. It may not be gone yet.
    pub(crate) leftovers: BTreeMap<u64, GroupRecord<C::Node>>,
    /// The ids of the groups of which this node was a member, and is none now.
    pub(crate) former: LiteMap<u64, ClusterId>,
    /// The groups that this node is about to create.
    pub(crate) founding: BTreeSet<u64>,
    /// Replicas that have left lately.
    pub(crate) left: Vec<LeftReplica<C>>,
    /// How often `running` has changed.
    pub(crate) starts_and_stops: u64,
}

impl<C: RaftTypeConfig> GroupTable<C> {
    pub(crate) fn new() -> Self {
        Self {
            running: LiteMap::new(),
            failed: LiteMap::new(),
            restoring: BTreeMap::new(),
            halted: BTreeMap::new(),
            destroyed: BTreeMap::new(),
            leftovers: BTreeMap::new(),
            former: LiteMap::new(),
            founding: BTreeSet::new(),
            left: Vec::new(),
            starts_and_stops: 0,
        }
    }

    /// Fails if this number can have no running replica here.
    pub(crate) fn may_have(&self, group: u64) -> Result<(), GroupError> {
        match group {
            OWN_GROUP => Err(GroupError::Reserved),
            _ if self.destroyed.contains_key(&group) => Err(GroupError::Destroyed { group }),
            _ => match self.failed.get(&group) {
                Some(reason) => Err(GroupError::Failed { group, reason: reason.clone() }),
                None => Ok(()),
            },
        }
    }

    pub(crate) fn note_started(&mut self, running: Arc<Running<C>>) {
        self.failed.remove(&running.group);
        self.restoring.remove(&running.group);
        self.running.insert(running.group, running);
        self.starts_and_stops += 1;
    }

    pub(crate) fn note_stopped(&mut self, group: u64) {
        self.running.remove(&group);
        self.starts_and_stops += 1;
    }

    pub(crate) fn note_halted(&mut self, group: u64, record: &GroupRecord<C::Node>) {
        self.failed
            .insert(group, "it was stopped for the recovery of its group, and keeps its files".to_owned());
        self.halted
            .insert(group, HaltedReplica::unread(record.group_id.unwrap_or_default(), record.store_id));
    }

    /// Remembers that the group was destroyed, or that this node has left it. Returns whether the record must
    /// stay for this: a replica that was never admitted leaves no trace.
    pub(crate) fn remember(&mut self, group: u64, record: GroupRecord<C::Node>) -> bool {
        self.failed.remove(&group);
        self.halted.remove(&group);
        match (&record.stage, record.group_id) {
            (GroupStage::Destroyed { .. }, _) => {
                self.former.remove(&group);
                self.destroyed.insert(group, record);
            }
            (_, Some(group_id)) => drop(self.former.insert(group, group_id)),
            (_, None) => return false,
        }
        true
    }

    /// All groups of which this node has a replica, or had one when the group was destroyed.
    pub(crate) fn statuses(&self) -> BTreeMap<u64, GroupStatus<C>> {
        let mut all = BTreeMap::new();
        for group in self.destroyed.keys() {
            all.insert(*group, GroupStatus::Destroyed);
        }
        for (group, reason) in &self.failed {
            all.insert(*group, GroupStatus::Failed { reason: reason.clone() });
        }
        for (group, running) in self.running.iter() {
            all.insert(*group, GroupStatus::Running(GroupReplica::of(running)));
        }
        all
    }
}
