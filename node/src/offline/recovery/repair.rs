//! Executes a recovery plan in the store: repairs, truncates, copies and removes replicas.
//!
//! A crash may come between any two writes, and the next recovery then makes a new plan from what it finds. So the
//! order matters: whatever that plan needs to know is recorded before the evidence is erased. Every replica that was
//! repaired or copied is read back and verified.

use std::ops::Range;

use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{
    EntryRange, GroupRecord, GroupStage, GroupStore, IoFlushed, RaftLogStorage, Snapshot, SnapshotMetaOf,
    StorageError, flushed,
};
use openraft_engine::{LogId, LogIdOptionExt, SavedVote, StoreId};
use openraft_storage_sled::SnapshotWriter;

use super::plan::{GroupPlan, KeptState, RecoveryPlan, SnapshotStep, Taken};
use super::{Survivor, states};
use crate::base::any_types::{AnyTypes, Store};
use crate::base::pipe::CHUNK_BYTES;
use crate::base::requirements::GROUP;
use crate::bootstrap::rejoining::MARKER_FILE;
use crate::directory::fences;
use crate::directory::markers::remove_marker;
use crate::offline::examination::reading::{examine, has_ended};

/// How copied entries enter a log: [`RaftLogStorage::append`] or [`RaftLogStorage::repair`].
type WriteEntries = fn(&(dyn RaftLogStorage<AnyTypes> + 'static), EntryRange<AnyTypes>, IoFlushed);

/// Marks `store` as contradicted or rolled back, as far as the plan requires. Call this before the plan changes
/// anything.
pub(super) async fn write_safety_marks(plan: &RecoveryPlan, store: &Store) -> Result<(), StorageError> {
    if plan.must_mark_contradicted() && !store.is_recovering() {
        let log = store.log(GROUP);
        let vote = SavedVote::contradicted(log.log_state().await?.vote.vote);
        flushed(|io| log.save_vote(vote, io)).await?;
    }
    if plan.rolls_back() && !store.is_recovering() {
        // If the recovery is interrupted, the node must not participate in its old cluster with fewer entries than it
        // has acknowledged.
        store.mark_set_back().await?;
    }
    Ok(())
}

/// Leaves each group of `store` with a history that has no gap, or removes the group.
pub(super) async fn execute(
    plan: &RecoveryPlan,
    store: &Store,
    sources: &[Survivor],
) -> Result<(), StorageError> {
    for (group, group_plan) in &plan.groups {
        match group_plan {
            GroupPlan::Kept(kept) => repair_replica(store, *group, kept, sources).await?,
            GroupPlan::Taken(taken) => copy_replica(store, *group, taken, sources).await?,
            GroupPlan::Empty | GroupPlan::Abandoned(_) => remove_replica(store, *group).await?,
        }
    }
    forget_removed_groups(store).await
}

/// Removes the marker files that concern only the old cluster. Call this after [`execute`].
///
/// The fences can go, because a plan never keeps a fenced state. And a node that was about to rejoin must not contact
/// its old members.
pub(super) async fn remove_old_markers(store: &Store) -> Result<(), StorageError> {
    let dir = store.dir().to_owned();
    let removing = spawn_blocking(move || {
        remove_marker(&dir, fences::FILE)?;
        remove_marker(&dir, MARKER_FILE)
    });
    let result = removing.await.unwrap_or_else(|panic| Err(panic.into()));
    result.map_err(|error| StorageError::new("removing the old cluster's marker files", &error))
}

async fn repair_replica(
    store: &Store,
    group: u64,
    kept: &KeptState,
    sources: &[Survivor],
) -> Result<(), StorageError> {
    let KeptState { replaced_from, snapshot, purge, fills, last, cut } = kept;
    if *snapshot == SnapshotStep::Keep && purge.is_none() && fills.is_empty() && cut.is_empty() {
        return Ok(());
    }
    let log = store.log(group);
    if let Some(first_invalid) = replaced_from {
        // This comes before the snapshot changes, because only the snapshot shows that these entries are invalid.
        flushed(|io| log.truncate(*first_invalid, io)).await?;
    }
    match snapshot {
        SnapshotStep::Keep => {}
        SnapshotStep::Remove => store.snapshots(group).remove_all().await?,
        SnapshotStep::TakeFrom(source) => copy_snapshot(&sources[*source], store, group).await?,
    }
    if let Some(covered) = purge {
        purge_covered_entries(&*log, *covered).await?;
    }
    for (indexes, source) in fills {
        copy_entries(&sources[*source].store, store, group, indexes.clone(), RaftLogStorage::repair).await?;
    }
    if !cut.is_empty() {
        flushed(|io| log.truncate(cut.start, io)).await?;
    }
    verify_replica(store, group, *last).await
}

/// Purges `log` up to `covered`, the last entry of its snapshot.
async fn purge_covered_entries(
    log: &dyn RaftLogStorage<AnyTypes>,
    covered: LogId<u64>,
) -> Result<(), StorageError> {
    let state = log.log_state().await?;
    let entries = state.purged.next_index()..state.last_log_id.next_index();
    if !entries.is_empty() && entries.end <= covered.index {
        // The log ends before the snapshot does. A purge alone would keep its last membership, which may never have
        // been committed.
        flushed(|io| log.truncate(entries.start, io)).await?;
    }
    flushed(|io| log.purge(covered, io)).await
}

/// Replaces the local replica of `group`, if there is one, by that of another directory.
///
/// It is copied in log order. So a crash leaves an earlier state of that replica, and the next recovery selects the
/// complete one again.
async fn copy_replica(
    store: &Store,
    group: u64,
    taken: &Taken,
    sources: &[Survivor],
) -> Result<(), StorageError> {
    let origin = &sources[taken.source];
    remove_replica(store, group).await?;
    let store_id = StoreId(GroupStore::draw(&**store)?);
    let record = GroupRecord { store_id, group_id: taken.group_id, stage: GroupStage::Halted };
    GroupStore::record(&**store, group, Some(record)).await?;

    let mut next = 0;
    if let Some((source, covered)) = taken.snapshot {
        copy_snapshot(&sources[source], store, group).await?;
        flushed(|io| store.log(group).purge(covered, io)).await?;
        next = Some(covered).next_index();
    }
    // The entries come from the origin, except for its corrupt runs.
    for (corrupt, source) in &taken.kept.fills {
        copy_entries(&origin.store, store, group, next..corrupt.start, RaftLogStorage::append).await?;
        copy_entries(&sources[*source].store, store, group, corrupt.clone(), RaftLogStorage::append).await?;
        next = corrupt.end;
    }
    let end = taken.kept.last.index + 1;
    copy_entries(&origin.store, store, group, next..end, RaftLogStorage::append).await?;

    // Without the commit hint, the history cut would begin at the snapshot. The hint becomes durable with the next
    // write to this log.
    if let Some(committed) = origin.examination.group(group).and_then(|replica| replica.committed) {
        store.log(group).save_committed(committed);
    }
    verify_replica(store, group, taken.kept.last).await
}

/// Reads the replica back. Fails unless it is intact and ends with `last`.
async fn verify_replica(store: &Store, group: u64, last: LogId<u64>) -> Result<(), StorageError> {
    // The marker of a fenced state is removed only after all groups, so it must not count as corruption here.
    let heeds_fence = false;
    let replica = examine(store, group, None, None, heeds_fence).await?;
    if replica.snapshot_is_damaged || !replica.damaged_entries.is_empty() || replica.reach() != Some(last) {
        let reason = format!("it should be intact up to entry {}: {}", last.index, replica.damage.join("; "));
        return Err(StorageError::message(format!("verifying group {group}"), reason));
    }
    Ok(())
}

/// Returns the writer for a snapshot that replaces the one in `store`.
pub(super) async fn replacement_snapshot_writer(
    store: &Store,
    group: u64,
    meta: SnapshotMetaOf<AnyTypes>,
) -> Result<SnapshotWriter<AnyTypes>, StorageError> {
    let snapshots = store.snapshots(group);
    // An older snapshot stays until the complete copy replaces it. Any other one is corrupt, and must be removed first,
    // because the copy would not replace it.
    let has_older = snapshots.current().is_some_and(|current| current.meta.last_log_id < meta.last_log_id);
    if !has_older {
        snapshots.remove_all().await?;
    }
    Ok(snapshots.writer(meta))
}

/// Copies the snapshot of `group` from `source` to `to`. A state on disk that the application has read counts as the
/// snapshot.
async fn copy_snapshot(source: &Survivor, to: &Store, group: u64) -> Result<(), StorageError> {
    let from = &source.store;
    let state = source.examination.group(group).and_then(|replica| replica.state.as_ref());
    if let Some(opener) = &source.opener
        && state.is_some_and(|state| state.is_used)
    {
        return states::export(from, to, group, opener).await;
    }
    let Some(Snapshot { meta, source: data }) = from.snapshots(group).current() else {
        return Err(truncated_snapshot(from));
    };
    let mut writer = replacement_snapshot_writer(to, group, meta).await?;
    let mut offset = 0;
    while offset < data.len() {
        let chunk = data.read_at(offset, CHUNK_BYTES).await?;
        if chunk.is_empty() {
            return Err(truncated_snapshot(from));
        }
        offset += chunk.len() as u64;
        writer.write(chunk).await?;
    }
    writer.finish().await
}

fn truncated_snapshot(from: &Store) -> StorageError {
    StorageError::message(format!("copying a snapshot from {}", from.dir().display()), "it is truncated")
}

/// Copies entries of `group` in chunks. Each chunk is durable before the next one is read.
async fn copy_entries(
    from: &Store,
    to: &Store,
    group: u64,
    mut indexes: Range<u64>,
    write: WriteEntries,
) -> Result<(), StorageError> {
    let action = format!("copying entries from {}", from.dir().display());
    let reader = from.log(group).reader();
    let log = to.log(group);
    while !indexes.is_empty() {
        let read = reader.read(indexes.clone(), CHUNK_BYTES as u64).await;
        let entries = read.map_err(|error| StorageError::new(&action, &error))?;
        indexes.start =
            entries.end_index().ok_or_else(|| StorageError::message(&action, "the entries are missing"))?;
        flushed(|io| write(&*log, entries, io)).await?;
    }
    Ok(())
}

/// Removes a replica as a running node would. The removal is recorded first, so that a crash cannot leave a partly
/// deleted replica in use.
async fn remove_replica(store: &Store, group: u64) -> Result<(), StorageError> {
    let store = &**store;
    let record = GroupStore::records(store)?.remove(&group);
    if let Some(record) = record
        && !has_ended(&record)
    {
        GroupStore::record(store, group, Some(GroupRecord { stage: GroupStage::Removed, ..record })).await?;
    }
    GroupStore::clear(store, group).await
}

/// Deletes the records of the groups that this node has left.
///
/// Such a record stops a node from creating the group, because other nodes have it. In the new cluster, no other node
/// does.
async fn forget_removed_groups(store: &Store) -> Result<(), StorageError> {
    for (group, record) in GroupStore::records(&**store)? {
        if record.stage == GroupStage::Removed {
            GroupStore::record(&**store, group, None).await?;
        }
    }
    Ok(())
}
