//! `Database` and `DatabaseView`: a [`DiskApp`] with its type erased, so that most of the library is compiled only once.
//!
//! Also converts between a database and a snapshot. A snapshot has the same format as that of an
//! [`App`](crate::App): the client sessions, followed by the application's data.

use std::any::Any;
use std::fmt;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use openraft_adapters::{ClientSessions, EntryBatch, EntryRange};
use openraft_storage_sled::StateOwner;

use super::app::{DiskApp, Opening};
use super::batch;
use super::error::StateError;
use super::records::{Meta, Position, Record, Stored};
use super::reporter::{NodePool, StateReporter};
use crate::base::any_types::AnyTypes;
use crate::budget::Budget;

/// An open database. See [`DiskApp`] for the methods that are not described here.
pub(crate) trait Database: Send + Sync {
    /// The value that implements [`DiskApp`].
    fn app(&self) -> &dyn Any;
    /// Commits a batch that has only these records, and no commands.
    fn store(&self, records: Vec<Record>) -> Result<(), StateError>;
    /// Applies entries to a database that is not in service.
    fn replay(&self, entries: &EntryRange<AnyTypes>) -> Result<(), StateError>;
    fn sync(&self) -> Result<(), StateError>;
    fn begin_sync(&self) -> Option<BoxFuture<'static, Result<(), StateError>>>;
    fn ready(&self) -> Option<BoxFuture<'static, ()>>;
    fn verify(&self) -> Result<(), StateError>;
    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError>;
    fn view(&self) -> Result<Box<dyn DatabaseView + '_>, StateError>;
}

/// A read transaction. See [`DiskApp`] for the methods that are not described here.
pub(crate) trait DatabaseView {
    /// `None` if the database has no records yet.
    fn records(&self) -> Result<Option<Stored>, StateError>;
    fn snapshot(&self, out: &mut dyn Write) -> Result<(), StateError>;
    fn size(&self) -> Result<Option<u64>, StateError>;
    fn hash(&self) -> Result<Option<u64>, StateError>;
    fn needs_rehash(&self) -> bool;
    /// `None` unless the state is in the library's tables.
    fn tables(&self) -> Option<&openraft_tables::View>;
    /// Whether the state is in the library's tables, and `hash` is their hash of writes.
    fn is_table_hash(&self, hash: Option<u64>) -> bool;
}

/// The records of a state that must have them. They are stored when it is created, so their absence is corruption.
pub(super) fn required_records(view: &dyn DatabaseView) -> Result<Stored, StateError> {
    view.records()?.ok_or_else(|| StateError::damaged("the library's records are missing"))
}

struct ViewOf<A: DiskApp>(A::View);

impl<A: DiskApp> Database for A {
    fn app(&self) -> &dyn Any {
        self
    }

    fn store(&self, records: Vec<Record>) -> Result<(), StateError> {
        batch::store(self, records)
    }

    fn replay(&self, entries: &EntryRange<AnyTypes>) -> Result<(), StateError> {
        let stored = required_records(&*Database::view(self)?)?;
        let mut ledger = batch::Ledger::<A>::of(&stored)?;
        // The caller does not know the type of the commands, so they are decoded again here.
        let typed_entries = EntryBatch::decode(entries.encoded().concat().into()).map_err(StateError::new)?;
        ledger.apply(self, &EntryRange::from_batch(typed_entries))?;
        Ok(())
    }

    fn sync(&self) -> Result<(), StateError> {
        DiskApp::sync(self)
    }

    fn begin_sync(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        DiskApp::begin_sync(self)
    }

    fn ready(&self) -> Option<BoxFuture<'static, ()>> {
        DiskApp::ready(self)
    }

    fn verify(&self) -> Result<(), StateError> {
        DiskApp::verify(self)
    }

    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        DiskApp::restore(self, input)
    }

    fn view(&self) -> Result<Box<dyn DatabaseView + '_>, StateError> {
        Ok(Box::new(ViewOf::<A>(DiskApp::view(self)?)))
    }
}

impl<A: DiskApp> DatabaseView for ViewOf<A> {
    fn records(&self) -> Result<Option<Stored>, StateError> {
        Stored::decode(A::records(&self.0)?)
    }

    fn snapshot(&self, out: &mut dyn Write) -> Result<(), StateError> {
        A::snapshot(&self.0, out)
    }

    fn size(&self) -> Result<Option<u64>, StateError> {
        A::size(&self.0)
    }

    fn hash(&self) -> Result<Option<u64>, StateError> {
        A::hash(&self.0)
    }

    fn needs_rehash(&self) -> bool {
        A::needs_rehash(&self.0)
    }

    fn tables(&self) -> Option<&openraft_tables::View> {
        A::TABLES.map(|tables| tables(&self.0))
    }

    fn is_table_hash(&self, hash: Option<u64>) -> bool {
        A::TABLES.is_some_and(|tables| tables(&self.0).hash_of_writes() == hash)
    }
}

impl dyn Database {
    /// Downcasts to the application's type, which must be the one that opened this database.
    pub(crate) fn typed<A: DiskApp>(&self) -> &A {
        self.app().downcast_ref().expect("all databases of a node have the type of its handle")
    }
}

/// A view that can be written as a snapshot.
pub(crate) struct Export<'a> {
    view: Box<dyn DatabaseView + 'a>,
    pub(crate) position: Position,
    encoded_sessions: Vec<u8>,
}

impl<'a> Export<'a> {
    /// Opens a view, and reads the position and the sessions from it, so that they match its data.
    pub(crate) fn of(database: &'a dyn Database) -> Result<Self, StateError> {
        let view = database.view()?;
        let stored = required_records(&*view)?;
        let cluster_version = stored.position.membership.membership.version();
        let encoded_sessions = stored.sessions::<AnyTypes>()?.encode(cluster_version);
        Ok(Self { view, position: stored.position, encoded_sessions })
    }

    pub(crate) fn write(&self, out: &mut dyn Write) -> Result<(), StateError> {
        out.write_all(&self.encoded_sessions)?;
        self.view.snapshot(out)
    }
}

pub(crate) type Open = dyn Fn(&Opening) -> Result<Box<dyn Database>, StateError> + Send + Sync;

/// Opens the databases of a [`DiskApp`], so that [`Examination`](crate::Examination) and
/// [`Survivor`](crate::Survivor) can read a state on disk.
#[derive(Clone)]
pub struct StateOpener {
    pub(crate) open: Arc<Open>,
    pub(crate) pool: Arc<NodePool>,
    /// `None` in offline tools.
    pub(crate) budget: Option<Arc<Budget>>,
    /// Increases whenever a database of this replica writes or syncs. That shows the leader that a snapshot
    /// installation is making progress.
    pub(crate) activity: Arc<AtomicU64>,
    /// Set if this opens the library's tables just to inspect them, so that tools need not copy them first.
    pub(crate) only_inspects_tables: bool,
}

impl fmt::Debug for StateOpener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StateOpener")
    }
}

impl StateOpener {
    /// Creates an opener from the same function that you pass to
    /// [`Node::builder_on_disk`](crate::Node::builder_on_disk).
    pub fn new<A: DiskApp>(open: impl Fn(&Opening) -> Result<A, StateError> + Send + Sync + 'static) -> Self {
        Self {
            open: Arc::new(move |opening: &Opening| {
                #[cfg(feature = "testing")]
                if openraft_adapters::system::is_simulated() && !A::USES_SIMULATED_FILES {
                    return super::mirror::open(opening, &|opening| Ok(Box::new(open(opening)?)));
                }
                Ok(Box::new(open(opening)?) as Box<dyn Database>)
            }),
            pool: Arc::default(),
            budget: None,
            activity: Arc::default(),
            only_inspects_tables: false,
        }
    }

    /// Sizes the caches and buffers of [tables](crate::tables) for a process that may use `bytes` of memory, like
    /// [`NodeBuilder::memory_limit`](crate::NodeBuilder::memory_limit). The default is the cgroup's limit, if there is one.
    #[must_use]
    pub fn memory_limit(self, bytes: u64) -> Self {
        let pool = NodePool::default();
        pool.tool_memory_bytes.get_or_init(|| bytes);
        Self { pool: Arc::new(pool), ..self }
    }

    /// A copy for one replica of a running node, with its own activity counter.
    pub(super) fn for_replica(&self, budget: Arc<Budget>) -> Self {
        Self { budget: Some(budget), activity: Arc::default(), ..self.clone() }
    }

    /// Call this after each step of an installation. See [`activity`](Self::activity).
    pub(super) fn record_activity(&self) {
        self.activity.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn open(&self, group: u64, directory: &Path) -> Result<Box<dyn Database>, StateError> {
        let (database, _reporter) = self.open_with_reporter(group, directory)?;
        Ok(database)
    }

    pub(super) fn open_with_reporter(
        &self,
        group: u64,
        directory: &Path,
    ) -> Result<(Box<dyn Database>, StateReporter), StateError> {
        let reporter = StateReporter::new(self.clone());
        let opening = Opening { group, directory: directory.to_owned(), reporter };
        let database = (self.open)(&opening)?;
        self.record_activity();
        Ok((database, opening.reporter))
    }

    /// Creates a state in the empty directory `dir`, syncs it and closes it. Without a `snapshot`, the state is
    /// empty.
    pub(crate) fn fill(
        &self,
        dir: &Path,
        owner: StateOwner,
        snapshot: Option<(&Meta, &mut dyn Read)>,
    ) -> Result<(), StateError> {
        let database = self.open(owner.group, dir)?;
        let mut sessions = ClientSessions::<AnyTypes>::new();
        let mut position = Position { owner, applied: None, membership: Default::default() };
        if let Some((meta, input)) = snapshot {
            sessions.read(meta.membership.membership.version(), input)?;
            database.restore(input)?;
            check_fully_read(input)?;
            position.applied = meta.last_log_id;
            position.membership = meta.membership.clone();
        }
        database.store(position.records(&mut sessions, true))?;
        database.sync()?;
        self.record_activity();
        check_position(&*database, &position)
    }
}

/// Reads `input` to its end, and fails if the application has left any of it.
fn check_fully_read(input: &mut dyn Read) -> Result<(), StateError> {
    let unread = io::copy(input, &mut io::sink())?;
    if unread > 0 {
        return Err(StateError::new(format!("DiskApp::restore left {unread} bytes of the snapshot unread")));
    }
    Ok(())
}

/// Reads the records back, to catch an application that does not store them before its state is used.
fn check_position(database: &dyn Database, expected: &Position) -> Result<(), StateError> {
    let stored = database.view()?.records()?;
    if stored.is_some_and(|stored| stored.position == *expected) {
        return Ok(());
    }
    Err(StateError::new("DiskApp::records does not return the records that DiskApp::apply was given"))
}
