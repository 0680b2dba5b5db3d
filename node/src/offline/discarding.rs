//! Keeps the data of a replica that is discarded in a subdirectory of its node.
//!
//! The logs of all groups share their files, so those of one cannot be moved. They are copied into a new
//! store, as its group 0.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft_adapters::system::fs;
use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{RaftLogStorage, Snapshot, SnapshotStore, flushed};
use openraft_engine::{BasicNode, LogIdOptionExt};
use openraft_storage_sled::{SledOptions, SledStore, StatePlace};

use super::files::{remove, sync_dir};
use crate::app::pipe::CHUNK_BYTES;
use crate::parts::{GROUP, NodeTypeConfig};

/// How much of the log is read at once, in bytes.
const READ_BYTES: u64 = 4 << 20;

/// The copy that is to be made of a replica.
pub(crate) struct ReplicaCopy {
    pub(crate) group: u64,
    /// The directory of the node.
    pub(crate) dir: PathBuf,
    /// Those of the new store.
    pub(crate) options: SledOptions<u64>,
    /// The only member of the copy's cluster.
    pub(crate) node: BasicNode,
    /// Whether to leave out what cannot be read.
    pub(crate) force: bool,
}

impl ReplicaCopy {
    /// Returns a new subdirectory of the node's, which appears when the copy is complete and durable.
    pub(crate) async fn make<C: NodeTypeConfig>(
        self,
        log: Arc<dyn RaftLogStorage<C>>,
        snapshots: Arc<dyn SnapshotStore<C>>,
    ) -> Result<PathBuf, String> {
        let Self { group, dir, options, node, force } = self;
        Copying { log, snapshots, force }.keep_in(dir, group, options, node).await
    }
}

/// The data of a replica that has stopped. Errors are sentences for the operator.
struct Copying<C: NodeTypeConfig> {
    log: Arc<dyn RaftLogStorage<C>>,
    snapshots: Arc<dyn SnapshotStore<C>>,
    force: bool,
}

impl<C: NodeTypeConfig> Copying<C> {
    async fn keep_in(
        self,
        dir: PathBuf,
        group: u64,
        options: SledOptions<u64>,
        node: BasicNode,
    ) -> Result<PathBuf, String> {
        // The store leaves subdirectories alone whose names begin with `set-aside-`.
        let partial = dir.join(format!("set-aside-group-{group}.partial"));
        let path = partial.clone();
        let store = on_disk(move || {
            remove(&path).map_err(not_written)?;
            SledStore::<C>::open(&path, options).map_err(not_written)
        });
        let store = store.await?;
        let copied = async {
            let state = StatePlace::new(&dir, group);
            let has_state = fs::exists(&state.dir());
            if has_state {
                self.copy_state(state, StatePlace::new(&partial, GROUP)).await?;
            }
            self.copy_to(&store, node, has_state).await
        };
        let copied = copied.await;
        on_disk(move || {
            drop(store);
            let kept = copied.and_then(|()| give_name(&dir, &partial, group).map_err(not_written));
            // The replica still has its data.
            kept.inspect_err(|_| drop(remove(&partial)))
        })
        .await
    }

    async fn copy_state(&self, from: StatePlace, to: StatePlace) -> Result<(), String> {
        match on_disk(move || from.copy_to(&to).map_err(not_written)).await? {
            0 => Ok(()),
            blocks => {
                self.unreadable("its state on disk", format!("the disk fails at {blocks} of its blocks"))
            }
        }
    }

    async fn copy_to(&self, store: &SledStore<C>, node: BasicNode, has_state: bool) -> Result<(), String> {
        if let Some(snapshot) = self.snapshots.current() {
            self.copy_snapshot(snapshot, store).await?;
        }
        self.copy_log(&*store.log(GROUP)).await?;
        let end_of =
            async |log: &dyn RaftLogStorage<C>| log.log_state().await.ok().map(|state| state.last_log_id);
        if has_state && end_of(&*store.log(GROUP)).await != end_of(&*self.log).await {
            // The first entry of a new cluster would take the place of one that the state may have.
            tracing::warn!(
                "the copy of the replica starts only after `recover` of the application's own command line"
            );
            return store.mark_set_back().await.map_err(not_written);
        }
        // A replica that was still joining has no membership.
        if !store.membership(GROUP).await.map_err(not_written)?.membership.is_empty() {
            store.found_new_cluster(node).await.map_err(not_written)?;
        }
        Ok(())
    }

    async fn copy_snapshot(&self, snapshot: Snapshot<C>, store: &SledStore<C>) -> Result<(), String> {
        let (mut writer, mut offset) = (store.snapshots(GROUP).writer(snapshot.meta), 0);
        while offset < snapshot.source.len() {
            let piece = match snapshot.source.read_at(offset, CHUNK_BYTES).await {
                Ok(piece) if piece.is_empty() => return self.unreadable("its snapshot", "it ends early"),
                Ok(piece) => piece,
                Err(error) => return self.unreadable("its snapshot", error),
            };
            offset += piece.len() as u64;
            writer.write(piece).await.map_err(not_written)?;
        }
        writer.finish().await.map_err(not_written)
    }

    async fn copy_log(&self, to: &dyn RaftLogStorage<C>) -> Result<(), String> {
        let state = match self.log.log_state().await {
            Ok(state) => state,
            Err(error) => return self.unreadable("its log", error),
        };
        // The store shows no snapshot if it cannot read its description.
        let covered = self.snapshots.current().and_then(|snapshot| snapshot.meta.last_log_id);
        if covered.next_index() < state.purged.next_index() {
            self.unreadable("its snapshot", "it is damaged or missing")?;
        }
        if let Some(purged) = state.purged {
            flushed(|io| to.purge(purged, io)).await.map_err(not_written)?;
        }
        let (reader, mut next, end) =
            (self.log.reader(), state.purged.next_index(), state.last_log_id.next_index());
        let mut max_bytes = READ_BYTES;
        while next < end {
            match reader.read(next..end, max_bytes).await {
                Ok(entries) => {
                    next += entries.len() as u64;
                    flushed(|io| to.append(entries, io)).await.map_err(not_written)?;
                }
                // The fault may be in a later entry: go on with one entry at a time.
                Err(_) if max_bytes > 0 => max_bytes = 0,
                Err(error) => return self.unreadable(&format!("entry {next} of its log"), error),
            }
        }
        Ok(())
    }

    fn unreadable(&self, what: &str, cause: impl ToString) -> Result<(), String> {
        let cause = cause.to_string();
        if !self.force {
            return Err(format!(
                "the replica stays, because {what} cannot be read ({cause}). To drop it anyway, copy the node's directory while \
                 the node is stopped, and then use ?force=true"
            ));
        }
        tracing::warn!(cause, "the copy of the replica is incomplete: {what} cannot be read");
        Ok(())
    }
}

/// Gives the complete copy `partial` a name in `dir` that no earlier one has.
fn give_name(dir: &Path, partial: &Path, group: u64) -> std::io::Result<PathBuf> {
    let mut places = (1..=u64::MAX).map(|number| dir.join(format!("set-aside-group-{group}-{number}")));
    let place = places.find(|place| !fs::exists(place)).expect("no directory has so many entries");
    fs::rename(partial, &place)?;
    sync_dir(dir).map(|()| place)
}

fn not_written(cause: impl Display) -> String {
    format!("the replica stays, because its data cannot be copied: {cause}")
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work).await.map_err(not_written)?
}
