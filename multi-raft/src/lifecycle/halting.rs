//! The steps of one node in the recovery of a group: it halts its replica for good, and may then found another
//! group on that data.

use std::sync::Arc;

use futures::future::BoxFuture;
use openraft_adapters::{
    GroupRecord, GroupStage, LogIdOf, RaftLogStorage, RaftTypeConfig, ReplicaOf, StorageError, flushed,
};
use openraft_engine::{ClusterId, Replica, StoreId};

use crate::erased::reading::{Base, ReplicaCheck, WITHOUT_ROOM};
use crate::erased::store::AnyLog;
use crate::error::GroupError;
use crate::lifecycle::checking::{check_running, checkpoint, makes_up_for_state};
use crate::lifecycle::replicas::Replicas;
use crate::table::{HALTED, Life};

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
    /// Then the last entry up to which all can be read. It is durable.
    pub last_log_id: Option<L>,
    /// And its last entry, whether that can be read or not.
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
    pub(crate) fn shown(&self) -> HaltedReplica<L> {
        let (&Self { group_id, store_id, .. }, check) = (self, self.check.as_ref());
        let (last_log_id, reaches) = check.map_or((None, None), |check| (check.last_log_id, check.reaches));
        HaltedReplica { group_id, store_id, is_read: check.is_some(), last_log_id, reaches }
    }
}

/// See [`MultiRaft::check`](crate::MultiRaft::check).
pub(crate) async fn check<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
) -> Result<ReplicaCheck<LogIdOf<C>>, GroupError> {
    let (running, halted, is_changing, is_restoring) = {
        let groups = replicas.lock();
        let is_changing = matches!(groups.life(group), Some(Life::Changing { .. }));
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
            // The halt then clears its state.
            let log = running.raft.log().ok_or(GroupError::Busy { group })?;
            match makes_up_for_state(&*log, running.raft.replica()).await {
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
                .carry_out(group, Box::pin(async move { read_halted(&owned, group, group_id, None).await }))
                .await
        }
        (None, None) if is_changing => Err(GroupError::Busy { group }),
        (None, None) => Err(GroupError::NoReplica { group }),
    }
}

/// Starts a replica that waits for a snapshot with an empty state, and checks it, if its log makes up for its own snapshot.
async fn start_from_log<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
) -> Result<Option<ReplicaCheck<LogIdOf<C>>>, GroupError> {
    let owned = replicas.clone();
    let work = Box::pin(async move {
        let record = owned.lock().restoring(group).cloned().ok_or(GroupError::Busy { group })?;
        let me = Replica { node_id: owned.parts.node_id, store_id: record.store_id };
        match clear_state(&owned, group, me).await.map_err(|error| GroupError::failed(group, error))? {
            true => owned.run(group, record).await.map(Some),
            false => Ok(None),
        }
    });
    match replicas.carry_out(group, work).await? {
        Some(running) => check_running(replicas, &running).await.map(Some),
        None => Ok(None),
    }
}

/// Clears the state of a replica that does not run, if its log makes up for that. Returns whether it has. If the store
/// cannot do it, the replica counts as one without a state, so that the recovery can go on from another.
async fn clear_state<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    me: ReplicaOf<C>,
) -> Result<bool, StorageError> {
    let store = &replicas.parts.store;
    if !makes_up_for_state(&*store.log(group), me).await? {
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
    // With the lock, no replica of another id takes the mailbox meanwhile.
    let mut groups = replicas.lock();
    if let Some(running) = groups.running(group).filter(|it| it.identity.group_id() == Some(group_id)) {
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
            // The check may take long, and the old group must not go on meanwhile.
            close(&owned, group, group_id);
            // A replica that has failed has nothing in memory any more.
            if running.raft.metrics().borrow().fatal.is_none() {
                let check = check_running(&owned, &running).await?;
                if let Some(damage) = check.damage.filter(|_| check.is_unsaved) {
                    let reason = format!(
                        "the data after the corruption exists only in its state, and it could not write a \
                         snapshot: {damage}"
                    );
                    tracing::warn!(group, reason, "could not stop the replica for group recovery");
                    return Err(GroupError::Timeout { group, reason });
                }
                base = checkpoint(&*running.raft, &owned.parts.env).await.then_some(Base::Snapshot);
            }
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
            owned.lock().closed.remove(&(group, group_id));
            tracing::warn!(group, "stopped the replica for group recovery; its files are kept");
        }
        match read_halted(&owned, group, group_id, base).await?.damage {
            None => Ok(()),
            Some(damage) => Err(owned
                .note_failure(group, format!("it was stopped for group recovery and is corrupt: {damage}"))),
        }
    };
    replicas.carry_out(group, Box::pin(work)).await
}

fn find<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    group_id: ClusterId,
) -> Result<Halted<LogIdOf<C>>, GroupError> {
    let halted = replicas.lock().halted(group).cloned();
    halted.filter(|halted| halted.group_id == group_id).ok_or(GroupError::NoReplica { group })
}

/// Reads a halted replica, unless that was done since the node has started. Its state on disk is read too,
/// unless the caller knows the `base`.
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
    let (store, me) = (&replicas.parts.store, Replica { node_id: replicas.parts.node_id, store_id });
    let read = async {
        let log = store.log(group);
        let vote = log.log_state().await?.vote;
        // Completions are positions, so this makes all earlier entries durable.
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
        Ok::<_, StorageError>(check)
    };
    let check = read.await.map_err(|error| {
        if error.action == WITHOUT_ROOM {
            return replicas.note_failure(group, format!("it waits for free space on its disk ({error})"));
        }
        let reason = format!(
            "it was stopped for a recovery and cannot be read ({error}): use `discard --force` to leave it \
             out"
        );
        replicas.note_failure(group, reason)
    })?;
    note_check(replicas, group, Some(check.clone()));
    Ok(check)
}

/// Is given the log of a halted replica, and the index from which it is about to be cut off.
pub type KeepCut<C> =
    Box<dyn FnOnce(Arc<dyn RaftLogStorage<C>>, u64) -> BoxFuture<'static, Result<(), String>> + Send>;

/// A [`KeepCut`], for a log without the application's types.
pub(crate) type KeepAnyCut<C> =
    Box<dyn FnOnce(&dyn AnyLog<C>, u64) -> BoxFuture<'static, Result<(), String>> + Send>;

/// Cuts the log of a halted replica off at its damage, if another read finds that too. It keeps all up to `kept`.
async fn cut_off<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    group_id: ClusterId,
    kept: LogIdOf<C>,
    keep: Option<KeepAnyCut<C>>,
) -> Result<(), GroupError> {
    note_check(replicas, group, None);
    let ReplicaCheck { last_log_id, damage, .. } = read_halted(replicas, group, group_id, None).await?;
    let Some(damage) = damage else { return Ok(()) };
    let Some(last) = last_log_id.filter(|last| *last >= kept) else {
        return Err(GroupError::failed(group, damage));
    };
    let log = replicas.parts.store.log(group);
    if let Some(keep) = keep {
        keep(&*log, last.index + 1).await.map_err(|reason| replicas.note_failure(group, reason))?;
    }
    tracing::warn!(group, %last, damage, "truncating the log at the point of corruption");
    flushed(|io| log.truncate(last.index + 1, io)).await.map_err(|error| GroupError::failed(group, error))?;
    note_check(replicas, group, None);
    Ok(())
}

fn note_check<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    check: Option<ReplicaCheck<LogIdOf<C>>>,
) {
    replicas.advance(group, |mut life| {
        if let Some(Life::Halted { replica, reason }) = &mut life {
            // An earlier attempt to read it may have failed.
            if check.as_ref().is_some_and(|check| check.damage.is_none()) {
                HALTED.clone_into(reason);
            }
            replica.check = check;
        }
        life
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
        let damaged = reported.filter(|check| check.damage.is_some());
        if let Some(ReplicaCheck { last_log_id, damage: Some(damage), .. }) = damaged {
            let Some(last) = last_log_id else { return Err(GroupError::failed(group, damage)) };
            cut_off(&owned, group, old, last, keep).await?;
        }
        let record = owned.parts.cores.refound(group, group_id, store_id).await?;
        owned.run(group, record).await.map(drop)
    };
    replicas.carry_out(group, Box::pin(work)).await
}
