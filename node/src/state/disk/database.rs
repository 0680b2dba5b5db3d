//! `Database`: an open [`DiskApp`] without its type, and what the library does with one.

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

/// [`DiskApp`] explains the methods.
pub(crate) trait Database: Send + Sync {
    /// The value that implements [`DiskApp`].
    fn app(&self) -> &dyn Any;
    fn store(&self, records: Vec<Record>) -> Result<(), StateError>;
    /// Applies entries to a database that is not in service.
    fn replay(&self, entries: &EntryRange<AnyTypes>) -> Result<(), StateError>;
    fn sync(&self) -> Result<(), StateError>;
    fn begin_sync(&self) -> Option<BoxFuture<'static, Result<(), StateError>>>;
    fn ready(&self) -> Option<BoxFuture<'static, ()>>;
    fn verify(&self) -> Result<(), StateError>;
    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError>;
    fn view(&self) -> Result<Box<dyn View + '_>, StateError>;
}

pub(crate) trait View {
    fn records(&self) -> Result<Option<Stored>, StateError>;
    fn snapshot(&self, out: &mut dyn Write) -> Result<(), StateError>;
    fn size(&self) -> Result<Option<u64>, StateError>;
    fn hash(&self) -> Result<Option<u64>, StateError>;
    fn needs_rehash(&self) -> bool;
    fn tables(&self) -> Option<&openraft_tables::View>;
    /// Whether the state is in the library's tables, and `hash` is their hash of writes.
    fn is_table_hash(&self, hash: Option<u64>) -> bool;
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
        let stored = Database::view(self)?
            .records()?
            .ok_or_else(|| StateError::damaged("the library's records are missing"))?;
        let mut ledger = batch::Ledger::<A>::of(&stored)?;
        let typed = EntryBatch::decode(entries.encoded().concat().into()).map_err(StateError::new)?;
        ledger.apply(self, &EntryRange::from_batch(typed)).map(drop)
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

    fn view(&self) -> Result<Box<dyn View + '_>, StateError> {
        Ok(Box::new(ViewOf::<A>(DiskApp::view(self)?)))
    }
}

impl<A: DiskApp> View for ViewOf<A> {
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
    /// `A` must be the type with which this was opened.
    pub(crate) fn typed<A: DiskApp>(&self) -> &A {
        self.app().downcast_ref().expect("all databases of a node have the type of its handle")
    }
}

/// A view as a snapshot. Its content has the form of an [`App`](crate::App)'s: the sessions, then the state.
pub(crate) struct Export<'a> {
    view: Box<dyn View + 'a>,
    pub(crate) position: Position,
    sessions: Vec<u8>,
}

impl<'a> Export<'a> {
    /// Opens a view, and reads in it how far it is.
    pub(crate) fn of(database: &'a dyn Database) -> Result<Self, StateError> {
        let view = database.view()?;
        let stored =
            view.records()?.ok_or_else(|| StateError::damaged("the library's records are missing"))?;
        let sessions = stored.sessions::<AnyTypes>()?.encode(stored.position.membership.membership.version());
        Ok(Self { view, position: stored.position, sessions })
    }

    pub(crate) fn write(&self, out: &mut dyn Write) -> Result<(), StateError> {
        out.write_all(&self.sessions)?;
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
    pub(crate) budget: Option<Arc<Budget>>,
    /// Grows whenever a database of one replica writes or syncs. It tells the leader that an installation is advancing.
    pub(crate) activity: Arc<AtomicU64>,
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
        let open = move |opening: &Opening| {
            #[cfg(feature = "testing")]
            if openraft_adapters::system::is_simulated() && !A::USES_SIMULATED_FILES {
                return super::mirror::open(opening, &|opening| Ok(Box::new(open(opening)?)));
            }
            Ok(Box::new(open(opening)?) as Box<dyn Database>)
        };
        let (pool, activity) = Default::default();
        Self { open: Arc::new(open), pool, budget: None, activity, only_inspects_tables: false }
    }

    /// The same, for one replica of a node that has this `budget`.
    pub(super) fn on(&self, budget: Arc<Budget>) -> Self {
        Self { budget: Some(budget), activity: Arc::default(), ..self.clone() }
    }

    /// A step of an installation has ended.
    pub(super) fn record_activity(&self) {
        self.activity.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn open(&self, group: u64, directory: &Path) -> Result<Box<dyn Database>, StateError> {
        self.open_with_reporter(group, directory).map(|(database, _)| database)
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

    /// Makes a state in the empty directory `dir`, from a snapshot or else an empty one. Syncs and closes it.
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
            let unread = io::copy(input, &mut io::sink())?;
            if unread > 0 {
                return Err(StateError::new(format!(
                    "DiskApp::restore left {unread} bytes of the snapshot unread"
                )));
            }
            (position.applied, position.membership) = (meta.last_log_id, meta.membership.clone());
        }
        database.store(position.records(&mut sessions, true))?;
        database.sync()?;
        self.record_activity();
        match database.view()?.records()? {
            Some(stored) if stored.position == position => Ok(()),
            _ => Err(StateError::new(
                "DiskApp::records does not return the records that DiskApp::apply was given",
            )),
        }
    }
}
