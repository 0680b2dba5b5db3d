//! A recovery keeps the requirement of the token, also if it cuts off the entry that states it.

use std::io;

use openraft_adapters::StorageError;
use openraft_adapters::system::fs::{self, File};
use openraft_adapters::system::thread::spawn_blocking;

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

/// Call this when the new cluster requires the token.
pub(super) async fn remove_note(store: &Store) -> Result<(), StorageError> {
    let dir = store.dir().to_owned();
    in_directory(move || fs::remove_file(&dir.join(FILE)).and_then(|()| fs::sync_dir(&dir))).await
}

async fn in_directory<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, StorageError> {
    let done = spawn_blocking(work).await.map_err(io::Error::from).and_then(|done| done);
    done.map_err(|error| StorageError::new(format!("changing the file {FILE}"), &error))
}
