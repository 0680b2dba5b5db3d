//! The upgrade of a directory whose logs are in sled.
//!
//! The upgrade copies the logs into segments and makes them durable. Its caller then replaces the marker,
//! which makes the segments authoritative. Only then are the logs in sled removed. After a crash before the
//! marker is replaced, the next start begins from scratch. Segments next to a marker of an earlier format are
//! never reused, because an earlier release may have written to sled since.

use std::ops::Range;
use std::path::Path;

use openraft_adapters::engine::LogIdOptionExt;
use openraft_adapters::system::thread::block_on;
use openraft_adapters::{IoFlushed, RaftLogStorage, RaftTypeConfig, StorageError, flushed};
use openraft_log_store::{GroupLog, LogStore};

use super::logs::{self, Head, OldLogError};
use crate::db::tree::Tree;
use crate::directory::error::OpenError;
use crate::segments::{create, remove};

/// How many bytes the upgrade submits before it waits for the disk.
const IN_FLIGHT_BYTES: u64 = 4 << 20;

/// Copies the logs of the store in `dir` from sled into new segments in `place`. They take effect when the
/// marker is replaced.
pub(crate) fn move_logs<C: RaftTypeConfig>(
    dir: &Path,
    place: &Path,
    db: &Tree,
) -> Result<LogStore<C>, OpenError> {
    let heads = logs::heads::<C>(db).map_err(|e| OpenError::damaged(dir, e))?;
    let bytes: u64 = heads.values().map(|head| head.log_bytes).sum();
    tracing::info!(
        dir = %dir.display(),
        groups = heads.len(),
        bytes,
        "copying the logs from sled into segment files"
    );
    remove(place)?;
    let store = create(dir, place)?;
    for (group, head) in heads {
        copy(db, group, &head, &store.log(group)).map_err(|error| match error {
            CopyError::Read(error) => OpenError::damaged(dir, error),
            CopyError::Write(error) => OpenError::io(dir, "writing segments", std::io::Error::other(error)),
        })?;
    }
    Ok(store)
}

enum CopyError {
    Read(OldLogError),
    Write(StorageError),
}

/// Copies the log of one group. It is durable when this returns.
fn copy<C: RaftTypeConfig>(
    db: &Tree,
    group: u64,
    head: &Head<C>,
    log: &GroupLog<C>,
) -> Result<(), CopyError> {
    if let Some(purged) = head.purged {
        log.purge(purged, IoFlushed::new(|_| {}));
    }
    let Range { start: mut next, end } = head.indexes();
    let mut submitted = 0;
    while next < end {
        let entries = logs::read::<C>(db, group, next..end).map_err(CopyError::Read)?;
        next = entries.last_log_id().next_index();
        submitted += entries.weight();
        if submitted < IN_FLIGHT_BYTES {
            log.append(entries, IoFlushed::new(|_| {}));
        } else {
            submitted = 0;
            wait(|io| log.append(entries, io)).map_err(CopyError::Write)?;
        }
    }
    if let Some(committed) = head.committed {
        log.save_committed(committed);
    }
    // Once this write is durable, so are all earlier ones.
    wait(|io| log.save_vote(head.vote, io)).map_err(CopyError::Write)
}

/// Submits a write and blocks until it is durable.
fn wait(submit: impl FnOnce(IoFlushed)) -> Result<(), StorageError> {
    block_on(flushed(submit))
}
