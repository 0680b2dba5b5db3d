//! `UsageTally`: adds up rows by table and prefix, in bounded memory.
//!
//! The total of a table is exact. If there are too many prefixes, the smallest are forgotten. One that comes up again starts from
//! zero, so the figure of a prefix may be too low, but is never too high.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// How many prefixes a tally may hold, in all its tables together.
const MAX_PREFIXES: usize = 4_096;
/// How many it keeps when it is full, or about to be sent.
const KEPT_PREFIXES: usize = 1_024;
/// Further tables are counted together.
const MAX_TABLES: usize = 256;
const OTHER_TABLES: &str = "(other tables)";

/// A number of rows, and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    /// The number of rows.
    pub rows: u64,
    /// The size of their keys and values.
    pub bytes: u64,
}

impl Amount {
    /// Adds `other`.
    pub fn add(&mut self, other: Self) {
        self.rows = self.rows.saturating_add(other.rows);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// Rows by table and prefix. This is a wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageTally {
    /// The rows that the query selects, by the name of their table.
    pub tables: BTreeMap<String, TableTally>,
    /// All rows that were read, selected or not.
    pub read: Amount,
    /// How many prefixes were added to `tables` and are still there. A received tally is only merged into others.
    #[serde(skip)]
    prefix_count: usize,
}

/// One table of a [`UsageTally`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableTally {
    /// All its rows.
    pub total: Amount,
    /// Its largest prefixes. A row counts at each of its levels.
    pub prefixes: BTreeMap<String, Amount>,
    /// Whether some prefixes were forgotten, so that the others are lower bounds.
    pub is_approximate: bool,
}

impl UsageTally {
    pub(super) fn count(&mut self, table: &str, prefixes: Vec<&str>, row: Amount) {
        // Making space first ensures that a prefix whose rows are adjacent is not forgotten halfway.
        self.make_space_for(prefixes.len(), table, prefixes.last().copied());
        self.table(table).total.add(row);
        for prefix in prefixes {
            self.add_to_prefix(table, prefix, row);
        }
    }

    /// Adds everything in `other`.
    pub fn merge(&mut self, other: &Self) {
        self.read.add(other.read);
        for (name, other_table) in &other.tables {
            let table = self.table(name);
            table.total.add(other_table.total);
            table.is_approximate |= other_table.is_approximate;
            for (prefix, amount) in &other_table.prefixes {
                self.add_to_prefix(name, prefix, *amount);
            }
        }
        if self.prefix_count > MAX_PREFIXES {
            self.keep_largest();
        }
    }

    /// Forgets all but the largest prefixes.
    pub fn keep_largest(&mut self) {
        if self.prefix_count <= KEPT_PREFIXES {
            return;
        }
        let mut ranked = Vec::with_capacity(self.prefix_count);
        for (table_index, table) in self.tables.values_mut().enumerate() {
            for (prefix, amount) in std::mem::take(&mut table.prefixes) {
                ranked.push((table_index, prefix, amount));
            }
        }
        // The sort is stable, so a prefix stays ahead of a longer one of the same size.
        ranked.sort_by_key(|(_, _, amount)| Reverse(amount.bytes));

        let mut tables: Vec<&mut TableTally> = self.tables.values_mut().collect();
        for (rank, (table_index, prefix, amount)) in ranked.into_iter().enumerate() {
            if rank < KEPT_PREFIXES {
                tables[table_index].prefixes.insert(prefix, amount);
            } else {
                tables[table_index].is_approximate = true;
            }
        }
        self.prefix_count = KEPT_PREFIXES;
    }

    /// Makes space for a row's `levels`, unless its `longest` prefix is already there.
    fn make_space_for(&mut self, levels: usize, table: &str, longest: Option<&str>) {
        if self.prefix_count + levels <= MAX_PREFIXES {
            return;
        }
        let is_known = longest.is_none_or(|prefix| self.table(table).prefixes.contains_key(prefix));
        if !is_known {
            self.keep_largest();
        }
    }

    fn add_to_prefix(&mut self, table: &str, prefix: &str, amount: Amount) {
        let prefixes = &mut self.table(table).prefixes;
        if let Some(sum) = prefixes.get_mut(prefix) {
            sum.add(amount);
            return;
        }
        prefixes.insert(prefix.to_owned(), amount);
        self.prefix_count += 1;
    }

    fn table(&mut self, name: &str) -> &mut TableTally {
        if self.tables.contains_key(name) {
            return self.tables.get_mut(name).expect("it has just been found");
        }
        let name = if self.tables.len() < MAX_TABLES { name } else { OTHER_TABLES };
        self.tables.entry(name.to_owned()).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROW: Amount = Amount { rows: 1, bytes: 10 };

    #[test]
    fn a_large_prefix_is_found_among_more_small_ones_than_fit() {
        let mut part = UsageTally::default();
        let small_count = 3 * MAX_PREFIXES as u64;
        for number in 0..small_count {
            part.count("rows", vec![format!("small-{number}/").as_str()], ROW);
            part.count("rows", vec!["scattered/"], ROW);
            assert!(part.tables["rows"].prefixes.len() <= MAX_PREFIXES);
        }
        let mut sum = UsageTally::default();
        sum.merge(&part);
        sum.merge(&part);
        sum.keep_largest();

        let table = &sum.tables["rows"];
        assert_eq!(table.total.rows, 4 * small_count);
        assert_eq!(table.prefixes["scattered/"].rows, 2 * small_count);
        assert_eq!(table.prefixes.len(), KEPT_PREFIXES);
        assert!(table.is_approximate);
    }

    #[test]
    fn tables_beyond_the_limit_are_counted_together() {
        let mut tally = UsageTally::default();
        for number in 0..MAX_TABLES + 5 {
            tally.count(&number.to_string(), Vec::new(), ROW);
        }
        assert_eq!(tally.tables[OTHER_TABLES].total.rows, 5);
    }
}
