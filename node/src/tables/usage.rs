//! Counts the rows of the library's tables for `raftctl usage`.

use std::ops::ControlFlow;

use openraft_client::{UsageScan, UsageStep};
use openraft_tables::{RowStanding, View, VisitedRow};

use crate::state::disk::error::StateError;
use crate::state::disk::records::RECORDS_NAME;

/// The names of the library's own tables begin with this.
const LIBRARY: &str = "openraft: ";
const SESSIONS: &str = "openraft: client sessions and metadata";
/// Such rows are kept apart from their tables, where they would be counted twice.
const MOVING_ROWS: &str = "openraft: rows of moving slots";

/// Runs one step of `scan`. `count_row` is called for the application's rows, and must count each of them.
///
/// # Errors
/// Fails if a read or `count_row` fails.
pub fn scan_tables(
    tables: &View,
    scan: &mut UsageScan,
    mut count_row: impl FnMut(&mut UsageScan, &VisitedRow<'_>) -> Result<(), StateError>,
) -> Result<UsageStep, StateError> {
    let position = scan.position().to_vec();
    let paused_at = tables.visit_rows::<StateError>(&position, |row| {
        if scan.is_full() {
            return Ok(ControlFlow::Break(()));
        }
        match row.standing {
            RowStanding::Moving => scan.count(MOVING_ROWS, &[], row.bytes),
            RowStanding::Local if row.table == RECORDS_NAME => scan.count(SESSIONS, &[], row.bytes),
            _ if row.table.starts_with(LIBRARY) => scan.count(row.table, &[], row.bytes),
            RowStanding::Local => scan.count(&format!("{LIBRARY}{}", row.table), &[], row.bytes),
            RowStanding::Served => count_row(scan, row)?,
        }
        Ok(ControlFlow::Continue(()))
    })?;
    tables.check()?;
    Ok(paused_at.map_or(UsageStep::Done, UsageStep::PausedAt))
}

/// Counts a row under its own table and key.
pub(super) fn count_as_stored(scan: &mut UsageScan, row: &VisitedRow<'_>) -> Result<(), StateError> {
    scan.count_routed(row.table, row.routing_key, row.key, row.bytes);
    Ok(())
}
