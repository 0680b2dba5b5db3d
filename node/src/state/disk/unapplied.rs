//! Saves the log of a replica that has missed a move, before a snapshot or a removal discards it.
//!
//! The replica may have acknowledged writes without applying them, so the rows that it sets aside can lack them. If its
//! state is unusable, it cannot set aside any rows, and every entry that it still has may matter.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use futures::FutureExt;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::{
    Entry, EntryPayload, PlanTable, RaftLogStorage, RaftTypeConfig, StorageError, codec,
};
use openraft_engine::LogIdOptionExt;
use serde_json::json;

use super::app::DiskApp;
use super::last_copy::{OldRows, SNAPSHOT_WAITS, remove_if_safe};
use super::machine::DiskMachine;
use super::set_aside::{Destination, hex};
use super::site::Site;
use crate::base::threads::CHANGES;
use crate::plan::local::departures::{Departure, Rows};

const SAVING: &str = "setting aside unapplied entries of";
const READ_BYTES: u64 = 1 << 20;

impl<A: DiskApp> DiskMachine<A> {
    /// Call this before a snapshot with the table `new` discards the log.
    pub(super) async fn save_log(&mut self, new: &PlanTable, old: OldRows) -> Result<(), StorageError> {
        let site = self.state.site()?;
        let store =
            self.context.store.upgrade().ok_or_else(|| site.failed(SAVING, "the node has stopped"))?;
        let (log, table) = (store.log(self.group), self.state.gauges.plan());
        let (first, departure) = match self.position().filter(|_| old == OldRows::Saved) {
            Some(position) => (position.applied.next_index(), Departure::of_log(&table, new)),
            None => {
                let checkpoint = self.snapshots.current().and_then(|stored| stored.meta.last_log_id);
                (0, Departure::of_unusable_state(&table, new, checkpoint.next_index()))
            }
        };
        let found = log.log_state().await?;
        let has_entries = first.max(found.purged.next_index()) < found.last_log_id.next_index();
        let Some(departure) = departure.filter(|_| has_entries) else { return Ok(()) };
        let answer = self.context.departures.ask(departure).boxed().shared();
        let rows = site.env.timeout(SNAPSHOT_WAITS, answer.clone()).await.ok().flatten();
        if rows != Some(Rows::Safe) {
            let (dir, spare_bytes) = (store.dir().to_owned(), space_for_entries(&site));
            let to = Destination { dir, group: self.group, spare_bytes, is_provisional: rows.is_none() };
            let failed = |error: io::Error| {
                let cause = site.failed(SAVING, &error);
                // A replica that is starting then tries again.
                if site.is_out_of_space(&error.into()) {
                    self.state.record_shortage(Some(cause.clone()));
                }
                cause
            };
            if let Some(file) = save(&*log, first, to).await.map_err(failed)? {
                site.env.spawn("unconfirmed-entries", remove_if_safe(file, answer));
            }
        }
        Ok(())
    }
}

/// Repairs and removals wait for the file, so it may use space that client writes may not.
pub(super) fn space_for_entries(site: &Site) -> Option<u64> {
    site.budget.allowance(crate::budget::disk::Purpose::Checkpoint)
}

/// Writes the entries from index `first` on to a file, unless none of them has any data.
pub(super) async fn save<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    first: u64,
    to: Destination,
) -> io::Result<Option<PathBuf>> {
    let (group, partial) = (to.group, to.partial("entries"));
    let written = write_entries(log, first, &partial, to.spare_bytes.unwrap_or(u64::MAX)).await;
    let give_name = move || {
        let Some((file, checksum)) = written.inspect_err(|_| drop(fs::remove_file(&partial)))? else {
            return Ok(None);
        };
        file.sync_all()?;
        let path = to.give_name("entries", first, checksum)?;
        tracing::warn!(group, file = %path.display(), "set aside unapplied entries that may be the only copy");
        Ok(Some(path))
    };
    CHANGES.run(false, give_name).await
}

/// Returns the file and its checksum.
async fn write_entries<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    first: u64,
    path: &Path,
    mut spare_bytes: u64,
) -> io::Result<Option<(File, u32)>> {
    let state = log.log_state().await.map_err(io::Error::other)?;
    let (mut next, end) = (first.max(state.purged.next_index()), state.last_log_id.next_index());
    let (mut file, mut hasher, mut max_bytes) = (None, crc32fast::Hasher::new(), READ_BYTES);
    while next < end {
        let mut lines = String::new();
        match log.reader().read(next..end, max_bytes).await {
            Ok(entries) => {
                next += entries.len().max(1) as u64;
                lines.extend(entries.iter().filter_map(line));
            }
            // Continue one entry at a time, and name those that cannot be read.
            Err(_) if max_bytes > 0 => max_bytes = 0,
            Err(error) => {
                // If the whole store has failed, the entry may still be intact.
                log.log_state().await.map_err(io::Error::other)?;
                lines = format!("{}\n", json!({ "index": next, "unreadable": error.to_string() }));
                next += 1;
            }
        }
        if lines.is_empty() {
            continue;
        }
        let left = spare_bytes.checked_sub(lines.len() as u64);
        spare_bytes = left.ok_or_else(|| {
            io::Error::new(io::ErrorKind::StorageFull, "there is no space for them: free some disk space")
        })?;
        hasher.update(lines.as_bytes());
        let path = path.to_owned();
        let append = move || {
            let mut file = file.map_or_else(|| File::private(&path, Open::Emptied), Ok)?;
            file.write_all(lines.as_bytes()).map(|()| file)
        };
        file = Some(CHANGES.run(false, append).await?);
    }
    Ok(file.map(|file| (file, hasher.finalize())))
}

/// The JSON for a command, or for a step of a move, which may carry rows.
fn line<C: RaftTypeConfig>(entry: &Entry<C>) -> Option<String> {
    let (term, index) = (entry.log_id.leader_id.term, entry.log_id.index);
    let line = match &entry.payload {
        EntryPayload::Normal(command) => {
            let (text, postcard) = (format!("{command:?}"), hex(&codec::encode_value(command)));
            let session = entry.session.as_ref().map(|session| format!("{session:?}"));
            json!({ "term": term, "index": index, "session": session, "command": text, "postcard": postcard })
        }
        _ => json!({ "term": term, "index": index, "move": hex(entry.plan_change()?) }),
    };
    Some(format!("{line}\n"))
}
