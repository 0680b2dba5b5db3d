//! What a recovery does with states on disk, before it changes a log.

use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{SnapshotStore, StorageError};
use openraft_storage_sled::StatePlace;
use tokio::sync::oneshot;

use super::plan::{GroupPlan, RecoveryPlan, SnapshotStep};
use crate::base::any_types::Store;
use crate::base::pipe;
use crate::offline::examination::Examination;
use crate::offline::examination::state::stored_state;
use crate::state::disk::checkpoint;
use crate::state::disk::database::StateOpener;
use crate::state::disk::error::StateError;

/// Gives each state that is kept to the new cluster, and moves the others aside. A state that was examined gets a
/// checkpoint, so that the store knows how far it is.
pub(super) async fn prepare(
    plan: &RecoveryPlan,
    found: &Examination,
    store: &Store,
    opener: Option<&StateOpener>,
) -> Result<(), StorageError> {
    for group in &found.groups {
        let (Some(state), Some(GroupPlan::Kept(kept))) = (&group.state, plan.groups.get(&group.group)) else {
            continue;
        };
        let (place, owner) = (StatePlace::new(store.dir(), group.group), state.owner);
        let action = format!("recovering the state in {}", place.dir().display());
        if kept.snapshot != SnapshotStep::Keep || (state.examined && !state.is_used) {
            let set_aside =
                move || Ok(place.numbers()?.into_iter().try_for_each(|it| place.set_aside(it).map(drop))?);
            blocking(&action, set_aside).await?;
            continue;
        }
        if let Some(opener) = opener {
            let on_disk = stored_state(store, group.group, opener)?;
            let position = blocking(&action, move || on_disk.sync()).await?;
            if position.applied != state.applied {
                return Err(StorageError::message(
                    action,
                    "it has changed since it was examined: run the command again",
                ));
            }
            let snapshots = store.snapshots(group.group);
            // The state is behind its checkpoint, and the log has the rest.
            if snapshots.current().is_some_and(|stored| stored.meta.last_log_id > position.applied) {
                snapshots.remove_all().await?;
            }
            if position.applied.is_some() {
                checkpoint::write(SnapshotStore::writer(&snapshots, &position.meta())).await?;
            }
        }
        blocking(&action, move || {
            owner.map_or(Ok(()), |owner| place.add_former_owner(owner))?;
            Ok(place.note_checkpoint()?)
        })
        .await?;
    }
    Ok(())
}

/// Stores the state of `group` in `from` as a whole snapshot in `to`. The node restores that when it starts.
pub(super) async fn export(
    from: &Store,
    to: &Store,
    group: u64,
    opener: &StateOpener,
) -> Result<(), StorageError> {
    let action = format!("copying the state from {}", from.dir().display());
    let (on_disk, (tell, described), (out, mut chunks)) =
        (stored_state(from, group, opener)?, oneshot::channel(), pipe::writer());
    let exporting = blocking(&action, move || {
        on_disk.export(|meta| {
            // If nobody listens, the first write fails.
            let _ = tell.send(meta);
            out
        })
    });
    let storing = async move {
        let Ok(meta) = described.await else { return Ok(None) };
        let mut writer = super::mend::writer_in_place_of_own(to, group, meta).await?;
        while let Some(chunk) = chunks.recv().await {
            writer.write(chunk).await?;
        }
        Ok::<_, StorageError>(Some(writer))
    };
    // If storing fails, exporting does too, and says less.
    let (writer, exported) = futures::join!(storing, exporting);
    let writer = writer?;
    exported?;
    writer.expect("an export that succeeds has a description").finish().await
}

pub(super) async fn blocking<T: Send + 'static>(
    action: &str,
    work: impl FnOnce() -> Result<T, StateError> + Send + 'static,
) -> Result<T, StorageError> {
    let done = spawn_blocking(work).await.unwrap_or_else(|panic| Err(panic.into()));
    done.map_err(|error| StorageError::message(action, error))
}
