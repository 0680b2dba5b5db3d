//! Saves the unapplied entries of a replica that has missed a move, before a snapshot or a removal discards its log.
//!
//! The replica may have acknowledged writes without applying them, so the rows that it sets aside can lack them.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use futures::FutureExt;
use openraft_adapters::system::data_dir::SET_ASIDE;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::{Entry, EntryPayload, RaftLogStorage, RaftTypeConfig, StorageError, codec};
use openraft_engine::LogIdOptionExt;
use serde_json::json;

use super::app::DiskApp;
use super::last_copy::{SNAPSHOT_WAITS, remove_if_safe};
use super::machine::DiskMachine;
use super::set_aside::{Destination, hex};
use super::site::{Part, Site};
use crate::base::any_types::AnyTypes;
use crate::base::threads::CHANGES;
use crate::plan::slots::departures::{Departure, Rows};

const SAVING: &str = "setting aside unapplied entries of";
const READ_BYTES: u64 = 1 << 20;

impl<A: DiskApp> DiskMachine<A> {
    /// Call this before `part` is completed, because a restart after that discards the log too.
    pub(super) async fn save_unapplied(&mut self, part: Part) -> Result<Part, StorageError> {
        let Some(applied) = self.position().filter(|_| self.has_movable_rows()).map(|it| it.applied) else {
            return Ok(part);
        };
        let site = self.state.site()?;
        let store =
            self.context.store.upgrade().ok_or_else(|| site.failed(SAVING, "the node has stopped"))?;
        let log = store.log(self.group);
        if log.log_state().await?.last_log_id <= applied {
            return Ok(part);
        }
        let (new, part) = CHANGES.run(false, move || (part.records(), part)).await;
        let new = new.and_then(|new| new.sessions::<AnyTypes>());
        let new = new.map_err(|error| self.state.failed(&site, SAVING, &error))?;
        let Some(departure) = self.slot_table().and_then(|table| Departure::of_log(table, new.plan())) else {
            return Ok(part);
        };
        let answer = self.context.departures.ask(departure).boxed().shared();
        let rows = site.env.timeout(SNAPSHOT_WAITS, answer.clone()).await.ok().flatten();
        if rows != Some(Rows::Safe) {
            let (dir, spare_bytes) = (store.dir().to_owned(), space_for_entries(&site));
            let to = Destination { dir, group: self.group, spare_bytes, is_provisional: rows.is_none() };
            let file =
                save(&*log, applied.next_index(), to).await.map_err(|error| site.failed(SAVING, error))?;
            if let Some(file) = file {
                site.env.spawn("unconfirmed-entries", remove_if_safe(file, answer));
            }
        }
        Ok(part)
    }
}

/// Repairs and removals wait for the file, so it may use space that client writes may not.
pub(super) fn space_for_entries(site: &Site) -> Option<u64> {
    site.disk.status().map(|disk| disk.free_bytes.saturating_sub(disk.needed_bytes))
}

/// Writes the entries from index `first` on to a file, unless none of them has any data.
pub(super) async fn save<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    first: u64,
    Destination { dir, group, spare_bytes, is_provisional }: Destination,
) -> io::Result<Option<PathBuf>> {
    let partial = dir.join(format!("{SET_ASIDE}entries-group-{group}.partial"));
    let written = write_entries(log, first, &partial, spare_bytes.unwrap_or(u64::MAX)).await;
    let give_name = move || {
        let Some((file, checksum)) = written.inspect_err(|_| drop(fs::remove_file(&partial)))? else {
            return Ok(None);
        };
        let kind = if is_provisional { "-unconfirmed" } else { "" };
        let path = dir.join(format!("{SET_ASIDE}entries-group-{group}-{first}-{checksum:08x}{kind}.jsonl"));
        file.sync_all()?;
        fs::rename(&partial, &path)?;
        fs::sync_dir(&dir)?;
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
        spare_bytes =
            left.ok_or_else(|| io::Error::other("there is no space for them: free some disk space"))?;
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
