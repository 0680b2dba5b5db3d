//! Prepares a stopped node's directory for a downgrade to an earlier release.
//!
//! `openraft-storage-sled` converts the store. This module handles the node's own files, and refuses the downgrade
//! while a state is fenced, because an earlier release would ignore the fence and serve that state.

use std::path::Path;

use openraft_adapters::system::fs;
use openraft_adapters::{GroupStore, IdentityStore, StorageError};
use openraft_storage_sled::{GoBackError, SledStore};

use super::examination::open;
use super::examination::reading::has_ended;
use crate::base::any_types::AnyTypes;
use crate::base::requirements::GROUP;
use crate::bootstrap::versions::record::VersionRecord;
use crate::directory::fences::{self, why_fenced};

/// Converts a stopped node's directory for a downgrade to the oldest release that supports its cluster
/// version: 0.1.0 for cluster version 4, and 0.2.0 for versions 5 and 6. Afterwards,
/// [`Release::oldest_for`](openraft_storage_sled::Release::oldest_for) tells you which release that is.
///
/// No data is lost. The node can return to this release at any time, and converts the directory back when it
/// starts.
///
/// # Errors
/// Fails if no earlier release supports the cluster version, the store is rolled back or contradicted, the
/// state is on disk or fenced, the directory is in use, or something cannot be read or written. This release
/// can still use the directory afterwards.
///
/// # Cancellation
/// Cancelling has the same effect as a crash. Repeat the call.
pub async fn go_back(dir: impl AsRef<Path>) -> Result<(), GoBackError> {
    if let Some(reason) = find_fenced_replica(dir.as_ref()).await? {
        return Err(
            StorageError::message("downgrading to a release that cannot fence a state", reason).into()
        );
    }
    SledStore::<AnyTypes>::go_back(dir.as_ref()).await?;
    // The record claims support for a cluster version that the earlier release may not support.
    VersionRecord::remove(dir.as_ref()).map_err(|error| {
        StorageError::new("removing the record that marks the cluster as new", &error).into()
    })
}

/// Describes the first of the node's replicas whose state is fenced. The fence of a replica that the node no longer has
/// does not count.
async fn find_fenced_replica(dir: &Path) -> Result<Option<String>, GoBackError> {
    if !fs::exists(&dir.join(fences::FILE)) {
        return Ok(None);
    }
    let store = open(dir, SledStore::open_read_only).await??;
    let mut replicas = Vec::new();
    for (group, record) in GroupStore::records(&*store)? {
        if !has_ended(&record) {
            replicas.push((group, record.store_id));
        }
    }
    // Group 0 has no record.
    replicas.push((GROUP, store.identity().replica.store_id));

    for (group, store_id) in replicas {
        if let Some(reason) = why_fenced(dir, group, store_id) {
            return Ok(Some(format!("in group {group}, {reason}")));
        }
    }
    Ok(None)
}
