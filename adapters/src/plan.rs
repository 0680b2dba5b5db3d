//! `PlanTable`: the rows in which a cluster stores its plan of groups, next to the application's state.
//!
//! The table does not interpret the rows. Applying an entry only compares generations and replaces rows, and all
//! decisions are made before an entry is proposed. So the tables of nodes on different releases never diverge.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec;

/// The maximum total weight of all rows, in bytes. An edit that would exceed it has no effect.
pub const MAX_PLAN_BYTES: usize = 16 << 20;
/// The weight of a row in addition to its value. It is more than its key and its generation take when encoded.
const ROW_OVERHEAD_BYTES: usize = 32;

/// An edit with this key is an [attachment](PlanEdit::attachment). No table contains such a row.
const ATTACHMENT: PlanKey = (u8::MAX, u64::MAX);

/// The kind of a row, and its number.
pub type PlanKey = (u8, u64);

/// One row of a [`PlanTable`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlanRow {
    /// What the row describes.
    pub key: PlanKey,
    /// The index of the entry that wrote it.
    pub generation: u64,
    /// Its content.
    pub value: Arc<[u8]>,
}

impl PlanRow {
    fn weight(&self) -> usize {
        ROW_OVERHEAD_BYTES + self.value.len()
    }
}

/// Writes or deletes one row, provided that all rows on which the edit relies are unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanEdit {
    /// The preconditions: each row's expected generation, or `None` if the row must not exist.
    seen: Vec<(PlanKey, Option<u64>)>,
    key: PlanKey,
    value: Option<Arc<[u8]>>,
}

impl PlanEdit {
    /// Adds the precondition that the row `key` is still as it is in `table`.
    #[must_use]
    pub fn relying_on(mut self, table: &PlanTable, key: PlanKey) -> Self {
        self.seen.push((key, table.generation(key)));
        self
    }

    /// Bytes for the state machine, which [gets them](PlanTable::attachment) if the conditions of this edit
    /// hold. Put the result first in its entry. Only in clusters of
    /// [`ClusterVersion::SLOTS`](openraft_engine::ClusterVersion::SLOTS).
    #[doc(hidden)]
    #[must_use]
    pub fn attachment(&self, bytes: Vec<u8>) -> Self {
        Self { seen: self.seen.clone(), key: ATTACHMENT, value: Some(bytes.into()) }
    }

    /// Like [`attachment`](Self::attachment), for an entry that edits no row.
    #[doc(hidden)]
    pub fn unconditional_attachment(bytes: Vec<u8>) -> Self {
        Self { seen: Vec::new(), key: ATTACHMENT, value: Some(bytes.into()) }
    }

    /// The content of an [entry](crate::Entry::changing_plan) with these edits. Each succeeds or fails
    /// independently.
    pub fn encode(edits: &[Self]) -> Vec<u8> {
        codec::encode_value(&edits)
    }

    /// The size of this edit in such an entry, in bytes.
    pub fn encoded_size(&self) -> u64 {
        codec::encoded_size(self)
    }
}

/// The plan as of one applied entry. Clones share the memory until one is changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanTable(Option<Arc<Rows>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Rows {
    /// Sorted by key.
    rows: Vec<PlanRow>,
    weight: usize,
}

impl PlanTable {
    /// A table of these rows, which may come in any order.
    ///
    /// # Errors
    /// If two have the same key.
    pub fn of(mut rows: Vec<PlanRow>) -> Result<Self, String> {
        rows.sort_by_key(|row| row.key);
        if rows.windows(2).any(|pair| pair[0].key == pair[1].key) {
            return Err("the plan contains a duplicate row".to_owned());
        }
        let weight = rows.iter().map(PlanRow::weight).sum();
        Ok(Self((!rows.is_empty()).then(|| Arc::new(Rows { rows, weight }))))
    }

    /// All rows, sorted by key.
    pub fn rows(&self) -> &[PlanRow] {
        self.0.as_ref().map_or(&[], |rows| &rows.rows)
    }

    /// The row with this key.
    pub fn get(&self, key: PlanKey) -> Option<&PlanRow> {
        self.find(key).ok().map(|index| &self.rows()[index])
    }

    /// The generation of the row with this key.
    pub fn generation(&self, key: PlanKey) -> Option<u64> {
        self.get(key).map(|row| row.generation)
    }

    /// Whether `other` is a clone of this table, and neither was changed since. This compares no rows.
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }

    /// An edit that sets the row `key`, or deletes it, if it is still as in this table.
    pub fn edit(&self, key: PlanKey, value: Option<Vec<u8>>) -> PlanEdit {
        PlanEdit { seen: Vec::new(), key, value: value.map(Arc::from) }.relying_on(self, key)
    }

    /// Applies the content of the entry at `index`, and returns the keys of the rows that it has changed.
    /// Content that cannot be decoded changes nothing.
    pub fn apply(&mut self, index: u64, change: &[u8]) -> Vec<PlanKey> {
        let edits: Vec<PlanEdit> = codec::decode_value(change).unwrap_or_default();
        edits.into_iter().filter_map(|edit| self.apply_edit(index, edit)).collect()
    }

    /// The [attachment](PlanEdit::attachment) in the content of the next entry, if its conditions hold.
    #[doc(hidden)]
    pub fn attachment(&self, change: &[u8]) -> Option<Arc<[u8]>> {
        let ((_count, first), _) = postcard::take_from_bytes::<(usize, PlanEdit)>(change).ok()?;
        if first.key == ATTACHMENT && !self.has_changed(&first.seen) { first.value } else { None }
    }

    fn has_changed(&self, seen: &[(PlanKey, Option<u64>)]) -> bool {
        seen.iter().any(|(key, seen)| self.generation(*key) != *seen)
    }

    fn apply_edit(&mut self, generation: u64, edit: PlanEdit) -> Option<PlanKey> {
        let PlanEdit { seen, key, value } = edit;
        let new = value.map(|value| PlanRow { key, generation, value });
        let others = self.0.as_ref().map_or(0, |rows| rows.weight) - self.get(key).map_or(0, PlanRow::weight);
        let weight = others + new.as_ref().map_or(0, PlanRow::weight);
        if weight > MAX_PLAN_BYTES || key == ATTACHMENT || self.has_changed(&seen) {
            return None;
        }
        let place = self.find(key).map_or_else(|index| index..index, |index| index..index + 1);
        let rows = Arc::make_mut(self.0.get_or_insert_default());
        if rows.rows.is_empty() {
            // Most groups never have more than one row.
            rows.rows.reserve_exact(1);
        }
        rows.rows.splice(place, new);
        rows.weight = weight;
        self.0.take_if(|rows| rows.rows.is_empty());
        Some(key)
    }

    fn find(&self, key: PlanKey) -> Result<usize, usize> {
        self.rows().binary_search_by_key(&key, |row| row.key)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn edits_from_older_tables_have_the_effect_that_a_simple_map_predicts() {
        for seed in 0..50_u64 {
            let mut state = seed;
            let mut below = |end: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (state >> 33) % end
            };
            let (mut tables, mut model) = (vec![PlanTable::default()], BTreeMap::<PlanKey, (u64, u8)>::new());
            for index in 1..200 {
                let mut edits = Vec::new();
                for _ in 0..below(4) {
                    let seen = &tables[tables.len() - 1 - below(tables.len().min(3) as u64) as usize];
                    let (key, other) = ((below(2) as u8, below(4)), (0, below(4)));
                    let value = (below(4) > 0).then_some(index as u8);
                    edits.push(seen.edit(key, value.map(|value| vec![value])).relying_on(seen, other));
                    if [key, other].iter().all(|key| model.get(key).map(|row| row.0) == seen.generation(*key))
                    {
                        model.remove(&key);
                        model.extend(value.map(|value| (key, (index, value))));
                    }
                }
                let mut table = tables.last().unwrap().clone();
                table.apply(index, &PlanEdit::encode(&edits));
                let found = table.rows().iter().map(|row| (row.key, (row.generation, row.value[0])));
                assert!(found.eq(model.clone()), "seed {seed}, entry {index}");
                assert_eq!(PlanTable::of(table.rows().iter().rev().cloned().collect()), Ok(table.clone()));
                tables.push(table);
            }
        }
    }

    #[test]
    fn an_attachment_is_not_stored_and_counts_only_with_its_edit() {
        let mut table = PlanTable::default();
        let edit = table.edit((5, 0), Some(vec![1]));
        assert_eq!(table.attachment(&PlanEdit::encode(std::slice::from_ref(&edit))), None);
        let change = PlanEdit::encode(&[edit.attachment(vec![7]), edit]);
        assert_eq!(table.attachment(&change).as_deref(), Some(&[7][..]));
        assert_eq!(table.apply(1, &change), [(5, 0)]);
        assert_eq!((table.attachment(&change), table.apply(2, &change)), (None, Vec::new()));
    }

    #[test]
    fn bytes_that_are_no_edits_and_an_edit_beyond_the_limit_change_nothing() {
        let mut table = PlanTable::default();
        let change = PlanEdit::encode(&[table.edit((1, 1), Some(vec![0; MAX_PLAN_BYTES / 2]))]);
        for length in (0..20).chain([change.len() - 1]) {
            assert_eq!(table.apply(1, &change[..length]), []);
        }
        assert_eq!(table.apply(1, &change), [(1, 1)]);
        let before = table.clone();
        let edit = table.edit((1, 2), Some(vec![0; MAX_PLAN_BYTES / 2]));
        assert_eq!(table.apply(2, &PlanEdit::encode(&[edit])), []);
        assert!(table.is_same_as(&before));
    }
}
