//! The way back to an earlier release, whose store has another form.

use std::path::Path;

use openraft_adapters::StorageError;
use openraft_storage_sled::{GoBackError, SledStore};

use super::any_types::AnyTypes;
use crate::arrival::versions::record::VersionRecord;
use crate::comparison::fences::why_any_is_fenced;

/// Makes the directory of a node that does not run ready for the oldest release that knows the version of its
/// cluster: 0.1.0 for version 4, and 0.2.0 for versions 5 and 6.
/// [`Release::oldest_for`](openraft_storage_sled::Release::oldest_for) then says which it is. Nothing is
/// lost. The node can return to this release at any time: it changes the directory again when it starts.
///
/// # Errors
/// If no earlier release knows the version of the cluster, the store is set back or contradicted, the state
/// is on disk or fenced, the directory is in use, or something cannot be read or written. Then this release can still use the
/// directory.
///
/// # Cancellation
/// As after a crash: repeat the call.
pub async fn go_back(dir: impl AsRef<Path>) -> Result<(), GoBackError> {
    if let Some(why) = why_any_is_fenced(dir.as_ref()) {
        return Err(StorageError::message("going back to a release that fences no state", why).into());
    }
    SledStore::<AnyTypes>::go_back(dir.as_ref()).await?;
    // The record says that this node knows a version which the earlier release may not know.
    VersionRecord::remove(dir.as_ref())
        .map_err(|error| StorageError::new("removing the record that the cluster is new", &error).into())
}
