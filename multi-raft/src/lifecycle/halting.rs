//! One node's steps in the recovery of a group: it halts its replica permanently, and may then found a new
//! group from that data.

use std::sync::Arc;

use futures::future::BoxFuture;
use openraft_adapters::{
    GroupRecord, GroupStage, LogIdOf, RaftLogStorage, RaftTypeConfig, ReplicaOf, StorageError, flushed,
};
use openraft_engine::{ClusterId, Replica, StoreId};

use crate::erased::reading::{Base, ReplicaCheck, ReplicaReadError};
use crate::erased::store::AnyLog;
use crate::error::GroupError;
use crate::lifecycle::checking::{can_rebuild_state, check_running, checkpoint};
use crate::lifecycle::replicas::Replicas;
use crate::running::replica::Running;
use crate::table::{HALTED, Phase};

/// A replica that was [halted](crate::MultiRaft::halt).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HaltedReplica<L> {
    /// The id of its group.
    pub group_id: ClusterId,
    /// The id of its store.
    pub store_id: StoreId,
    /// Whether `halt` has read its log and its state since the node has started.
    pub is_read: bool,
    /// If `is_read`: the last entry up to which everything is readable. It is durable.
    pub last_log_id: Option<L>,
    /// If `is_read`: its last entry, whether or not that is readable.
    pub reaches: Option<L>,
}

/// What the node knows of a halted replica.
#[derive(Clone)]
pub(crate) struct Halted<L> {
    pub(crate) group_id: ClusterId,
    pub(crate) store_id: StoreId,
    /// `None` until it is read.
    pub(crate) check: Option<ReplicaCheck<L>>,
}

impl<L: Copy> Halted<L> {
    pub(crate) fn to_public(&self) -> HaltedReplica<L> {
        let check = self.check.as_ref();
        HaltedReplica {
            group_id: self.group_id,
            store_id: self.store_id,
            is_read: check.is_some(),
            last_log_id: check.and_then(|check| check.last_log_id),
            reaches: check.and_then(|check| check.reaches),
        }
    }
}

/// See [`MultiRaft::check`](crate::MultiRaft::check).
pub(crate) async fn check<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
) -> Result<ReplicaCheck<LogIdOf<C>>, GroupError> {
    let (running, halted, is_changing, is_restoring) = {
        let groups = replicas.lock();
        let is_changing = matches!(groups.phase(group), Some(Phase::Changing { .. }));
        (
            groups.running(group).cloned(),
            groups.halted(group).cloned(),
            is_changing,
            groups.restoring(group).is_some(),
        )
    };
    match (running, halted) {
        (Some(running), _) => {
            let check = check_running(replicas, &running).await?;
            if running.raft.state_loss().is_none() {
                return Ok(check);
            }
            // If the log can rebuild the lost state, `halt` will clear that state, and nothing is lost.
            let log = running.raft.log().ok_or(GroupError::Busy { group })?;
            match can_rebuild_state(&*log, running.raft.replica()).await {
                Ok(true) => Ok(ReplicaCheck { last_log_id: check.reaches, damage: None, ..check }),
                Ok(false) => Ok(check),
                Err(error) => Err(GroupError::failed(group, error)),
            }
        }
        (None, None) if is_restoring => {
            start_from_log(replicas, group).await?.ok_or(GroupError::NoReplica { group })
        }
        (_, Some(Halted { check: Some(check), .. })) => Ok(check),
        (_, Some(Halted { group_id, .. })) => {
            let owned = replicas.clone();
            replicas
                .run_change(group, Box::pin(async move { read_halted(&owned, group, group_id, None).await }))
                .await
        }
        (None, None) if is_changing => Err(GroupError::Busy { group }),
        (None, None) => Err(GroupError::NoReplica { group }),
    }
}

/// For a replica that is waiting for a snapshot: if its log can rebuild its state, starts it with an empty
/// state and checks it.
async fn start_from_log<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
) -> Result<Option<ReplicaCheck<LogIdOf<C>>>, GroupError> {
    let owned = replicas.clone();
    let work = Box::pin(async move {
        let record = owned.lock().restoring(group).cloned().ok_or(GroupError::Busy { group })?;
        let me = Replica { node_id: owned.parts.node_id, store_id: record.store_id };
        if !clear_state(&owned, group, me).await.map_err(|error| GroupError::failed(group, error))? {
            return Ok(None);
        }
        owned.run(group, record).await.map(Some)
    });
    match replicas.run_change(group, work).await? {
        Some(running) => check_running(replicas, &running).await.map(Some),
        None => Ok(None),
    }
}

/// Clears the state of a stopped replica, if its log can rebuild it. Returns whether it was cleared. If the
/// store fails to clear it, the replica counts as having no state, so that the recovery can continue from
/// another.
async fn clear_state<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    me: ReplicaOf<C>,
) -> Result<bool, StorageError> {
    let store = &replicas.parts.store;
    if !can_rebuild_state(&*store.log(group), me).await? {
        return Ok(false);
    }
    let cleared = store.clear_state(group).await;
    match &cleared {
        Ok(()) => tracing::warn!(group, "the state is corrupt; rebuilding it from the log"),
        Err(error) => {
            tracing::warn!(group, %error, "the state is corrupt and cannot be rebuilt from the log")
        }
    }
    Ok(cleared.is_ok())
}

/// See [`MultiRaft::close`](crate::MultiRaft::close).
pub(crate) fn close<C: RaftTypeConfig>(replicas: &Replicas<C>, group: u64, group_id: ClusterId) {
    // Holding the lock keeps a replica with another id from taking over the mailbox meanwhile.
    let mut groups = replicas.lock();
    if let Some(running) =
        groups.running(group).filter(|running| running.identity.group_id() == Some(group_id))
    {
        running.raft.refuse_clients();
        replicas.parts.cores.close_mailbox(group);
        groups.closed.insert((group, group_id));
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
        let mut base = None;
        if let Some(running) =
            owned.running(group).filter(|running| running.identity.group_id() == Some(group_id))
        {
            base = halt_running(&owned, running, group_id).await?;
        }
        match read_halted(&owned, group, group_id, base).await?.damage {
            None => Ok(()),
            Some(damage) => {
                let reason = format!("it was stopped for group recovery and is corrupt: {damage}");
                Err(owned.mark_failed(group, reason))
            }
        }
    };
    replicas.run_change(group, Box::pin(work)).await
}

/// Checks a running replica, stops it, and records that it is halted. Returns its [`Base`] if a checkpoint
/// makes it unnecessary to read the on-disk state again.
async fn halt_running<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: Arc<Running<C>>,
    group_id: ClusterId,
) -> Result<Option<Base<LogIdOf<C>>>, GroupError> {
    let group = running.group;
    // The check may be slow, and the old group must not make progress meanwhile.
    close(replicas, group, group_id);
    let mut base = None;
    // A replica that has failed has nothing left in memory.
    if running.raft.metrics().borrow().fatal.is_none() {
        let check = check_running(replicas, &running).await?;
        if let Some(damage) = check.damage
            && check.is_unsaved
        {
            let reason = format!(
                "the data after the corruption exists only in its state, and it could not write a snapshot: \
                 {damage}"
            );
            tracing::warn!(group, reason, "could not stop the replica for group recovery");
            return Err(GroupError::Timeout { group, reason });
        }
        if checkpoint(&*running.raft, &replicas.parts.env).await {
            base = Some(Base::Snapshot);
        }
    }
    replicas.stop(&running).await;
    let before = running.identity.record();
    drop(running);
    let halted =
        GroupRecord { store_id: before.store_id, group_id: Some(group_id), stage: GroupStage::Halted };
    if let Err(error) = replicas.parts.store.record(group, Some(halted.clone())).await {
        // The caller will retry, and relies on nothing until it has succeeded.
        replicas.run(group, before).await?;
        return Err(GroupError::failed(group, error));
    }
    replicas.advance(group, |_| Some(Phase::halted(&halted)));
    replicas.lock().closed.remove(&(group, group_id));
    tracing::warn!(group, "stopped the replica for group recovery; its files are kept");
    Ok(base)
}

fn find<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    group_id: ClusterId,
) -> Result<Halted<LogIdOf<C>>, GroupError> {
    let halted = replicas.lock().halted(group).cloned();
    halted.filter(|halted| halted.group_id == group_id).ok_or(GroupError::NoReplica { group })
}

/// Reads a halted replica, unless that was already done since the node started. Its on-disk state is read
/// too, unless the caller knows the `base`.
async fn read_halted<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    group_id: ClusterId,
    base: Option<Base<LogIdOf<C>>>,
) -> Result<ReplicaCheck<LogIdOf<C>>, GroupError> {
    let Halted { store_id, check, .. } = find(replicas, group, group_id)?;
    if let Some(check) = check {
        return Ok(check);
    }
    let store = &replicas.parts.store;
    let me = Replica { node_id: replicas.parts.node_id, store_id };
    let read = async {
        let log = store.log(group);
        let vote = log.log_state().await?.vote;
        // Writes complete in order, so once this one is durable, so are all earlier entries.
        flushed(|io| log.save_vote(vote, io)).await?;
        drop(log);
        let base = match base {
            Some(base) => base,
            None => replicas.parts.cores.read_state(group, me).await?,
        };
        let check = store.log(group).read_stored(me, base).await?;
        if check.damage.is_some() && check.last_log_id.is_none() && clear_state(replicas, group, me).await? {
            return Ok(ReplicaCheck { last_log_id: check.reaches, damage: None, ..check });
        }
        Ok::<_, ReplicaReadError>(check)
    };
    let check = read.await.map_err(|error| {
        let reason = match error {
            ReplicaReadError::DiskFull(error) => format!("it waits for free space on its disk ({error})"),
            ReplicaReadError::Storage(error) => format!(
                "it was stopped for a recovery and cannot be read ({error}). Fix its disk, and rerun the \
                 recovery. If you cannot, `raftctl discard {group} --node {} --force` leaves it out, and the group \
                 loses the writes that no other survivor has",
                me.node_id
            ),
        };
        replicas.mark_failed(group, reason)
    })?;
    set_check(replicas, group, Some(check.clone()));
    Ok(check)
}

/// Receives the log of a halted replica, and the index from which it is about to be truncated.
pub type KeepCut<C> =
    Box<dyn FnOnce(Arc<dyn RaftLogStorage<C>>, u64) -> BoxFuture<'static, Result<(), String>> + Send>;

/// A [`KeepCut`], for a log without the application's types.
pub(crate) type KeepAnyCut<C> =
    Box<dyn FnOnce(&dyn AnyLog<C>, u64) -> BoxFuture<'static, Result<(), String>> + Send>;

/// Truncates the log of a halted replica at its first corrupt entry, if a second read confirms the
/// corruption. Fails if that would lose any entry up to `kept`.
async fn truncate_at_corruption<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    group_id: ClusterId,
    kept: LogIdOf<C>,
    keep: Option<KeepAnyCut<C>>,
) -> Result<(), GroupError> {
    set_check(replicas, group, None);
    let ReplicaCheck { last_log_id, damage, .. } = read_halted(replicas, group, group_id, None).await?;
    let Some(damage) = damage else { return Ok(()) };
    let Some(last) = last_log_id.filter(|last| *last >= kept) else {
        return Err(GroupError::failed(group, damage));
    };
    let log = replicas.parts.store.log(group);
    if let Some(keep) = keep {
        keep(&*log, last.index + 1).await.map_err(|reason| replicas.mark_failed(group, reason))?;
    }
    tracing::warn!(group, %last, damage, "truncating the log at the point of corruption");
    flushed(|io| log.truncate(last.index + 1, io)).await.map_err(|error| GroupError::failed(group, error))?;
    set_check(replicas, group, None);
    Ok(())
}

fn set_check<C: RaftTypeConfig>(replicas: &Replicas<C>, group: u64, check: Option<ReplicaCheck<LogIdOf<C>>>) {
    replicas.advance(group, |mut phase| {
        if let Some(Phase::Halted { replica, reason }) = &mut phase {
            // An earlier attempt to read it may have failed.
            if check.as_ref().is_some_and(|check| check.damage.is_none()) {
                HALTED.clone_into(reason);
            }
            replica.check = check;
        }
        phase
    });
}

/// See [`MultiRaft::refound`](crate::MultiRaft::refound).
pub(crate) async fn refound<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
    old: ClusterId,
    group_id: ClusterId,
    store_id: StoreId,
    keep: Option<KeepAnyCut<C>>,
) -> Result<(), GroupError> {
    let owned = replicas.clone();
    let work = async move {
        let reported = find(&owned, group, old)?.check;
        if let Some(ReplicaCheck { last_log_id, damage: Some(damage), .. }) = reported {
            let Some(last) = last_log_id else { return Err(GroupError::failed(group, damage)) };
            truncate_at_corruption(&owned, group, old, last, keep).await?;
        }
        let record = owned.parts.cores.refound(group, group_id, store_id).await?;
        owned.run(group, record).await.map(drop)
    };
    replicas.run_change(group, Box::pin(work)).await
}
