//! One replica as a recovery would leave it, and the slots that it has then.

use std::collections::BTreeMap;

use openraft_adapters::PlanTable;
use openraft_client::SlotSet;
use openraft_engine::LogId;

use super::epochs::Epochs;
use crate::offline::examination::Examination;
use crate::offline::examination::group::GroupExamination;
use crate::offline::examination::history::Replay;
use crate::offline::recovery::plan::{GroupPlan, KeptState, RecoveryPlan, SnapshotStep};
use crate::plan::stored::copies::Copies;
use crate::plan::stored::owned_slots::{OWNED_SLOTS, OwnedSlots};
use crate::plan::stored::rows;

/// A replica as a recovery would leave it.
#[derive(Clone)]
pub(in crate::offline::recovery) struct KeptReplica<'a> {
    pub(in crate::offline::recovery) found: &'a GroupExamination,
    /// The last entry that the recovery keeps.
    pub(in crate::offline::recovery) last: LogId<u64>,
    /// Its plan table at `last`, unless only the application can read that.
    pub(super) replay: Option<Replay>,
}

/// At most one replica of each group.
pub(in crate::offline::recovery) type KeptReplicas<'a> = BTreeMap<u64, KeptReplica<'a>>;

impl<'a> KeptReplica<'a> {
    /// The replicas that `plan` keeps in the directory `dir`. The plan was made with these `sources`.
    pub(in crate::offline::recovery) fn all(
        dir: &'a Examination,
        sources: &[&Examination],
        plan: &RecoveryPlan,
    ) -> KeptReplicas<'a> {
        let mut replicas = KeptReplicas::new();
        for found in &dir.groups {
            if let Some(GroupPlan::Kept(kept)) = plan.groups.get(&found.group) {
                let replay = replay_kept_entries(found, sources, kept);
                replicas.insert(found.group, Self { found, last: kept.last, replay });
            }
        }
        replicas
    }

    pub(super) fn group(&self) -> u64 {
        self.found.group
    }

    pub(super) fn table(&self) -> Option<&PlanTable> {
        self.replay.as_ref().map(Replay::table)
    }

    /// `None` if its table is unknown, or if it does not check keys.
    pub(super) fn owned_slots(&self) -> Option<OwnedSlots> {
        rows::read(self.table()?, OWNED_SLOTS)
    }

    /// Whether both are the same files, kept up to the same entry.
    pub(super) fn is_same_as(&self, other: &KeptReplica<'_>) -> bool {
        std::ptr::eq(self.found, other.found) && self.last == other.last
    }

    /// The copies that its state on disk deletes when it applies the rest of its log.
    pub(super) fn pending_deletions(&self) -> Copies {
        let mut deleted = Copies::default();
        if self.found.state.is_none() {
            return deleted;
        }
        let mut replay = stored_table(self.found);
        for change in self.found.history.changes(replay.next..self.last.index + 1) {
            let before = Copies::in_table(replay.table()).unwrap_or_default();
            replay.apply(change);
            let remaining = Copies::in_table(replay.table()).unwrap_or_default().slots();
            add_deleted(&mut deleted, &before, &remaining);
        }
        // That replay gets no further than a corrupt edit, but the repaired log does.
        if let Some(stuck) = SlotState::in_table(replay.table())
            && let Some(repaired) = self.table().and_then(Copies::in_table)
        {
            let remaining = repaired.slots();
            add_deleted(&mut deleted, &stuck.copies, &remaining);
            // Served slots are frozen in a later epoch before they are deleted.
            deleted.0.push((stuck.epoch + 1, &stuck.served - &remaining));
        }
        deleted
    }

    /// The slots of which it has a part that the new cluster, with these `owners` and `epochs`, may lack.
    pub(super) fn partial_rows_at_risk(&self, owners: &[OwnedSlots], epochs: &Epochs) -> SlotSet {
        let partial = self.table().map(Copies::partial_in_table).unwrap_or_default();
        &self.superseded(owners, &partial.slots()) | &epochs.lacking(&partial)
    }

    /// Like [`partial_rows_at_risk`](Self::partial_rows_at_risk), for its [`deleted_rows`](Self::deleted_rows).
    pub(super) fn deleted_rows_at_risk(&self, owners: &[OwnedSlots], epochs: &Epochs) -> SlotSet {
        // The slots may have come back since their deletion, so its current record of losses says nothing about these rows.
        let deleted = self.deleted_rows();
        let mut with_any_loss = SlotSet::default();
        for owner in owners {
            with_any_loss = &with_any_loss | &owner.lost_since(&OwnedSlots::default());
        }
        &(&with_any_loss & &deleted.slots()) | &epochs.lacking(&deleted)
    }

    /// The copies that its state on disk has begun to delete, and of which it still has or retains rows.
    pub(super) fn deleted_rows(&self) -> Copies {
        let Some(state) = &self.found.state else { return Copies::default() };
        let mut deleted = Copies::deleting_in_table(stored_table(self.found).table());
        deleted.0.extend(state.retained.0.iter().cloned());
        deleted
    }

    /// Those of `slots` with which one of the `owners` has continued after losing rows.
    pub(super) fn superseded(&self, owners: &[OwnedSlots], slots: &SlotSet) -> SlotSet {
        let former = self.owned_slots().unwrap_or_default();
        let mut with_later_loss = SlotSet::default();
        for owner in owners {
            with_later_loss = &with_later_loss | &owner.lost_since(&former);
        }
        &with_later_loss & slots
    }
}

/// Adds to `deleted` the parts of the copies `before` that are not among the `remaining` slots.
fn add_deleted(deleted: &mut Copies, before: &Copies, remaining: &SlotSet) {
    for (epoch, slots) in &before.0 {
        deleted.0.push((*epoch, slots - remaining));
    }
}

/// The plan table after the entries that the recovery keeps of `log`, including those that it fills in from `sources`.
/// `None` if the table at the start of those entries is unknown.
fn replay_kept_entries(log: &GroupExamination, sources: &[&Examination], kept: &KeptState) -> Option<Replay> {
    let base = match kept.snapshot {
        SnapshotStep::Keep => log.history.base.clone(),
        SnapshotStep::Remove => None,
        SnapshotStep::TakeFrom(source) => sources[source].group(log.group)?.history.base.clone(),
    };
    let end = kept.last.index + 1;
    let has_whole_log = log.purged.is_none() && kept.purge.is_none() && kept.replaced_from.is_none();
    let mut replay = match base {
        Some(base) if base.next <= end => base,
        _ if has_whole_log => Replay::empty(),
        _ => return None,
    };

    let mut changes: Vec<_> = log.history.changes(replay.next..end).collect();
    for (indexes, source) in &kept.fills {
        let donor = sources[*source].group(log.group)?;
        changes.extend(donor.history.changes(indexes.start.max(replay.next)..indexes.end));
    }
    changes.sort_by_key(|change| change.index);
    for change in changes {
        replay.apply(change);
    }
    Some(replay)
}

/// The plan table in the snapshot or state of `log`, or an empty one if that is unknown.
pub(super) fn stored_table(log: &GroupExamination) -> Replay {
    log.history.base.clone().unwrap_or_else(Replay::empty)
}

/// The slots of one replica at one entry.
#[derive(PartialEq)]
pub(super) struct SlotState {
    pub(super) epoch: u64,
    pub(super) served: SlotSet,
    /// All of its whole copies: those that it serves, those that are frozen, and leftovers.
    pub(super) copies: Copies,
    pub(super) checks_keys: bool,
}

impl SlotState {
    /// `None` if the group of this `table` does not check keys.
    pub(super) fn in_table(table: &PlanTable) -> Option<Self> {
        let OwnedSlots { epoch, served, .. } = rows::read(table, OWNED_SLOTS)?;
        Some(Self { epoch, served, copies: Copies::in_table(table)?, checks_keys: true })
    }

    /// A group that does not check keys yet, and so has the slots that it began with.
    pub(super) fn unchecked(first_slots: SlotSet) -> Self {
        let copies = Copies(vec![(0, first_slots.clone())]);
        Self { epoch: 0, served: first_slots, copies, checks_keys: false }
    }
}
