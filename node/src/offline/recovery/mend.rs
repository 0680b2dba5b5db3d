//! Carries out a plan in the store. After a crash, the next recovery makes a new plan from what it finds.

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
use crate::arrival::rejoining::NOTE_FILE;
use crate::base::any_types::{AnyTypes, Store};
use crate::base::pipe::CHUNK_BYTES;
use crate::base::requirements::GROUP;
use crate::directory::fences;
use crate::directory::notes::remove_note;
use crate::offline::examination::reading::{examine, has_ended};

/// Notes in `store` what the plan may erase, before anything else is changed.
pub(super) async fn mark(plan: &RecoveryPlan, store: &Store) -> Result<(), StorageError> {
    if plan.must_mark_contradicted() && !store.is_recovering() {
        let log = store.log(GROUP);
        let vote = SavedVote::contradicted(log.log_state().await?.vote.vote);
        flushed(|io| log.save_vote(vote, io)).await?;
    }
    if plan.rolls_back() && !store.is_recovering() {
        // If the recovery ends early, the node must not count in its old cluster with fewer entries than it
        // has acknowledged.
        store.mark_set_back().await?;
    }
    Ok(())
}

/// Leaves each group of `store` with a state that has no gap, or removes it.
pub(super) async fn carry_out(
    plan: &RecoveryPlan,
    store: &Store,
    sources: &[Survivor],
) -> Result<(), StorageError> {
    for (group, group_plan) in &plan.groups {
        match group_plan {
            GroupPlan::Kept(kept) => mend(store, *group, kept, sources).await?,
            GroupPlan::Taken(taken) => take(store, *group, taken, sources).await?,
            GroupPlan::Empty | GroupPlan::Abandoned(_) => remove(store, *group).await?,
        }
    }
    forget_removed(store).await
}

/// Removes the notes that concern only the old cluster. Call this when the plan is carried out: it keeps no state that was
/// fenced. And a node that was to join again must not ask its old members.
pub(super) async fn forget_notes(store: &Store) -> Result<(), StorageError> {
    let dir = store.dir().to_owned();
    let removing = spawn_blocking(move || {
        [fences::FILE, NOTE_FILE].into_iter().try_for_each(|name| remove_note(&dir, name))
    });
    let removed = removing.await.unwrap_or_else(|panic| Err(panic.into()));
    removed.map_err(|error| StorageError::new("removing the old cluster's marker files", &error))
}

async fn mend(store: &Store, group: u64, kept: &KeptState, sources: &[Survivor]) -> Result<(), StorageError> {
    let KeptState { replaced_from, snapshot, purge, fills, last, cut } = kept;
    if *snapshot == SnapshotStep::Keep && purge.is_none() && fills.is_empty() && cut.is_empty() {
        return Ok(());
    }
    let log = store.log(group);
    if let Some(since) = replaced_from {
        // This comes first, because only the snapshot shows that these entries do not count.
        flushed(|io| log.truncate(*since, io)).await?;
    }
    match snapshot {
        SnapshotStep::Keep => {}
        SnapshotStep::Remove => store.snapshots(group).remove_all().await?,
        SnapshotStep::TakeFrom(source) => copy_snapshot(&sources[*source], store, group).await?,
    }
    if let Some(upto) = purge {
        let state = log.log_state().await?;
        if (state.purged.next_index() + 1..=upto.index).contains(&state.last_log_id.next_index()) {
            // This log does not lead to the snapshot. A purge alone would keep its last membership, which
            // may never have been committed.
            flushed(|io| log.truncate(state.purged.next_index(), io)).await?;
        }
        flushed(|io| log.purge(*upto, io)).await?;
    }
    for (indexes, source) in fills {
        copy_entries(&sources[*source].store, store, group, indexes.clone(), RaftLogStorage::repair).await?;
    }
    if !cut.is_empty() {
        flushed(|io| log.truncate(cut.start, io)).await?;
    }
    check_whole(store, group, *last).await
}

/// Puts the replica of another directory in the place of this one's. What a crash leaves of the copy is an earlier state
/// of that replica, so the next recovery takes the rest too.
async fn take(store: &Store, group: u64, taken: &Taken, sources: &[Survivor]) -> Result<(), StorageError> {
    let Taken { source, group_id, snapshot, kept } = taken;
    remove(store, group).await?;
    let (store_id, stage) = (StoreId(GroupStore::draw(&**store)?), GroupStage::Halted);
    GroupStore::record(&**store, group, Some(GroupRecord { store_id, group_id: *group_id, stage })).await?;
    if let Some((from, covered)) = snapshot {
        copy_snapshot(&sources[*from], store, group).await?;
        flushed(|io| store.log(group).purge(*covered, io)).await?;
    }
    let (mut next, end) = (snapshot.map(|(_, covered)| covered).next_index(), kept.last.index + 1);
    for (indexes, from) in kept.fills.iter().chain([&(end..end, *source)]) {
        for (indexes, from) in [(next..indexes.start, source), (indexes.clone(), from)] {
            copy_entries(&sources[*from].store, store, group, indexes, RaftLogStorage::append).await?;
        }
        next = indexes.end;
    }
    // Without the hint, the history cut would begin at the snapshot. It becomes durable with the next write to this log.
    if let Some(committed) = sources[*source].examination.group(group).and_then(|found| found.committed) {
        store.log(group).save_committed(committed);
    }
    check_whole(store, group, kept.last).await
}

async fn check_whole(store: &Store, group: u64, last: LogId<u64>) -> Result<(), StorageError> {
    let found = examine(store, group, None, None, false).await?;
    if found.snapshot_is_damaged || !found.damaged_entries.is_empty() || found.reach() != Some(last) {
        let reason = format!("it should be intact up to entry {}: {}", last.index, found.damage.join("; "));
        return Err(StorageError::message(format!("verifying group {group}"), reason));
    }
    Ok(())
}

/// The writer for a snapshot that takes the place of the one in `to`.
pub(super) async fn writer_in_place_of_own(
    to: &Store,
    group: u64,
    meta: SnapshotMetaOf<AnyTypes>,
) -> Result<SnapshotWriter<AnyTypes>, StorageError> {
    let snapshots = to.snapshots(group);
    // An older snapshot stays until the complete copy replaces it. Any other one is damaged, and the copy
    // would not replace it.
    if snapshots.current().is_none_or(|own| own.meta.last_log_id >= meta.last_log_id) {
        snapshots.remove_all().await?;
    }
    Ok(snapshots.writer(meta))
}

async fn copy_snapshot(source: &Survivor, to: &Store, group: u64) -> Result<(), StorageError> {
    let (from, state) =
        (&source.store, source.examination.group(group).and_then(|found| found.state.as_ref()));
    if let Some(opener) = source.opener.as_ref().filter(|_| state.is_some_and(|state| state.is_used)) {
        return states::export(from, to, group, opener).await;
    }
    let lacks = || {
        StorageError::message(format!("copying a snapshot from {}", from.dir().display()), "it is truncated")
    };
    let Snapshot { meta, source } = from.snapshots(group).current().ok_or_else(lacks)?;
    let (mut writer, mut offset) = (writer_in_place_of_own(to, group, meta).await?, 0);
    while offset < source.len() {
        let piece = source.read_at(offset, CHUNK_BYTES).await?;
        if piece.is_empty() {
            return Err(lacks());
        }
        offset += piece.len() as u64;
        writer.write(piece).await?;
    }
    writer.finish().await
}

async fn copy_entries(
    from: &Store,
    to: &Store,
    group: u64,
    mut indexes: Range<u64>,
    write: fn(&(dyn RaftLogStorage<AnyTypes> + 'static), EntryRange<AnyTypes>, IoFlushed),
) -> Result<(), StorageError> {
    let action = || format!("copying entries from {}", from.dir().display());
    let (reader, log) = (from.log(group).reader(), to.log(group));
    while !indexes.is_empty() {
        let read = reader.read(indexes.clone(), CHUNK_BYTES as u64).await;
        let entries = read.map_err(|error| StorageError::new(action(), &error))?;
        indexes.start =
            entries.end_index().ok_or_else(|| StorageError::message(action(), "the entries are missing"))?;
        flushed(|io| write(&*log, entries, io)).await?;
    }
    Ok(())
}

/// Removes a replica as the node itself would: a record that says so outlasts a crash in between.
async fn remove(store: &Store, group: u64) -> Result<(), StorageError> {
    let store = &**store;
    let record = GroupStore::records(store)?.remove(&group);
    if let Some(record) = record.filter(|record| !has_ended(record)) {
        GroupStore::record(store, group, Some(GroupRecord { stage: GroupStage::Removed, ..record })).await?;
    }
    GroupStore::clear(store, group).await
}

/// A node does not create a group that it has left, because other nodes have it. In the new cluster, none
/// has.
async fn forget_removed(store: &Store) -> Result<(), StorageError> {
    for (group, record) in GroupStore::records(&**store)? {
        if record.stage == GroupStage::Removed {
            GroupStore::record(&**store, group, None).await?;
        }
    }
    Ok(())
}
