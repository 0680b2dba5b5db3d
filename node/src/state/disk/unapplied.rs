//! Saves the commands that a snapshot would discard from a replica's log, if their slots have moved to another group.
//!
//! The replica may have acknowledged them without applying them, so the rows that `last_copy` saves can lack them. The file
//! is removed once the new owner confirms that it has lost nothing.

use std::io::{self, Write};
use std::path::Path;

use openraft_adapters::system::data_dir::SET_ASIDE;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::{EntryPayload, EntryRange, StorageError, codec};
use openraft_engine::LogIdOptionExt;

use super::app::DiskApp;
use super::last_copy::remove_if_safe;
use super::machine::DiskMachine;
use super::set_aside::hex;
use super::site::Part;
use crate::base::threads::CHANGES;
use crate::base::types::NodeTypes;

const SAVING: &str = "setting aside unapplied commands of";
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
        let (first, end) = (applied.next_index(), log.log_state().await?.last_log_id.next_index());
        if first >= end {
            return Ok(part);
        }
        let (new, part) = CHANGES.run(false, move || (part.records(), part)).await;
        let new = new.map_err(|error| site.failed(SAVING, error))?;
        let Some(departure) = self.departure_by_snapshot(&new) else { return Ok(part) };

        let (mut next, mut max_bytes, mut lines) = (first, READ_BYTES, String::new());
        while next < end {
            match log.reader().read(next..end, max_bytes).await {
                Ok(entries) if !entries.is_empty() => {
                    next += entries.len() as u64;
                    lines.extend(commands::<A>(&entries));
                }
                // Continue one entry at a time, and skip only those that are corrupt.
                _ if max_bytes > 0 => max_bytes = 0,
                _ => next += 1,
            }
        }
        if lines.is_empty() {
            return Ok(part);
        }
        let (group, checksum) = (self.group, crc32fast::hash(lines.as_bytes()));
        let dir = store.dir().to_owned();
        let file =
            dir.join(format!("{SET_ASIDE}commands-group-{group}-{first}-{checksum:08x}-unconfirmed.jsonl"));
        let written = CHANGES.run(false, move || write(&dir, &file, &lines).map(|()| file)).await;
        let file = written.map_err(|error| site.failed(SAVING, error))?;
        tracing::warn!(group, file = %file.display(), "set aside unapplied commands that may be the only copy");
        site.env.spawn("unconfirmed-commands", remove_if_safe(file, self.context.departures.ask(departure)));
        Ok(part)
    }
}

/// One line of JSON for each command.
fn commands<A: DiskApp>(entries: &EntryRange<NodeTypes<A>>) -> impl Iterator<Item = String> {
    entries.iter().filter_map(|entry| {
        let EntryPayload::Normal(command) = &entry.payload else { return None };
        let (text, postcard) = (format!("{command:?}"), hex(&codec::encode_value(command)));
        let line = serde_json::json!({ "index": entry.log_id.index, "command": text, "postcard": postcard });
        Some(format!("{line}\n"))
    })
}

fn write(dir: &Path, path: &Path, lines: &str) -> io::Result<()> {
    let partial = path.with_extension("partial");
    let mut file = File::private(&partial, Open::Emptied)?;
    let written = file.write_all(lines.as_bytes()).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(&partial)))?;
    fs::rename(&partial, path)?;
    fs::sync_dir(dir)
}
