//! `Store`: the handle of the tables in one directory.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_adapters::system::fs;

use crate::error::Error;
use crate::file::{self, Database, Scrub};
use crate::pool::Pool;
use crate::shared::Shared;
use crate::view::View;
use crate::worker::Worker;
use crate::writer::Writer;

/// The tables in one directory.
///
/// Dropping it is like a crash: unsynced batches may be lost, and its views start to fail. The drop blocks
/// until any disk call in progress has returned.
#[doc(alias("database", "key-value store"))]
pub struct Store(Arc<Shared>);

/// Receives the events of a store that is [in service](Store::serve). It may be called on any thread, and must
/// not block or call the store.
pub trait Observer: Send + Sync {
    /// The store has failed and accepts no more calls. This is called before any caller sees the error, and
    /// may be called twice.
    fn failed(&self, error: &Error);

    /// A flush has started or stopped waiting for disk space.
    fn waits_for_room(&self, waits: bool);

    /// A flush has finished, or the file has shrunk. `view` has the new [sizes](View::sizes).
    fn resized(&self, view: &View);

    /// Whether the store may temporarily use `bytes` more disk space in order to shrink.
    fn has_room(&self, bytes: u64) -> bool;

    /// Whether the disk is nearly full. A file then shrinks once a third of it is unused, even a small one.
    /// Default: `false`.
    fn is_short_of_room(&self) -> bool {
        false
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Store")
    }
}

impl Store {
    /// Opens or creates the tables in the existing directory `dir`. Everything they hold is durable on return.
    /// The store caches up to `cache_bytes` of pages, in addition to the budget of `pool`.
    ///
    /// # Errors
    /// If the file is corrupt, already open or from a newer release, or if the disk fails or is full.
    pub fn open(dir: &Path, pool: &Pool, cache_bytes: usize) -> Result<Self, Error> {
        Self::start(Database::open_or_create(dir, cache_bytes)?, pool)
    }

    /// Opens the tables in `dir` without changing a byte there. Writes stay in memory. No other store may
    /// have them open.
    ///
    /// # Errors
    /// Like [`open`](Self::open), and if `dir` has no tables.
    pub fn inspect(dir: &Path, pool: &Pool, cache_bytes: usize) -> Result<Self, Error> {
        Self::start(Database::inspect(dir, cache_bytes)?, pool)
    }

    fn start(database: Arc<Database>, pool: &Pool) -> Result<Self, Error> {
        let base = database.base()?;
        Ok(Self(Shared::new(pool, Worker::new(database, pool.budget().flush_bytes()), base)))
    }

    /// Whether `dir` has tables.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn is_in(dir: &Path) -> Result<bool, Error> {
        file::path_exists(&dir.join(file::NAME), fs::entry)
    }

    /// Moves the closed tables in `from` to the directory `to` on the same disk, atomically and durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn relocate(from: &Path, to: &Path) -> Result<(), Error> {
        let moved = fs::rename(&from.join(file::NAME), &to.join(file::NAME)).and_then(|()| fs::sync_dir(to));
        moved.map_err(|error| Error::from_io(format_args!("moving the tables to {}", to.display()), &error))
    }

    /// Puts the store in service. From then on, a flush waits for free space on a full disk instead of
    /// failing, the store shrinks when much of its file is unused, and [`Pool::tick`] scrubs it. A second
    /// call does nothing.
    pub fn serve(&self, observer: Box<dyn Observer>) {
        self.0.serve(observer);
    }

    /// The tables after the last batch. This does not block.
    pub fn view(&self) -> View {
        self.0.view()
    }

    /// Completes when the next batch fits into memory, or the store has failed.
    #[doc(alias("backpressure", "write stall"))]
    pub fn ready(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.clone().ready()
    }

    /// Runs one batch atomically: new views see all of it once this returns, and none of it after an error. It
    /// becomes durable with the next flush. Unless the store is [ready](Self::ready), this may block until a
    /// flush has finished.
    ///
    /// # Errors
    /// If `work` fails, or if a read has failed, even one whose error `work` ignored.
    #[doc(alias = "transaction")]
    pub fn write<T, E: From<Error>>(&self, work: impl FnOnce(&mut Writer) -> Result<T, E>) -> Result<T, E> {
        finish(Writer::for_batch(&self.0)?, work)
    }

    /// Like [`write`](Self::write), for a tiny batch from a second writer. It never waits for the disk: while flushes are
    /// behind, it does nothing and returns `None`.
    ///
    /// # Errors
    /// If the store has failed.
    #[doc(hidden)]
    pub fn try_write<T>(&self, work: impl FnOnce(&mut Writer) -> T) -> Result<Option<T>, Error> {
        let Some(view) = self.0.try_begin()? else { return Ok(None) };
        finish(Writer::with_turn(&self.0, view), |tables| Ok(Some(work(tables))))
    }

    /// Like [`write`](Self::write), for more than fits into memory. It is not atomic: do not use the store
    /// after an error, or after a crash that came before the next [`sync`](Self::sync) returned. A sync that
    /// began before the end of the load does not count.
    ///
    /// Puts whose keys ascend within their table are appended, which is several times faster. Other writes
    /// [wait in memory](Pool::with_load_memory), and reach the file in sorted batches. `work` reads all its
    /// own writes.
    ///
    /// The tables have no [hash](View::hash_of_writes) afterwards, unless `work` [imports](Writer::import)
    /// one. A cluster that starts from such tables computes a hash from their rows, if its application uses
    /// that hash and the default snapshot format.
    ///
    /// # Errors
    /// Like [`write`](Self::write).
    #[doc(alias = "bulk load")]
    pub fn load<T, E: From<Error>>(&self, work: impl FnOnce(&mut Writer) -> Result<T, E>) -> Result<T, E> {
        let loaded = finish(Writer::for_load(&self.0)?, work);
        self.0.is_loaded.store(true, Ordering::Relaxed);
        loaded
    }

    /// Starts making all batches so far durable, and completes when they are. Later batches can be written in
    /// the meantime. The flush continues even if the future is dropped.
    ///
    /// # Errors
    /// If the store fails or is dropped first.
    #[doc(alias("fsync", "flush"))]
    pub fn begin_sync(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let shared = self.0.clone();
        let batch = self.0.request_flush();
        async move { shared.flushed(batch).await }
    }

    /// Blocks until all batches so far are durable.
    ///
    /// # Errors
    /// If the store fails.
    #[doc(alias("fsync", "flush"))]
    pub fn sync(&self) -> Result<(), Error> {
        let is_loaded = self.0.is_loaded.swap(false, Ordering::Relaxed);
        self.0.sync()?;
        if is_loaded {
            // One flipped bit, which no checksum covers, would select the previous commit. So that commit
            // must contain the whole load too.
            self.0.with_worker(|worker| worker.commit_empty(&self.0))?;
        }
        Ok(())
    }

    /// Increments `counter` whenever this store writes or syncs its file, which shows that a long load or
    /// sync is advancing. A second call does nothing.
    pub fn count_activity_in(&self, counter: Arc<AtomicU64>) {
        self.0.activity.get_or_init(|| counter);
    }

    /// Starts returning the file's unused space to the file system. It copies the rows into a new file while
    /// reads and writes continue. The old file is freed when its last view is dropped.
    ///
    /// # Errors
    /// If the disk fails or has no space for the copy. The store then keeps using its old file, unless the
    /// store itself has failed.
    #[doc(alias("compaction", "defragment", "vacuum"))]
    pub fn shrink(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let shrunk = self.0.want_rewrite();
        async { shrunk.await.unwrap_or_else(|_| Err(Error::closed())) }
    }

    /// Reads every page in use from the device, and verifies it. This evicts the file from the page cache.
    ///
    /// # Errors
    /// If a page is corrupt.
    #[doc(alias("scrub", "corrupt", "corruption"))]
    pub fn verify(&self) -> Result<(), Error> {
        let mut scrub = Scrub::default();
        while !self.0.with_worker(|worker| worker.database().verify(&mut scrub, self.0.flush_bytes()))? {}
        Ok(())
    }
}

fn finish<T, E: From<Error>>(
    mut writer: Writer,
    work: impl FnOnce(&mut Writer) -> Result<T, E>,
) -> Result<T, E> {
    let result = work(&mut writer);
    // Check this first, because `work` may have turned corruption into a different error.
    writer.check_all()?;
    let result = result?;
    writer.drain_unsorted();
    writer.commit()?;
    Ok(result)
}

impl Drop for Store {
    fn drop(&mut self) {
        self.0.close();
    }
}
