//! Writes the rows of some slots to a file in the node's directory, before the replica gives them up.
//!
//! The file is in JSON Lines format, with one object for each row: `table`, and `routing_key`, `key` and `value`
//! in hexadecimal. It gets its final name only once it is complete and durable.

use std::fmt::Write as _;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use openraft_adapters::system::data_dir::SET_ASIDE;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::system::thread::SlowMutex;
use openraft_client::SlotSet;
use openraft_tables::View;
use parking_lot::Mutex;

use super::error::StateError;
use super::records::{HEAD, RECORDS, key_of_row, row_in};
use crate::plan::stored::deletions::{Retained, Selection};
use crate::plan::stored::owned_slots::OWNED_SLOTS;

/// In the file, a row takes at most this many times its weight in the tables.
const MAX_EXPANSION: u64 = 3;

/// The outcome of setting rows aside. A failed read of the tables is a [`StateError`] instead, because that
/// concerns the state and not the file.
pub(super) enum RowsOutcome {
    Written(PathBuf),
    /// There are no such rows, or the previous file already has them.
    NoFileNeeded,
    NotWritten(FileError),
}

/// Why the file could not be written.
#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error("{} has no space for them: free some disk space", .dir.display())]
    NoSpace { dir: PathBuf },
    #[error("writing {}: {error}", .path.display())]
    Io { path: PathBuf, error: io::Error },
}

/// What a file contains.
#[derive(Clone, Copy)]
pub(super) enum FileKind {
    Rows,
    Entries,
}

impl FileKind {
    fn name(self) -> &'static str {
        match self {
            Self::Rows => "rows",
            Self::Entries => "entries",
        }
    }
}

/// Where to write a file, and how large it may be.
pub(super) struct Destination {
    pub(super) dir: PathBuf,
    pub(super) group: u64,
    /// `None` if the free space is unknown. There is no limit then.
    pub(super) max_bytes: Option<u64>,
    /// A provisional file is removed if the owner of its rows turns out to have them. Its name has a suffix, so
    /// that it never replaces a file that must stay.
    pub(super) is_provisional: bool,
}

impl Destination {
    /// Where a file is written until it is complete.
    pub(super) fn partial_path(&self, kind: FileKind) -> PathBuf {
        self.dir.join(format!("{SET_ASIDE}{}-group-{}.partial", kind.name(), self.group))
    }

    /// Durably renames the partial file, which must have been synced. The new name includes a checksum of the
    /// content, so a file can only replace an earlier attempt to write the same data.
    pub(super) fn publish(&self, kind: FileKind, index: u64, checksum: u32) -> io::Result<PathBuf> {
        let suffix = if self.is_provisional { "-unconfirmed" } else { "" };
        let name =
            format!("{SET_ASIDE}{}-group-{}-{index}-{checksum:08x}{suffix}.jsonl", kind.name(), self.group);
        let path = self.dir.join(name);
        fs::rename(&self.partial_path(kind), &path)?;
        fs::sync_dir(&self.dir)?;
        Ok(path)
    }
}

/// Writes the row files of one replica, one at a time.
#[derive(Default)]
pub(super) struct RowFiles {
    /// Held while a file is written.
    writing: SlowMutex<()>,
    /// What was last saved for good, so that a retry need not write it again. Checking whether the file exists
    /// would prove nothing: after a failed sync, the next one may succeed without making its name durable.
    saved: Mutex<Saved>,
}

#[derive(Default)]
struct Saved {
    slots: Option<RowsVersion>,
    /// A replica rarely saves any, so these are never removed.
    retained: Vec<Retained>,
}

/// Identifies the content of a file without reading the rows.
#[derive(PartialEq)]
struct RowsVersion {
    owned_slots_generation: u64,
    slots: SlotSet,
    /// The head record, which changes with every batch. `None` if the group serves none of the slots, because
    /// their rows then change only together with its owned slots.
    head: Option<Vec<u8>>,
}

impl RowsVersion {
    fn of(tables: &View, slots: &SlotSet) -> Result<Self, StateError> {
        let is_any_served = tables.slots().is_none_or(|served| !(served & slots).is_empty());
        let head = if is_any_served { tables.get(RECORDS, HEAD)? } else { None };
        Ok(Self { owned_slots_generation: owned_slots_generation(tables)?, slots: slots.clone(), head })
    }

    /// Whether these are the rows from right before the deletion that has `retained` some of them.
    fn includes(&self, retained: &Retained) -> bool {
        self.owned_slots_generation == retained.since
            && self.head.is_none()
            && (&retained.slots - &self.slots).is_empty()
    }
}

impl RowFiles {
    /// Like [`write()`], but does nothing if an earlier call has saved the same rows.
    pub(super) fn write(
        &self,
        tables: &View,
        rows: &Selection,
        destination: &Destination,
    ) -> Result<RowsOutcome, StateError> {
        let _writing = self.writing.lock();
        let mut version = None;
        let was_saved = match rows {
            Selection::Slots(slots) => {
                version = Some(RowsVersion::of(tables, slots)?);
                self.saved.lock().slots == version
            }
            Selection::Retained(retained) => self.has_saved(retained),
        };
        if was_saved {
            return Ok(RowsOutcome::NoFileNeeded);
        }

        let outcome = write(tables, rows, destination)?;
        if matches!(outcome, RowsOutcome::NotWritten(_)) || destination.is_provisional {
            return Ok(outcome);
        }
        let mut saved = self.saved.lock();
        match rows {
            Selection::Slots(_) => saved.slots = version,
            Selection::Retained(retained) => saved.retained.push(retained.clone()),
        }
        Ok(outcome)
    }

    /// Whether a file that will not be removed has the `retained` rows. After a restart, this no longer knows.
    pub(super) fn has_saved(&self, retained: &Retained) -> bool {
        let saved = self.saved.lock();
        let before_deletion = saved.slots.as_ref().is_some_and(|version| version.includes(retained));
        let afterwards = saved.retained.iter().any(|slices| slices.includes(retained));
        before_deletion || afterwards
    }
}

/// The index of the entry that last changed the group's owned slots, or 0.
fn owned_slots_generation(tables: &View) -> Result<u64, StateError> {
    let key = key_of_row(OWNED_SLOTS);
    let Some(record) = tables.get(RECORDS, &key)? else { return Ok(0) };
    Ok(row_in(&key, &record)?.generation)
}

/// Durably writes `rows` to a new file, if there are any.
pub(super) fn write(
    tables: &View,
    rows: &Selection,
    destination: &Destination,
) -> Result<RowsOutcome, StateError> {
    let (slots, generation) = match rows {
        Selection::Slots(slots) => (slots, owned_slots_generation(tables)?),
        Selection::Retained(retained) => (&retained.slots, retained.since),
    };
    let max_weight = destination.max_bytes.map_or(u64::MAX, |bytes| bytes / MAX_EXPANSION);
    let Some(weight) = weigh(tables, rows, max_weight)? else {
        return Ok(RowsOutcome::NotWritten(FileError::NoSpace { dir: destination.dir.clone() }));
    };
    if weight == 0 {
        return Ok(RowsOutcome::NoFileNeeded);
    }

    let partial_path = destination.partial_path(FileKind::Rows);
    let written = match write_rows(tables, rows, &partial_path) {
        Ok(written) => written,
        Err(read_error) => {
            discard(&partial_path);
            return Err(read_error);
        }
    };
    match written.and_then(|checksum| destination.publish(FileKind::Rows, generation, checksum)) {
        Ok(path) => {
            let group = destination.group;
            tracing::warn!(group, %slots, file = %path.display(), "set aside rows that may be the only copy");
            Ok(RowsOutcome::Written(path))
        }
        Err(error) => {
            discard(&partial_path);
            Ok(RowsOutcome::NotWritten(FileError::Io { path: partial_path, error }))
        }
    }
}

/// The weight of `rows`, or `None` if it exceeds `max_weight`.
fn weigh(tables: &View, rows: &Selection, max_weight: u64) -> Result<Option<u64>, StateError> {
    match rows {
        Selection::Slots(slots) => weigh_slots(tables, slots, max_weight),
        Selection::Retained(retained) => {
            // Some of the slices may have been released since they were listed.
            let mut slices = tables.retained_slices()?;
            slices.retain(|slice| retained.indexes.contains(&slice.id));
            let total = slices.iter().map(|slice| slice.weight).sum();
            Ok(if total <= max_weight { Some(total) } else { None })
        }
    }
}

fn weigh_slots(tables: &View, slots: &SlotSet, max_weight: u64) -> Result<Option<u64>, StateError> {
    let mut total = 0;
    for range in slots.ranges() {
        let (slots_that_fit, weight) = tables.weigh_slots(&range, max_weight - total)?;
        if usize::from(slots_that_fit) < range.len() {
            return Ok(None);
        }
        total += weight;
    }
    Ok(Some(total))
}

/// Removes a partial file. If that fails, the file merely takes up space.
pub(super) fn discard(partial_path: &Path) {
    drop(fs::remove_file(partial_path));
}

/// Writes and syncs the file, and returns its checksum. The outer error is a failed read of the tables, and the
/// inner one a failed write of the file.
fn write_rows(tables: &View, rows: &Selection, path: &Path) -> Result<io::Result<u32>, StateError> {
    let mut out = match File::private(path, Open::Emptied) {
        Ok(file) => BufWriter::new(file),
        Err(error) => return Ok(Err(error)),
    };
    let mut hasher = crc32fast::Hasher::new();
    let mut written = Ok(());
    let write_row = |table: &str, routing_key: &[u8], key: &[u8], value: &[u8]| {
        let line = json_line(table, routing_key, key, value);
        hasher.update(line.as_bytes());
        written = out.write_all(line.as_bytes());
        written.is_ok()
    };
    match rows {
        Selection::Slots(slots) => tables.visit_slots(slots, write_row)?,
        Selection::Retained(retained) => tables.visit_retained(&retained.indexes, write_row)?,
    }
    let synced = written.and_then(|()| flush_and_sync(&mut out));
    Ok(synced.map(|()| hasher.finalize()))
}

fn flush_and_sync(out: &mut BufWriter<File>) -> io::Result<()> {
    out.flush()?;
    out.get_ref().sync_all()
}

fn json_line(table: &str, routing_key: &[u8], key: &[u8], value: &[u8]) -> String {
    let row = serde_json::json!({
        "table": table,
        "routing_key": hex(routing_key),
        "key": hex(key),
        "value": hex(value),
    });
    format!("{row}\n")
}

pub(super) fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}
