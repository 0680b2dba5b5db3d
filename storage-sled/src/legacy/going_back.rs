//! Downgrades a directory to the oldest release that the cluster version allows.
//!
//! For release 0.2.0, the group records are rewritten in its format, the marker is replaced, and then the
//! high-water marks are removed. For release 0.1.0, logs and snapshots are first copied from their files into
//! sled. Until the marker is replaced, the files are authoritative, and the next start removes the copies in
//! sled. Afterwards sled is authoritative, and the files are removed.

use std::collections::VecDeque;
use std::fmt;
use std::path::Path;

use openraft_adapters::engine::{ClusterVersion, LogIdOptionExt};
use openraft_adapters::system::fs;
use openraft_adapters::{
    EntryRange, GroupRecord, GroupStage, GroupStore, RaftTypeConfig, ReadError, StorageError,
};
use openraft_log_store::system::blocking;

use super::logs::{Head, OldLog};
use super::snapshots::OldSnapshot;
use crate::db::queue::{Pending, Write};
use crate::db::shared::SharedStore;
use crate::db::{format, high_water_mark, old_data};
use crate::directory::disk::System;
use crate::directory::error::OpenError;
use crate::directory::lock::Lock;
use crate::directory::marker::{FIRST_FORMAT, Marker, SEGMENTS, SNAPSHOT_FILES};
use crate::opening::Opener;
use crate::segments;
use crate::snapshot::dir as snapshot_dir;
use crate::store::SledStore;

/// The maximum size of one read from the log.
const READ_BYTES: u64 = 1 << 20;
/// How many batches may wait for the disk.
const IN_FLIGHT: usize = 16;

/// A release before this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Release {
    /// Release 0.1.0.
    V0_1,
    /// Release 0.2.0. It also opens the directories of 0.1.0.
    V0_2,
}

impl Release {
    /// The oldest release that can open the store in `dir` in its current form, or `None` if no earlier one can.
    ///
    /// # Errors
    /// If there is no store, or its file `openraft-store` cannot be read.
    pub fn oldest_for(dir: &Path) -> Result<Option<Self>, OpenError> {
        Ok(match marker_of(dir)?.format {
            FIRST_FORMAT => Some(Self::V0_1),
            ..=SNAPSHOT_FILES => Some(Self::V0_2),
            _ => None,
        })
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V0_1 => "0.1.0",
            Self::V0_2 => "0.2.0",
        })
    }
}

/// Why a directory could not be prepared for an earlier release. This release can still use it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GoBackError {
    /// It cannot be opened.
    #[error(transparent)]
    Directory(#[from] OpenError),
    /// No earlier release understands its content.
    #[error(
        "the cluster version is {version}, but release 0.2.0 only supports versions up to {}: this node \
         cannot go back to it",
        ClusterVersion::SESSIONS
    )]
    Raised {
        /// The version.
        version: ClusterVersion,
    },
    /// A read or write failed. Repeating the call starts over.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The store [is rolled back](SledStore::is_set_back), or has lost votes.
    #[error(
        "the store has lost acknowledged writes or votes, and an earlier release could vote as if it had \
         not: stay on this release until the node has been replaced, and keep the directory"
    )]
    SetBack,
    /// A leader has contradicted committed entries of a group.
    #[error(
        "a leader has contradicted committed entries of group {group}, and an earlier release would forget \
         this: stay on this release, and keep the directory, which may hold the correct log"
    )]
    Contradicted {
        /// The group.
        group: u64,
    },
    /// The application keeps its state on disk.
    #[error(
        "the state is on disk, where earlier releases cannot read it: stay on this release, or replace the \
         node"
    )]
    StateOnDisk,
}

fn marker_of(dir: &Path) -> Result<Marker, OpenError> {
    Marker::read_if_dir_exists(dir)?.ok_or_else(|| OpenError::missing(dir))
}

impl<C: RaftTypeConfig> SledStore<C> {
    /// Prepares the directory of a stopped node for the oldest release that supports its cluster version: 0.1.0
    /// for version 4, and 0.2.0 for versions 5 and 6. [`Release::oldest_for`] then reports which one that is. No
    /// data is lost. When a later release opens the directory, it upgrades it to its own format again.
    ///
    /// # Errors
    /// See [`GoBackError`].
    ///
    /// # Cancellation
    /// As after a crash: repeat the call.
    #[doc(alias = "downgrade")]
    pub async fn go_back(dir: &Path) -> Result<(), GoBackError> {
        if fs::exists(&dir.join(crate::directory::names::APP_STATES)) {
            return Err(GoBackError::StateOnDisk);
        }
        if marker_of(dir)?.format >= SEGMENTS {
            let path = dir.to_owned();
            let store = blocking(move || Self::open_any(&path, Opener::GoingBack)).await??;
            let release = store.release_allowed().await?;
            store.drop_asked_groups().await?;
            let format = match release {
                Release::V0_1 => store.copy_to_sled().await.map(|()| FIRST_FORMAT)?,
                Release::V0_2 => SNAPSHOT_FILES,
            };
            store.handle.shared.change_marker(|marker| marker.format = format)?;
            tracing::info!(dir = %dir.display(), %release, "an earlier release can open the store now");
        }
        // Another process may have opened the directory since.
        let _lock = Lock::to_write(dir)?;
        // An earlier call may have been killed before its marker was durable.
        fs::sync_dir(dir).map_err(|e| OpenError::io(dir, "syncing it", e))?;
        match marker_of(dir)?.format {
            ..SEGMENTS => {
                segments::remove(dir)?;
                snapshot_dir::remove(dir).map_err(|e| OpenError::io(dir, "removing snapshots", e))?;
            }
            SEGMENTS..=SNAPSHOT_FILES => segments::remove_high_water_mark::<C>(dir)?,
            _ => return Ok(()),
        }
        Ok(high_water_mark::remove(&System, dir)
            .map_err(|e| OpenError::io(dir, "removing its high-water mark", e))?)
    }

    /// The oldest release that understands everything in the store.
    async fn release_allowed(&self) -> Result<Release, GoBackError> {
        if self.has_lost_votes() {
            return Err(GoBackError::SetBack);
        }
        let mut version = ClusterVersion::FIRST;
        for group in self.groups()?.into_iter().chain(self.snapshot_groups()) {
            if self.log(group).log_state().await?.vote.is_contradicted() {
                return Err(GoBackError::Contradicted { group });
            }
            version = version.max(self.membership(group).await?.membership.version());
        }
        match version {
            ClusterVersion::FIRST => Ok(Release::V0_1),
            version if version <= ClusterVersion::SESSIONS => Ok(Release::V0_2),
            version => Err(GoBackError::Raised { version }),
        }
    }

    /// Removes from each record the group that its replica is asking to join, because no earlier release can
    /// decode that.
    async fn drop_asked_groups(&self) -> Result<(), StorageError> {
        for (group, record) in GroupStore::records(self)? {
            if matches!(record.stage, GroupStage::Asking { .. }) {
                let stage = record.stage.without_asked_group();
                GroupStore::record(self, group, Some(GroupRecord { stage, ..record })).await?;
            }
        }
        Ok(())
    }

    /// Copies logs and snapshots into sled. They are durable when this returns.
    async fn copy_to_sled(&self) -> Result<(), StorageError> {
        let shared = &self.handle.shared;
        // First remove what an upgrade or an earlier attempt has left behind.
        loop {
            let removable = old_data::removable(&shared.db(), &shared.limits);
            match removable.map_err(|e| shared.read_failed("data left over from an upgrade", e))? {
                keys if keys.is_empty() => break,
                keys => shared.queue.write(keys).await?,
            }
        }
        let mut output = BatchWriter { shared, batch: Vec::new(), bytes: 0, pending: VecDeque::new() };
        for group in self.groups()? {
            self.copy_log(group, &mut output).await?;
        }
        for group in self.snapshot_groups() {
            self.copy_snapshot(group, &mut output).await?;
        }
        output.submit();
        output.wait_until(0).await
    }

    async fn copy_log(&self, group: u64, output: &mut BatchWriter<'_>) -> Result<(), StorageError> {
        let log = self.handle.logs.cast::<C>().log(group);
        let reader = openraft_adapters::RaftLogStorage::<C>::reader(&*log);
        let head = Head::<C>::of(&self.log(group).log_state().await?);
        let mut old = OldLog::new(group, &self.handle.shared.limits);
        let mut indexes = head.indexes();
        while !indexes.is_empty() {
            let entries: EntryRange<C> =
                reader.read(indexes.clone(), READ_BYTES).await.map_err(|error| match error {
                    ReadError::Storage(error) => error,
                    error => StorageError::new(format!("reading the log of group {group}"), &error),
                })?;
            indexes.start = entries.last_log_id().next_index();
            old.add(&entries, &mut |key, value| output.put(key, value));
            output.wait_until(IN_FLIGHT).await?;
        }
        old.finish(&mut |key, value| output.put(key, value));
        let key = format::head(group);
        let value = format::seal_value(&key, &head);
        output.put(key, value);
        Ok(())
    }

    async fn copy_snapshot(&self, group: u64, output: &mut BatchWriter<'_>) -> Result<(), StorageError> {
        let Some(snapshot) = self.snapshots(group).current() else { return Ok(()) };
        let mut old = OldSnapshot::new(group, self.handle.shared.limits.part_bytes);
        let mut offset = 0;
        while offset < snapshot.source.len() {
            let chunk = snapshot.source.read_at(offset, old.chunk_bytes()).await?;
            offset += chunk.len() as u64;
            old.add(&chunk, &mut |key, value| output.put(key, value));
            output.wait_until(IN_FLIGHT).await?;
        }
        old.finish::<C>(snapshot.meta, &mut |key, value| output.put(key, value));
        Ok(())
    }
}

/// Collects keys and values into batches for the writer.
struct BatchWriter<'a> {
    shared: &'a SharedStore,
    batch: Vec<Write>,
    bytes: usize,
    pending: VecDeque<Pending>,
}

impl BatchWriter<'_> {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.bytes += key.len() + value.len();
        self.batch.push((key, Some(value)));
        let limits = &self.shared.limits;
        if self.bytes >= limits.batch_bytes / 2 || self.batch.len() >= limits.batch_keys {
            self.submit();
        }
    }

    fn submit(&mut self) {
        self.bytes = 0;
        self.pending.push_back(self.shared.queue.submit_keys(std::mem::take(&mut self.batch)));
    }

    /// Waits until at most `count` batches are in flight.
    async fn wait_until(&mut self, count: usize) -> Result<(), StorageError> {
        while self.pending.len() > count
            && let Some(first) = self.pending.pop_front()
        {
            first.wait().await?;
        }
        Ok(())
    }
}
