//! Prepares the states on disk for the new cluster, and copies them between directories.
//!
//! [`prepare`] runs before any entry or snapshot is repaired. It deletes no state: one that cannot be used is set
//! aside.

use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{SnapshotMetaOf, SnapshotStore, StorageError};
use openraft_engine::LogId;
use openraft_storage_sled::{SnapshotWriter, StateOwner, StatePlace};
use tokio::sync::oneshot;

use super::plan::{GroupPlan, RecoveryPlan, SnapshotStep};
use super::repair::replacement_snapshot_writer;
use crate::base::any_types::{AnyTypes, Store};
use crate::base::pipe::{self, Chunks};
use crate::offline::examination::Examination;
use crate::offline::examination::state::stored_state;
use crate::state::disk::checkpoint;
use crate::state::disk::database::StateOpener;
use crate::state::disk::error::StateError;

/// Hands the state of each kept replica over to the new cluster, or sets it aside if the plan does not use it.
///
/// If the state was examined, it also gets a checkpoint, so that the store knows how far it has applied the log.
pub(super) async fn prepare(
    plan: &RecoveryPlan,
    examination: &Examination,
    store: &Store,
    opener: Option<&StateOpener>,
) -> Result<(), StorageError> {
    for replica in &examination.groups {
        let group = replica.group;
        let Some(state) = &replica.state else { continue };
        let Some(GroupPlan::Kept(kept)) = plan.groups.get(&group) else { continue };
        let place = StatePlace::new(store.dir(), group);
        let action = format!("recovering the state in {}", place.dir().display());
        let is_unusable = state.examined && !state.is_used;
        if is_unusable || kept.snapshot != SnapshotStep::Keep {
            blocking(&action, move || set_aside_all(&place)).await?;
            continue;
        }
        if let Some(opener) = opener {
            sync_and_checkpoint(store, group, opener, state.applied, &action).await?;
        }
        let owner = state.owner;
        blocking(&action, move || hand_over(&place, owner)).await?;
    }
    Ok(())
}

fn set_aside_all(place: &StatePlace) -> Result<(), StateError> {
    for number in place.numbers()? {
        place.set_aside(number)?;
    }
    Ok(())
}

/// Makes the state of `group` durable, and stores a checkpoint for it. Fails unless its last applied entry is still
/// `examined_applied`, on which the plan is based.
async fn sync_and_checkpoint(
    store: &Store,
    group: u64,
    opener: &StateOpener,
    examined_applied: Option<LogId<u64>>,
    action: &str,
) -> Result<(), StorageError> {
    let state = stored_state(store, group, opener)?;
    let position = blocking(action, move || state.sync()).await?;
    if position.applied != examined_applied {
        return Err(StorageError::message(
            action,
            "it has changed since it was examined: run the command again",
        ));
    }
    let snapshots = store.snapshots(group);
    // If the state is behind its checkpoint, the log has the rest, and the checkpoint must go.
    if snapshots.current().is_some_and(|stored| stored.meta.last_log_id > position.applied) {
        snapshots.remove_all().await?;
    }
    if position.applied.is_some() {
        checkpoint::write(SnapshotStore::writer(&snapshots, &position.meta())).await?;
    }
    Ok(())
}

/// Lets the recovered replica use the state, although it gets another store id than `owner`. Also records that the
/// state is not waiting for a checkpoint.
fn hand_over(place: &StatePlace, owner: Option<StateOwner>) -> Result<(), StateError> {
    if let Some(owner) = owner {
        place.add_former_owner(owner)?;
    }
    place.note_checkpoint()?;
    Ok(())
}

/// Exports the state of `group` in `from`, and stores it as a whole snapshot in `to`. The node restores its state from
/// that snapshot when it starts.
pub(super) async fn export(
    from: &Store,
    to: &Store,
    group: u64,
    opener: &StateOpener,
) -> Result<(), StorageError> {
    let action = format!("copying the state from {}", from.dir().display());
    let state = stored_state(from, group, opener)?;
    let (meta_tx, meta_rx) = oneshot::channel();
    let (chunk_writer, chunks) = pipe::writer();
    let exporting = blocking(&action, move || {
        state.export(|meta| {
            // If the receiver is gone, the first write fails.
            let _ = meta_tx.send(meta);
            chunk_writer
        })
    });
    let storing = store_chunks(to, group, meta_rx, chunks);
    let (stored, exported) = futures::join!(storing, exporting);
    // If storing fails, the export fails too, but with a less useful error.
    let writer = stored?;
    exported?;
    writer.expect("an export that succeeds has a description").finish().await
}

/// Writes the chunks of an export to a new snapshot in `to`. Returns `None` if the export failed before it began.
///
/// The chunks also end if the export fails later, so only the caller can know whether to finish the snapshot.
async fn store_chunks(
    to: &Store,
    group: u64,
    meta_rx: oneshot::Receiver<SnapshotMetaOf<AnyTypes>>,
    mut chunks: Chunks,
) -> Result<Option<SnapshotWriter<AnyTypes>>, StorageError> {
    let Ok(meta) = meta_rx.await else { return Ok(None) };
    let mut writer = replacement_snapshot_writer(to, group, meta).await?;
    while let Some(chunk) = chunks.recv().await {
        writer.write(chunk).await?;
    }
    Ok(Some(writer))
}

/// Runs `work` on a blocking thread. An error or a panic is reported as a failure of `action`.
pub(super) async fn blocking<T: Send + 'static>(
    action: &str,
    work: impl FnOnce() -> Result<T, StateError> + Send + 'static,
) -> Result<T, StorageError> {
    let result = spawn_blocking(work).await.unwrap_or_else(|panic| Err(panic.into()));
    result.map_err(|error| StorageError::message(action, error))
}
