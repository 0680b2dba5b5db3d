//! `StoredSnapshot`: a complete snapshot, whose file is removed when it is neither current nor in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft_adapters::system::thread::in_background;
use openraft_adapters::{RaftTypeConfig, SnapshotMetaOf};

use super::file::SnapshotFile;
use crate::handle::Handle;

/// A complete snapshot.
pub(crate) struct StoredSnapshot<C: RaftTypeConfig> {
    pub(crate) handle: Arc<Handle<C>>,
    pub(crate) file: Arc<SnapshotFile<C>>,
    /// Whether this is the current snapshot. Otherwise its file is removed when this value is dropped.
    pub(super) current: AtomicBool,
    /// Whether a read of its content has failed.
    pub(super) unreadable: AtomicBool,
}

impl<C: RaftTypeConfig> StoredSnapshot<C> {
    /// A snapshot that is not the current one yet.
    pub(crate) fn new(handle: Arc<Handle<C>>, file: SnapshotFile<C>) -> Arc<Self> {
        Arc::new(Self { handle, file: Arc::new(file), current: false.into(), unreadable: false.into() })
    }

    /// A snapshot that was found to be the current one when the store was opened.
    pub(crate) fn new_current(handle: Arc<Handle<C>>, file: SnapshotFile<C>) -> Arc<Self> {
        let stored = Self::new(handle, file);
        stored.current.store(true, Ordering::Release);
        stored
    }

    pub(crate) fn meta(&self) -> &SnapshotMetaOf<C> {
        &self.file.manifest.meta
    }

    /// A group's snapshots are numbered in the order in which they were started.
    pub(super) fn number(&self) -> u64 {
        super::dir::numbers(self.file.path()).expect("the store has named the file").1
    }

    /// Records that a read of its content has failed.
    pub(crate) fn mark_unreadable(&self) {
        self.unreadable.store(true, Ordering::Release);
    }
}

impl<C: RaftTypeConfig> Drop for StoredSnapshot<C> {
    fn drop(&mut self) {
        if !self.current.load(Ordering::Acquire) {
            // Keep the directory locked until the file is removed, because the next process could reuse its
            // name.
            let file = self.file.clone();
            let shared = self.handle.shared.clone();
            in_background(move || {
                file.remove();
                drop(shared);
            });
        }
    }
}
