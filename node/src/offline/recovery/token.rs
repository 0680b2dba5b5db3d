//! A recovery keeps the requirement of the token, also if it cuts off the entry that states it.

use std::io;

use openraft_adapters::system::fs::{self, File};
use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{Entry, EntryPayload, EntryRange, StorageError, flushed};
use openraft_engine::{ClusterVersion, LogId};

use crate::offline::any_types::Store;
use crate::parts::GROUP;

/// It is in the directory while a recovery has yet to require the token.
const FILE: &str = "recovery-requires-token";

/// Whether the last membership of the group 0 requires the token, or did before a recovery that was interrupted.
/// If so, that is durable when this returns.
pub(super) async fn note_if_required(store: &Store) -> Result<bool, StorageError> {
    let (is_stated, dir) =
        (store.membership(GROUP).await?.membership.requires_token(), store.dir().to_owned());
    in_directory(move || {
        if is_stated {
            File::create(dir.join(FILE))?.sync_all()?;
            fs::sync_dir(&dir)?;
        }
        Ok(fs::exists(&dir.join(FILE)))
    })
    .await
}

/// Requires the token, and removes the note.
pub(super) async fn keep(store: &Store) -> Result<(), StorageError> {
    require(store).await?;
    let dir = store.dir().to_owned();
    in_directory(move || fs::remove_file(&dir.join(FILE)).and_then(|()| fs::sync_dir(&dir))).await
}

async fn in_directory<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, StorageError> {
    let done = spawn_blocking(work).await.map_err(io::Error::from).and_then(|done| done);
    done.map_err(|error| StorageError::new(format!("changing the file {FILE}"), &error))
}

/// Makes the cluster that was just founded in `store` require the token, unless it does. The last entry is of a
/// term that only this store has, so another one may follow it.
async fn require(store: &Store) -> Result<(), StorageError> {
    let (log, stated) = (store.log(GROUP), store.membership(GROUP).await?.membership);
    let Some(last) = log.log_state().await?.last_log_id.filter(|_| !stated.requires_token()) else {
        return Ok(());
    };
    let version = stated.version().max(ClusterVersion::TOKEN);
    let membership = stated.with_version(version).with_token_required(true);
    let log_id = LogId { index: last.index + 1, ..last };
    let entry = Entry::new(log_id, EntryPayload::Membership(Box::new(membership)));
    flushed(|io| log.append(EntryRange::from_entries(vec![entry]), io)).await
}
