//! `SledStore`: opens a directory as the store of one node, and gives access to its logs, snapshots and notes.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use openraft_adapters::engine::{NodeId, Replica, StoreId};
use openraft_adapters::{Identity, RaftLogStorage, RaftTypeConfig, StorageError};
use openraft_log_store::system::{blocking, locked};
use openraft_log_store::{LogMetrics, LogStore};

use crate::disk::{Disk, System};
use crate::error::OpenError;
use crate::files::{self, files_len};
use crate::identity::IdentityState;
use crate::lock::Lock;
use crate::log::SledLog;
use crate::marker::{Marker, SNAPSHOT_FILES, Stage};
use crate::metrics::SledMetrics;
use crate::opening::{Opener, Opening};
use crate::queue::{Submission, Work};
use crate::shared::SharedStore;
use crate::snapshot::{Registry, SledSnapshots};
use crate::{aside, format, logs, old_data, snapshot_dir};

const DEFAULT_CACHE_BYTES: u64 = 64 << 20;

/// How a directory is opened.
#[derive(Clone, Debug)]
pub struct SledOptions<NID> {
    /// The node that runs on it; recorded at creation, and compared at every later opening.
    pub node_id: NID,
    /// The cluster's human name; recorded and compared in the same way. At most 1 KiB.
    pub cluster_name: String,
    /// The target size of sled's page cache, in bytes. Default 64 MiB. It is no limit: with large entries, the cache
    /// can take several times as much.
    pub cache_capacity_bytes: u64,
    /// The size of sled's segments in bytes: a power of two from 1 MiB to 16 MiB. Default 8 MiB. A directory keeps the
    /// size that it was created with. No value in sled is larger than a 128th of it.
    pub segment_size_bytes: usize,
    /// Whether a missing directory is created, with its parents. Default `true`.
    pub create_if_missing: bool,
}

impl<NID> SledOptions<NID> {
    /// The defaults, for this node of this cluster.
    pub fn new(node_id: NID, cluster_name: impl Into<String>) -> Self {
        Self {
            node_id,
            cluster_name: cluster_name.into(),
            cache_capacity_bytes: DEFAULT_CACHE_BYTES,
            segment_size_bytes: 8 << 20,
            create_if_missing: true,
        }
    }
}

/// The store of one node: one directory, with one sled database and the logs of any number of groups.
///
/// It stays open until this value and all its logs, readers, snapshots and sources are dropped. Then the writer
/// finishes the queued writes, and the directory is unlocked.
pub struct SledStore<C: RaftTypeConfig> {
    pub(crate) handle: Arc<Handle<C>>,
    pub(crate) identity: IdentityState<C>,
    pub(crate) snapshots: Registry<C>,
    /// The damage that the opening has found outside the log, in words.
    pub(crate) found: Vec<String>,
}

/// Keeps the writer running for as long as anyone may submit.
pub(crate) struct Handle<C: RaftTypeConfig> {
    /// Closed before `shared`, which unlocks the directory.
    pub(crate) logs: Arc<LogStore<C>>,
    pub(crate) shared: Arc<SharedStore>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// Whether the opening has found a loss. The logs do not know of it if the store is frozen, or still waits for room.
    has_loss: AtomicBool,
}

impl<C: RaftTypeConfig> Drop for Handle<C> {
    fn drop(&mut self) {
        self.shared.queue.close();
        let thread = locked(&self.thread).take();
        // If a completion has dropped the last handle, this runs on the writer's thread, which cannot join itself.
        if let Some(thread) = thread.filter(|t| t.thread().id() != std::thread::current().id())
            && thread.join().is_err()
        {
            tracing::error!(dir = %self.shared.dir.display(), "the writer of the store panicked");
        }
    }
}

impl<C: RaftTypeConfig> SledStore<C> {
    /// Opens `dir`, and creates it if it is missing or empty. A new directory gets a random store id. When this
    /// returns, the id and all data found in the directory are durable.
    ///
    /// This blocks on the disk. It also waits about a second if an earlier handle of this process is still closing.
    ///
    /// A store on a full disk opens and can be read, and its writes wait for room. One that has lost writes opens too, and
    /// [is set back](Self::is_set_back).
    ///
    /// # Errors
    /// An [`OpenError`] that names the directory, what was found and what to do. A directory of another node or cluster,
    /// of a newer format, or that is no store at all is left as it is.
    pub fn open(dir: &Path, options: SledOptions<C::NodeId>) -> Result<Arc<Self>, OpenError> {
        Self::open_on(Arc::new(System), dir, options)
    }

    pub(crate) fn open_on(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: SledOptions<C::NodeId>,
    ) -> Result<Arc<Self>, OpenError> {
        check(&options)?;
        if !dir.exists() {
            if !options.create_if_missing {
                return Err(OpenError::Missing { dir: dir.to_owned() });
            }
            disk.create_dir(dir).map_err(|e| OpenError::io(dir, "creating it", e))?;
        }
        // Check the owner first, so that another node's directory is not even locked.
        check_owner(dir, Marker::read(dir)?, &options)?;
        let lock = Lock::to_write(dir)?;
        aside::finish(&*disk, dir)?;
        // Read again, now that nobody else can change it.
        let found = check_owner(dir, Marker::read(dir)?, &options)?;
        let cache_bytes = options.cache_capacity_bytes;
        let (marker, new) = match found.filter(|marker| marker.stage != Stage::Creating) {
            Some(marker) if marker.stage == Stage::Complete => (marker, None),
            Some(_) => return Err(OpenError::Recovering { dir: dir.to_owned() }),
            None => {
                begin_creation(&*disk, dir, options).map(|(marker, identity)| (marker, Some(identity)))?
            }
        };
        let store = Opening { dir: dir.to_owned(), disk, lock, marker, opener: Opener::Node, cache_bytes }
            .run(new)?;
        store.remove_old_data()?;
        Ok(store)
    }

    /// Opens the directory of any node, of any cluster, as a tool does: it never creates one. No node runs on it meanwhile.
    ///
    /// Unlike a node, a tool opens a directory whose database is lost, if its logs and snapshots are in files. The store is then
    /// [set back](Self::is_set_back), and has no cluster id and no notes. sled's files are moved into a subdirectory
    /// `set-aside-database-N`. The new database counts only once [`found_new_cluster`](Self::found_new_cluster) has finished.
    ///
    /// Blocks as [`open`](Self::open) does.
    ///
    /// # Errors
    /// An [`OpenError`], as from [`open`](Self::open).
    pub fn open_existing(dir: &Path) -> Result<Arc<Self>, OpenError> {
        let store = Self::open_any(dir, Opener::Tool)?;
        store.remove_old_data()?;
        Ok(store)
    }

    /// Like [`open_existing`](Self::open_existing), but nothing in the directory changes, whatever its format is, and its disk may be
    /// read-only. Every write fails. Several readers can have a directory open, but no node can start on it meanwhile.
    ///
    /// sled is read from a private copy in the system's temporary directory. A directory of release 0.1.0 has its logs and
    /// snapshots in sled, so it needs about twice its size there.
    ///
    /// # Errors
    /// An [`OpenError`], as from [`open`](Self::open).
    pub fn open_read_only(dir: &Path) -> Result<Arc<Self>, OpenError> {
        Self::open_any(dir, Opener::Reader)
    }

    /// Opens the directory of any node. What an upgrade has left in sled stays there.
    pub(crate) fn open_any(dir: &Path, opener: Opener) -> Result<Arc<Self>, OpenError> {
        let exists = || -> Result<Option<Marker>, OpenError> {
            let marker = if dir.exists() { Marker::read(dir)? } else { None };
            Ok(marker.filter(|marker| marker.stage != Stage::Creating))
        };
        let missing = || OpenError::Missing { dir: dir.to_owned() };
        exists()?.ok_or_else(missing)?;
        let lock = if opener == Opener::Reader {
            Lock::to_read(dir)?
        } else {
            let lock = Lock::to_write(dir)?;
            aside::finish(&System, dir)?;
            lock
        };
        let marker = exists()?.ok_or_else(missing)?;
        let (disk, cache_bytes) = (Arc::new(System), DEFAULT_CACHE_BYTES);
        Opening { dir: dir.to_owned(), disk, lock, marker, opener, cache_bytes }.run(None)
    }

    /// Lets the writer remove what an upgrade has left in sled.
    fn remove_old_data(&self) -> Result<(), OpenError> {
        let shared = &self.handle.shared;
        let left = old_data::removable(&shared.db(), &shared.limits);
        if !left.map_err(|e| OpenError::damaged(&shared.dir, e))?.is_empty() {
            shared.queue.submit(Submission { work: Work::RemoveOldData, flushed: None });
        }
        Ok(())
    }

    /// The log of `group`. A group is created by its first write. Only one core may write to each group.
    pub fn log(&self, group: u64) -> Arc<dyn RaftLogStorage<C>> {
        Arc::new(SledLog::new(self.handle.clone(), group))
    }

    /// The snapshots of `group`.
    pub fn snapshots(&self, group: u64) -> SledSnapshots<C> {
        self.snapshots.group(&self.handle, group)
    }

    /// The groups that have a snapshot, in ascending order.
    pub fn snapshot_groups(&self) -> Vec<u64> {
        self.snapshots.groups()
    }

    /// Whether the store has lost writes that it had acknowledged, in its logs or in sled. Its node then takes no part in any
    /// group. The store remembers this until [`found_new_cluster`](Self::found_new_cluster).
    pub fn is_set_back(&self) -> bool {
        self.handle.is_set_back()
    }

    /// Whether votes may be lost: a part of the log cannot be read, or the store [is set back](Self::is_set_back).
    pub fn has_lost_votes(&self) -> bool {
        self.handle.logs.has_lost_votes() || self.is_set_back()
    }

    /// What was found damaged or missing when the store was opened, in words for an operator. An opening reads only a part of
    /// the entries, and of each snapshot only its description.
    pub fn damage(&self) -> Vec<String> {
        self.found.iter().cloned().chain(self.handle.logs.damage().iter().map(ToString::to_string)).collect()
    }

    /// The format of the directory, as its file `openraft-store` states it.
    pub fn format(&self) -> u32 {
        self.handle.shared.marker().format
    }

    /// A note that the application left under `name`.
    ///
    /// # Errors
    /// If it cannot be read or is damaged.
    pub fn get_app(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        let shared = &self.handle.shared;
        let key = format::app(name);
        let failed = |cause: String| shared.read_failed(format_args!("the note {name:?}"), cause);
        let value = shared.db().get(&key).map_err(|e| failed(e.to_string()))?;
        value
            .map(|v| format::unseal(&key, &v).map(<[u8]>::to_vec))
            .transpose()
            .map_err(|e| failed(e.to_string()))
    }

    /// Stores a note under `name`, and replaces an earlier one. It is durable when this returns.
    ///
    /// # Errors
    /// If it could not be made durable, or `name` or `value` is too large: 1 KiB and a 128th of a segment.
    ///
    /// # Cancellation
    /// Dropping the future does not cancel the write.
    pub async fn put_app(&self, name: &str, value: &[u8]) -> Result<(), StorageError> {
        let limit = self.handle.shared.limits.part_bytes;
        if name.len() > 1024 || value.len() > limit {
            return Err(StorageError::message(
                format!("leaving the note {name:?}"),
                format!("it has {} bytes; at most {limit} are possible", value.len()),
            ));
        }
        let key = format::app(name);
        let value = format::seal(&key, &[value]);
        self.handle.shared.queue.write(vec![(key, Some(value))]).await
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.handle.shared.dir
    }

    /// What was written to the logs since the store was opened.
    pub fn log_metrics(&self) -> LogMetrics {
        self.handle.logs.metrics()
    }

    /// What was written to sled since the store was opened.
    pub fn metrics(&self) -> SledMetrics {
        self.handle.shared.counters.read()
    }

    /// The room that is left on the disk, in bytes. If it is less than [`snapshot_room_bytes`](Self::snapshot_room_bytes), no
    /// snapshot is written, and the log grows. Unlimited if the system does not say it, and 0 if the disk has no inodes left.
    pub fn free_bytes(&self) -> u64 {
        crate::disk::room_for_files(self.dir())
    }

    /// The room that must be left on the disk before a snapshot is written, in bytes.
    pub fn snapshot_room_bytes(&self) -> u64 {
        self.handle.shared.limits.room_for_snapshot()
    }

    /// What the directory takes on the disk, in bytes: the lengths of its files.
    ///
    /// # Errors
    /// If it cannot be listed.
    pub fn bytes_on_disk(&self) -> Result<u64, StorageError> {
        files_len(self.dir()).map_err(|e| StorageError::new(format!("listing {}", self.dir().display()), &e))
    }

    /// Why the store has stopped writing, to the logs or to sled. It writes again only after it is reopened.
    pub fn failure(&self) -> Option<StorageError> {
        self.handle.logs.failure().or_else(|| self.handle.shared.queue.failure())
    }
}

/// Writes the marker of a store that is being created, and removes what an interrupted creation has left. That holds no
/// acknowledged data.
fn begin_creation<NID: NodeId>(
    disk: &dyn Disk,
    dir: &Path,
    options: SledOptions<NID>,
) -> Result<(Marker, Identity<NID>), OpenError> {
    let (node, cluster) = names(&options);
    let replica = Replica { node_id: options.node_id, store_id: StoreId(draw_id(dir)?) };
    let (store, segment_size) = (replica.store_id.to_string(), options.segment_size_bytes);
    let marker =
        Marker { format: SNAPSHOT_FILES, stage: Stage::Creating, node, cluster, store, segment_size };
    marker.write(disk, dir)?;
    files::remove(dir, files::is_of_sled)?;
    logs::remove(dir)?;
    snapshot_dir::remove(dir).map_err(|e| OpenError::io(dir, "removing snapshots", e))?;
    files::create_data_files(disk, dir)?;
    Ok((marker, Identity { replica, cluster_name: options.cluster_name, cluster_id: None }))
}

fn check<NID>(options: &SledOptions<NID>) -> Result<(), OpenError> {
    let size = options.segment_size_bytes;
    if !size.is_power_of_two() || !(1 << 20..=1 << 24).contains(&size) {
        let reason =
            format!("the segment size is {size} bytes; it may be a power of two from 1 MiB to 16 MiB");
        return Err(OpenError::Options { reason });
    }
    if options.cluster_name.len() > 1024 {
        return Err(OpenError::Options { reason: "the cluster's name is longer than 1 KiB".to_owned() });
    }
    Ok(())
}

/// Node and cluster as the marker shows them.
fn names<NID: std::fmt::Display>(options: &SledOptions<NID>) -> (String, String) {
    (options.node_id.to_string(), format!("{:?}", options.cluster_name))
}

fn check_owner<NID: std::fmt::Display>(
    dir: &Path,
    marker: Option<Marker>,
    options: &SledOptions<NID>,
) -> Result<Option<Marker>, OpenError> {
    let (node, cluster) = names(options);
    let Some(marker) = marker else { return Ok(None) };
    let dir = dir.to_owned();
    if marker.cluster != cluster {
        return Err(OpenError::OtherCluster { dir, found: marker.cluster, wanted: cluster });
    }
    if marker.node != node {
        return Err(OpenError::OtherNode { dir, found: marker.node, wanted: node });
    }
    Ok(Some(marker))
}

/// A random number that names a store or a cluster.
pub(crate) fn draw_id(dir: &Path) -> Result<u128, OpenError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|e| OpenError::io(dir, "drawing an id", io::Error::other(e)))?;
    Ok(u128::from_le_bytes(bytes))
}

impl<C: RaftTypeConfig> Handle<C> {
    pub(crate) fn new(
        logs: Arc<LogStore<C>>,
        shared: Arc<SharedStore>,
        thread: JoinHandle<()>,
        has_loss: bool,
    ) -> Self {
        Self { logs, shared, thread: Mutex::new(Some(thread)), has_loss: has_loss.into() }
    }

    pub(crate) fn is_set_back(&self) -> bool {
        self.has_loss.load(Ordering::Relaxed) || self.logs.is_set_back()
    }

    /// From now on, it does not matter what the store has lost. Completes when this is durable.
    pub(crate) async fn forget_losses(&self) -> Result<(), StorageError> {
        self.logs.forget_lost_votes().await?;
        self.has_loss.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Runs `work` on a blocking thread. The store stays open until it is done.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&SharedStore) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let handle = self.clone();
        blocking(move || work(&handle.shared)).await?
    }
}
