//! Opens a directory as a store.
//!
//! - this file: checks the options and the directory's owner, and takes the lock.
//! - `steps`: everything after that, including full disks and readers. `opener`: the kinds of caller.
//!   `writer_start`: the last step.
//! - `losses`: detects lost writes.
//! - `salvage`: replaces a lost database.

mod losses;
mod opener;
mod salvage;
mod steps;
mod writer_start;

use std::path::Path;
use std::sync::Arc;

use openraft_adapters::engine::{Replica, StoreId};
use openraft_adapters::system::fs;
use openraft_adapters::{Identity, RaftTypeConfig};
use openraft_log_store::system::sync_path;

use crate::db::old_data;
use crate::db::queue::{Submission, Work};
use crate::db::shared::SharedStore;
use crate::directory::disk::{Disk, System};
use crate::directory::error::OpenError;
use crate::directory::id::generate_id;
use crate::directory::lock::Lock;
use crate::directory::marker::{Marker, SNAPSHOT_FILES, Stage};
use crate::directory::{aside, files, names};
use crate::segments;
use crate::snapshot::dir as snapshot_dir;
use crate::store::SledStore;
pub(crate) use opener::Opener;
use steps::Opening;

const DEFAULT_CACHE_BYTES: u64 = 64 << 20;

/// How a directory is opened.
#[derive(Clone, Debug)]
pub struct SledOptions<NID> {
    /// The node that runs on the directory. It is recorded at creation, and checked whenever it is opened.
    pub node_id: NID,
    /// The cluster's human-readable name, recorded and checked in the same way. At most 1 KiB.
    pub cluster_name: String,
    /// The target size of sled's page cache, in bytes. Default 64 MiB. This is not a hard limit: with large
    /// entries, the cache can use several times as much.
    pub cache_capacity_bytes: u64,
    /// The size of sled's segments in bytes: a power of two from 1 MiB to 16 MiB. Default 8 MiB. A directory
    /// keeps the size that it was created with. No value in sled is larger than a 128th of it.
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

impl<C: RaftTypeConfig> SledStore<C> {
    /// Opens `dir`, and creates it if it is missing or empty. A new directory gets a random store id. When
    /// this returns, the id and all data found in the directory are durable.
    ///
    /// This blocks on the disk. It also waits about a second if an earlier handle of this process is still
    /// closing.
    ///
    /// A store on a full disk can be opened and read, and its writes wait for free space. A store that has lost
    /// writes also opens, and [is rolled back](Self::is_set_back).
    ///
    /// # Errors
    /// An [`OpenError`] that names the directory, what was found and what to do. A directory is left
    /// untouched if it belongs to another node or cluster, has a newer format, or is not a store.
    pub fn open(dir: &Path, options: SledOptions<C::NodeId>) -> Result<Arc<Self>, OpenError> {
        Self::open_on(Arc::new(System), dir, options)
    }

    pub(crate) fn open_on(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: SledOptions<C::NodeId>,
    ) -> Result<Arc<Self>, OpenError> {
        let SledOptions {
            node_id,
            cluster_name,
            cache_capacity_bytes,
            segment_size_bytes,
            create_if_missing,
        } = options;
        let as_text = SledOptions {
            node_id: node_id.to_string(),
            cluster_name: cluster_name.clone(),
            cache_capacity_bytes,
            segment_size_bytes,
            create_if_missing,
        };
        let (opening, new) = lock_for_node(disk, dir, as_text)?;
        let new = new.map(|store_id| Identity {
            replica: Replica { node_id, store_id },
            cluster_name,
            cluster_id: None,
        });
        let store = opening.run::<C>(new)?;
        remove_old_data(&store.handle.shared)?;
        Ok(store)
    }

    /// Opens the directory of any node of any cluster, for offline tools. It never creates one. No node can run
    /// on the directory meanwhile.
    ///
    /// Unlike a node, a tool can open a directory whose database is lost, if its logs and snapshots are in
    /// files. The store is then [rolled back](Self::is_set_back), and has no cluster id and no application
    /// records. sled's files are moved into a subdirectory `set-aside-database-N`. The new database only becomes
    /// valid once [`found_new_cluster`](Self::found_new_cluster) has finished.
    ///
    /// Blocks as [`open`](Self::open) does.
    ///
    /// # Errors
    /// An [`OpenError`], as from [`open`](Self::open).
    pub fn open_existing(dir: &Path) -> Result<Arc<Self>, OpenError> {
        let store = Self::open_any(dir, Opener::Tool)?;
        remove_old_data(&store.handle.shared)?;
        Ok(store)
    }

    /// Like [`open_existing`](Self::open_existing), but nothing in the directory changes, whatever its format
    /// is, and its disk may be read-only. Every write fails. Several readers can have a directory open, but
    /// no node can start on it meanwhile.
    ///
    /// sled is read from a private copy in the system's temporary directory. A directory of release 0.1.0 has
    /// its logs and snapshots in sled, so it needs about twice its size there.
    ///
    /// # Errors
    /// An [`OpenError`], as from [`open`](Self::open).
    pub fn open_read_only(dir: &Path) -> Result<Arc<Self>, OpenError> {
        Self::open_any(dir, Opener::Reader)
    }

    /// Opens the directory of any node. What an upgrade has left in sled stays there.
    pub(crate) fn open_any(dir: &Path, opener: Opener) -> Result<Arc<Self>, OpenError> {
        lock_existing(dir, opener)?.run(None)
    }
}

/// The node id (as displayed) and the cluster name that `dir` was created with, or `None` if it has no store
/// yet. This reads one small file, and takes no lock.
///
/// # Errors
/// If that file cannot be read, or the directory has other files and no store.
pub fn owner_of(dir: &Path) -> Result<Option<(String, String)>, OpenError> {
    let marker = Marker::read_if_dir_exists(dir)?;
    Ok(marker.map(|marker| (marker.node, salvage::unquote(&marker.cluster).unwrap_or(marker.cluster))))
}

/// Locks the directory of a node. If it has no store yet, starts creating one and also returns its id.
fn lock_for_node(
    disk: Arc<dyn Disk>,
    dir: &Path,
    options: SledOptions<String>,
) -> Result<(Opening, Option<StoreId>), OpenError> {
    check(&options)?;
    if !fs::exists(dir) {
        if !options.create_if_missing {
            return Err(OpenError::missing(dir));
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
        None => begin_creation(&*disk, dir, options).map(|(marker, store_id)| (marker, Some(store_id)))?,
    };
    Ok((Opening { dir: dir.to_owned(), disk, lock, marker, opener: Opener::Node, cache_bytes }, new))
}

/// Locks the directory of any node, which must have a store.
fn lock_existing(dir: &Path, opener: Opener) -> Result<Opening, OpenError> {
    read_existing_marker(dir)?;
    let lock = if opener == Opener::Reader {
        Lock::to_read(dir)?
    } else {
        let lock = Lock::to_write(dir)?;
        aside::finish(&System, dir)?;
        lock
    };
    let marker = read_existing_marker(dir)?;
    Ok(Opening {
        dir: dir.to_owned(),
        disk: Arc::new(System),
        lock,
        marker,
        opener,
        cache_bytes: DEFAULT_CACHE_BYTES,
    })
}

/// Reads the marker of `dir`. A store whose creation has not finished counts as missing.
fn read_existing_marker(dir: &Path) -> Result<Marker, OpenError> {
    match Marker::read_if_dir_exists(dir)? {
        Some(marker) if marker.stage != Stage::Creating => Ok(marker),
        _ => Err(OpenError::missing(dir)),
    }
}

/// Lets the writer remove what an upgrade has left in sled.
fn remove_old_data(shared: &SharedStore) -> Result<(), OpenError> {
    let left = old_data::removable(&shared.db(), &shared.limits);
    if !left.map_err(|e| OpenError::damaged(&shared.dir, e))?.is_empty() {
        shared.queue.submit(Submission { work: Work::RemoveOldData, flushed: None });
    }
    Ok(())
}

/// Writes the marker of a new store, and removes whatever an interrupted creation has left behind, which cannot
/// contain acknowledged data.
fn begin_creation(
    disk: &dyn Disk,
    dir: &Path,
    options: SledOptions<String>,
) -> Result<(Marker, StoreId), OpenError> {
    let (node, cluster) = owner_as_text(&options);
    let store_id = StoreId::marked(generate_id(dir)?);
    let store = store_id.to_string();
    let segment_size = options.segment_size_bytes;
    let marker =
        Marker { format: SNAPSHOT_FILES, stage: Stage::Creating, node, cluster, store, segment_size };
    sync_path(dir).map_err(|e| OpenError::io(dir, "syncing it", e))?;
    marker.write(disk, dir)?;
    files::remove(dir, names::belongs_to_sled)?;
    segments::remove(dir)?;
    snapshot_dir::remove(dir).map_err(|e| OpenError::io(dir, "removing snapshots", e))?;
    files::create_data_files(disk, dir)?;
    Ok((marker, store_id))
}

fn check(options: &SledOptions<String>) -> Result<(), OpenError> {
    let size = options.segment_size_bytes;
    if !size.is_power_of_two() || !(1 << 20..=1 << 24).contains(&size) {
        let reason =
            format!("the segment size is {size} bytes, but must be a power of two from 1 MiB to 16 MiB");
        return Err(OpenError::Options { reason });
    }
    if options.cluster_name.len() > 1024 {
        return Err(OpenError::Options { reason: "the cluster's name is longer than 1 KiB".to_owned() });
    }
    Ok(())
}

/// Node and cluster as the marker shows them.
fn owner_as_text(options: &SledOptions<String>) -> (String, String) {
    (options.node_id.clone(), format!("{:?}", options.cluster_name))
}

fn check_owner(
    dir: &Path,
    marker: Option<Marker>,
    options: &SledOptions<String>,
) -> Result<Option<Marker>, OpenError> {
    let (node, cluster) = owner_as_text(options);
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
