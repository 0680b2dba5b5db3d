//! The [`Ledger`] as a state on disk: in a `journal`, or `tabled`. One type serves for both, so the library is compiled once.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_node::{App, Batch, DiskApp, Opening, StateError, StateOpener, tables};
use parking_lot::Mutex;

use crate::journal::{self, Content, Journal};
use crate::ledger::{Ledger, own_program};
use crate::tabled::{self, Tabled};
use crate::workload::Workload;

type Tables = tables::Store<Tabled>;

pub(crate) const TABLES: &str = "openraft-tables";
/// What the migration into tables leaves of a journal.
pub(crate) const FORMER_JOURNAL: &str = "journal.migrated";
/// Where it fills the tables.
pub(crate) const MIGRATING: &str = "migrating";

pub(crate) enum Database {
    Journal(Journal),
    Tables(Tables),
}

/// What a view of either shows.
pub enum View {
    /// That of a journal.
    Journal(Arc<Content>),
    /// That of tables.
    Tables(tables::View),
}

/// The state of a database after its last batch, for checks that must not wait for the disk.
pub(crate) type Shown = Mutex<Arc<Ledger>>;

/// For each program that keeps its states on disk, the state that each group has opened last.
static OPEN: Mutex<BTreeMap<usize, BTreeMap<u64, Weak<Shown>>>> = Mutex::new(BTreeMap::new());

/// Notes where the caller's program keeps its states.
pub(crate) fn note_start(is_on_disk: bool) {
    // An earlier program may have had the same number.
    crate::ledger::take_spoiling();
    match is_on_disk {
        true => OPEN.lock().insert(own_program(), BTreeMap::new()),
        false => OPEN.lock().remove(&own_program()),
    };
}

/// From now on, [`peek`] finds this state.
pub(crate) fn show(group: u64, state: &Arc<Shown>) {
    OPEN.lock().entry(own_program()).or_default().insert(group, Arc::downgrade(state));
}

/// `None` if the caller's program keeps its states in memory. Otherwise calls `look`, if `group` has a state.
pub(crate) fn peek<T>(group: u64, look: impl FnOnce(&Ledger) -> T) -> Option<Option<T>> {
    let state = OPEN.lock().get(&own_program())?.get(&group).and_then(Weak::upgrade);
    Some(state.map(|state| look(&state.lock())))
}

/// Opens the journal of a replica, for `Node::builder_on_disk`.
///
/// # Errors
/// If the simulated disk fails.
pub fn open_journal(opening: &Opening) -> Result<Ledger, StateError> {
    Ok(Ledger::in_database(Database::Journal(Journal::open(opening)?)))
}

pub(crate) fn open_tables(opening: &Opening, workload: Workload) -> Result<Ledger, StateError> {
    if fs::exists(&opening.directory.join(FORMER_JOURNAL)) {
        // The earlier program leaves an empty journal if somebody starts it here.
        drop(File::private(&opening.directory.join(journal::FILE), Open::Any));
    }
    let tables = Tables::with_cache(Tabled::new(opening.group, workload), opening, tabled::CACHE_BYTES)?;
    Ok(Ledger::in_database(Database::Tables(tables)))
}

/// Whether this is the file of a database. Tables keep a new one open after its rename.
pub(crate) fn is_state(file: &Path) -> bool {
    [journal::FILE, TABLES, "openraft-tables.new"].iter().any(|name| file.ends_with(name))
}

/// The directory with the tables of the state in the directory `state`, if these count.
fn tables_of(state: &Path) -> Option<PathBuf> {
    match fs::exists(&state.join(TABLES)) {
        true => Some(state.to_owned()),
        false => fs::exists(&state.join(FORMER_JOURNAL)).then(|| state.join(MIGRATING)),
    }
}

/// Opens tables where there are some, and otherwise a journal.
pub(crate) fn open_any(opening: &Opening, workload: Workload) -> Result<Ledger, StateError> {
    if tables_of(&opening.directory).is_some() {
        open_tables(opening, workload)
    } else {
        open_journal(opening)
    }
}

/// What offline tools need to read the states on disk of these nodes.
pub fn opener() -> StateOpener {
    StateOpener::new(|opening: &Opening| open_any(opening, Workload(0)))
}

/// How far the state in the directory `state` has the writes up to `upto`.
pub(crate) fn last_write(state: &Path, upto: u64) -> Option<u64> {
    match tables_of(state) {
        Some(dir) => tabled::last_write(&dir).filter(|index| *index > 0).map(|index| index.min(upto)),
        None => journal::last_write(state, upto),
    }
}

impl Ledger {
    fn tables(&self) -> Option<&Tables> {
        if let Database::Tables(tables) = self.database() { Some(tables) } else { None }
    }
}

impl DiskApp for Ledger {
    type View = View;

    const USES_SIMULATED_FILES: bool = true;
    const AFTER_ENTERING_SERVICE: Option<fn(&Self) -> Result<(), StateError>> =
        Some(|ledger| ledger.tables().map_or(Ok(()), |tables| tables.view().map(drop)));

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError> {
        match self.database() {
            Database::Journal(journal) => journal.apply(batch),
            Database::Tables(tables) => tables.apply_for(batch),
        }
    }

    fn sync(&self) -> Result<(), StateError> {
        match self.database() {
            Database::Journal(journal) => journal.sync(),
            Database::Tables(tables) => tables.sync(),
        }
    }

    fn view(&self) -> Result<View, StateError> {
        match self.database() {
            Database::Journal(journal) => journal.checked().map(View::Journal),
            Database::Tables(tables) => tables.view().map(View::Tables),
        }
    }

    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        match self.database() {
            Database::Journal(journal) => journal.restore(input),
            Database::Tables(tables) => tables.restore(input),
        }
    }

    fn records(view: &View) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
        match view {
            View::Journal(content) => Ok(content.records.clone().into_iter().collect()),
            View::Tables(view) => Tables::records(view),
        }
    }

    fn query(view: &View, key: u8) -> Result<Option<u64>, StateError> {
        match view {
            View::Journal(content) => Ok(App::query(&*content.ledger, key)),
            View::Tables(view) => Tables::query(view, key),
        }
    }

    fn snapshot(view: &View, out: &mut dyn Write) -> Result<(), StateError> {
        match view {
            View::Journal(content) => Ok(App::snapshot(&*content.ledger, out)?),
            View::Tables(view) => Tables::snapshot(view, out),
        }
    }

    fn size(view: &View) -> Result<Option<u64>, StateError> {
        match view {
            View::Journal(content) => Ok(Some(Ledger::size(&content.ledger))),
            View::Tables(view) => Tables::size(view),
        }
    }

    fn hash(view: &View) -> Result<Option<u64>, StateError> {
        match view {
            View::Journal(content) => Ok(Some(Ledger::hash(&content.ledger))),
            View::Tables(view) => Tables::hash(view),
        }
    }

    fn begin_sync(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        self.tables()?.begin_sync()
    }

    fn ready(&self) -> Option<BoxFuture<'static, ()>> {
        self.tables()?.ready()
    }

    fn shrink(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        self.tables()?.shrink()
    }

    fn enter_service(&self) {
        self.tables().inspect(|tables| tables.enter_service());
    }

    fn verify(&self) -> Result<(), StateError> {
        self.tables().map_or(Ok(()), Tables::verify)
    }
}
