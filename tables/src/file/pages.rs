//! `Pages`: redb's storage backend. It verifies every page that it returns, remembers the first error forever,
//! writes pages in file order, and waits for free space inside a write.

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::{fmt, io};

use openraft_adapters::panic_text;
use openraft_adapters::system::fs::is_full;
use openraft_adapters::system::scaled;
use openraft_adapters::system::thread::Thread;
use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::backlog::{Backlog, Call};
use super::device::{Device, Source};
use super::format::{HEADER_BYTES, Header};
use super::gathered::Gathered;
use super::sums::Sums;
use crate::error::Error;

/// The file is synced after each slice of a flush. Otherwise a sync of the log would have to wait for the
/// whole flush. Short slices keep that wait short, while long ones finish the flush sooner.
const SLICE_BYTES: RangeInclusive<u64> = 128 << 10..=1 << 20;
/// Pages are written once this many bytes have gathered, or before the next sync. A typical flush fits.
const GATHERED_BYTES: u64 = 8 << 20;

/// The store that owns the file.
pub(crate) trait Owner: Send + Sync {
    fn failed(&self, error: &Error);

    /// A write or a sync has succeeded.
    fn record_activity(&self);

    /// Scales `whole` by how full the next layer is. Writers must wait once that layer is full.
    fn share_of_next_layer(&self, whole: u64) -> u64;

    /// Calls `retry` periodically until it returns `true`. Returns immediately if the store does not wait for
    /// free space.
    fn wait_for_space(&self, retry: &mut dyn FnMut() -> bool);
}

pub(super) struct Pages {
    pub(super) device: Device,
    sums: Sums,
    /// The header as it was last written.
    header: Mutex<Vec<u8>>,
    gathered: Mutex<Gathered>,
    backlog: Backlog,
    /// Whether writes and syncs go to the backlog.
    may_lag: AtomicBool,
    unsynced_bytes: AtomicU64,
    fault: OnceLock<Error>,
    owner: OnceLock<Weak<dyn Owner>>,
}

impl Pages {
    pub(super) fn new(device: Device) -> Self {
        Self {
            device,
            sums: Sums::default(),
            header: Mutex::default(),
            gathered: Mutex::default(),
            backlog: Backlog::default(),
            may_lag: AtomicBool::new(false),
            unsynced_bytes: AtomicU64::new(0),
            fault: OnceLock::new(),
            owner: OnceLock::new(),
        }
    }

    pub(super) fn report_to(&self, owner: Weak<dyn Owner>) {
        self.owner.get_or_init(|| owner);
    }

    fn owner(&self) -> Option<Arc<dyn Owner>> {
        self.owner.get()?.upgrade()
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        self.fault.get().cloned().map_or(Ok(()), Err)
    }

    /// Records `error` unless the file has already failed. Returns the first error.
    pub(super) fn fail(&self, error: Error) -> Error {
        if self.fault.get().is_none() {
            // Notify the owner first, so that it learns of the failure before any caller does.
            if let Some(owner) = self.owner() {
                owner.failed(&error);
            }
        }
        self.fault.get_or_init(|| error).clone()
    }

    pub(super) fn close(&self) {
        self.fault.get_or_init(Error::closed);
        self.backlog.wait_until_empty();
        self.device.unlock();
    }

    /// Sets whether the writes and syncs that follow may return before the device has seen them.
    pub(super) fn allow_lag(&self, may_lag: bool) {
        self.may_lag.store(may_lag, Ordering::Relaxed);
    }

    /// Converts a redb error and fails the file. After an I/O error, redb only reports that one has happened,
    /// so the original error is returned instead.
    pub(super) fn explain(&self, error: impl Into<redb::Error>) -> Error {
        self.fail(match error.into() {
            error @ redb::Error::ValueTooLarge(_) => {
                Error::other(format_args!("a row is too large: {error}"))
            }
            // No I/O has failed, so the file's content is not what redb expects.
            error => Error::corrupt(format_args!("the tables file is inconsistent: {error}")),
        })
    }

    /// Reads without verifying. If the read fails twice, the file counts as corrupt.
    pub(super) fn load(&self, source: &Source, bytes: &mut [u8], at: u64) -> Result<(), Error> {
        if self.gathered.lock().read(at, bytes) || self.backlog.read(at, bytes) {
            return self.check();
        }
        // Failed calls also leave the backlog, so the device may not have the page.
        self.check()?;
        self.device.read(source, bytes, at).or_else(|_| self.device.read(source, bytes, at)).map_err(
            |error| {
                self.fail(Error::corrupt(format_args!(
                    "the tables file cannot be read at byte {at}: {error}"
                )))
            },
        )
    }

    pub(super) fn mismatch(&self, at: u64) -> Error {
        self.fail(Error::corrupt(format_args!(
            "the page at byte {at} of the tables file does not match its checksum"
        )))
    }

    /// The header that was last written.
    pub(super) fn header(&self) -> Result<Header, Error> {
        let header = self.header.lock().clone();
        Header::parse(&header).map_err(|error| self.fail(error))
    }

    /// Fails unless the header on the device matches the one that was last written.
    pub(super) fn verify_header(&self, source: &Source) -> Result<(), Error> {
        let mut found = [0; HEADER_BYTES];
        self.load(source, &mut found, 0)?;
        if *self.header.lock() == found { Ok(()) } else { Err(self.mismatch(0)) }
    }

    fn read(&self, at: u64, bytes: &mut [u8]) -> Result<(), Error> {
        self.load(&Source::Cache, bytes, at)?;
        match at {
            // redb first reads only the magic number, and checks it.
            0 if bytes.len() < HEADER_BYTES => {}
            0 => {
                let header = Header::parse(bytes).map_err(|error| self.fail(error))?;
                self.sums.learn_header(&header, self.len()?);
                *self.header.lock() = bytes[..HEADER_BYTES].to_vec();
            }
            _ => self.sums.verify(at, bytes).ok_or_else(|| self.mismatch(at))?,
        }
        Ok(())
    }

    fn write(self: &Arc<Self>, at: u64, bytes: &[u8]) -> Result<(), Error> {
        self.check()?;
        if at == 0 {
            self.write_gathered()?;
            self.write_now(at, bytes)?;
            *self.header.lock() = bytes[..HEADER_BYTES.min(bytes.len())].to_vec();
            return Ok(());
        }
        self.sums.record_write(at, bytes);
        if is_huge(bytes) {
            self.gathered.lock().discard(at, bytes.len());
            return self.write_now(at, bytes);
        }
        let page = bytes.to_vec();
        let mut gathered = self.gathered.lock();
        gathered.insert(at, page);
        let is_full = gathered.bytes() >= scaled(GATHERED_BYTES);
        drop(gathered);
        if is_full { self.write_gathered() } else { Ok(()) }
    }

    /// Only the thread that holds the write transaction calls this, so no page changes concurrently. redb's
    /// readers write pages only after a non-durable commit, which never happens here.
    fn write_gathered(self: &Arc<Self>) -> Result<(), Error> {
        let mut joined = Vec::new();
        loop {
            let first = self.gathered.lock().join_first(scaled(*SLICE_BYTES.start()), &mut joined);
            let Some(at) = first else { return Ok(()) };
            self.write_now(at, &joined)?;
            self.gathered.lock().discard(at, joined.len());
        }
    }

    fn write_now(self: &Arc<Self>, at: u64, bytes: &[u8]) -> Result<(), Error> {
        if self.may_lag.load(Ordering::Relaxed) && !is_huge(bytes) {
            self.leave_to_backlog(Call::Write(at, bytes.to_vec()))?;
        } else {
            self.backlog.wait_until_empty();
            self.write_device(at, bytes)?;
        }
        let unsynced = self.unsynced_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        if self.is_slice(unsynced + bytes.len() as u64) { self.sync() } else { Ok(()) }
    }

    fn sync(self: &Arc<Self>) -> Result<(), Error> {
        self.unsynced_bytes.store(0, Ordering::Relaxed);
        if self.may_lag.load(Ordering::Relaxed) {
            return self.leave_to_backlog(Call::Sync);
        }
        self.backlog.wait_until_empty();
        self.sync_device()
    }

    fn leave_to_backlog(self: &Arc<Self>, call: Call) -> Result<(), Error> {
        if self.backlog.push(call) {
            let pages = self.clone();
            if Thread::start("raft-load", Box::new(move || pages.serve_backlog())).is_err() {
                self.serve_backlog();
            }
        }
        self.check()
    }

    /// The first error is kept, and every call after it fails without touching the device.
    fn serve_backlog(&self) {
        self.backlog.serve(|call| {
            let outcome = catch_unwind(AssertUnwindSafe(|| match call {
                Call::Write(at, bytes) => self.write_device(*at, bytes),
                Call::Sync => self.sync_device(),
            }));
            // The panic may have come from the owner, so leave it to the next commit to notify it.
            if let Err(panic) = outcome {
                self.fault
                    .get_or_init(|| Error::other(format_args!("a write panicked: {}", panic_text(&*panic))));
            }
        });
    }

    fn set_len(self: &Arc<Self>, len: u64) -> Result<(), Error> {
        // A page that is not written yet may lie beyond the new end.
        self.write_gathered()?;
        self.backlog.wait_until_empty();
        self.change("resizing", || self.device.set_len(len))
    }

    /// Whether `bytes` of unsynced data make a full slice. Slices grow as writers catch up with the flush.
    fn is_slice(&self, bytes: u64) -> bool {
        let shortest = scaled(*SLICE_BYTES.start());
        let longest = scaled(*SLICE_BYTES.end());
        bytes >= shortest && bytes >= self.owner().map_or(longest, |owner| owner.share_of_next_layer(longest))
    }

    /// Runs `call`, and retries it while the disk is full. Unlike a sync, it is safe to retry: each attempt
    /// overwrites everything that the previous one may have changed.
    fn change(&self, action: &str, call: impl Fn() -> io::Result<()>) -> Result<(), Error> {
        self.check()?;
        let mut result = call();
        if let Some(owner) = self.owner()
            && is_disk_full(&result)
        {
            owner.wait_for_space(&mut || {
                result = call();
                !is_disk_full(&result)
            });
        }
        self.outcome_of(action, result)
    }

    fn write_device(&self, at: u64, bytes: &[u8]) -> Result<(), Error> {
        self.change("writing to", || self.device.write(bytes, at))
    }

    fn sync_device(&self) -> Result<(), Error> {
        self.check()?;
        self.outcome_of("syncing", self.device.sync())
    }

    fn outcome_of(&self, action: &str, result: io::Result<()>) -> Result<(), Error> {
        result.map_err(|error| self.failed_in(action, &error))?;
        if let Some(owner) = self.owner() {
            owner.record_activity();
        }
        Ok(())
    }

    fn len(&self) -> Result<u64, Error> {
        self.check()?;
        self.device.len().map_err(|error| self.failed_in("measuring", &error))
    }

    pub(super) fn failed_in(&self, action: &str, cause: &io::Error) -> Error {
        self.fail(Error::from_io(format_args!("{action} the tables file"), cause))
    }
}

fn is_disk_full(result: &io::Result<()>) -> bool {
    result.as_ref().is_err_and(is_full)
}

/// Buffering a huge row gains nothing, so it is written immediately.
fn is_huge(page: &[u8]) -> bool {
    page.len() as u64 > scaled(*SLICE_BYTES.end())
}

pub(super) struct Backend(pub(super) Arc<Pages>);

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Backend")
    }
}

fn for_redb<T>(result: Result<T, Error>) -> Result<T, BackendError> {
    result.map_err(|error| BackendError::Other(error.into()))
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        for_redb(self.0.len())
    }

    fn read(&self, at: u64, bytes: &mut [u8]) -> Result<(), BackendError> {
        for_redb(self.0.read(at, bytes))
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        for_redb(self.0.set_len(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        for_redb(self.0.write_gathered().and_then(|()| self.0.sync()))
    }

    fn write(&self, at: u64, bytes: &[u8]) -> Result<(), BackendError> {
        for_redb(self.0.write(at, bytes))
    }
}
