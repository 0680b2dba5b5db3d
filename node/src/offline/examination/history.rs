//! Tracks how a replica's plan table changes along its log, without the application.
//!
//! The table says which slots the group owns. A recovery needs to know that at entries which the state has not applied
//! yet. So an examination collects the log's plan edits in a [`PlanHistory`], and a [`Replay`] applies them to the table
//! of the state or snapshot.

use std::ops::Range;

use openraft_adapters::{ClientSessions, Entry, EntryPayload, PlanKey, PlanTable, Snapshot, codec};
use openraft_engine::{ClusterVersion, LogId, LogIdOptionExt};

use crate::base::any_types::AnyTypes;
use crate::plan::stored::owned_slots::{OWNED_SLOTS, OwnedSlots, RowChange};
use crate::state::memory::snapshots;

/// The stored form of a `PlanEdit`: its conditions, its key and its value. It borrows the value, which may be large.
type StoredEdit<'a> = (Vec<(PlanKey, Option<u64>)>, PlanKey, Option<&'a [u8]>);
/// The key of an attachment. That is stored as the entry's first edit, but never changes the table.
const ATTACHMENT: PlanKey = (u8::MAX, u64::MAX);

/// A replica's plan table at one entry, and all readable edits in its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PlanHistory {
    /// The table in the on-disk state, or else in the snapshot. `None` if neither can be read.
    pub(crate) base: Option<Replay>,
    /// In log order. This includes changes that `base` has already applied.
    changes: Vec<Change>,
    /// From this index on, all entries of the log are readable, and none is an application write.
    pub(crate) no_writes_from: u64,
}

/// The plan edits of one entry, without the attachment, which may carry the rows of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) index: u64,
    /// An encoded list of `PlanEdit`s.
    edits: Vec<u8>,
    /// Whether the edits may have had no effect although their conditions held. This is true for a freeze, which also
    /// depends on the application's tables.
    may_fail: bool,
}

impl PlanHistory {
    /// Records the next readable entry. Entries must be passed in log order.
    pub(crate) fn record_entry(&mut self, entry: &Entry<AnyTypes>) {
        let index = entry.log_id.index;
        if matches!(entry.payload, EntryPayload::Normal(_)) {
            self.no_writes_from = index + 1;
        }
        if let Some(edits) = entry.plan_change() {
            self.changes.push(Change::decode(index, edits));
        }
    }

    /// The changes at `indexes`, in log order.
    pub(crate) fn changes(&self, indexes: Range<u64>) -> impl Iterator<Item = &Change> {
        let first = self.changes.partition_point(|change| change.index < indexes.start);
        self.changes[first..].iter().take_while(move |change| change.index < indexes.end)
    }
}

impl Change {
    /// Strips the attachment from `edits`, if there is one, so that a move's rows are not kept in memory.
    fn decode(index: u64, edits: &[u8]) -> Self {
        // A list is encoded as its length, followed by its elements.
        if let Ok(((count, first_edit), other_edits)) =
            postcard::take_from_bytes::<(usize, StoredEdit<'_>)>(edits)
            && count > 0
            && let (_conditions, ATTACHMENT, Some(attachment)) = first_edit
        {
            let other_count = codec::encode_value(&(count - 1));
            return Self {
                index,
                edits: [&other_count[..], other_edits].concat(),
                may_fail: RowChange::decode(attachment).is_ok_and(|row_change| row_change.needs_all_slotted),
            };
        }
        Self { index, edits: edits.to_vec(), may_fail: false }
    }

    /// The slots that the group owns if this change takes effect. `None` if it does not edit them.
    pub(crate) fn proposed_owned_slots(&self) -> Option<OwnedSlots> {
        let edits: Vec<StoredEdit<'_>> = postcard::from_bytes(&self.edits).ok()?;
        let (_, _, value) = edits.into_iter().rfind(|(_, key, _)| *key == OWNED_SLOTS)?;
        codec::decode_value(value?).ok()
    }
}

/// A plan table to which changes are applied without the application.
///
/// Only the application's tables can tell whether a freeze took effect. So after a freeze, the replay keeps the table
/// from before it as well, until the conditions of a later edit show which one the replica had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replay {
    /// The index of the first entry that has not been applied.
    pub(crate) next: u64,
    /// The tables that the replica may have, with the most recently changed one last. Never empty. They all agree on
    /// the slots for which the group has every row ([`OwnedSlots::whole`]).
    candidates: Vec<PlanTable>,
}

impl Replay {
    /// The table before the first entry of the log.
    pub(crate) fn empty() -> Self {
        Self::at(None, PlanTable::default())
    }

    /// Starts from `table`, which includes all entries up to `applied`.
    pub(crate) fn at(applied: Option<LogId<u64>>, table: PlanTable) -> Self {
        Self { next: applied.next_index(), candidates: vec![table] }
    }

    /// Starts from the table at the beginning of an intact snapshot. Returns `None` if that cannot be decoded, as in a
    /// checkpoint or a custom state machine's format.
    pub(super) async fn from_snapshot(Snapshot { meta, source }: Snapshot<AnyTypes>) -> Option<Self> {
        let version = meta.membership.membership.version();
        // The plan table is stored with the client sessions. In earlier cluster versions, it is empty.
        let mut sessions = ClientSessions::<AnyTypes>::new();
        if version >= ClusterVersion::PLAN {
            let loading = snapshots::load(meta.name(), &*source, move |input| {
                sessions.read(version, input).map(|()| sessions)
            });
            sessions = loading.await.ok()?;
        }
        Some(Self::at(meta.last_log_id, sessions.plan().clone()))
    }

    /// The table, assuming that an unconfirmed freeze took effect.
    pub(crate) fn table(&self) -> &PlanTable {
        self.candidates.last().expect("a replay always has a table")
    }

    /// Applies `change` to the newest candidate that meets its conditions. If none does, the change was stale.
    pub(crate) fn apply(&mut self, change: &Change) {
        self.next = change.index + 1;
        for position in (0..self.candidates.len()).rev() {
            let candidate = &mut self.candidates[position];
            let table_if_failed = if change.may_fail { Some(candidate.clone()) } else { None };
            let changed_keys = candidate.apply(change.index, &change.edits);
            if changed_keys.is_empty() {
                continue;
            }

            // The edit's author had read this table, so the older candidates are ruled out. The newer ones are not,
            // because the author may have read it before they came about.
            let changed_table = self.candidates.remove(position);
            self.candidates.drain(..position);
            if let Some(table) = table_if_failed {
                self.candidates.insert(0, table);
            }
            self.candidates.push(changed_table);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::PlanEdit;

    use super::*;

    const ROW: PlanKey = (5, 0);

    /// A linear congruential generator.
    struct Dice(u64);

    impl Dice {
        fn one_in(&mut self, count: u64) -> bool {
            self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (self.0 >> 33).is_multiple_of(count)
        }
    }

    fn entry(table: &PlanTable, value: u8, change: &RowChange) -> Vec<u8> {
        let edit = table.edit(ROW, Some(vec![value]));
        PlanEdit::encode(&[edit.attachment(codec::encode_value(change)), edit])
    }

    #[test]
    fn the_rows_of_a_move_are_not_kept_in_memory() {
        let table = PlanTable::default();
        let piece = RowChange { piece: Some((vec![7; 10_000].into(), true)), ..RowChange::default() };
        let change = Change::decode(1, &entry(&table, 1, &piece));
        assert_eq!(change.edits, PlanEdit::encode(&[table.edit(ROW, Some(vec![1]))]));
    }

    #[test]
    fn a_replay_follows_the_replica_through_failed_freezes_and_stale_edits() {
        for seed in 0..200_u64 {
            let mut dice = Dice(seed);
            let mut tables = vec![PlanTable::default()];
            let mut replay = Replay::empty();
            for index in 1..60 {
                let latest = tables.len() - 1;
                let mut table = tables[latest].clone();
                let is_stale = dice.one_in(4);
                let seen = if is_stale { &tables[latest.saturating_sub(1)] } else { &tables[latest] };
                let change = RowChange { needs_all_slotted: dice.one_in(2), ..RowChange::default() };
                let edits = entry(seen, index as u8, &change);
                replay.apply(&Change::decode(index, &edits));
                let has_failed = change.needs_all_slotted && dice.one_in(2);
                if !has_failed && !table.apply(index, &edits).is_empty() {
                    assert_eq!(replay.table(), &table, "seed {seed}, entry {index}");
                    tables.push(table.clone());
                }
                assert!(replay.candidates.contains(&table), "seed {seed}, entry {index}");
            }
        }
    }
}
