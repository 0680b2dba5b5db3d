//! A recovery keeps the requirement of the token, also if it cuts off the entry that states it.

use std::io;

use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{IdentityStore, StorageError};
use openraft_engine::{LogId, StoreId};
use serde::{Deserialize, Serialize};

use crate::base::any_types::Store;
use crate::base::requirements::GROUP;
use crate::directory::notes::{self, read_note, write_note};

/// It is in the directory while a recovery has yet to require the token. A crash may leave it there for longer.
const FILE: &str = "recovery-requires-token";

/// The last membership of the group 0 in a store.
#[derive(Serialize, Deserialize)]
struct LastMembership {
    store_id: StoreId,
    log_id: Option<LogId<u64>>,
}

impl LastMembership {
    /// Whether the store has lost this one. If it has a later one, also that of a finished recovery, the later one counts.
    fn is_cut_off(&self, now: &Self) -> bool {
        self.store_id == now.store_id && now.log_id < self.log_id
    }
}

/// Whether the last membership of the group 0 requires the token, or one did that an interrupted recovery has cut off.
/// If so, that is durable when this returns.
pub(super) async fn note_if_required(store: &Store) -> Result<bool, StorageError> {
    let (last, dir) = (store.membership(GROUP).await?, store.dir().to_owned());
    let now = LastMembership { store_id: store.identity().replica.store_id, log_id: last.log_id };
    let is_stated = last.membership.requires_token();
    in_directory(move || {
        // A note that cannot be read must not open the cluster.
        let was_stated = read_note::<LastMembership>(&dir, FILE)
            .map_or(true, |noted| noted.is_some_and(|noted| noted.is_cut_off(&now)));
        match (was_stated, is_stated) {
            (true, _) => Ok(true),
            (false, true) => write_note(&dir, FILE, &now).map(|()| true),
            (false, false) => notes::remove_note(&dir, FILE).map(|()| false),
        }
    })
    .await
}

/// Call this when the new cluster requires the token.
pub(super) async fn remove_note(store: &Store) -> Result<(), StorageError> {
    let dir = store.dir().to_owned();
    in_directory(move || notes::remove_note(&dir, FILE)).await
}

async fn in_directory<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, StorageError> {
    let done = spawn_blocking(work).await.map_err(io::Error::from).and_then(|done| done);
    done.map_err(|error| StorageError::new(format!("updating the file {FILE}"), &error))
}
