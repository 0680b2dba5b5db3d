//! Tests of the store through its public surface. Most use real directories.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, missing_docs)]

use std::path::Path;
use std::sync::Arc;

use openraft_adapters::{RaftLogStorage, StorageError};
use openraft_storage_sled::SledStore;

use crate::support::{T, options};

mod damage;
mod failing_disk;
mod failure;
mod full_disk;
mod groups;
mod identity;
mod kill;
mod lost_database;
mod opening;
mod reading;
mod recovery;
mod set_back;
mod sizes;
mod snapshots;
mod states;
mod support;
mod tools;
mod upgrade;

/// The log of a group, as the conformance suite opens it again and again.
fn open_log(dir: &Path) -> Result<Arc<dyn RaftLogStorage<T>>, StorageError> {
    let store = SledStore::open(dir, options());
    Ok(store.map_err(|error| StorageError::new("opening the store", &error))?.log(3))
}

mod conformance {
    openraft_test_support::log_store_conformance!(crate::T, crate::open_log);
}
