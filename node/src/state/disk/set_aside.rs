//! Writes the rows of some slots to a file in the node's directory, before a recovery deletes them.
//!
//! The file is JSON Lines, with one object for each row: `table`, and `routing_key`, `key` and `value` in hexadecimal. It
//! gets its name only when it is complete and durable.

use std::fmt::Write as _;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use openraft_adapters::codec::encode_value;
use openraft_adapters::system::data_dir::SET_ASIDE;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_client::SlotSet;
use openraft_tables::View;

use super::error::StateError;
use super::records::{RECORDS, key_of_row, row_in};
use crate::plan::slots::holdings::HOLDINGS;

/// A row takes at most this many times its weight in the file.
const GROWTH: u64 = 3;

/// The outer error is a failed read of the tables. The inner one says why there is no file.
pub(super) fn write(
    tables: &View,
    (group, slots): (u64, &SlotSet),
    dir: &Path,
    spare_bytes: Option<u64>,
) -> Result<Result<(), String>, StateError> {
    // The rows of slots that a group does not serve change only with its holdings, so a retry finds the same name.
    let key = key_of_row(HOLDINGS);
    let holdings = tables.get(RECORDS, &key)?.map(|record| row_in(&key, &record)).transpose()?;
    let (index, checksum) = (holdings.map_or(0, |row| row.generation), crc32fast::hash(&encode_value(slots)));
    let path = dir.join(format!("{SET_ASIDE}rows-group-{group}-{index}-{checksum:08x}.jsonl"));
    let failed = |error: io::Error| format!("writing {}: {error}", path.display());
    if fs::exists(&path) {
        return Ok(fs::sync_dir(dir).map_err(failed));
    }
    let (most, mut weight) = (spare_bytes.map_or(u64::MAX, |spare| spare / GROWTH), 0);
    for range in slots.ranges() {
        let (fitting, of_range) = tables.weigh_slots(&range, most - weight)?;
        if usize::from(fitting) < range.len() {
            return Ok(Err(format!("{} has no space for them: free some disk space", dir.display())));
        }
        weight += of_range;
    }
    if weight == 0 {
        return Ok(Ok(()));
    }
    let partial = dir.join(format!("{SET_ASIDE}rows-group-{group}.partial"));
    let written = write_rows(tables, slots, &partial).map(|written| {
        written.and_then(|()| fs::rename(&partial, &path)).and_then(|()| fs::sync_dir(dir)).map_err(failed)
    });
    match written {
        Ok(Ok(())) => {
            tracing::warn!(group, %slots, file = %path.display(), "set aside rows that may be the only copy");
        }
        // It only takes up space.
        _ => drop(fs::remove_file(&partial)),
    }
    written
}

fn write_rows(tables: &View, slots: &SlotSet, path: &Path) -> Result<io::Result<()>, StateError> {
    let mut out = match File::private(path, Open::Emptied) {
        Ok(file) => BufWriter::new(file),
        Err(error) => return Ok(Err(error)),
    };
    let mut written = Ok(());
    tables.visit_slots(slots, |table, routing_key, key, value| {
        let (routing_key, key, value) = (hex(routing_key), hex(key), hex(value));
        let row =
            serde_json::json!({ "table": table, "routing_key": routing_key, "key": key, "value": value });
        written = writeln!(out, "{row}");
        written.is_ok()
    })?;
    Ok(written.and_then(|()| out.flush()).and_then(|()| out.get_ref().sync_all()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}
