//! Keeps a cluster's token requirement across a recovery.
//!
//! The requirement is part of group 0's membership, and a recovery may truncate the entry that states it. So it is
//! first recorded in a marker file, from which the next run learns of it if this one is interrupted.

use std::io;
use std::path::Path;

use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{IdentityStore, StorageError};
use openraft_engine::{LogId, StoreId};
use serde::{Deserialize, Serialize};

use crate::base::any_types::Store;
use crate::base::requirements::GROUP;
use crate::directory::markers::{read_marker, remove_marker, write_marker};

/// The marker file. It exists until the new cluster requires the token, or longer after a crash.
const FILE: &str = "recovery-requires-token";

/// Identifies the last membership of group 0 in a store. The marker file contains the one that required the token.
#[derive(Serialize, Deserialize)]
struct LastMembership {
    store_id: StoreId,
    log_id: Option<LogId<u64>>,
}

impl LastMembership {
    /// Whether this membership was truncated from the store whose last one is `current`.
    ///
    /// Otherwise `current` is the same or supersedes it, for example because a recovery has finished.
    fn was_truncated(&self, current: &Self) -> bool {
        self.store_id == current.store_id && current.log_id < self.log_id
    }
}

/// Returns whether the new cluster must require the token. If so, that is durable on return.
///
/// It must if group 0's last membership requires the token, or an interrupted recovery has truncated one that did.
pub(super) async fn record_requirement(store: &Store) -> Result<bool, StorageError> {
    let last = store.membership(GROUP).await?;
    let dir = store.dir().to_owned();
    let current = LastMembership { store_id: store.identity().replica.store_id, log_id: last.log_id };
    let current_requires_token = last.membership.requires_token();
    update_marker(move || {
        if was_requirement_truncated(&dir, &current) {
            Ok(true)
        } else if current_requires_token {
            write_marker(&dir, FILE, &current)?;
            Ok(true)
        } else {
            remove_marker(&dir, FILE)?;
            Ok(false)
        }
    })
    .await
}

/// Returns what [`record_requirement`] would for the store of the directory `dir`, but changes nothing.
pub(super) async fn is_required(store: &Store, dir: &Path) -> Result<bool, StorageError> {
    let last = store.membership(GROUP).await?;
    if last.membership.requires_token() {
        return Ok(true);
    }
    let dir = dir.to_owned();
    let current = LastMembership { store_id: store.identity().replica.store_id, log_id: last.log_id };
    update_marker(move || Ok(was_requirement_truncated(&dir, &current))).await
}

/// Whether the marker in `dir` names a membership that the store has lost. This blocks.
fn was_requirement_truncated(dir: &Path, current: &LastMembership) -> bool {
    match read_marker::<LastMembership>(dir, FILE) {
        Ok(Some(recorded)) => recorded.was_truncated(current),
        Ok(None) => false,
        // An unreadable marker must not leave the cluster unprotected.
        Err(_) => true,
    }
}

/// Removes the marker. Call this once the new cluster requires the token.
pub(super) async fn forget_requirement(store: &Store) -> Result<(), StorageError> {
    let dir = store.dir().to_owned();
    update_marker(move || remove_marker(&dir, FILE)).await
}

/// Runs `update` on a blocking thread, and names the marker file in any error.
async fn update_marker<T: Send + 'static>(
    update: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, StorageError> {
    let result = spawn_blocking(update).await.unwrap_or_else(|panic| Err(panic.into()));
    result.map_err(|error| StorageError::new(format!("updating the file {FILE}"), &error))
}
