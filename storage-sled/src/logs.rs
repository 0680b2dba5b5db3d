//! The segments that hold the logs, in a directory beside sled's files, and the upgrade of a directory whose logs are in sled.
//!
//! The upgrade copies the logs into segments and makes these durable. Then its caller replaces the marker, and from this
//! moment the segments count. Only then are the logs in sled removed. If there is a crash before the renaming, the next
//! start begins again: segments beside a marker of an earlier format are never continued, because an earlier release may
//! have written to sled since.

use std::fs;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use openraft_adapters::engine::LogIdOptionExt;
use openraft_adapters::{IoFlushed, RaftLogStorage, RaftTypeConfig, StorageError};
use openraft_log_store::system::sync_dir;
use openraft_log_store::{GroupLog, LogOptions, LogStore, OpenError as LogError};

use crate::OpenError;
use crate::lock::{WIND_UP_PAUSE, WIND_UP_TRIES};
use crate::marker::EVIDENCE;
use crate::old_logs::{self, Head, OldLogError};

pub(crate) const DIR: &str = "log";
/// How many bytes the upgrade submits before it waits for the disk.
const IN_FLIGHT_BYTES: u64 = 4 << 20;

/// The directory of the segments.
pub(crate) fn dir(store: &Path) -> PathBuf {
    store.join(DIR)
}

/// Removes the segments, if there are any.
pub(crate) fn remove(store: &Path) -> Result<(), OpenError> {
    let removed = match fs::remove_dir_all(dir(store)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        removed => removed.and_then(|()| sync_dir(store)),
    };
    removed.map_err(|e| OpenError::io(store, "removing the segments of the log", e))
}

/// Opens the segments of a directory of this format; `None` if nothing is left of them.
pub(crate) fn open<C: RaftTypeConfig>(
    store: &Path,
    format: u32,
    read_only: bool,
) -> Result<Option<LogStore<C>>, OpenError> {
    let mut options = LogOptions::default();
    options.create_if_missing = false;
    options.demand_evidence = format >= EVIDENCE;
    let open = if read_only { LogStore::open_read_only } else { LogStore::open };
    match when_free(|| open(&dir(store), options.clone())) {
        Err(LogError::Missing { .. }) => Ok(None),
        opened => opened.map(Some).map_err(|error| OpenError::of_log(store, error)),
    }
}

/// Begins a new log in `place`, which has none, for the store in `store`.
pub(crate) fn create<C: RaftTypeConfig>(store: &Path, place: &Path) -> Result<LogStore<C>, OpenError> {
    let created = when_free(|| LogStore::open(&dir(place), LogOptions::default()));
    created.map_err(|error| OpenError::of_log(store, error))
}

/// Removes the log's evidence, which release 0.2.0 does not keep up.
pub(crate) fn remove_evidence<C: RaftTypeConfig>(store: &Path) -> Result<(), OpenError> {
    when_free(|| LogStore::<C>::remove_evidence(&dir(store))).map_err(|error| OpenError::of_log(store, error))
}

/// Repeats `call` while the log is in use. We hold the lock of the whole directory, so only an earlier handle of this process can
/// still wind up.
fn when_free<T>(call: impl Fn() -> Result<T, LogError>) -> Result<T, LogError> {
    for _ in 0..WIND_UP_TRIES {
        match call() {
            Err(LogError::InUse { .. }) => thread::sleep(WIND_UP_PAUSE),
            result => return result,
        }
    }
    call()
}

/// Marks the logs as set back, and blocks until this is durable.
pub(crate) fn mark_set_back<C: RaftTypeConfig>(logs: &LogStore<C>) -> Result<(), StorageError> {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    // The caller may be a task of tokio, whose budget would never be renewed here.
    let mut marking = pin!(tokio::task::coop::unconstrained(logs.mark_set_back()));
    loop {
        match marking.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => return result,
            Poll::Pending => thread::park(),
        }
    }
}

/// Copies the logs of the store in `dir` from sled into new segments in `place`. They count when the marker is replaced.
pub(crate) fn upgrade<C: RaftTypeConfig>(
    dir: &Path,
    place: &Path,
    db: &sled::Db,
) -> Result<LogStore<C>, OpenError> {
    let heads = old_logs::heads::<C>(db).map_err(|e| OpenError::damaged(dir, e))?;
    let bytes: u64 = heads.values().map(|head| head.log_bytes).sum();
    tracing::info!(dir = %dir.display(), groups = heads.len(), bytes, "the logs are copied from sled into segments");
    remove(place)?;
    let logs = create(dir, place)?;
    for (group, head) in heads {
        copy(db, group, &head, &logs.log(group)).map_err(|error| match error {
            Failure::Read(error) => OpenError::damaged(dir, error),
            Failure::Write(error) => OpenError::io(dir, "writing segments", std::io::Error::other(error)),
        })?;
    }
    Ok(logs)
}

enum Failure {
    Read(OldLogError),
    Write(StorageError),
}

/// Copies the log of one group. It is durable when this returns.
fn copy<C: RaftTypeConfig>(
    db: &sled::Db,
    group: u64,
    head: &Head<C>,
    log: &GroupLog<C>,
) -> Result<(), Failure> {
    if let Some(purged) = head.purged {
        log.purge(purged, IoFlushed::new(|_| {}));
    }
    let Range { start: mut next, end } = head.indexes();
    let mut submitted = 0;
    while next < end {
        let entries = old_logs::read::<C>(db, group, next..end).map_err(Failure::Read)?;
        next = entries.last_log_id().next_index();
        submitted += entries.weight();
        if submitted < IN_FLIGHT_BYTES {
            log.append(entries, IoFlushed::new(|_| {}));
        } else {
            submitted = 0;
            wait(|io| log.append(entries, io)).map_err(Failure::Write)?;
        }
    }
    if let Some(committed) = head.committed {
        log.save_committed(committed);
    }
    // When this is durable, all before it is.
    wait(|io| log.save_vote(head.vote, io)).map_err(Failure::Write)
}

/// Submits a write and blocks until it is durable.
fn wait(submit: impl FnOnce(IoFlushed)) -> Result<(), StorageError> {
    let (tell, told) = mpsc::channel();
    submit(IoFlushed::new(move |result| {
        // The other end waits.
        let _ = tell.send(result);
    }));
    told.recv().unwrap_or_else(|_| Err(StorageError::message("a write to the log", "it was never completed")))
}
