//! Reads the stored log, snapshot and state of one replica, to find out how far they are intact.

use openraft_adapters::{
    LogIdOf, RaftLogStorage, RaftStateMachine, RaftTypeConfig, ReplicaOf, SnapshotSource, SnapshotStore,
    StateFault, StorageError, UNKNOWN_LENGTH, recovery,
};
use openraft_engine::{Lineage, LogIdOptionExt, LogIds, StoreId};

/// How much is read at once, in bytes.
const READ_BYTES: usize = 1 << 20;

/// What a recovery can keep of a replica. From [`MultiRaft::check`](crate::MultiRaft::check).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaCheck<L> {
    /// The id of its store.
    pub store_id: StoreId,
    /// The last entry up to which all can be read. `None` if it has no entry, or nothing of it can be used.
    pub last_log_id: Option<L>,
    /// Its last entry, whether that can be read or not.
    pub reaches: Option<L>,
    /// What cannot be read, if that makes the two differ.
    pub damage: Option<String>,
    /// Whether its last membership names it. One that is still catching up has only the beginning of the log.
    pub is_member: bool,
    /// Whether its state has entries behind the damage, and no snapshot has them yet. A stop would lose them.
    pub is_unsaved: bool,
    /// The [`Lineage`] of the entries that it knows to be committed.
    pub lineage: Vec<L>,
}

/// The state to which the entries of a log are applied.
pub(crate) enum Base<L> {
    /// That in the stored snapshot, which has yet to be read.
    Snapshot,
    /// One that is sound, and has applied up to this entry.
    State(Option<L>),
    /// It is of no use, for this reason.
    Lost(StorageError),
}

pub(crate) async fn read_snapshot(source: &dyn SnapshotSource) -> Result<(), StorageError> {
    let mut offset = 0;
    while offset < source.len() {
        match source.read_at(offset, READ_BYTES).await?.len() {
            0 if source.len() == UNKNOWN_LENGTH => break,
            0 => return Err(StorageError::message("reading its snapshot", "it is truncated")),
            length => offset += length as u64,
        }
    }
    Ok(())
}

/// The action in the error of [`read_state`] if the disk was full. A later call may succeed.
pub(crate) const DISK_FULL_ACTION: &str = "reading its state for group recovery";

/// Reads the state on disk of a replica that does not run, if it has one. It is opened as a start would open it.
pub(super) async fn read_state<C: RaftTypeConfig>(
    mut machine: Box<dyn RaftStateMachine<C>>,
    me: ReplicaOf<C>,
) -> Result<Base<LogIdOf<C>>, StorageError> {
    if let Some(fenced) = machine.fence(me).and_then(|fence| fence.fenced()) {
        return Ok(Base::Lost(fenced.cause));
    }
    let Some(state) = machine.durable_state() else { return Ok(Base::Snapshot) };
    let read = async move {
        let applied = machine.last_applied().await?;
        if let Some(access) = machine.snapshot_access()
            && let Some(snapshot) = access.current_snapshot().await?
        {
            read_snapshot(&*snapshot.source).await?;
        }
        Ok(Base::State(applied))
    };
    let base = match (read.await, state.fault()) {
        (_, Some(StateFault::Lost(cause))) => Ok(Base::Lost(cause)),
        (Err(error), _) if state.has_lacked_room() => Err(StorageError::message(DISK_FULL_ACTION, error)),
        (read, _) => read,
    };
    state.close().await;
    base
}

/// Reads the entries of the replica `me` that follow `base`.
pub(super) async fn read_stored<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    snapshots: &dyn SnapshotStore<C>,
    me: ReplicaOf<C>,
    base: Base<LogIdOf<C>>,
) -> Result<ReplicaCheck<LogIdOf<C>>, StorageError> {
    // In this order, because a purge follows the snapshot that allows it.
    let (state, snapshot) = (log.log_state().await?, snapshots.current());
    let meta = snapshot.as_ref().map(|snapshot| snapshot.meta.clone());
    let covered = meta.as_ref().and_then(|meta| meta.last_log_id);
    let reaches = recovery::last_entry(&state, covered);
    let ids = LogIds::new(state.purged, state.leader_starts.clone(), state.last_log_id);
    let mut lineage = meta.as_ref().map(Lineage::of).unwrap_or_default();
    state.purged.into_iter().chain(state.committed).for_each(|committed| lineage.record_log(&ids, committed));
    let is_member = recovery::last_membership(log, &state, meta).membership.knows(&me);
    let up_to = |last_log_id, damage| {
        Ok(ReplicaCheck {
            store_id: me.store_id,
            last_log_id,
            reaches,
            damage,
            is_member,
            is_unsaved: false,
            lineage: lineage.log_ids().to_vec(),
        })
    };
    let stored_end = covered.next_index();
    let covered = match (base, &snapshot) {
        (Base::Snapshot, Some(snapshot)) => read_snapshot(&*snapshot.source).await.map(|()| covered),
        (Base::Snapshot, None) => Ok(None),
        (Base::State(applied), _) => Ok(applied),
        (Base::Lost(cause), _) => Err(cause),
    };
    let covered = match covered {
        Ok(covered) if covered >= state.purged => covered,
        Ok(_) => return up_to(None, Some("its snapshot is corrupt or missing".to_owned())),
        Err(error) => return up_to(None, Some(error.to_string())),
    };
    let (reader, end) = (log.reader(), reaches.next_index());
    let (mut next, mut one_by_one) = (covered.next_index(), false);
    while next < end {
        let read = reader.read(next..if one_by_one { next + 1 } else { end }, READ_BYTES as u64).await;
        match read.map(|entries| entries.end_index()) {
            Ok(Some(after)) => next = after,
            // The fault may be in a later entry.
            Err(_) if !one_by_one => one_by_one = true,
            // A read may also fail for a passing reason, and then nothing must be cut off.
            Err(error) if !log.damaged().iter().any(|damaged| damaged.contains(&next)) => {
                return Err(StorageError::new("reading its log", &error));
            }
            failed => {
                let cause = failed.map_or_else(|error| error.to_string(), |_| "it is missing".to_owned());
                let last = if next == covered.next_index() { covered } else { ids.get(next - 1) };
                // A log that is cut off before its checkpoint would pass for one that a snapshot has replaced.
                let last = last.filter(|_| next >= stored_end);
                return up_to(last, Some(format!("entry {next} cannot be read ({cause})")));
            }
        }
    }
    up_to(reaches, None)
}
