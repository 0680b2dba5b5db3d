//! `PlanHistory`: how a replica's plan table changes along its log. The table says which slots the group has, and a
//! recovery needs to know that at entries that the state has not applied.

use std::ops::Range;

use openraft_adapters::{ClientSessions, Entry, EntryPayload, PlanKey, PlanTable, Snapshot, codec};
use openraft_engine::{ClusterVersion, LogId, LogIdOptionExt};

use crate::base::any_types::AnyTypes;
use crate::plan::stored::holdings::{HOLDINGS, Holdings, RowChange};
use crate::state::memory::snapshots;

/// The stored form of a `PlanEdit`: its conditions, its key and its value.
type StoredEdit<'a> = (Vec<(PlanKey, Option<u64>)>, PlanKey, Option<&'a [u8]>);
/// The key with which an attachment is stored.
const ATTACHMENT: PlanKey = (u8::MAX, u64::MAX);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PlanHistory {
    /// The table in the state on disk, or else in the snapshot. `None` if neither can be read.
    pub(crate) base: Option<Replay>,
    /// In log order.
    changes: Vec<Change>,
    /// From this index on, all entries of the log are readable, and none is an application write.
    pub(crate) no_writes_from: u64,
}

/// The edits of one entry, without the rows that they carry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) index: u64,
    edits: Vec<u8>,
    /// True for a freeze, which also depends on the application's tables.
    may_fail: bool,
}

impl PlanHistory {
    pub(crate) fn note(&mut self, entry: &Entry<AnyTypes>) {
        let index = entry.log_id.index;
        if matches!(entry.payload, EntryPayload::Normal(_)) {
            self.no_writes_from = index + 1;
        }
        self.changes.extend(entry.plan_change().map(|edits| Change::of(index, edits)));
    }

    pub(crate) fn changes(&self, indexes: Range<u64>) -> impl Iterator<Item = &Change> {
        let first = self.changes.partition_point(|change| change.index < indexes.start);
        self.changes[first..].iter().take_while(move |change| change.index < indexes.end)
    }
}

impl Change {
    fn of(index: u64, edits: &[u8]) -> Self {
        match postcard::take_from_bytes::<(usize, StoredEdit<'_>)>(edits) {
            Ok(((count @ 1.., (_, ATTACHMENT, Some(attached))), rest)) => Self {
                index,
                edits: [&codec::encode_value(&(count - 1))[..], rest].concat(),
                may_fail: RowChange::decode(attached).is_ok_and(|it| it.needs_all_slotted),
            },
            _ => Self { index, edits: edits.to_vec(), may_fail: false },
        }
    }

    /// The slots that the group has if this change takes effect. `None` if it does not edit them.
    pub(crate) fn proposed_holdings(&self) -> Option<Holdings> {
        let edits: Vec<StoredEdit<'_>> = postcard::from_bytes(&self.edits).ok()?;
        let (_, _, value) = edits.into_iter().rfind(|(_, key, _)| *key == HOLDINGS)?;
        codec::decode_value(value?).ok()
    }
}

/// A plan table to which changes are applied without the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replay {
    /// The index of the first entry that it has not applied.
    pub(crate) next: u64,
    /// The tables that the replica may have, the latest last. There are several only after a freeze, until a later
    /// edit shows by its conditions whether the freeze took effect. All of them have the same rows whole.
    tables: Vec<PlanTable>,
}

impl Replay {
    pub(crate) fn empty() -> Self {
        Self::at(None, PlanTable::default())
    }

    pub(crate) fn at(applied: Option<LogId<u64>>, table: PlanTable) -> Self {
        Self { next: applied.next_index(), tables: vec![table] }
    }

    /// Reads the beginning of an intact snapshot. `None` for a checkpoint, or a custom state machine's format.
    pub(super) async fn in_snapshot(Snapshot { meta, source }: Snapshot<AnyTypes>) -> Option<Self> {
        let (version, mut sessions) =
            (meta.membership.membership.version(), ClientSessions::<AnyTypes>::new());
        if version >= ClusterVersion::PLAN {
            let read = snapshots::load(meta.name(), &*source, move |input| {
                sessions.read(version, input).map(|()| sessions)
            });
            sessions = read.await.ok()?;
        }
        Some(Self::at(meta.last_log_id, sessions.plan().clone()))
    }

    pub(crate) fn table(&self) -> &PlanTable {
        self.tables.last().expect("a replay always has a table")
    }

    pub(crate) fn apply(&mut self, Change { index, edits, may_fail }: &Change) {
        self.next = index + 1;
        for at in (0..self.tables.len()).rev() {
            let unchanged = may_fail.then(|| self.tables[at].clone());
            if !self.tables[at].apply(*index, edits).is_empty() {
                // The edit's author has read this table, so the earlier ones are ruled out.
                let changed = self.tables.remove(at);
                self.tables.splice(..at, unchanged);
                self.tables.push(changed);
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::PlanEdit;

    use super::*;

    const ROW: PlanKey = (5, 0);

    fn entry(table: &PlanTable, value: u8, change: &RowChange) -> Vec<u8> {
        let edit = table.edit(ROW, Some(vec![value]));
        PlanEdit::encode(&[edit.attachment(codec::encode_value(change)), edit])
    }

    #[test]
    fn the_rows_of_a_move_are_not_kept_in_memory() {
        let table = PlanTable::default();
        let piece = RowChange { piece: Some((vec![7; 10_000].into(), true)), ..RowChange::default() };
        let change = Change::of(1, &entry(&table, 1, &piece));
        assert_eq!(change.edits, PlanEdit::encode(&[table.edit(ROW, Some(vec![1]))]));
    }

    #[test]
    fn a_replay_follows_the_replica_through_failed_freezes_and_stale_edits() {
        for seed in 0..200_u64 {
            let mut state = seed;
            let mut one_in = |count: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (state >> 33) % count == 0
            };
            let (mut tables, mut replay) = (vec![PlanTable::default()], Replay::empty());
            for index in 1..60 {
                let (mut table, is_stale) = (tables[tables.len() - 1].clone(), one_in(4));
                let seen = &tables[tables.len().saturating_sub(1 + usize::from(is_stale))];
                let change = RowChange { needs_all_slotted: one_in(2), ..RowChange::default() };
                let edits = entry(seen, index as u8, &change);
                replay.apply(&Change::of(index, &edits));
                let has_failed = change.needs_all_slotted && one_in(2);
                if !has_failed && !table.apply(index, &edits).is_empty() {
                    assert_eq!(replay.table(), &table, "seed {seed}, entry {index}");
                    tables.push(table.clone());
                }
                assert!(replay.tables.contains(&table), "seed {seed}, entry {index}");
            }
        }
    }
}
