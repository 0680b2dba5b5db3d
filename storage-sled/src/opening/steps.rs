//! Opens a directory that is locked: reads its parts, compares them, brings them into the newest format, and starts the writer.
//!
//! | who opens | the disk has room | the disk is full |
//! |---|---|---|
//! | a node, format 6 or later | in place | sled from a copy; the writer opens it in place when there is room |
//! | a node, an earlier format | in place, with the upgrade | frozen: upgraded into a temporary directory; writes wait for room, and then fail |
//! | a tool that writes | as for a node | in place, or refused |
//! | a reader | frozen: sled from a copy; an earlier format is upgraded into a temporary directory | the same |

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft_adapters::{Identity, RaftTypeConfig, StorageError};
use openraft_log_store::LogStore;
use parking_lot::Mutex;
use tempfile::TempDir;

use super::losses;
use super::salvage::Salvage;
use crate::db::database::{self, Database, Sizes};
use crate::db::evidence::{self, Latest};
use crate::db::shared::{Frozen, Limits, SharedStore};
use crate::db::tally::Tally;
use crate::db::writer::{self, Writer};
use crate::directory::disk::{self, Disk};
use crate::directory::error::OpenError;
use crate::directory::lock::Lock;
use crate::directory::marker::{EVIDENCE, Marker, SEGMENTS, SNAPSHOT_FILES, Stage};
use crate::directory::{aside, files, names};
use crate::handle::Handle;
use crate::identity::IdentityState;
use crate::legacy;
use crate::segments::{self, Access};
use crate::snapshot::dir::FoundSnapshots;
use crate::snapshot::{SnapshotRegistry, dir as snapshot_dir};
use crate::store::SledStore;

/// Who opens the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opener {
    Node,
    Tool,
    /// A tool that makes the directory ready for an earlier release. If it refuses, that release must still open a directory of
    /// its own, so format 6 stays.
    GoingBack,
    Reader,
}

pub(crate) struct Opening {
    pub(crate) dir: PathBuf,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) lock: Lock,
    pub(crate) marker: Marker,
    pub(crate) opener: Opener,
    pub(crate) cache_bytes: u64,
}

impl Opening {
    /// Opens the store. With `new` it is one that is being created, for this identity.
    pub(crate) fn run<C: RaftTypeConfig>(
        self,
        new: Option<Identity<C::NodeId>>,
    ) -> Result<Arc<SledStore<C>>, OpenError> {
        let dir = self.dir.clone();
        // sled returns an error for most damage, but panics for some.
        catch_unwind(AssertUnwindSafe(|| self.open(new)))
            .unwrap_or_else(|_| Err(OpenError::damaged(&dir, "sled panicked while it read its database")))
    }

    fn open<C: RaftTypeConfig>(
        self,
        new: Option<Identity<C::NodeId>>,
    ) -> Result<Arc<SledStore<C>>, OpenError> {
        let (dir, created) = (self.dir.as_path(), new.is_some());
        let mut found = Vec::new();
        let (db, identity) = self.open_with_identity::<C>(new, &mut found)?;
        let has_evidence = !created && found.is_empty() && self.marker.format >= EVIDENCE;
        let compared = has_evidence.then(|| losses::of_database(dir, &db)).transpose()?;
        let evidence = compared.and_then(|compared| compared.map_err(|loss| found.push(loss)).ok());

        let frozen = self.frozen::<C>(&db)?;
        let mut temporary = None;
        let logs = Arc::new(self.open_logs::<C>(&db, frozen, &mut temporary, &mut found)?);
        let mut snapshots = self.open_snapshots::<C>(&db, frozen, &mut temporary)?;
        if found.is_empty() && !logs.is_set_back() {
            found.extend(losses::of_records(&db, &logs, &snapshots, identity.replica()));
        }
        for loss in &found {
            tracing::error!(dir = %dir.display(), loss, "the store has lost writes that it had acknowledged, and is set back");
        }
        let is_set_back = !found.is_empty();
        found.append(&mut snapshots.damage);

        let sizes = self.sizes();
        let Self { dir, disk, lock, marker, opener, .. } = self;
        tracing::info!(dir = %dir.display(), id = %marker.node, store_id = %marker.store, created, "store opened");
        let shared = Arc::new(SharedStore {
            dir,
            disk,
            limits: Limits::of_segment(sizes.segment_bytes),
            queue: Default::default(),
            counters: Default::default(),
            frozen,
            marker: Mutex::new(marker),
            database: Mutex::new(Arc::new(db)),
            _temporary: temporary,
            _lock: lock,
        });
        let start =
            WriterStart { shared: shared.clone(), logs: logs.clone(), sizes, opener, is_set_back, evidence };
        let thread = start.spawn()?;
        let handle = Arc::new(Handle::new(logs, shared, thread, is_set_back));
        let snapshots = SnapshotRegistry::new(&handle, snapshots.found);
        Ok(Arc::new(SledStore { handle, identity, snapshots, found }))
    }

    fn sizes(&self) -> Sizes {
        Sizes { cache_bytes: self.cache_bytes, segment_bytes: self.marker.segment_size }
    }

    fn room_needed(&self) -> u64 {
        Limits::of_segment(self.marker.segment_size).room_needed()
    }

    fn open_with_identity<C: RaftTypeConfig>(
        &self,
        new: Option<Identity<C::NodeId>>,
        found: &mut Vec<String>,
    ) -> Result<(Database, IdentityState<C>), OpenError> {
        let dir = self.dir.as_path();
        let db = if new.is_some() || self.marker.format < SNAPSHOT_FILES {
            self.open_database()?
        } else {
            match self.open_unless_lost()? {
                Ok(db) => db,
                Err(cause) => return self.replace_database(&cause, found),
            }
        };
        let identity = match new {
            Some(identity) => IdentityState::create(dir, &db, identity)?,
            None => IdentityState::load(dir, &db, &self.marker)?,
        };
        Ok((db, identity))
    }

    /// Returns the database, or else why it is lost.
    fn open_unless_lost(&self) -> Result<Result<Database, String>, OpenError> {
        if self.opener == Opener::Tool {
            // sled overwrites what it cannot read. A copy is tried first, so that a lost database is set aside as it was found.
            let copy = database::check_present(&self.dir)
                .and_then(|()| Database::open_copy(&self.dir, self.sizes()));
            if let Ok(Err(cause)) = losses::of_whole_database(copy) {
                return Ok(Err(cause));
            }
        }
        losses::of_whole_database(self.open_database())
    }

    /// Gives a tool an empty database in the place of a lost one.
    fn replace_database<C: RaftTypeConfig>(
        &self,
        cause: &str,
        found: &mut Vec<String>,
    ) -> Result<(Database, IdentityState<C>), OpenError> {
        let dir = self.dir.as_path();
        if matches!(self.opener, Opener::Node | Opener::GoingBack) {
            let way_out = "if the node has no peers, `raftctl recover DIR` makes a new cluster from its log and snapshots";
            return Err(OpenError::damaged(dir, format!("{cause}; {way_out}")));
        }
        let salvage = Salvage::<C>::read(&self.disk, dir, &self.marker, cause)?;
        let db = if self.opener == Opener::Reader {
            Database::open_empty(dir, self.sizes())?
        } else {
            aside::set_database_aside(&*self.disk, dir)?;
            files::create_data_files(&*self.disk, dir)?;
            Database::open(&*self.disk, dir, self.sizes())?
        };
        salvage.record_removed(dir, &db)?;
        found.push(format!(
            "the database is lost, with the id of the cluster, the records of the groups and the notes of the application ({cause})"
        ));
        Ok((db, IdentityState::unrecorded(salvage.identity)))
    }

    fn open_database(&self) -> Result<Database, OpenError> {
        let dir = self.dir.as_path();
        if self.marker.stage != Stage::Creating {
            database::check_present(dir)?;
            if self.opener == Opener::Reader {
                return Database::open_copy(dir, self.sizes());
            }
            database::check_readable(dir)?;
            if self.opener == Opener::Node && disk::room_for_files(dir) < self.room_needed() {
                match Database::open_copy(dir, self.sizes()) {
                    // The little room that the disk has may still be enough.
                    Err(error @ OpenError::Io { .. }) => {
                        tracing::warn!(%error, "sled is opened on a full disk")
                    }
                    opened => return opened,
                }
            }
        }
        Database::open(&*self.disk, dir, self.sizes())
    }

    /// Why the store will take no writes, if so.
    fn frozen<C: RaftTypeConfig>(&self, db: &Database) -> Result<Option<Frozen>, OpenError> {
        if self.opener == Opener::Reader {
            return Ok(Some(Frozen::ReadOnly));
        }
        if self.marker.format >= SNAPSHOT_FILES {
            return Ok(None);
        }
        let needed = self.room_for_upgrade::<C>(db);
        if !db.is_copy() && disk::room_for_files(&self.dir) >= needed {
            Ok(None)
        } else if self.opener == Opener::Node {
            Ok(Some(Frozen::BeforeUpgrade { needed }))
        } else {
            let action = format!("finding {} MiB for its upgrade", needed.div_ceil(1 << 20));
            Err(OpenError::io(&self.dir, action, io::ErrorKind::StorageFull.into()))
        }
    }

    /// The room that is needed to move logs and snapshots out of sled, in bytes.
    fn room_for_upgrade<C: RaftTypeConfig>(&self, db: &Database) -> u64 {
        let logs = if self.marker.format < SEGMENTS { legacy::logs::bytes::<C>(db) } else { 0 };
        let snapshots =
            if self.marker.format < SNAPSHOT_FILES { legacy::snapshots::bytes::<C>(db) } else { 0 };
        logs.saturating_add(snapshots).saturating_add(self.room_needed())
    }

    /// The directory that gets the logs and snapshots which this opening has to create.
    fn place<'a, C: RaftTypeConfig>(
        &'a self,
        db: &Database,
        frozen: Option<Frozen>,
        temporary: &'a mut Option<TempDir>,
    ) -> Result<&'a Path, OpenError> {
        if frozen.is_some() && temporary.is_none() {
            *temporary = Some(files::temporary(&self.dir, self.room_for_upgrade::<C>(db))?);
        }
        Ok(temporary.as_ref().map_or(self.dir.as_path(), TempDir::path))
    }

    fn open_logs<C: RaftTypeConfig>(
        &self,
        db: &Database,
        frozen: Option<Frozen>,
        temporary: &mut Option<TempDir>,
        found: &mut Vec<String>,
    ) -> Result<LogStore<C>, OpenError> {
        let (dir, format) = (self.dir.as_path(), self.marker.format);
        if self.marker.stage == Stage::Creating {
            return segments::create(dir, dir);
        }
        if format < SEGMENTS {
            return legacy::upgrade::move_logs(dir, self.place::<C>(db, frozen, temporary)?, db);
        }
        let access = if frozen.is_some() { Access::ReadOnly } else { Access::ReadWrite };
        if let Some(logs) = segments::open(dir, format, access)? {
            return Ok(logs);
        }
        let loss = format!("the directory {} is empty or gone, with all entries and votes", names::LOG);
        if format < EVIDENCE || (db.is_copy() && frozen.is_none()) {
            return Err(OpenError::damaged(dir, loss));
        }
        found.push(loss);
        if frozen.is_none() {
            // If a crash comes before the new log is marked, the next start sees the loss by this.
            evidence::remove(&*self.disk, dir).map_err(|e| OpenError::io(dir, "removing its evidence", e))?;
        }
        segments::create(dir, self.place::<C>(db, frozen, temporary)?)
    }

    fn open_snapshots<C: RaftTypeConfig>(
        &self,
        db: &Database,
        frozen: Option<Frozen>,
        temporary: &mut Option<TempDir>,
    ) -> Result<FoundSnapshots<C>, OpenError> {
        let dir = self.dir.as_path();
        let mut place = dir;
        if self.marker.format < SNAPSHOT_FILES {
            place = self.place::<C>(db, frozen, temporary)?;
            legacy::snapshots::upgrade::<C>(&self.disk, dir, place, db)?;
        }
        let load = if frozen.is_some() { snapshot_dir::survey } else { snapshot_dir::load };
        load(&self.disk, place).map_err(|e| OpenError::io(dir, "reading its snapshots", e))
    }
}

/// What has to be written before the writer takes its first round.
struct WriterStart<C: RaftTypeConfig> {
    /// Closed before `shared`, which unlocks the directory.
    logs: Arc<LogStore<C>>,
    shared: Arc<SharedStore>,
    sizes: Sizes,
    opener: Opener,
    /// Whether this opening has found a loss.
    is_set_back: bool,
    /// The evidence, if it exists and the database agrees with it.
    evidence: Option<Latest>,
}

impl<C: RaftTypeConfig> WriterStart<C> {
    /// Starts the writer's thread. Unless the store is frozen or waits for room, the opening is durable when this returns.
    fn spawn(self) -> Result<std::thread::JoinHandle<()>, OpenError> {
        let (shared, dir) = (self.shared.clone(), self.shared.dir.clone());
        let is_copy = shared.db().is_copy();
        let run: Box<dyn FnOnce() + Send> = match shared.frozen {
            Some(frozen) => Box::new(move || writer::refuse_frozen(&shared, frozen)),
            None if is_copy => Box::new(move || match self.write_when_there_is_room() {
                Ok(writer) => writer.run(),
                Err(cause) => writer::refuse_after(&shared, &cause),
            }),
            None => {
                let writer = self.write().map_err(|e| OpenError::io(&dir, "writing", io::Error::other(e)))?;
                Box::new(move || writer.run())
            }
        };
        let thread = std::thread::Builder::new().name("sled-writer".to_owned()).spawn(run);
        thread.map_err(|e| OpenError::io(&dir, "starting a thread", e))
    }

    fn write_when_there_is_room(self) -> Result<Writer, StorageError> {
        let shared = &self.shared;
        shared.wait_for_room(disk::room_for_files, shared.limits.room_needed())?;
        let action = format!("opening {}", shared.file());
        let db = database::check_readable(&shared.dir)
            .and_then(|()| Database::open(&*shared.disk, &shared.dir, self.sizes))
            .map_err(|error| StorageError::new(action.clone(), &error))?;
        if Tally::anew(&db) != Tally::anew(&shared.db()) {
            return Err(StorageError::message(action, "it has changed since the node has started"));
        }
        *shared.database.lock() = Arc::new(db);
        self.write()
    }

    /// The order lets a crash come anywhere. The mark is durable before a new tally hides the loss. Logs, snapshots and evidence
    /// are durable before the marker makes them count.
    fn write(self) -> Result<Writer, StorageError> {
        if self.is_set_back {
            segments::mark_set_back(&self.logs)?;
        }
        let writer = Writer::open(self.shared.clone(), self.evidence.filter(|_| !self.is_set_back))?;
        let has_evidence = self.logs.has_evidence() && self.opener != Opener::GoingBack;
        let format = if has_evidence { EVIDENCE } else { SNAPSHOT_FILES };
        self.shared.change_marker(|marker| {
            marker.format = marker.format.max(format);
            if marker.stage == Stage::Creating {
                marker.stage = Stage::Complete;
            }
        })?;
        files::restore_owner(&self.shared.dir);
        Ok(writer)
    }
}
