//! Delays the deletion of a removed replica, or of a replica of a removed group, until the rows of moved slots are safe.
//!
//! A group vouches only for the slots that it has owned throughout. A replica that was down during a move may also have
//! rows of other slots, and may be their last copy. So it asks their owners first, and sets aside whatever they do not
//! confirm. "Late deletions" in `docs/internals/slots.md` has the whole picture.
//!
//! A check releases one store with one log. If either changes before the deletion, the replica is checked again.

use std::collections::BTreeMap;
use std::path::Path;

use openraft_client::{ReadError, SlotSet};
use openraft_engine::{LogId, LogIdOptionExt, StoreId};
use openraft_multi::GroupError;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Planning;
use super::departures::{Departure, Rows};
use super::keyed::Keyed;
use crate::cluster::discard::{Discard, drop_replica};
use crate::host::replica::Replica;
use crate::plan::stored::copies::SlotCopy;
use crate::plan::stored::deletions::Selection;
use crate::plan::stored::owned_slots::{OWNED_SLOTS, OwnedSlots};
use crate::plan::stored::rows;
use crate::plan::stored::view::PlanView;
use crate::safeguards::space::ballast;

/// Identifies the data that a check is about.
#[derive(Clone, Copy, PartialEq, Eq)]
struct DataVersion {
    store: StoreId,
    /// The index after the last entry of the replica's log.
    log_end: u64,
}

/// The removed replicas of this node, by group.
#[derive(Default)]
pub(crate) struct RemovedReplicas {
    /// The replicas that are waiting for a check.
    pending: Mutex<BTreeMap<u64, DataVersion>>,
    /// The replicas that have passed it, and have not asked again yet.
    released: Mutex<BTreeMap<u64, DataVersion>>,
    /// Wakes up [`run`].
    check_requested: Notify,
}

/// Why a removed replica cannot be released yet.
#[derive(Debug, thiserror::Error)]
enum SaveError {
    #[error("{0}")]
    ConfirmPlan(String),
    #[error("there is no plan")]
    NoPlan,
    #[error("{0}")]
    SetAsideEntries(String),
    #[error("{0}")]
    SetAsideRows(ReadError),
    #[error("{0}")]
    SetAsideReplica(GroupError),
}

impl Planning {
    /// Whether a removed replica may delete its data. If not, this starts a check, and the caller must ask again.
    pub(crate) fn may_delete_removed(&self, group: u64, store: StoreId, log_end: u64) -> bool {
        if !self.may_have_movable_rows(group) {
            return true;
        }
        let removed = &self.removed_replicas;
        let version = DataVersion { store, log_end };
        let released_version = removed.released.lock().remove(&group);
        if released_version == Some(version) {
            return true;
        }
        removed.pending.lock().insert(group, version);
        removed.check_requested.notify_one();
        false
    }

    pub(crate) fn may_have_movable_rows(&self, group: u64) -> bool {
        // All groups have the same kind of state as group 0.
        let has_tables = self.keyed.as_ref().is_some_and(|keyed| keyed.has_tables(0));
        // A replica that lags or is corrupt may not know that its group is open.
        has_tables && (self.is_open(group) || self.routes_by_key())
    }
}

/// Checks the replicas that have asked to delete their data, one at a time. Never returns.
pub(crate) async fn run(node: &Replica, planning: &Planning) {
    let removed = &planning.removed_replicas;
    loop {
        removed.check_requested.notified().await;
        let pending = removed.pending.lock().clone();
        for (group, version) in pending {
            match save_moved_rows(node, planning, group, version).await {
                Ok(()) => {
                    removed.released.lock().insert(group, version);
                }
                Err(error) => {
                    let reason = error.to_string();
                    tracing::warn!(group, reason, "a removed replica keeps its data for now");
                }
            }
            removed.pending.lock().remove(&group);
        }
    }
}

/// Sets aside whatever the local replica of `group` may have the last copy of. On success, that `version` may be deleted.
async fn save_moved_rows(
    node: &Replica,
    planning: &Planning,
    group: u64,
    version: DataVersion,
) -> Result<(), SaveError> {
    let Some(dir) = node.host.rejoining.dir.path() else { return Ok(()) };
    // A node that the cluster has removed can no longer read the plan.
    if node.raft.metrics().removed {
        return Ok(());
    }
    let Some(keyed) = planning.keyed.as_deref() else { return Ok(()) };

    ballast::release_for_group_0(&node.host).await;
    let view = planning.confirmed_view(node).await.map_err(SaveError::ConfirmPlan)?;
    let is_planned = planning.is_open(group) || view.as_ref().is_some_and(|view| is_in_plan(view, group));
    if !is_planned {
        return Ok(());
    }
    let view = view.ok_or(SaveError::NoPlan)?;

    let replica = RemovedReplica::read(node, planning, keyed, &view, group);
    match replica.log {
        Some(log) if keyed.is_usable(group) => replica.save_usable_state(log, dir).await,
        _ => replica.save_unusable_state(version).await,
    }
}

/// Whether the plan has `group`, or has had it.
fn is_in_plan(view: &PlanView, group: u64) -> bool {
    view.layout.groups().contains(&group) || view.group(group).is_some()
}

#[derive(Clone, Copy)]
struct LogProgress {
    applied: Option<LogId<u64>>,
    last: Option<LogId<u64>>,
}

/// What a removed replica has, compared with a confirmed plan.
struct RemovedReplica<'a> {
    node: &'a Replica,
    planning: &'a Planning,
    keyed: &'a dyn Keyed,
    group: u64,
    /// `None` if the replica is not running.
    log: Option<LogProgress>,
    /// Its group's owned slots, as far as it has applied them.
    owned_slots: OwnedSlots,
    /// The slots of which it has rows, including those that have only partly arrived.
    held_slots: SlotSet,
    /// Those of `held_slots` that the plan gives to other groups.
    moved_slots: SlotSet,
    /// Whether the plan's epoch is later than the last one that the replica has applied.
    may_have_missed_a_move: bool,
    /// Whether the whole group was removed, in a plan whose slots have moved. Such a group has no leader that could notice
    /// a rollback, and the new owners know nothing about writes that it lost. So their confirmation proves nothing.
    is_group_merged_away: bool,
}

impl<'a> RemovedReplica<'a> {
    fn read(
        node: &'a Replica,
        planning: &'a Planning,
        keyed: &'a dyn Keyed,
        view: &PlanView,
        group: u64,
    ) -> Self {
        let mut log = None;
        let mut is_group_removed = false;
        if let Some(running) = node.host.groups().and_then(|groups| groups.replica(group)) {
            let metrics = running.raft.metrics();
            log = Some(LogProgress { applied: metrics.applied, last: metrics.last_log });
            let abandoned_ids = view.group(group).unwrap_or_default().abandoned;
            is_group_removed = running.named_group.is_some_and(|id| abandoned_ids.contains(&id));
        }

        let layout = &view.layout;
        let table = planning.tables.table(group);
        let owned_slots: OwnedSlots = rows::read(&table, OWNED_SLOTS).unwrap_or_default();
        let held_slots = match SlotCopy::in_table(&table) {
            Some(copies) => SlotCopy::slots(&copies, |_| true),
            None => layout.first_slots_of(group),
        };
        Self {
            node,
            planning,
            keyed,
            group,
            log,
            moved_slots: &held_slots - &layout.slots_of(group),
            may_have_missed_a_move: layout.epoch() > owned_slots.epoch,
            is_group_merged_away: is_group_removed && layout.epoch() > 0,
            owned_slots,
            held_slots,
        }
    }

    /// Whether this replica may have the last copy of some rows in `slots`. It may if an owner does not answer.
    async fn is_at_risk(&self, slots: &SlotSet) -> bool {
        self.may_be_last_copy(&Departure { slots: slots.clone(), former: self.owned_slots.clone() }).await
    }

    async fn may_be_last_copy(&self, departure: &Departure) -> bool {
        if departure.slots.is_empty() {
            return false;
        }
        if self.is_group_merged_away {
            return true;
        }
        departure.judge(self.node, self.planning).await != Some(Rows::Safe)
    }

    /// Writes the unapplied entries and the rows that are at risk to files.
    async fn save_usable_state(&self, log: LogProgress, dir: &Path) -> Result<(), SaveError> {
        // No leader will tell this replica to apply its last entries, and they may have brought it any slot.
        let has_unapplied_entries = log.last > log.applied;
        if self.may_have_missed_a_move && has_unapplied_entries && self.is_at_risk(&SlotSet::all()).await {
            self.set_aside_entries(log.applied.next_index()).await?;
        }

        let mut at_risk = SlotSet::default();
        if self.is_at_risk(&self.moved_slots).await {
            at_risk = &at_risk | &self.moved_slots;
        }
        // The slots that the group still owns may have left too, and come back without their rows.
        let kept_slots = &self.held_slots - &self.moved_slots;
        if self.may_have_missed_a_move && self.is_at_risk(&kept_slots).await {
            at_risk = &at_risk | &kept_slots;
        }

        debug_assert!(
            (&at_risk - &self.held_slots).is_empty(),
            "group {} can set aside only slots that it holds: {at_risk:?} is not within {:?}",
            self.group,
            self.held_slots
        );
        if !at_risk.is_empty() {
            self.set_aside_rows(Selection::Slots(at_risk), dir).await?;
        }

        // This comes last, because the replica may have applied more slices meanwhile.
        for retained in self.keyed.retained(self.group).await.map_err(SaveError::SetAsideRows)? {
            if !retained.is_saved && self.may_be_last_copy(&Departure::of_retained(&retained)).await {
                self.set_aside_rows(Selection::Retained(retained), dir).await?;
            }
        }
        Ok(())
    }

    async fn set_aside_rows(&self, rows: Selection, dir: &Path) -> Result<(), SaveError> {
        self.keyed.set_aside(self.group, rows, dir.to_owned()).await.map_err(SaveError::SetAsideRows)
    }

    /// An unusable state cannot export its rows. If any are at risk, this keeps what is left of the state, and the log.
    async fn save_unusable_state(&self, checked: DataVersion) -> Result<(), SaveError> {
        let slots = if self.may_have_missed_a_move { SlotSet::all() } else { self.moved_slots.clone() };
        // Which losses were known when rows were deleted is stored with them, and cannot be read now.
        let retains_rows = !self.keyed.departures().retaining.slots(self.group).is_empty();
        if !retains_rows && !self.is_at_risk(&slots).await {
            return Ok(());
        }

        // The copy of a replica ends at its first corrupt entry, whereas this file continues after it.
        self.set_aside_entries(0).await?;

        // If the replica has changed meanwhile, releasing the old version does not let it delete anything.
        if self.running_version().is_some_and(|current| current != checked) {
            return Ok(());
        }
        let discard = Discard { group: self.group, force: true };
        drop_replica(self.node, discard).await.map_err(SaveError::SetAsideReplica)?;
        Ok(())
    }

    async fn set_aside_entries(&self, first_index: u64) -> Result<(), SaveError> {
        self.keyed.set_aside_entries(self.group, first_index).await.map_err(SaveError::SetAsideEntries)
    }

    /// `None` if the replica is not running.
    fn running_version(&self) -> Option<DataVersion> {
        let raft = self.node.host.groups()?.replica(self.group)?.raft;
        Some(DataVersion { store: raft.replica().store_id, log_end: raft.metrics().last_log.next_index() })
    }
}
