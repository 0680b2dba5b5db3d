//! Opens a locked directory: reads its parts, checks them against each other, upgrades them to the newest
//! format, and starts the writer.
//!
//! | who opens | the disk has free space | the disk is full |
//! |---|---|---|
//! | a node, format 6 or later | in place | sled from a copy; the writer opens it in place once space is free |
//! | a node, an earlier format | in place, with the upgrade | frozen: upgraded into a temporary directory; writes wait for free space, and then fail |
//! | a tool that writes | as for a node | in place, or refused |
//! | a reader | frozen: sled from a copy; an earlier format is upgraded into a temporary directory | the same |

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft_adapters::system::thread::SlowMutex;
use openraft_adapters::{DefaultIds, Identity, IdsOf, RaftTypeConfig};
use openraft_log_store::LogStore;
use parking_lot::Mutex;

use super::losses;
use super::opener::Opener;
use super::salvage::Salvage;
use super::writer_start::WriterStart;
use crate::db::database::{self, Database, Sizes};
use crate::db::high_water_mark;
use crate::db::shared::{Frozen, Limits, SharedStore};
use crate::db::tree::Tree;
use crate::directory::ballast::Ballast;
use crate::directory::disk::{self, Disk};
use crate::directory::error::OpenError;
use crate::directory::files::Temporary;
use crate::directory::lock::Lock;
use crate::directory::marker::{HIGH_WATER_MARKS, Marker, SEGMENTS, SNAPSHOT_FILES, Stage};
use crate::directory::{aside, files, names};
use crate::handle::Handle;
use crate::identity::IdentityState;
use crate::legacy;
use crate::segments::{self, Access};
use crate::snapshot::dir::FoundSnapshots;
use crate::snapshot::{SnapshotRegistry, dir as snapshot_dir};
use crate::store::SledStore;

pub(crate) struct Opening {
    pub(crate) dir: PathBuf,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) lock: Lock,
    pub(crate) marker: Marker,
    pub(crate) opener: Opener,
    pub(crate) cache_bytes: u64,
}

/// The fields of a [`SledStore`].
struct Opened<C: RaftTypeConfig> {
    handle: Arc<Handle<C>>,
    identity: IdentityState<C>,
    snapshots: SnapshotRegistry<C>,
    problems: Vec<String>,
}

/// [`legacy::upgrade::move_logs`], the only step that needs the type of the application's proposals.
type MoveLogs<C> = fn(&Path, &Path, &Tree) -> Result<LogStore<C>, OpenError>;

openraft_adapters::precompile!(Opening::open_or_catch::<DefaultIds>);

impl Opening {
    /// Opens the store. If the store is being created, `new` is its identity.
    pub(crate) fn run<C: RaftTypeConfig>(
        self,
        new: Option<Identity<C::NodeId>>,
    ) -> Result<Arc<SledStore<C>>, OpenError> {
        let move_logs: MoveLogs<IdsOf<C>> =
            |dir, place, db| Ok(legacy::upgrade::move_logs::<C>(dir, place, db)?.cast());
        let Opened { handle, identity, snapshots, problems } = self.open_or_catch(new, move_logs)?;
        Ok(Arc::new(SledStore { handle, identity, snapshots, problems }))
    }

    #[inline(never)]
    fn open_or_catch<C: RaftTypeConfig>(
        self,
        new: Option<Identity<C::NodeId>>,
        move_logs: MoveLogs<C>,
    ) -> Result<Opened<C>, OpenError> {
        let dir = self.dir.clone();
        // sled returns an error for most corruption, but panics for some.
        catch_unwind(AssertUnwindSafe(|| self.open(new, move_logs)))
            .unwrap_or_else(|_| Err(OpenError::damaged(&dir, "sled panicked while reading the database")))
    }

    fn open<C: RaftTypeConfig>(
        self,
        new: Option<Identity<C::NodeId>>,
        move_logs: MoveLogs<C>,
    ) -> Result<Opened<C>, OpenError> {
        let dir = self.dir.as_path();
        let created = new.is_some();
        let mut problems = Vec::new();
        let (db, identity) = self.open_with_identity::<C>(new, &mut problems)?;
        let mut high_water_mark = None;
        if !created && problems.is_empty() && self.marker.format >= HIGH_WATER_MARKS {
            match losses::compare_with_high_water_mark(dir, &db)? {
                Ok(latest) => high_water_mark = Some(latest),
                Err(loss) => problems.push(loss),
            }
        }

        let frozen = self.frozen::<C>(&db)?;
        let mut temporary = None;
        let logs = Arc::new(self.open_logs::<C>(&db, frozen, &mut temporary, &mut problems, move_logs)?);
        let mut snapshots = self.open_snapshots::<C>(&db, frozen, &mut temporary)?;
        if problems.is_empty() && !logs.is_set_back() {
            problems.extend(losses::find_missing_record(&db, &logs, &snapshots, identity.replica()));
        }
        for loss in &problems {
            tracing::error!(
                dir = %dir.display(),
                loss,
                "the store is rolled back: it has lost acknowledged writes"
            );
        }
        let is_rolled_back = !problems.is_empty();
        problems.append(&mut snapshots.corruption);

        let sizes = self.sizes();
        let id = &self.marker.node;
        let store_id = &self.marker.store;
        tracing::info!(dir = %dir.display(), %id, %store_id, created, "store opened");
        let opener = self.opener;
        let shared = self.into_shared(db, frozen, temporary);
        let start = WriterStart {
            shared: shared.clone(),
            logs: logs.clone(),
            sizes,
            opener,
            is_rolled_back,
            high_water_mark,
        };
        let thread = start.spawn()?;
        let handle = Arc::new(Handle::new(logs, shared, thread, is_rolled_back));
        let snapshots = SnapshotRegistry::new(&handle, snapshots.found);
        Ok(Opened { handle, identity, snapshots, problems })
    }

    fn into_shared(
        self,
        db: Database,
        frozen: Option<Frozen>,
        temporary: Option<Temporary>,
    ) -> Arc<SharedStore> {
        let Self { dir, disk, lock, marker, .. } = self;
        Arc::new(SharedStore {
            ballast: Ballast::in_store(&dir),
            dir,
            disk,
            limits: Limits::for_segment_size(marker.segment_size),
            queue: Default::default(),
            counters: Default::default(),
            frozen,
            marker: SlowMutex::new(marker),
            database: Mutex::new(Arc::new(db)),
            _temporary: temporary,
            _lock: lock,
        })
    }

    fn sizes(&self) -> Sizes {
        Sizes { cache_bytes: self.cache_bytes, segment_bytes: self.marker.segment_size }
    }

    fn min_free_space(&self) -> u64 {
        Limits::for_segment_size(self.marker.segment_size).min_free_space()
    }

    fn open_with_identity<C: RaftTypeConfig>(
        &self,
        new: Option<Identity<C::NodeId>>,
        problems: &mut Vec<String>,
    ) -> Result<(Database, IdentityState<C>), OpenError> {
        let dir = self.dir.as_path();
        let db = if new.is_some() || self.marker.format < SNAPSHOT_FILES {
            self.open_database()?
        } else {
            match self.open_unless_lost()? {
                Ok(db) => db,
                Err(cause) => return self.replace_database(&cause, problems),
            }
        };
        let identity = match new {
            Some(identity) => IdentityState::create(dir, &db, identity)?,
            None => IdentityState::load(dir, &db, &self.marker)?,
        };
        Ok((db, identity))
    }

    /// Returns the database, or the reason why it counts as lost.
    fn open_unless_lost(&self) -> Result<Result<Database, String>, OpenError> {
        if self.opener == Opener::Tool {
            // sled overwrites what it cannot read. Try a copy first, so that a lost database is set aside
            // unchanged.
            let copy = database::check_present(&self.dir)
                .and_then(|()| Database::open_copy(&self.dir, self.sizes()));
            if let Ok(Err(cause)) = losses::usable_database(copy) {
                return Ok(Err(cause));
            }
        }
        losses::usable_database(self.open_database())
    }

    /// Replaces a lost database with an empty one. Only tools and readers may do this.
    fn replace_database<C: RaftTypeConfig>(
        &self,
        cause: &str,
        problems: &mut Vec<String>,
    ) -> Result<(Database, IdentityState<C>), OpenError> {
        let dir = self.dir.as_path();
        if matches!(self.opener, Opener::Node | Opener::GoingBack) {
            let way_out = "if the node has no peers, `raftctl recover DIR` creates a new cluster from its \
                log and snapshots";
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
        problems.push(format!(
            "the database is lost, including the cluster id, the group records and the application's notes \
             ({cause})"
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
            if self.opener == Opener::Node && disk::free_space_for_files(dir) < self.min_free_space() {
                match Database::open_copy(dir, self.sizes()) {
                    // The little free space that is left may still be enough.
                    Err(error @ OpenError::Io { .. }) => {
                        tracing::warn!(%error, "opening sled on a full disk")
                    }
                    opened => return opened,
                }
            }
        }
        Database::open(&*self.disk, dir, self.sizes())
    }

    /// Why the store will not accept writes, or `None` if it will.
    fn frozen<C: RaftTypeConfig>(&self, db: &Database) -> Result<Option<Frozen>, OpenError> {
        if self.opener == Opener::Reader {
            return Ok(Some(Frozen::ReadOnly));
        }
        if self.marker.format >= SNAPSHOT_FILES {
            return Ok(None);
        }
        let needed = self.space_for_upgrade::<C>(db);
        if !db.is_copy() && disk::free_space_for_files(&self.dir) >= needed {
            Ok(None)
        } else if self.opener == Opener::Node {
            Ok(Some(Frozen::BeforeUpgrade { needed }))
        } else {
            let action = format!("its upgrade needs {} MiB of free space", needed.div_ceil(1 << 20));
            Err(OpenError::io(&self.dir, action, io::ErrorKind::StorageFull.into()))
        }
    }

    /// The free space needed to move logs and snapshots out of sled, in bytes.
    fn space_for_upgrade<C: RaftTypeConfig>(&self, db: &Database) -> u64 {
        let logs = if self.marker.format < SEGMENTS { legacy::logs::bytes::<C>(db) } else { 0 };
        let snapshots =
            if self.marker.format < SNAPSHOT_FILES { legacy::snapshots::bytes::<C>(db) } else { 0 };
        logs.saturating_add(snapshots).saturating_add(self.min_free_space())
    }

    /// Where to create new logs and snapshots: the store's directory, or a temporary one if the store is frozen.
    fn place<'a, C: RaftTypeConfig>(
        &'a self,
        db: &Database,
        frozen: Option<Frozen>,
        temporary: &'a mut Option<Temporary>,
    ) -> Result<&'a Path, OpenError> {
        if frozen.is_some() && temporary.is_none() {
            *temporary = Some(files::temporary(&self.dir, self.space_for_upgrade::<C>(db))?);
        }
        Ok(temporary.as_ref().map_or(self.dir.as_path(), Temporary::path))
    }

    fn open_logs<C: RaftTypeConfig>(
        &self,
        db: &Database,
        frozen: Option<Frozen>,
        temporary: &mut Option<Temporary>,
        problems: &mut Vec<String>,
        move_logs: MoveLogs<C>,
    ) -> Result<LogStore<C>, OpenError> {
        let dir = self.dir.as_path();
        let format = self.marker.format;
        if self.marker.stage == Stage::Creating {
            return segments::create(dir, dir);
        }
        if format < SEGMENTS {
            return move_logs(dir, self.place::<C>(db, frozen, temporary)?, db);
        }
        let access = if frozen.is_some() { Access::ReadOnly } else { Access::ReadWrite };
        if let Some(logs) = segments::open(dir, format, access)? {
            return Ok(logs);
        }
        let loss =
            format!("the directory {} is empty or missing, so all entries and votes are lost", names::LOG);
        if format < HIGH_WATER_MARKS || (db.is_copy() && frozen.is_none()) {
            return Err(OpenError::damaged(dir, loss));
        }
        problems.push(loss);
        if frozen.is_none() {
            // After a crash before the new log is marked as rolled back, the database's missing high-water
            // mark still reveals the loss.
            high_water_mark::remove(&*self.disk, dir)
                .map_err(|e| OpenError::io(dir, "removing its high-water mark", e))?;
        }
        segments::create(dir, self.place::<C>(db, frozen, temporary)?)
    }

    fn open_snapshots<C: RaftTypeConfig>(
        &self,
        db: &Database,
        frozen: Option<Frozen>,
        temporary: &mut Option<Temporary>,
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
