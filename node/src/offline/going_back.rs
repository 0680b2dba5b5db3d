//! The way back to an earlier release, whose store has another form.

use std::path::Path;

use openraft_adapters::system::fs;
use openraft_adapters::{GroupStore, IdentityStore, StorageError};
use openraft_storage_sled::{GoBackError, SledStore};

use super::examination::open;
use super::examination::reading::has_ended;
use crate::arrival::versions::record::VersionRecord;
use crate::base::any_types::AnyTypes;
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
    if let Some(why) = why_any_is_fenced(dir.as_ref()).await? {
        return Err(StorageError::message("downgrading to a release that cannot fence a state", why).into());
    }
    SledStore::<AnyTypes>::go_back(dir.as_ref()).await?;
    // The record says that this node knows a version which the earlier release may not know.
    VersionRecord::remove(dir.as_ref()).map_err(|error| {
        StorageError::new("removing the record that marks the cluster as new", &error).into()
    })
}

/// The note of a replica that the node no longer has does not count.
async fn why_any_is_fenced(dir: &Path) -> Result<Option<String>, GoBackError> {
    if !fs::exists(&dir.join(fences::FILE)) {
        return Ok(None);
    }
    let store = open(dir, SledStore::open_read_only).await??;
    let records = GroupStore::records(&*store)?;
    let held = records.iter().filter(|(_, record)| !has_ended(record));
    let mut replicas =
        held.map(|(group, record)| (*group, record.store_id)).chain([(0, store.identity().replica.store_id)]);
    Ok(replicas.find_map(|(group, store_id)| {
        why_fenced(dir, group, store_id).map(|why| format!("in group {group}, {why}"))
    }))
}
