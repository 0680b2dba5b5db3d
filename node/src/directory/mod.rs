//! The files that a node keeps in its directory beside its store.
//!
//! `markers` are small files in JSON, and `fences` is one of them. `discarding` keeps the data of a replica that is dropped.
//! `files` creates and removes files so that the node's own user can start afterwards.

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
    /// Held while a note is written or removed.
    marker_lock: SlowMutex<()>,
}

impl NodeDirectory {
    pub(crate) fn new(path: Option<PathBuf>) -> Arc<Self> {
        Arc::new(Self { path, marker_lock: SlowMutex::new(()) })
    }

    /// `None` if the program has stores of its own.
    pub(crate) fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// Does `work` on a thread that may block, while no other note is changed.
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
