//! Whether two directories, or two replicas, share a history. Everything here is a pure function.
//!
//! Equal log ids mean equal entries only within one history of one group. A node that continued from an old copy of its
//! directory can fork that history. The checks here find a fork only if the surviving log ids show it: purged entries
//! cannot be compared.

use openraft_engine::{LogId, LogIdOptionExt};

use crate::base::requirements::GROUP;
use crate::offline::examination::Examination;
use crate::offline::examination::group::{GroupExamination, LogFault};
use crate::plan::stored::rows::generation;

impl Examination {
    /// Whether both directories belong to the same cluster.
    ///
    /// If one has lost the cluster id, the store ids decide: they are random, and each belongs to one cluster.
    pub(super) fn is_of_same_cluster(&self, other: &Self) -> bool {
        if self.cluster != other.cluster {
            return false;
        }
        if self.has_lost_cluster_id() || other.has_lost_cluster_id() {
            return self.has_member(other) || other.has_member(self);
        }
        self.cluster_id == other.cluster_id
    }

    pub(super) fn has_lost_cluster_id(&self) -> bool {
        self.cluster_id.is_none() && !self.damage.is_empty()
    }

    /// Whether this directory's membership of group 0 lists the store of `other`.
    pub(super) fn has_member(&self, other: &Self) -> bool {
        let Some(replica) = self.group(GROUP) else { return false };
        replica.members.iter().any(|member| member.store_id.as_ref() == Some(&other.store_id))
    }

    /// Whether the two directories may belong to different histories.
    ///
    /// Evidence in one group is enough. A node that continued from an old copy did so in all its groups, even where the
    /// entries that would show it have been purged.
    pub(super) fn contradicts(&self, other: &Self) -> bool {
        if self.groups.iter().chain(&other.groups).any(GroupExamination::is_marked_contradicted) {
            return true;
        }
        self.groups.iter().any(|ours| {
            let theirs = other.group(ours.group);
            theirs.is_some_and(|theirs| theirs.is_of_same_group(ours) && ours.contradicts(theirs))
        })
    }
}

impl GroupExamination {
    /// Whether two replicas with the same group number belong to the same group. Group 0 has no id apart from the
    /// cluster's.
    ///
    /// If both have lost the group id, the store ids of their members decide: each belongs to one group.
    pub(super) fn is_of_same_group(&self, other: &Self) -> bool {
        self.id == other.id && (self.id.is_some() || self.group == GROUP || self.shares_member_with(other))
    }

    fn shares_member_with(&self, other: &Self) -> bool {
        self.members.iter().any(|ours| other.members.iter().any(|theirs| theirs.store_id == ours.store_id))
    }

    /// Orders the ids that a planned group has had: a later id has a higher generation. It is 0 for any other group.
    pub(super) fn generation(&self) -> usize {
        self.id.map_or(0, generation).into()
    }

    /// Whether the replica has recorded that its committed entries were contradicted.
    pub(super) fn is_marked_contradicted(&self) -> bool {
        self.fault == Some(LogFault::Contradicted)
    }

    /// Whether the log ids of two replicas of one group show that they belong to different histories.
    pub(super) fn contradicts(&self, other: &Self) -> bool {
        self.conflicts_with_committed_log_of(other) || other.conflicts_with_committed_log_of(self)
    }

    /// Whether an entry that this replica knows to be committed cannot be in the committed log of `other`.
    fn conflicts_with_committed_log_of(&self, other: &Self) -> bool {
        for theirs in other.known_committed() {
            for ours in self.known_committed() {
                // Within one log, the ids increase with the index.
                if ours.index.cmp(&theirs.index) != ours.cmp(&theirs) {
                    return true;
                }
                // Every valid entry before `theirs` is committed too, so it must match.
                let is_committed_there = ours.index < theirs.index && ours.index < other.valid_log_end();
                if is_committed_there && other.log_ids().get(ours.index).is_some_and(|found| found != ours) {
                    return true;
                }
            }
        }
        false
    }

    /// The entries that are certainly committed: the saved commit hint, the snapshot's last entry, and the last purged
    /// one.
    fn known_committed(&self) -> impl Iterator<Item = LogId<u64>> {
        let hint = self.committed.filter(|hint| self.holds(*hint));
        [hint, self.snapshot, self.purged].into_iter().flatten()
    }

    /// Whether `other` ends before the first entry whose id this replica still knows, so that the two cannot be
    /// compared.
    pub(super) fn has_purged_all_of(&self, other: &Self) -> bool {
        other.reach().is_some() && other.reach().next_index() < self.purged.next_index()
    }

    /// Whether this log continues what a recovery keeps of `base`, up to `last_kept`, and only with entries that are
    /// known not to be application writes. Without `base` and `last_kept`, that must hold for the whole history.
    pub(super) fn adds_no_writes(&self, base: Option<&Self>, last_kept: Option<LogId<u64>>) -> bool {
        let ends_in_log = self.reach() == self.last_log_id;
        !self.has_ended
            && base.is_none_or(|base| self.shares_history_with(base))
            && last_kept.is_none_or(|last_kept| self.holds(last_kept))
            && ends_in_log
            && self.history.no_writes_from <= last_kept.next_index()
    }

    /// Whether both replicas belong to the same group, and nothing suggests a fork.
    fn shares_history_with(&self, other: &Self) -> bool {
        self.is_of_same_group(other)
            && !self.is_marked_contradicted()
            && !other.is_marked_contradicted()
            && !self.contradicts(other)
    }
}
