//! Saves the data of a discarded replica, or the entries that a recovery cuts off, in a subdirectory of its node.
//!
//! The logs of all groups share their files, so one group's log cannot be moved. It is copied into a new store
//! instead, as that store's group 0.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use openraft_adapters::system::data_dir::SetAside;
use openraft_adapters::system::fs;
use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{IdentityStore, RaftLogStorage, Snapshot, SnapshotStore, StorageError, flushed};
use openraft_engine::{BasicNode, LogId, LogIdOptionExt, LogIds, StoreId};
use openraft_storage_sled::{SledOptions, SledStore, StatePlace};

use super::fences::FenceRecord;
use super::files::{remove, sync_dir};
use crate::base::pipe::CHUNK_BYTES;
use crate::base::requirements::{GROUP, NodeTypeConfig};

/// How much of the log is read at once, in bytes.
const READ_BYTES: u64 = 4 << 20;

/// Describes a copy to make of a replica.
pub(crate) struct ReplicaCopy {
    pub(crate) group: u64,
    /// The directory of the node.
    pub(crate) dir: PathBuf,
    /// The options of the new store.
    pub(crate) options: SledOptions<u64>,
    /// The only member of the copy's cluster.
    pub(crate) node: BasicNode,
    /// Whether to leave out what cannot be read.
    pub(crate) force: bool,
    /// If the state is fenced, so is its copy.
    pub(crate) fence: Option<FenceRecord>,
}

impl ReplicaCopy {
    /// Copies the replica into a new subdirectory and returns its path. The subdirectory only appears once the copy
    /// is complete and durable.
    pub(crate) async fn make<C: NodeTypeConfig>(
        self,
        log: Arc<dyn RaftLogStorage<C>>,
        snapshots: Arc<dyn SnapshotStore<C>>,
    ) -> Result<PathBuf, String> {
        let Self { group, dir, options, node, force, fence } = self;
        let copying = Copying { log, snapshots, force };
        let state = StatePlace::new(&dir, group);
        let (store, place) = Place::begin::<C>(dir, format!("group-{group}"), options).await?;
        let copied = async {
            let has_state = fs::exists(&state.dir());
            if has_state {
                copying.copy_state(state, StatePlace::new(&place.partial(), GROUP)).await?;
            }
            let store_id = copying.copy_to(&store, node, has_state).await?;
            let Some(fence) = fence else { return Ok(()) };
            let dir = place.partial();
            on_disk(move || fence.write_for_copy(&dir, store_id).map_err(not_written)).await
        };
        let copied = copied.await;
        place.finish(store, copied).await
    }

    /// The same for the entries from the corrupt one at `since` onwards. A log cannot have gaps, so each run of
    /// readable entries becomes a group of the new store, starting with group 0.
    pub(crate) async fn of_cut<C: NodeTypeConfig>(
        self,
        log: Arc<dyn RaftLogStorage<C>>,
        since: u64,
    ) -> Result<PathBuf, String> {
        let kind = format!("cut-group-{}", self.group);
        let (store, place) = Place::begin::<C>(self.dir, kind, self.options).await?;
        let copied = copy_runs(&*log, since, &store).await.map_err(not_written);
        place.finish(store, copied).await
    }
}

async fn copy_runs<C: NodeTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    since: u64,
    store: &SledStore<C>,
) -> Result<(), StorageError> {
    let state = log.log_state().await?;
    let reader = log.reader();
    let end = state.last_log_id.next_index();
    let ids = LogIds::new(state.purged, state.leader_starts, state.last_log_id);
    let mut next = since;
    let mut max_bytes = READ_BYTES;
    let mut runs = 0;
    // The log that receives the current run.
    let mut run_log = None;
    while next < end {
        match reader.read(next..end, max_bytes).await {
            Ok(entries) if !entries.is_empty() => {
                let to = match &mut run_log {
                    Some(to) => to,
                    None => {
                        let new = run_log.insert(store.log(runs));
                        runs += 1;
                        if let Some(before) = next.checked_sub(1).and_then(|index| ids.get(index)) {
                            flushed(|io| new.purge(before, io)).await?;
                        }
                        new
                    }
                };
                next += entries.len() as u64;
                flushed(|io| to.append(entries, io)).await?;
            }
            // The fault may be in a later entry, so retry with a smaller read.
            Err(_) if max_bytes > 0 => max_bytes /= 16,
            Err(error) if !log.damaged().iter().any(|corrupt| corrupt.contains(&next)) => {
                return Err(StorageError::new("reading its log", &error));
            }
            // Skip the corrupt entry. The next readable one starts a new run.
            _ => {
                next += 1;
                max_bytes = READ_BYTES;
                run_log = None;
            }
        }
    }
    Ok(())
}

/// The directory in which a copy is made. The store ignores subdirectories whose names start with `set-aside-`.
struct Place {
    dir: PathBuf,
    aside: SetAside,
}

impl Place {
    fn partial(&self) -> PathBuf {
        self.aside.partial()
    }

    /// Opens an empty store for the copy.
    async fn begin<C: NodeTypeConfig>(
        dir: PathBuf,
        kind: String,
        options: SledOptions<u64>,
    ) -> Result<(Arc<SledStore<C>>, Self), String> {
        let place = Self { aside: SetAside::new(&dir, kind), dir };
        on_disk(move || {
            remove(&place.partial()).map_err(not_written)?;
            Ok((SledStore::open(&place.partial(), options).map_err(not_written)?, place))
        })
        .await
    }

    /// Gives a complete copy a unique name, or deletes an incomplete one.
    async fn finish<C: NodeTypeConfig>(
        self,
        store: Arc<SledStore<C>>,
        copied: Result<(), String>,
    ) -> Result<PathBuf, String> {
        on_disk(move || {
            drop(store);
            let kept = copied.and_then(|()| self.give_name().map_err(not_written));
            // The replica still has its data.
            kept.inspect_err(|_| drop(remove(&self.partial())))
        })
        .await
    }

    fn give_name(&self) -> std::io::Result<PathBuf> {
        let place = self.aside.free();
        fs::rename(&self.partial(), &place)?;
        sync_dir(&self.dir).map(|()| place)
    }
}

/// A copy that cannot fit would use up the space that the node's other groups need, at every attempt.
fn check_space_for(state: &StatePlace) -> Result<(), String> {
    // If the state cannot be measured, the copy reports why.
    let numbers = state.numbers().unwrap_or_default();
    let needed: u64 = numbers.into_iter().filter_map(|number| state.bytes(number).ok()).sum();
    match needed.saturating_sub(StatePlace::room_in(&state.dir())).div_ceil(1 << 20) {
        0 => Ok(()),
        missing_mib => Err(not_written(format!("the disk has no space for it: free {missing_mib} MiB"))),
    }
}

/// The data of a stopped replica. Errors are messages for the operator.
struct Copying<C: NodeTypeConfig> {
    log: Arc<dyn RaftLogStorage<C>>,
    snapshots: Arc<dyn SnapshotStore<C>>,
    force: bool,
}

impl<C: NodeTypeConfig> Copying<C> {
    async fn copy_state(&self, from: StatePlace, to: StatePlace) -> Result<(), String> {
        let copying = on_disk(move || {
            check_space_for(&from)?;
            from.copy_to(&to).map_err(not_written)
        });
        match copying.await? {
            0 => Ok(()),
            blocks => self.unreadable("its state on disk", format!("{blocks} of its blocks are unreadable")),
        }
    }

    /// Returns the final store id of the copy.
    async fn copy_to(
        &self,
        store: &SledStore<C>,
        node: BasicNode,
        has_state: bool,
    ) -> Result<StoreId, String> {
        let mut identity = store.identity();
        if let Some(snapshot) = self.snapshots.current() {
            self.copy_snapshot(snapshot, store).await?;
        }
        self.copy_log(&*store.log(GROUP)).await?;
        if has_state && last_log_id(&*store.log(GROUP)).await != last_log_id(&*self.log).await {
            // The first entry of a new cluster would reuse the index of an entry that the state may have applied.
            tracing::warn!(
                "before starting a node on the replica's copy, run the application's own `recover` command \
                 on it"
            );
            store.mark_set_back().await.map_err(not_written)?;
        } else if !store.membership(GROUP).await.map_err(not_written)?.membership.is_empty() {
            // A replica that was still joining has no membership.
            identity = store.found_new_cluster(node).await.map_err(not_written)?;
        }
        Ok(identity.replica.store_id)
    }

    async fn copy_snapshot(&self, snapshot: Snapshot<C>, store: &SledStore<C>) -> Result<(), String> {
        let mut writer = store.snapshots(GROUP).writer(snapshot.meta);
        let mut offset = 0;
        while offset < snapshot.source.len() {
            let piece = match snapshot.source.read_at(offset, CHUNK_BYTES).await {
                Ok(piece) if piece.is_empty() => return self.unreadable("its snapshot", "it is truncated"),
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
        // The store reports no snapshot if it cannot read the snapshot's metadata.
        let covered = self.snapshots.current().and_then(|snapshot| snapshot.meta.last_log_id);
        if covered.next_index() < state.purged.next_index() {
            self.unreadable("its snapshot", "it is corrupt or missing")?;
        }
        if let Some(purged) = state.purged {
            flushed(|io| to.purge(purged, io)).await.map_err(not_written)?;
        }
        let reader = self.log.reader();
        let mut next = state.purged.next_index();
        let end = state.last_log_id.next_index();
        let mut max_bytes = READ_BYTES;
        while next < end {
            match reader.read(next..end, max_bytes).await {
                Ok(entries) => {
                    next += entries.len() as u64;
                    flushed(|io| to.append(entries, io)).await.map_err(not_written)?;
                }
                // The fault may be in a later entry, so continue with one entry at a time.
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
                "the replica was not discarded, because {what} cannot be read ({cause}). To discard it \
                 anyway, stop the node and copy its directory, then restart it and use --force (?force=true)"
            ));
        }
        tracing::warn!(cause, "the replica's copy is incomplete: {what} cannot be read");
        Ok(())
    }
}

/// `None` if the log cannot be read, and `Some(None)` if it is empty.
async fn last_log_id<C: NodeTypeConfig>(log: &dyn RaftLogStorage<C>) -> Option<Option<LogId<u64>>> {
    log.log_state().await.ok().map(|state| state.last_log_id)
}

fn not_written(cause: impl Display) -> String {
    format!("the replica was left in place, because its data cannot be copied: {cause}")
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work).await.map_err(not_written)?
}
