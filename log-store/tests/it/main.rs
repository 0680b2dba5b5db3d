//! The store through its public side, with its threads and real files.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::Path;
use std::sync::Arc;

use openraft_adapters::{RaftLogStorage, StorageError, declare_raft_types};
use openraft_log_store::{LogOptions, LogStore};

mod directory;
mod groups;

declare_raft_types!(T: D = bytes::Bytes);

/// The log of a group, as the conformance suite opens it again and again.
fn open_log(dir: &Path) -> Result<Arc<dyn RaftLogStorage<T>>, StorageError> {
    let store = LogStore::open(dir, LogOptions::default());
    Ok(store.map_err(|error| StorageError::new("opening the store", &error))?.log(3))
}

mod conformance {
    openraft_test_support::log_store_conformance!(crate::T, crate::open_log);
}
