//! `Bulk`: the commands that fill disks and free them again.
//!
//! As in a store that keeps history, a deletion first writes a tombstone for each row. Only a compaction frees the space.

use std::ops::Range;

use openraft_node::StateError;
use openraft_node::tables::{SlottedTable, Table, View, Writer};
use serde::{Deserialize, Serialize};

pub(in crate::moves) const ROWS_TABLE: &str = "bulk";
const ROWS: SlottedTable = Table::slotted(ROWS_TABLE);
const TOMBSTONES: SlottedTable = Table::slotted("tombstones");

/// The rows of a routing key are scattered over this many key prefixes.
pub(in crate::moves) const PREFIXES: u8 = 128;

/// A change to many rows of one routing key. Rows are numbered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Bulk {
    /// Adds rows.
    Put {
        /// The number of the first row.
        first: u32,
        /// Each row's key padding and value.
        rows: Vec<(String, String)>,
    },
    /// Replaces rows with tombstones.
    Delete {
        /// The key prefixes to delete.
        prefixes: Range<u8>,
        /// Rows from this number on stay, so a deletion that arrives late cannot surprise the model.
        before: u32,
    },
    /// Deletes the tombstones.
    Compact,
}

pub(super) fn prefix_of(number: u32) -> u8 {
    (number.wrapping_mul(0x9e37_79b1) >> 24) as u8 % PREFIXES
}

pub(super) fn number_of(key: &[u8]) -> u32 {
    u32::from_be_bytes(*key[1..].first_chunk().expect("the number follows the prefix"))
}

impl Bulk {
    pub(in crate::moves) fn apply(&self, tables: &mut Writer, bucket: &str) -> Result<(), StateError> {
        match self {
            Self::Put { first, rows } => {
                for (number, (padding, value)) in (*first..).zip(rows) {
                    let key = [&[prefix_of(number)], &number.to_be_bytes()[..], padding.as_bytes()].concat();
                    tables.put(ROWS.of(bucket), key, value);
                }
            }
            Self::Delete { .. } => {
                for key in self.deleted_keys(tables, bucket)? {
                    tables.delete(ROWS.of(bucket), &key);
                    tables.put(TOMBSTONES.of(bucket), key, []);
                }
            }
            Self::Compact => tables.delete_range(TOMBSTONES.of(bucket), ..),
        }
        Ok(())
    }

    /// The disk space for the tombstones, whose pages may be half empty.
    pub(super) fn cost(&self, tables: &View, bucket: &str) -> Result<u64, StateError> {
        Ok(self.deleted_keys(tables, bucket)?.iter().map(|key| 2 * (key.len() as u64 + 32)).sum())
    }

    fn deleted_keys(&self, tables: &View, bucket: &str) -> Result<Vec<Vec<u8>>, StateError> {
        let mut keys = Vec::new();
        if let Self::Delete { prefixes, before } = self {
            for row in tables.range(ROWS.of(bucket), [prefixes.start]..[prefixes.end]) {
                keys.extend(Some(row?.0).filter(|key| number_of(key) < *before));
            }
        }
        Ok(keys)
    }
}
