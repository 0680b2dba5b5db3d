//! Reads the stored log, snapshot and state of one replica, to find out how much of them is intact.

use std::ops::Range;

use openraft_adapters::{
    LogIdOf, LogState, RaftLogStorage, RaftStateMachine, RaftTypeConfig, ReplicaOf, SnapshotMetaOf,
    SnapshotSource, SnapshotStore, StateFault, StorageError, UNKNOWN_LENGTH, recovery,
};
use openraft_engine::{Lineage, LogIdOptionExt, LogIds, StoreId};

/// How many bytes are read per call.
const READ_BYTES: usize = 1 << 20;

/// What a recovery can keep of a replica. From [`MultiRaft::check`](crate::MultiRaft::check).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaCheck<L> {
    /// The id of its store.
    pub store_id: StoreId,
    /// The last entry up to which everything is readable. `None` if the replica has no entries, or none of
    /// its data is usable.
    pub last_log_id: Option<L>,
    /// Its last entry, whether or not that is readable.
    pub reaches: Option<L>,
    /// What is corrupt or unreadable, if that makes `last_log_id` and `reaches` differ.
    pub damage: Option<String>,
    /// Whether its last membership includes it. A replica that is still catching up has only a prefix of the
    /// log.
    pub is_member: bool,
    /// Whether its state has applied entries past the corruption that no snapshot covers yet. Stopping the
    /// replica would lose them.
    pub is_unsaved: bool,
    /// The [`Lineage`] of the entries that it knows to be committed.
    pub lineage: Vec<L>,
}

/// The state to which the entries of a log are applied.
pub(crate) enum Base<L> {
    /// The state in the stored snapshot, which has yet to be read.
    Snapshot,
    /// An intact state that has applied the log up to this entry.
    State(Option<L>),
    /// The state is unusable, for this reason.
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

/// Why a stopped replica could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicaReadError {
    /// Its on-disk state ran out of disk space. A later attempt may succeed.
    #[error(transparent)]
    DiskFull(StorageError),
    /// Any other failure of its storage.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Reads the on-disk state of a stopped replica, if it has one. The state is opened just as a start would.
pub(super) async fn read_state<C: RaftTypeConfig>(
    mut machine: Box<dyn RaftStateMachine<C>>,
    me: ReplicaOf<C>,
) -> Result<Base<LogIdOf<C>>, ReplicaReadError> {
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
        Ok::<_, StorageError>(Base::State(applied))
    };
    let base = match (read.await, state.fault()) {
        (_, Some(StateFault::Lost(cause))) => Ok(Base::Lost(cause)),
        (Err(error), _) if state.has_lacked_room() => {
            let error = StorageError::message("reading its state for group recovery", error);
            Err(ReplicaReadError::DiskFull(error))
        }
        (read, _) => read.map_err(ReplicaReadError::Storage),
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
    // The log is read first, because a purge happens only after the snapshot that allows it.
    let state = log.log_state().await?;
    let snapshot = snapshots.current();
    let meta = snapshot.as_ref().map(|snapshot| snapshot.meta.clone());
    let snapshot_last = meta.as_ref().and_then(|meta| meta.last_log_id);
    let reaches = recovery::last_entry(&state, snapshot_last);
    let ids = LogIds::new(state.purged, state.leader_starts.clone(), state.last_log_id);
    let lineage = committed_lineage::<C>(&state, &ids, meta.as_ref());
    let is_member = recovery::last_membership(log, &state, meta).membership.knows(&me);
    let intact = ReplicaCheck {
        store_id: me.store_id,
        last_log_id: reaches,
        reaches,
        damage: None,
        is_member,
        is_unsaved: false,
        lineage,
    };

    let base_last = match (base, &snapshot) {
        (Base::Snapshot, Some(snapshot)) => read_snapshot(&*snapshot.source).await.map(|()| snapshot_last),
        (Base::Snapshot, None) => Ok(None),
        (Base::State(applied), _) => Ok(applied),
        (Base::Lost(cause), _) => Err(cause),
    };
    let base_last = match base_last {
        Ok(base_last) if base_last >= state.purged => base_last,
        Ok(_) => {
            let damage = Some("its snapshot is corrupt or missing".to_owned());
            return Ok(ReplicaCheck { last_log_id: None, damage, ..intact });
        }
        Err(error) => {
            return Ok(ReplicaCheck { last_log_id: None, damage: Some(error.to_string()), ..intact });
        }
    };

    let Some((index, cause)) = first_unreadable(log, base_last.next_index()..reaches.next_index()).await?
    else {
        return Ok(intact);
    };
    let last_log_id = if index < snapshot_last.next_index() {
        // A log that is truncated before its checkpoint would look like one that a snapshot has replaced.
        None
    } else if index == base_last.next_index() {
        base_last
    } else {
        ids.get(index - 1)
    };
    Ok(ReplicaCheck {
        last_log_id,
        damage: Some(format!("entry {index} cannot be read ({cause})")),
        ..intact
    })
}

/// The [`Lineage`] of the entries that the snapshot and the log show to be committed.
fn committed_lineage<C: RaftTypeConfig>(
    state: &LogState<C>,
    ids: &LogIds<C::NodeId>,
    snapshot: Option<&SnapshotMetaOf<C>>,
) -> Vec<LogIdOf<C>> {
    let mut lineage = snapshot.map(Lineage::of).unwrap_or_default();
    for committed in state.purged.into_iter().chain(state.committed) {
        lineage.record_log(ids, committed);
    }
    lineage.log_ids().to_vec()
}

/// Reads `indexes`, and returns the first entry that is corrupt or missing, with the cause.
///
/// # Errors
/// If a read fails although the store does not consider the entry corrupt.
async fn first_unreadable<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    indexes: Range<u64>,
) -> Result<Option<(u64, String)>, StorageError> {
    let reader = log.reader();
    let mut next = indexes.start;
    let mut one_by_one = false;
    while next < indexes.end {
        let end = if one_by_one { next + 1 } else { indexes.end };
        let read = reader.read(next..end, READ_BYTES as u64).await;
        match read.map(|entries| entries.end_index()) {
            Ok(Some(after)) => next = after,
            Ok(None) => return Ok(Some((next, "it is missing".to_owned()))),
            // The fault may be in a later entry.
            Err(_) if !one_by_one => one_by_one = true,
            Err(error) if log.damaged().iter().any(|corrupt| corrupt.contains(&next)) => {
                return Ok(Some((next, error.to_string())));
            }
            // The failure may be transient, and then nothing must be truncated.
            Err(error) => return Err(StorageError::new("reading its log", &error)),
        }
    }
    Ok(None)
}
