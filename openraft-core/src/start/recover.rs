//! Reads what the stores of a node contain at its start.

use openraft_adapters::{
    LogIdOf, LogState, RaftLogStorage, RaftStateMachine, RaftTypeConfig, StorageError, StoredMembershipOf,
};
use openraft_engine::{LogIdOptionExt, LogIds, RaftEntry as _, RestartState};

use crate::StartError;

/// Reads what the log store and the state machine contain, and checks that they match.
pub(super) async fn recover<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    state_machine: &mut dyn RaftStateMachine<C>,
) -> Result<RestartState<C::NodeId, C::Node>, StartError<C>> {
    let applied = state_machine.last_applied().await?;
    let snapshot = state_machine.current_snapshot().await?.map(|snapshot| snapshot.meta);
    let found = log.log_state().await?;
    let covered = snapshot.as_ref().and_then(|meta| meta.last_log_id);
    if applied.next_index() < covered.next_index() {
        return Err(StartError::BehindSnapshot { applied: applied.index(), snapshot: covered.index() });
    }
    let reaches = found.last_log_id.next_index().max(covered.next_index());
    let last_discarded = last_discarded(log, &found);
    if applied.next_index() > reaches || last_discarded.next_index() > applied.next_index() {
        return Err(StartError::Gap {
            applied: applied.index(),
            purged: last_discarded.index(),
            last: found.last_log_id.index(),
        });
    }
    let ids = log_ids(&found);
    if let Some(applied) = applied
        && let Some(logged) = ids.get(applied.index).filter(|logged| *logged != applied)
    {
        // After a crash between the installation of a snapshot and the purge, the log may still have the
        // entries that the snapshot has replaced. Those were never committed.
        let committed = found.committed.filter(|hint| ids.holds(hint));
        if covered != Some(applied) || applied.index < committed.max(found.purged).next_index() {
            return Err(StartError::ForeignState { applied, logged });
        }
    }
    Ok(RestartState {
        vote: found.vote.vote,
        promise_cap: found.vote.promise_cap,
        purged: found.purged,
        last_log_id: found.last_log_id,
        leader_starts: found.leader_starts,
        memberships: found.memberships,
        committed_hint: found.committed,
        log_bytes: found.log_bytes,
        applied,
        snapshot,
    })
}

/// The last entry that the log has discarded, so that only a snapshot can contain it.
///
/// A log that does not lead up to an installed snapshot is truncated and then purged. A crash in between
/// leaves it empty, although the node has acknowledged its entries. In that case the committed log id is the
/// snapshot's last one. Otherwise that id is saved only for durable entries, so it lies beyond the log only
/// in a store that was rolled back.
pub(super) fn last_discarded<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    found: &LogState<C>,
) -> Option<LogIdOf<C>> {
    let is_dropped = found.last_log_id == found.purged && !log.is_set_back() && !found.vote.is_set_back();
    match found.committed {
        Some(committed) if is_dropped && committed.index >= found.purged.next_index() => Some(committed),
        _ => found.purged,
    }
}

/// The log id of each entry, as the engine will see them.
pub(super) fn log_ids<C: RaftTypeConfig>(log: &LogState<C>) -> LogIds<C::NodeId> {
    LogIds::new(log.purged, log.leader_starts.clone(), log.last_log_id)
}

/// Whether `stored` took effect before the index `end`.
fn precedes<C: RaftTypeConfig>(stored: &StoredMembershipOf<C>, end: u64) -> bool {
    stored.log_id.next_index() <= end
}

/// How many bytes of entries [`membership_at`] reads per call.
const SCAN_BYTES: u64 = 1 << 20;

/// The membership in force at the last applied entry.
///
/// The log store knows its last two memberships without a search. If both came after the last applied entry,
/// an earlier one may be in force there. To find it, this reads the entries between the snapshot and the last
/// applied one. Returns `None` if one of those is corrupt. The earlier of the last two memberships is
/// committed, so it will be applied soon.
pub(super) async fn membership_at<C: RaftTypeConfig>(
    found: &RestartState<C::NodeId, C::Node>,
    log: &dyn RaftLogStorage<C>,
) -> Result<Option<StoredMembershipOf<C>>, StorageError> {
    let snapshot = found.snapshot.as_ref();
    let covered = snapshot.and_then(|meta| meta.last_log_id).next_index();
    let end = found.applied.next_index();
    // Only the log after the snapshot counts. An installed snapshot may have replaced a log that the engine
    // has not dropped yet, and that log may contain a membership that was never committed.
    let logged = found.memberships.iter().rfind(|stored| precedes::<C>(stored, end));
    let logged = logged.filter(|stored| stored.log_id.next_index() > covered);
    let mut membership = logged.or(snapshot.map(|meta| &meta.membership)).cloned().unwrap_or_default();
    if found.memberships.len() < 2 || precedes::<C>(&found.memberships[0], end) {
        return Ok(Some(membership));
    }
    let mut next = covered.max(found.purged.next_index());
    while next < end {
        let read = log.reader().read(next..end, SCAN_BYTES).await;
        if read.is_err() && log.damaged().iter().any(|corrupt| corrupt.start < end && next < corrupt.end) {
            return Ok(None);
        }
        let entries = read.map_err(|error| {
            StorageError::new(format!("reading entries {next}..{end} to find the membership"), &error)
        })?;
        let latest = entries.iter().filter_map(|entry| Some((entry.log_id, entry.membership()?))).last();
        if let Some((log_id, latest)) = latest {
            membership = StoredMembershipOf::<C>::new(log_id, latest.clone());
        }
        next = entries.end_index().filter(|read| *read > next).ok_or_else(|| {
            StorageError::message(
                format!("reading entries {next}..{end}"),
                "the log store returned no entries",
            )
        })?;
    }
    Ok(Some(membership))
}
