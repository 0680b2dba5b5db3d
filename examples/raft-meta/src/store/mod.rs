//! The replicated state: keys with their history, leases, users and roles, the members' names, and alarms.
//!
//! A request that changes keys takes exactly one new revision. No command fails in `apply`, where that would stop every
//! member: one that turns out invalid is checked before its first change, and its client gets the error.
//!
//! # Layout
//!
//! - this file: [`Store`], which is the [`DiskApp`], and what it tells its [`Observer`].
//! - `command`: what the log holds.
//! - `rows`: the tables, and the checksum of each row. `panics`: damage that redb does not report.
//! - `keyspace`: versions of keys, and ranges. `plan`: which operations a transaction carries out, and whether it may.
//! - `writer`: carries out commands. `sweep`: deletes what a compaction has given up.
//! - `accounts`: users and roles. `rights`: what they allow.
//! - `view`: reads. `list`: long answers. `history`: the events for a watcher.
//! - `snapshot`: the whole state as a stream. `import`: such a stream from a snapshot of etcd, whose file `bolt` reads.
//! - `bump`: the order to raise the revision after a recovery.

mod accounts;
mod bolt;
mod bump;
mod command;
mod history;
mod import;
mod keyspace;
mod list;
mod panics;
mod plan;
mod rights;
mod rows;
mod snapshot;
mod sweep;
mod view;
mod writer;

use std::fs::File;
use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft_node::{Batch, DiskApp, Opening, Protocol, StateError};
use parking_lot::{Mutex, RwLock};
use redb::{CompactionError, CompactionMode, Database, Durability, ReadableDatabase, ReadableTable};

pub use self::accounts::{AccountChange, AccountCommand, Role, User};
#[cfg(feature = "fuzzing")]
pub(crate) use self::bolt::fnv;
pub use self::bump::Bump;
pub use self::command::{Action, Command, Expiry, Renewal};
pub use self::history::{Page, Selection};
pub use self::import::{Import, Imported};
use self::list::Counts;
pub use self::list::Rest;
use self::panics::panic_is_damage;
pub use self::rights::{Caller, Rights, Use};
pub use self::rows::{Head, Lease};
use self::rows::{RECORDS, failed};
pub use self::snapshot::raise_revision;
#[cfg(feature = "fuzzing")]
pub(crate) use self::snapshot::{read_rows, write_rows};
pub use self::sweep::SWEEP_STEP;
pub use self::view::View;
use self::writer::Writer;
use crate::api::{AlarmMember, Error, Event, RequestOp, ResponseOp};

/// A defragmentation looks so often, with this pause, whether all views have ended.
const LOOKS_FOR_VIEWS: u32 = 200;
const PAUSE: Duration = Duration::from_millis(10);

/// The database of one replica.
pub struct Store {
    /// Only a defragmentation needs it for itself.
    database: RwLock<Database>,
    counts: Arc<Counts>,
    /// The database's file, for its length.
    file: Arc<File>,
    /// Until the node uses this database.
    waiting: Mutex<Option<Introduction>>,
    observer: OnceLock<Arc<dyn Observer>>,
    /// Views wait for this, so that no client reads a revision before the observer knows it.
    publishing: RwLock<()>,
    bump: Option<Bump>,
    /// Whether the order of `bump` was carried out since the last sync.
    is_bumped: AtomicBool,
}

/// The observer, and what it is told first.
type Introduction = (Arc<dyn Observer>, Head, Vec<Lease>);

/// The part of a server that follows its store. Its calls hold up writes, so they must not wait.
pub trait Observer: Send + Sync {
    /// The [`Command::process`] of this server. Only its commands get answers.
    fn process(&self) -> u64;

    /// How many bytes of events it takes from one batch.
    fn room_for_events(&self) -> usize;

    /// The node uses another state from now on: at its start, and after a snapshot.
    fn replaced(&self, head: Head, leases: Vec<Lease>);

    /// A batch is committed, and the next view will show it.
    fn applied(&self, head: Head, changes: Changes);

    /// The defragmentation that this process has asked for is over. It is not done if a view was open for too long.
    fn defragmented(&self, is_done: bool);
}

/// What a batch has done.
#[derive(Debug, Default)]
pub struct Changes {
    /// With their previous versions. `None` if there was no room for them.
    pub events: Option<Vec<Event>>,
    /// The leases that were granted or renewed, and with `None` those that have ended.
    pub leases: Vec<(i64, Option<Lease>)>,
    /// By [`Command::request`].
    pub answers: Vec<(u64, Result<Outcome, Error>)>,
    wants_defragmentation: bool,
}

/// What a command has done. Each kind fills in what it has.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The revision after the command.
    pub revision: i64,
    /// The answer to an operation on keys.
    pub response: ResponseOp,
    /// The time to live of each lease that was granted or renewed, or 0 if there is no such lease.
    pub ttls: Vec<Result<i64, Error>>,
    /// The alarm that was raised or ended.
    pub alarm: Option<AlarmMember>,
}

/// Why a request has no answer.
#[derive(Debug)]
pub enum Fault {
    /// The request is wrong, on every replica.
    Refused(Error),
    /// This replica's database has failed.
    Failed(StateError),
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

impl From<StateError> for Fault {
    fn from(error: StateError) -> Self {
        Self::Failed(error)
    }
}

/// Keeps what is for the client apart from what is for the library.
pub(crate) fn divide<T>(result: Result<T, Fault>) -> Result<Result<T, Error>, StateError> {
    match result {
        Ok(answer) => Ok(Ok(answer)),
        Err(Fault::Refused(error)) => Ok(Err(error)),
        Err(Fault::Failed(error)) => Err(error),
    }
}

impl Store {
    /// Opens the database with a cache of `cache_bytes`, or creates it.
    ///
    /// # Errors
    /// If redb fails, or a later release has written the database.
    pub fn open(
        opening: &Opening,
        cache_bytes: usize,
        observer: Option<Arc<dyn Observer>>,
    ) -> Result<Self, StateError> {
        panic_is_damage(|| Self::open_file(opening, cache_bytes, observer))
    }

    /// The same store, which follows the order in `bump` when a recovery has cut its history.
    #[must_use]
    pub fn with_bump(mut self, bump: Bump) -> Self {
        self.bump = Some(bump);
        self
    }

    fn open_file(
        opening: &Opening,
        cache_bytes: usize,
        observer: Option<Arc<dyn Observer>>,
    ) -> Result<Self, StateError> {
        let path = opening.directory.join("meta.redb");
        let database = Database::builder().set_cache_size(cache_bytes).create(&path).map_err(failed)?;
        let store = Self {
            database: RwLock::new(database),
            counts: Arc::default(),
            file: Arc::new(File::open(path)?),
            waiting: Mutex::new(None),
            observer: OnceLock::new(),
            publishing: RwLock::new(()),
            bump: None,
            is_bumped: AtomicBool::new(false),
        };
        // A view can open only tables that exist.
        store.change(|_| Ok(()))?;
        if let Some(observer) = observer {
            let view = store.view()?;
            *store.waiting.lock() = Some((observer, view.head().clone(), view.leases()?));
        }
        Ok(store)
    }

    /// Runs one transaction, and does not sync it.
    fn change(&self, work: impl FnOnce(&mut Writer<'_>) -> Result<(), StateError>) -> Result<(), StateError> {
        let observer = self.observer.get();
        let mut transaction = self.database.read().begin_write().map_err(failed)?;
        transaction.set_durability(Durability::None)?;
        let mut writer = Writer::open(&transaction, observer.map(|observer| &**observer))?;
        work(&mut writer)?;
        let (head, changes) = writer.close()?;
        let publishing = self.publishing.write();
        transaction.commit().map_err(failed)?;
        let Some(observer) = observer else { return Ok(()) };
        let wants_defragmentation = changes.wants_defragmentation;
        observer.applied(head, changes);
        drop(publishing);
        if wants_defragmentation {
            observer.defragmented(self.defragment()?);
        }
        Ok(())
    }

    /// Shrinks the file. Reads wait meanwhile. Returns `false` if a view did not end in time.
    fn defragment(&self) -> Result<bool, StateError> {
        let mut database = self.database.write();
        for _ in 0..LOOKS_FOR_VIEWS {
            match database.compact(CompactionMode::Balanced) {
                Err(CompactionError::TransactionInProgress) => std::thread::sleep(PAUSE),
                done => {
                    drop(database);
                    return done.map_err(failed).and_then(|_| self.sync()).map(|()| true);
                }
            }
        }
        Ok(false)
    }
}

impl Protocol for Store {
    type Command = Command;
    /// The node that was asked makes the answer when it applies the command itself.
    type Reply = ();
    /// One that changes nothing.
    type Query = RequestOp;
    type Answer = Result<ResponseOp, Error>;
}

impl DiskApp for Store {
    type View = View;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError> {
        self.guarded(|| {
            self.change(|writer| {
                if let Some(bump) = self.bump.as_ref().filter(|_| batch.history_cut().is_some())
                    && let Some(by) = bump.ordered()?
                {
                    writer.raise_revision(by)?;
                    self.is_bumped.store(true, Ordering::Relaxed);
                }
                let records = batch.run(|log_id, command| writer.execute(log_id.index, command))?;
                records.iter().try_for_each(|(key, value)| writer.set_record(key, value.as_deref()))
            })
        })
    }

    fn sync(&self) -> Result<(), StateError> {
        self.guarded(|| {
            let mut transaction = self.database.read().begin_write().map_err(failed)?;
            // Otherwise the start after a crash reads the whole file.
            transaction.set_quick_repair(true);
            transaction.commit().map_err(failed)
        })?;
        let done = self.bump.as_ref().filter(|_| self.is_bumped.swap(false, Ordering::Relaxed));
        Ok(done.map_or(Ok(()), |bump| bump.order(None))?)
    }

    fn view(&self) -> Result<View, StateError> {
        let publishing = self.publishing.read();
        let transaction = self.database.read().begin_read().map_err(failed)?;
        drop(publishing);
        panic_is_damage(|| View::open(transaction, self.file.clone(), self.counts.clone()))
    }

    fn records(view: &View) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
        panic_is_damage(|| {
            let records = view.table(RECORDS)?;
            let rows = records.iter().map_err(failed)?;
            rows.map(|row| {
                row.map(|(key, value)| (key.value().to_vec(), value.value().to_vec())).map_err(failed)
            })
            .collect()
        })
    }

    fn query(view: &View, query: RequestOp) -> Result<Self::Answer, StateError> {
        view.guarded(|view| divide(view.answer(&query, &Rights::ALL)))
    }

    fn snapshot(view: &View, out: &mut dyn Write) -> Result<(), StateError> {
        panic_is_damage(|| snapshot::write(view, out))
    }

    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        snapshot::restore(self, input)
    }

    fn size(view: &View) -> Result<Option<u64>, StateError> {
        Ok(Some(view.head().used_bytes))
    }

    fn hash(view: &View) -> Result<Option<u64>, StateError> {
        Ok(Some(view.head().hash))
    }

    fn enter_service(&self) {
        if let Some((observer, head, leases)) = self.waiting.lock().take() {
            self.observer.get_or_init(|| observer).replaced(head, leases);
        }
    }
}
