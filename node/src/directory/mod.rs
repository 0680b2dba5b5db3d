//! The files that a node keeps in its directory next to its store.
//!
//! `markers` are small JSON files, and `fences` is one of them. `discarding` saves the data of a discarded replica.
//! `files` creates and removes files in such a way that the node can still start under its own user.

#[cfg(feature = "sled")]
pub(crate) mod discarding;
pub(crate) mod fences;
#[cfg(feature = "sled")]
pub(crate) mod files;
pub(crate) mod markers;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft_adapters::system::thread::{SlowMutex, spawn_blocking};

/// The directory of a running node.
pub(crate) struct NodeDirectory {
    path: Option<PathBuf>,
    /// Held while a marker is written or removed.
    marker_lock: SlowMutex<()>,
}

impl NodeDirectory {
    pub(crate) fn new(path: Option<PathBuf>) -> Arc<Self> {
        Arc::new(Self { path, marker_lock: SlowMutex::new(()) })
    }

    /// `None` if the node uses custom stores.
    pub(crate) fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// Runs `work` on a thread that may block, while no other marker is being changed.
    pub(crate) async fn change_markers(
        self: &Arc<Self>,
        work: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let this = self.clone();
        let done = spawn_blocking(move || {
            let _held = this.marker_lock.lock();
            work(this.path().ok_or_else(|| io::Error::other("it uses custom stores"))?)
        });
        done.await?
    }
}
