//! The steps of one node in the recovery of a group: it halts its replica for good, and may then found another
//! group on that data.

use std::sync::Arc;

use openraft_adapters::{GroupRecord, GroupStage, LogIdOf, RaftTypeConfig, StorageError, flushed, recovery};
use openraft_engine::{ClusterId, LogIdOptionExt, Replica, StoreId};

use crate::error::GroupError;
use crate::lifecycle::replicas::Replicas;
use crate::table::Life;

/// How much is read at once, in bytes.
const READ_BYTES: usize = 1 << 20;

/// A replica that was [halted](crate::MultiRaft::halt).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HaltedReplica<L> {
    /// The id of its group.
    pub group_id: ClusterId,
    /// The id of its store.
    pub store_id: StoreId,
    /// Whether `halt` has read its log and its snapshot since the node has started.
    pub is_read: bool,
    /// Then its last entry, which is durable.
    pub last_log_id: Option<L>,
}

impl<L> HaltedReplica<L> {
    pub(crate) fn unread(group_id: ClusterId, store_id: StoreId) -> Self {
        Self { group_id, store_id, is_read: false, last_log_id: None }
    }
}

/// See [`MultiRaft::halt`](crate::MultiRaft::halt).
pub(crate) async fn halt<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
    group_id: ClusterId,
) -> Result<(), GroupError> {
    let owned = replicas.clone();
    let work = async move {
        if let Some(running) =
            owned.running(group).filter(|running| running.identity.group_id() == Some(group_id))
        {
            owned.stop(&running).await;
            let before = running.identity.record();
            drop(running);
            let halted = GroupRecord {
                store_id: before.store_id,
                group_id: Some(group_id),
                stage: GroupStage::Halted,
            };
            if let Err(error) = owned.parts.store.record(group, Some(halted.clone())).await {
                // The caller tries again. It counts on nothing before it has succeeded.
                owned.run(group, before).await?;
                return Err(GroupError::failed(group, error));
            }
            owned.advance(group, |_| Some(Life::halted(&halted)));
            tracing::warn!(
                group,
                "the replica has stopped for the recovery of its group, and keeps its files"
            );
        }
        let halted = find(&owned, group, group_id)?;
        match read_all(&owned, group).await {
            Ok(last_log_id) => {
                let replica = Box::new(HaltedReplica { is_read: true, last_log_id, ..halted });
owned.advance(group, |life| match life {
Some(Life::Halted { reason, .. }) => Some(Life::Halted { replica, reason }),
other => other,
});
                Ok(())
            }
            Err(error) => Err(owned.note_failure(
                group,
                format!("it was stopped for a recovery, and cannot be read ({error}): `discard --force` leaves it out"),
            )),
        }
    };
    replicas.carry_out(group, Box::pin(work)).await
}

fn find<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    group_id: ClusterId,
) -> Result<HaltedReplica<LogIdOf<C>>, GroupError> {
    let halted = replicas.lock().halted(group);
    halted.filter(|halted| halted.group_id == group_id).ok_or(GroupError::NoReplica { group })
}

/// Returns the last entry. A new group has no other member that could repair damage.
async fn read_all<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
) -> Result<Option<LogIdOf<C>>, StorageError> {
    let (log, snapshot) = (replicas.parts.store.log(group), replicas.parts.store.snapshots(group).current());
    let (state, missing) = (log.log_state().await?, |what: &str| StorageError::message("reading it", what));
    // Completions are positions, so this makes all earlier entries durable.
    flushed(|io| log.save_vote(state.vote, io)).await?;
    let covered = snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id);
    if covered < state.purged {
        return Err(missing("its snapshot is damaged or missing"));
    }
    let mut offset = 0;
    while let Some(snapshot) = snapshot.as_ref().filter(|snapshot| offset < snapshot.source.len()) {
        match snapshot.source.read_at(offset, READ_BYTES).await?.len() {
            0 => return Err(missing("its snapshot ends early")),
            length => offset += length as u64,
        }
    }
    let (reader, last) = (log.reader(), recovery::last_entry(&state, covered));
    let mut next = covered.next_index();
    while next < last.next_index() {
        let entries = reader.read(next..last.next_index(), READ_BYTES as u64).await;
        let entries = entries.map_err(|error| StorageError::new("reading its log", &error))?;
        next = entries.end_index().ok_or_else(|| missing("its log ends early"))?;
    }
    Ok(last)
}

/// See [`MultiRaft::refound`](crate::MultiRaft::refound).
pub(crate) async fn refound<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
    old: ClusterId,
    group_id: ClusterId,
    store_id: StoreId,
) -> Result<(), GroupError> {
    let owned = replicas.clone();
    let work = async move {
        find(&owned, group, old)?;
        let (parts, failed) = (&owned.parts, |error: StorageError| GroupError::failed(group, error));
        let (log, me) = (parts.store.log(group), Replica { node_id: parts.node_id, store_id });
        let snapshot = parts.store.snapshots(group).current().map(|snapshot| snapshot.meta);
        recovery::leave_others(&*log, snapshot, me, parts.address.clone()).await.map_err(failed)?;
        drop(log);
        let stage = GroupStage::Joined { members: Vec::new(), promote: true };
        let record = GroupRecord { store_id, group_id: Some(group_id), stage };
        parts.store.record(group, Some(record.clone())).await.map_err(failed)?;
        owned.run(group, record).await.map(drop)
    };
    replicas.carry_out(group, Box::pin(work)).await
}
