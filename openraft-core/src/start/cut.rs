//! The first start after a restore or a recovery: the log index jumps to match the term that the restore or
//! recovery derived from the wall clock.
//!
//! A log has no gaps, so the only member applies all its entries, and takes a snapshot that carries the
//! higher index. The engine treats that as an installed snapshot, and purges the log. Every other member
//! starts from that snapshot, whatever release it runs. No clock is read here, so a retried start arrives at
//! the same index.
//!
//! The cut begins after the last entry that the survivor knew to be committed, because the old cluster may
//! have committed different entries in place of its later ones. Those are applied too, and the snapshot's
//! index leaves a new number for each of them.

use std::ops::Range;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use openraft_adapters::{
    EntryRange, Fatal, HistoryCut, RaftLogReader, RaftLogStorage, RaftStateMachine, RaftTypeConfig,
    ReplicaOf, SnapshotMetaOf, StorageError, StoredMembershipOf, panic_text,
};
use openraft_engine::{ClusterVersion, LogId, LogIdOptionExt, LogIds, RestartState, SavedVote, Vote};

use crate::StartError;
use crate::apply::batch_end;

/// The action named in the error. An operator must not mistake the failure for corruption: this replica may
/// be the only copy.
const PASSING: &str = "saving the state after a restore or recovery (the log is intact, so do not discard \
                       it: if the disk is full, free some space and restart the node)";

type Found<C> = RestartState<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node>;

/// Takes `machine` across the history cut at the end of `log`, if there is one, and updates `found` to match.
pub(super) async fn pass<C: RaftTypeConfig>(
    me: ReplicaOf<C>,
    group: Option<u64>,
    found: &mut Found<C>,
    log: &dyn RaftLogStorage<C>,
    machine: &mut dyn RaftStateMachine<C>,
    max_apply_bytes: u64,
) -> Result<(), StartError<C>> {
    let Some((last, membership)) = founding_entry::<C>(me, found) else { return Ok(()) };
    let last_kept = last_certain_index::<C>(found, last, membership.membership.version());
    // The recovery has made this replica the only member, so its whole log is committed.
    found.committed_hint = Some(last);
    if !machine.passes_cuts() || log.is_set_back() {
        return Ok(());
    }
    // A binary that is too old must not start either: its first election would hide the cut from a newer one.
    let cluster = membership.membership.app_version();
    let known = machine.known_app_version();
    if cluster > known {
        return Err(StorageError::message("applying the log", Fatal::NewerApp { cluster, known }).into());
    }
    if membership.membership.version() > ClusterVersion::NEWEST {
        return Err(StartError::NewerVersion { cluster: membership.membership.version() });
    }
    let cut = HistoryCut::new(last_kept, last.leader_id.term.max(last.index + 1));
    let resumed = LogId { index: cut.renumber(last.index.saturating_sub(1)), ..last };
    let meta =
        SnapshotMetaOf::<C> { last_log_id: Some(resumed), membership, snapshot_id: resumed.to_string() };
    let passing = async {
        machine.expect_cut(cut);
        let unapplied = found.applied.next_index()..last.index + 1;
        if meta.membership.membership.version() >= ClusterVersion::VERSIONED_APPLY {
            look_ahead(unapplied.clone(), log, machine, max_apply_bytes).await?;
        }
        if let Err(error) = apply(unapplied, log, machine, max_apply_bytes).await {
            let failure = machine.take_failure();
            return Err(failure.map_or(error, |fatal| StorageError::message("applying the log", fatal)));
        }
        machine.pass_cut(cut, &meta).await.map_err(|error| StorageError::new(PASSING, &error))
    };
    match AssertUnwindSafe(passing).catch_unwind().await {
        Ok(result) => result?,
        Err(panic) => return Err(StorageError::message("applying the log", panic_text(&*panic)).into()),
    }
    tracing::info!(id = %me.node_id, group, "{cut}");
    found.applied = Some(resumed);
    found.snapshot = Some(meta);
    Ok(())
}

/// The last entry before `founding` that the old cluster is known to have committed.
///
/// Only the log is consulted. The state may already have applied later entries, in a start that was
/// interrupted.
fn last_certain_index<C: RaftTypeConfig>(
    found: &Found<C>,
    founding: LogId<C::NodeId>,
    version: ClusterVersion,
) -> u64 {
    let last_old_index = founding.index.saturating_sub(1);
    // Such a cluster cannot record the cut. Consumers that were not told would see renumbered events a second
    // time.
    if version < ClusterVersion::SESSIONS {
        return last_old_index;
    }
    let log = LogIds::new(found.purged, found.leader_starts.clone(), found.last_log_id);
    let hint = found.committed_hint.filter(|hint| log.holds(hint));
    let committed = hint.max(found.purged).index().unwrap_or(0);
    committed.min(last_old_index)
}

/// The last entry, if a restore or a recovery wrote it for this replica and nothing has happened since. Only
/// such an entry admits its own leader as a member.
fn founding_entry<C: RaftTypeConfig>(
    me: ReplicaOf<C>,
    found: &Found<C>,
) -> Option<(LogId<C::NodeId>, StoredMembershipOf<C>)> {
    let last = found.last_log_id?;
    let stored = found.memberships.last()?;
    let members = stored.membership.nodes();
    let is_founding = stored.log_id == Some(last)
        && last.leader_id.term > 0
        && last.leader_id.node_id == me.node_id
        && members.len() == 1
        && members
            .get(&me.node_id)
            .is_some_and(|member| member.store_id == me.store_id && member.admitted == last);
    // After any other vote the node may have led, and have lost the end of its log.
    let vote = SavedVote { vote: found.vote, promise_cap: found.promise_cap };
    let is_untouched = vote.vote == Vote::new_committed(last.leader_id.term, me.node_id)
        && !(vote.is_lost() || vote.is_set_back() || vote.is_contradicted());
    let is_passed = found.applied.next_index() > last.index + 1;
    (is_founding && is_untouched && !is_passed).then(|| (last, stored.clone()))
}

/// Shows `machine` the entries at `indexes`. One of them may record that an earlier one was skipped.
async fn look_ahead<C: RaftTypeConfig>(
    mut indexes: Range<u64>,
    log: &dyn RaftLogStorage<C>,
    machine: &mut dyn RaftStateMachine<C>,
    max_bytes: u64,
) -> Result<(), StorageError> {
    let reader = log.reader();
    while !indexes.is_empty() {
        let entries = read(&*reader, indexes.clone(), max_bytes).await?;
        indexes.start += entries.len() as u64;
        machine.look_ahead(&entries);
    }
    Ok(())
}

async fn apply<C: RaftTypeConfig>(
    mut indexes: Range<u64>,
    log: &dyn RaftLogStorage<C>,
    machine: &mut dyn RaftStateMachine<C>,
    max_bytes: u64,
) -> Result<(), StorageError> {
    let reader = log.reader();
    while !indexes.is_empty() {
        let first = indexes.start;
        let entries = read(&*reader, indexes.clone(), max_bytes).await?;
        let alone = machine.first_to_apply_alone(&entries);
        let end = batch_end(first, machine.entries_with_room(&entries), alone);
        let entries = entries.slice(first..end);
        indexes.start = end;
        if alone == Some(first) {
            let results = machine.apply_alone(entries).await?;
            assert!(results.is_some(), "the only member has no one to wait for at entry {first}");
        } else if machine.keeps_sessions() {
            machine.apply_in_sessions(entries).await?;
        } else {
            machine.apply(entries).await?;
        }
    }
    Ok(())
}

/// Reads at least the first of the entries at `indexes`.
async fn read<C: RaftTypeConfig>(
    reader: &dyn RaftLogReader<C>,
    indexes: Range<u64>,
    max_bytes: u64,
) -> Result<EntryRange<C>, StorageError> {
    let action = format!("reading entries {indexes:?} to apply them");
    match reader.read(indexes, max_bytes).await {
        Ok(entries) if entries.is_empty() => {
            Err(StorageError::message(action, "the log store returned no entries"))
        }
        Ok(entries) => Ok(entries),
        Err(error) => Err(StorageError::new(action, &error)),
    }
}
