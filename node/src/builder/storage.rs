//! Where an application's node keeps its data, and how it opens it.

#[cfg(feature = "sled")]
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;

#[cfg(feature = "sled")]
use openraft_adapters::system::{process_id, thread::spawn_blocking};
use openraft_adapters::{GroupStore, IdentityStore, RaftLogStorage, SnapshotStore};
use openraft_client::Protocol;
#[cfg(feature = "sled")]
use openraft_storage_sled::{OpenError, SledOptions, SledStore};

use crate::base::error::StartError;
#[cfg(feature = "sled")]
use crate::base::requirements::{GROUP, NodeTypeConfig};
use crate::base::types::NodeTypes;
#[cfg(feature = "sled")]
use crate::bootstrap::rejoining::RejoinMarker;
use crate::budget::probe::AnyDisk;

/// Where an application's node stores its data.
pub(super) enum Storage<A: Protocol> {
    #[cfg(feature = "sled")]
    Directory {
        dir: PathBuf,
        options: SledOptions<u64>,
    },
    Store(Store<A>),
}

pub(super) struct Store<A: Protocol> {
    pub(super) identity: Arc<dyn IdentityStore<NodeTypes<A>>>,
    pub(super) log: Arc<dyn RaftLogStorage<NodeTypes<A>>>,
    pub(super) snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    pub(super) groups: Option<Arc<dyn GroupStore<NodeTypes<A>>>>,
    pub(super) disk: AnyDisk,
    pub(super) dir: Option<PathBuf>,
    /// The whole store, if it is in a directory.
    #[cfg(feature = "sled")]
    pub(super) sled: std::sync::Weak<SledStore<NodeTypes<A>>>,
}

impl<A: Protocol> Storage<A> {
    /// With `is_existing`, this fails instead of creating a store in an empty directory.
    #[cfg_attr(not(feature = "sled"), allow(unused_variables))]
    pub(super) async fn open(self, is_existing: bool, max_cache_bytes: u64) -> Result<Store<A>, StartError> {
        match self {
            #[cfg(feature = "sled")]
            Self::Directory { dir, options } if is_existing && is_empty(&dir) => {
                Err(crate::base::check::not_existing(options.node_id, Some(&dir)))
            }
            #[cfg(feature = "sled")]
            Self::Directory { dir, mut options } => {
                options.cache_capacity_bytes = options.cache_capacity_bytes.min(max_cache_bytes);
                open(dir, options).await
            }
            Self::Store(store) => Ok(store),
        }
    }
}

/// A node that is being replaced may have moved its old store aside, and have no new one yet.
#[cfg(feature = "sled")]
fn is_empty(dir: &Path) -> bool {
    matches!((openraft_storage_sled::owner_of(dir), RejoinMarker::read(dir)), (Ok(None), Ok(None)))
}

#[cfg(feature = "sled")]
async fn open<A: Protocol>(dir: PathBuf, options: SledOptions<u64>) -> Result<Store<A>, StartError> {
    let path = dir.clone();
    let opened = spawn_blocking(move || open_store(&path, options)).await;
    let store = opened
        .unwrap_or_else(|error| Err(format!("opening {} failed: {error}", dir.display())))
        .map_err(|reason| StartError::Directory { dir: dir.clone(), reason })?;
    Ok(Store {
        disk: Arc::new(Arc::downgrade(&store)),
        log: store.log(GROUP),
        snapshots: Arc::new(store.snapshots(GROUP)),
        groups: Some(store.clone()),
        sled: Arc::downgrade(&store),
        identity: store,
        dir: Some(dir),
    })
}

/// Opens the store in `dir`. A node that is being replaced restarts automatically, and its process may still be
/// closing the old store. This waits for that, because the disk may be slow. For any other node, a directory that
/// is in use is a mistake.
#[cfg(feature = "sled")]
fn open_store<C: NodeTypeConfig>(dir: &Path, options: SledOptions<u64>) -> Result<Arc<SledStore<C>>, String> {
    /// Each attempt waits a second for the lock.
    const ATTEMPTS: u32 = 60;
    let mut attempts = 1;
    loop {
        match open_unless_removed(dir, &options) {
            Err(OpenError::InUse { process, .. })
                if process == process_id() && is_being_replaced(dir) && attempts < ATTEMPTS =>
            {
                attempts += 1
            }
            opened => return opened.map_err(|error| error.to_string()),
        }
    }
}

#[cfg(feature = "sled")]
fn is_being_replaced(dir: &Path) -> bool {
    matches!(RejoinMarker::read(dir), Ok(Some(RejoinMarker { old_store: Some(_), .. })))
}

/// Opens the store in `dir`. If the rejoin marker says that the cluster has removed it, moves it aside and creates
/// a new one.
#[cfg(feature = "sled")]
fn open_unless_removed<C: NodeTypeConfig>(
    dir: &Path,
    options: &SledOptions<u64>,
) -> Result<Arc<SledStore<C>>, OpenError> {
    let store = SledStore::<C>::open(dir, options.clone())?;
    // Startup reads the marker again later, and fails if it cannot.
    let old_store = RejoinMarker::read(dir).ok().flatten().and_then(|marker| marker.old_store);
    if old_store != Some(IdentityStore::identity(&*store).replica.store_id) {
        return Ok(store);
    }
    drop(store);
    let aside = openraft_storage_sled::set_aside(dir)?;
    tracing::warn!(
        id = options.node_id, to = %aside.display(),
        "moved this node's old files aside; keep them until the cluster serves all data without them"
    );
    SledStore::open(dir, options.clone())
}
