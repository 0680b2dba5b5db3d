//! Measures what takes the space in a state, for `raftctl usage`.
//!
//! A state is read in short steps, each with a [`UsageScan`]. `key_text` turns a row's key into text, the `query` picks the
//! prefixes of that text, and the `tally` adds them up in bounded memory. `page` has what the command and a node exchange.

mod key_text;
pub(crate) mod page;
pub(crate) mod query;
pub(crate) mod tally;

use std::time::Duration;

use self::key_text::write_key;
use self::query::UsageQuery;
use self::tally::{Amount, UsageTally};

/// A step ends after this many rows, or this many bytes. Both take about a millisecond if the rows are in memory.
const STEP_ROWS: u64 = 2_048;
const STEP_BYTES: u64 = 2 << 20;
/// Each row may cost a read from a slow disk. So the first step is short, and the next ones grow or shrink to about this time.
const STEP_TIME: Duration = Duration::from_millis(50);
const FIRST_STEP_ROWS: u64 = 128;
const MIN_STEP_ROWS: u64 = 16;

/// One short step of reading a state for `raftctl usage`. See [`App::scan_usage`](crate::App::scan_usage).
#[derive(Debug)]
pub struct UsageScan {
    query: UsageQuery,
    position: Vec<u8>,
    tally: UsageTally,
    /// What this step has read, including the rows that the query leaves out.
    read_in_step: Amount,
    step_rows: u64,
    /// A buffer for the text of the current key.
    key_text: String,
}

/// How a step of a [`UsageScan`] has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UsageStep {
    /// All rows have been counted.
    Done,
    /// The step is full. The next one gets these bytes as its [`position`](UsageScan::position), so they must not be empty.
    /// It may run on another replica, and after more writes.
    PausedAt(Vec<u8>),
    /// The application does not list its rows. The command then shows only the size of the state.
    Unsupported,
}

impl UsageScan {
    #[doc(hidden)]
    pub fn new(query: UsageQuery, position: Vec<u8>) -> Self {
        Self {
            query,
            position,
            tally: UsageTally::default(),
            read_in_step: Amount::default(),
            step_rows: FIRST_STEP_ROWS,
            key_text: String::new(),
        }
    }

    /// Returns where the previous step [paused](UsageStep::PausedAt), or no bytes for the first step.
    ///
    /// The position has been through the operator's command, so do not fail or panic if it is invalid.
    pub fn position(&self) -> &[u8] {
        &self.position
    }

    /// Returns whether this step has read enough. Check this before each row.
    pub fn is_full(&self) -> bool {
        self.read_in_step.rows >= self.step_rows || self.read_in_step.bytes >= STEP_BYTES
    }

    /// Counts a row of `table` that takes `bytes`, including its key. Operators see the table's name and the key's prefixes.
    /// Pass an empty key to count the row only towards its table.
    pub fn count(&mut self, table: &str, key: &[u8], bytes: u64) {
        self.count_routed(table, &[], key, bytes);
    }

    /// Like [`count`](Self::count), for a row that is shown as `ROUTING_KEY/KEY`.
    pub fn count_routed(&mut self, table: &str, routing_key: &[u8], key: &[u8], bytes: u64) {
        let row = Amount { rows: 1, bytes };
        self.read_in_step.add(row);
        self.tally.read.add(row);

        self.key_text.clear();
        write_key(&mut self.key_text, routing_key, key);
        if self.query.selects(table, &self.key_text) {
            self.tally.count(table, self.query.prefixes_of(&self.key_text), row);
        }
    }

    /// Sizes the next step by the time that this one `took`.
    #[doc(hidden)]
    pub fn note_step_time(&mut self, took: Duration) {
        let rows = if took < STEP_TIME { self.step_rows * 2 } else { self.step_rows / 2 };
        self.step_rows = rows.clamp(MIN_STEP_ROWS, STEP_ROWS);
    }

    /// Prepares the next step.
    #[doc(hidden)]
    pub fn resume_at(&mut self, position: Vec<u8>) {
        self.position = position;
        self.read_in_step = Amount::default();
    }

    #[doc(hidden)]
    pub fn into_tally(self) -> UsageTally {
        self.tally
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_grow_on_a_fast_disk_and_shrink_on_a_slow_one() {
        let mut scan = UsageScan::new(UsageQuery::default(), Vec::new());
        for (time_per_row, expected_rows) in [(Duration::ZERO, STEP_ROWS), (STEP_TIME, MIN_STEP_ROWS)] {
            for _ in 0..10 {
                scan.note_step_time(time_per_row * scan.step_rows as u32);
            }
            assert_eq!(scan.step_rows, expected_rows);
        }
    }

    #[test]
    fn rows_that_the_query_leaves_out_still_fill_a_step() {
        let query = UsageQuery { prefix: "wanted/".to_owned(), ..UsageQuery::default() };
        let mut scan = UsageScan::new(query, Vec::new());
        scan.count("rows", b"wanted/a/1", 10);
        assert!(!scan.is_full());
        scan.count("rows", b"other/a/1", STEP_BYTES);
        assert!(scan.is_full());
        scan.resume_at(b"next".to_vec());
        assert!(!scan.is_full());

        let tally = scan.into_tally();
        assert_eq!(tally.read.rows, 2);
        assert_eq!(tally.tables["rows"].total, Amount { rows: 1, bytes: 10 });
    }
}
