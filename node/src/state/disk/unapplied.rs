//! Saves the log of a replica that has missed a move, before a snapshot or a removal discards it.
//!
//! The replica may have acknowledged writes without applying them, so the rows that it sets aside can lack
//! those writes. If its state is unusable, it cannot set aside any rows, and every entry in its log may matter.
//!
//! The file is in JSON Lines format, with one object for each entry that has data or cannot be read.

use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use futures::FutureExt;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::{
    Entry, EntryPayload, PlanTable, RaftLogStorage, RaftTypeConfig, StorageError, codec,
};
use openraft_engine::LogIdOptionExt;
use serde_json::json;

use super::app::DiskApp;
use super::last_copy::{OWNER_TIMEOUT_FOR_SNAPSHOT, OldRows, remove_if_safe};
use super::machine::DiskMachine;
use super::set_aside::{Destination, FileKind, hex};
use super::site::Site;
use crate::base::threads::APPLY;
use crate::budget::disk::Purpose;
use crate::plan::local::departures::{Departure, Rows};

const SAVING: &str = "setting aside unapplied entries of";
/// How many bytes of entries are read at a time.
const READ_BYTES: u64 = 1 << 20;

/// The end of a log, which may have the only copy of some writes.
struct EntriesAtRisk {
    first_index: u64,
    /// The slots that these entries may have written to.
    departure: Departure,
}

impl<A: DiskApp> DiskMachine<A> {
    /// Saves the entries that may matter, before a snapshot whose plan table is `new_table` discards the log.
    pub(super) async fn save_log(
        &mut self,
        new_table: &PlanTable,
        old_rows: OldRows,
    ) -> Result<(), StorageError> {
        let site = self.state.site()?;
        let Some(store) = self.context.store.upgrade() else {
            return Err(site.error(SAVING, "the node has stopped"));
        };
        let log = store.log(self.group);
        let at_risk = self.entries_at_risk(new_table, old_rows);
        let log_state = log.log_state().await?;
        let Some(EntriesAtRisk { first_index, departure }) = at_risk else { return Ok(()) };
        let first_in_log = first_index.max(log_state.purged.next_index());
        if first_in_log >= log_state.last_log_id.next_index() {
            return Ok(());
        }

        let pending_answer = self.context.departures.ask(departure).boxed().shared();
        let answer =
            site.env.timeout(OWNER_TIMEOUT_FOR_SNAPSHOT, pending_answer.clone()).await.ok().flatten();
        if answer == Some(Rows::Safe) {
            return Ok(());
        }

        let destination = Destination {
            dir: store.dir().to_owned(),
            group: self.group,
            max_bytes: space_for_entries(&site),
            is_provisional: answer.is_none(),
        };
        match save(&*log, first_index, destination).await {
            Ok(Some(file)) => {
                site.env.spawn("unconfirmed-entries", remove_if_safe(file, pending_answer));
                Ok(())
            }
            Ok(None) => Ok(()),
            Err(error) => Err(self.state.record_error(&site, SAVING, &error.into())),
        }
    }

    /// `None` if the replica has not missed a move.
    fn entries_at_risk(&self, new_table: &PlanTable, old_rows: OldRows) -> Option<EntriesAtRisk> {
        let old_table = self.state.gauges.plan();
        if let OldRows::Saved = old_rows
            && let Some(position) = self.position()
        {
            let departure = Departure::of_log(&old_table, new_table)?;
            return Some(EntriesAtRisk { first_index: position.applied.next_index(), departure });
        }
        // No rows were saved, so even the applied entries matter.
        let checkpointed = self.snapshots.current().and_then(|stored| stored.meta.last_log_id);
        let departure = Departure::of_unusable_state(&old_table, new_table, checkpointed.next_index())?;
        Some(EntriesAtRisk { first_index: 0, departure })
    }
}

/// How large the file may be. Repairs and removals wait for it, so it may use space that client writes may not.
pub(super) fn space_for_entries(site: &Site) -> Option<u64> {
    site.budget.allowance(Purpose::Checkpoint)
}

/// Durably writes the entries from `first_index` on to a file. Returns `None` if none of them has any data.
pub(super) async fn save<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    first_index: u64,
    destination: Destination,
) -> io::Result<Option<PathBuf>> {
    let partial_path = destination.partial_path(FileKind::Entries);
    let max_bytes = destination.max_bytes.unwrap_or(u64::MAX);
    let written = write_entries(log, first_index, &partial_path, max_bytes).await;
    let finishing = APPLY.run(false, move || match written {
        Ok(Some(partial)) => partial.finish(&destination, first_index).map(Some),
        Ok(None) => Ok(None),
        Err(error) => {
            drop(fs::remove_file(&partial_path));
            Err(error)
        }
    });
    finishing.await
}

/// A file that has all its entries, but is not synced and does not have its final name.
struct PartialFile {
    file: File,
    checksum: u32,
}

impl PartialFile {
    fn finish(self, destination: &Destination, first_index: u64) -> io::Result<PathBuf> {
        self.file.sync_all()?;
        let path = destination.publish(FileKind::Entries, first_index, self.checksum)?;
        let group = destination.group;
        tracing::warn!(group, file = %path.display(), "set aside unapplied entries that may be the only copy");
        Ok(path)
    }
}

/// Creates the file only if there is something to write.
async fn write_entries<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    first_index: u64,
    path: &Path,
    max_bytes: u64,
) -> io::Result<Option<PartialFile>> {
    let log_state = log.log_state().await.map_err(io::Error::other)?;
    let start = first_index.max(log_state.purged.next_index());
    let end = log_state.last_log_id.next_index();
    let mut reader = LineReader { log, unread: start..end, read_bytes: READ_BYTES };

    let mut file = None;
    let mut hasher = crc32fast::Hasher::new();
    let mut bytes_left = max_bytes;
    while !reader.unread.is_empty() {
        let lines = reader.read_lines().await?;
        if lines.is_empty() {
            continue;
        }
        if lines.len() as u64 > bytes_left {
            let reason = "there is no space for them: free some disk space";
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }
        bytes_left -= lines.len() as u64;
        hasher.update(lines.as_bytes());
        let path = path.to_owned();
        file = Some(APPLY.run(false, move || append(file, &path, &lines)).await?);
    }
    Ok(file.map(|file| PartialFile { file, checksum: hasher.finalize() }))
}

/// Appends `lines` to `file`, or to a new file at `path` if there is none yet.
fn append(file: Option<File>, path: &Path, lines: &str) -> io::Result<File> {
    let mut file = match file {
        Some(file) => file,
        None => File::private(path, Open::Emptied)?,
    };
    file.write_all(lines.as_bytes())?;
    Ok(file)
}

/// Reads log entries as lines of JSON, and continues past corrupt ones.
struct LineReader<'a, C: RaftTypeConfig> {
    log: &'a dyn RaftLogStorage<C>,
    unread: Range<u64>,
    /// Drops to 0 after the first error, which makes each read return a single entry.
    read_bytes: u64,
}

impl<C: RaftTypeConfig> LineReader<'_, C> {
    /// Makes one read. The result may be empty although there are more entries.
    async fn read_lines(&mut self) -> io::Result<String> {
        match self.log.reader().read(self.unread.clone(), self.read_bytes).await {
            Ok(entries) => {
                self.unread.start += entries.len().max(1) as u64;
                Ok(entries.iter().filter_map(json_line).collect())
            }
            // Continue one entry at a time, to find out which ones are unreadable.
            Err(_) if self.read_bytes > 0 => {
                self.read_bytes = 0;
                Ok(String::new())
            }
            Err(error) => {
                // If the whole store has failed, the entry may still be intact, and must not be skipped.
                self.log.log_state().await.map_err(io::Error::other)?;
                let line = json!({ "index": self.unread.start, "unreadable": error.to_string() });
                self.unread.start += 1;
                Ok(format!("{line}\n"))
            }
        }
    }
}

/// The line for a command, or for a step of a move, which may carry rows. Other entries have no data.
fn json_line<C: RaftTypeConfig>(entry: &Entry<C>) -> Option<String> {
    let term = entry.log_id.leader_id.term;
    let index = entry.log_id.index;
    let line = match &entry.payload {
        EntryPayload::Normal(command) => {
            let text = format!("{command:?}");
            let postcard = hex(&codec::encode_value(command));
            let session = entry.session.as_ref().map(|session| format!("{session:?}"));
            json!({ "term": term, "index": index, "session": session, "command": text, "postcard": postcard })
        }
        _ => json!({ "term": term, "index": index, "move": hex(entry.plan_change()?) }),
    };
    Some(format!("{line}\n"))
}
