//! The steps of one node in the recovery of a group: it halts its replica for good, and may then found another
//! group on that data.

use std::sync::Arc;

use openraft_adapters::{GroupRecord, GroupStage, LogIdOf, RaftTypeConfig, StorageError, flushed, recovery};
use openraft_engine::{ClusterId, Replica, StoreId};

use crate::error::GroupError;
use crate::lifecycle::checking::{ReplicaCheck, check_running, checkpoint, read_stored};
use crate::lifecycle::replicas::Replicas;
use crate::table::Life;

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
    let (running, halted, is_changing) = {
        let groups = replicas.lock();
        let is_changing = matches!(groups.life(group), Some(Life::Changing { .. }));
        (groups.running(group).cloned(), groups.halted(group).cloned(), is_changing)
    };
    match (running, halted) {
        (Some(running), _) => check_running(replicas, &running).await,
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

/// See [`MultiRaft::close`](crate::MultiRaft::close).
pub(crate) fn close<C: RaftTypeConfig>(replicas: &Replicas<C>, group: u64, group_id: ClusterId) {
    // With the lock, no replica of another id takes the mailbox meanwhile.
    let mut groups = replicas.lock();
    if let Some(running) = groups.running(group).filter(|it| it.identity.group_id() == Some(group_id)) {
        running.raft.refuse_clients();
        replicas.parts.mailboxes.close(group);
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
        let mut lost_state = None;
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
                        "only its state has what follows the damage, and it writes no snapshot: {damage}"
                    );
                    tracing::warn!(group, reason, "the replica is not stopped for the recovery of its group");
                    return Err(GroupError::Timeout { group, reason });
                }
                checkpoint(&running.raft, &owned.parts.env).await;
                lost_state = running.raft.state_loss();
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
            tracing::warn!(
                group,
                "the replica has stopped for the recovery of its group, and keeps its files"
            );
        }
        match read_halted(&owned, group, group_id, lost_state).await?.damage {
            None => Ok(()),
            Some(damage) => Err(owned.note_failure(
                group,
                format!("it was stopped for the recovery of its group, and is damaged: {damage}"),
            )),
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

/// Reads a halted replica, unless that was done since the node has started. `lost_state` says why its state on disk
/// is of no use.
async fn read_halted<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    group_id: ClusterId,
    lost_state: Option<StorageError>,
) -> Result<ReplicaCheck<LogIdOf<C>>, GroupError> {
    let Halted { store_id, check, .. } = find(replicas, group, group_id)?;
    if let Some(check) = check {
        return Ok(check);
    }
    let (store, me) = (&replicas.parts.store, Replica { node_id: replicas.parts.node_id, store_id });
    let (log, snapshots) = (store.log(group), store.snapshots(group));
    let read = async {
        let vote = log.log_state().await?.vote;
        // Completions are positions, so this makes all earlier entries durable.
        flushed(|io| log.save_vote(vote, io)).await?;
        read_stored(&*log, &*snapshots, me).await
    };
    let mut check = read.await.map_err(|error| {
        let reason = format!(
            "it was stopped for a recovery, and cannot be read ({error}): `discard --force` leaves it out"
        );
        replicas.note_failure(group, reason)
    })?;
    if let Some(loss) = lost_state {
        (check.last_log_id, check.damage) = (None, Some(loss.to_string()));
    }
    note_check(replicas, group, Some(check.clone()));
    Ok(check)
}

/// Cuts the log of a halted replica off at its damage, if another read finds that too. It keeps all up to `kept`.
async fn cut_off<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    group_id: ClusterId,
    kept: LogIdOf<C>,
) -> Result<(), GroupError> {
    note_check(replicas, group, None);
    let ReplicaCheck { last_log_id, damage, .. } = read_halted(replicas, group, group_id, None).await?;
    let Some(damage) = damage else { return Ok(()) };
    let Some(last) = last_log_id.filter(|last| *last >= kept) else {
        return Err(GroupError::failed(group, damage));
    };
    tracing::warn!(group, %last, damage, "the log is cut off at its damage");
    let log = replicas.parts.store.log(group);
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
        if let Some(Life::Halted { replica, .. }) = &mut life {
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
) -> Result<(), GroupError> {
    let owned = replicas.clone();
    let work = async move {
        let reported = find(&owned, group, old)?.check;
        let damaged = reported.filter(|check| check.damage.is_some());
        if let Some(ReplicaCheck { last_log_id, damage: Some(damage), .. }) = damaged {
            let Some(last) = last_log_id else { return Err(GroupError::failed(group, damage)) };
            cut_off(&owned, group, old, last).await?;
        }
        let (parts, failed) = (&owned.parts, |error: StorageError| GroupError::failed(group, error));
        let (log, me) = (parts.store.log(group), Replica { node_id: parts.node_id, store_id });
        let snapshot = parts.store.snapshots(group).current().map(|snapshot| snapshot.meta);
        recovery::leave_others(&*log, snapshot, me, parts.address.clone(), false).await.map_err(failed)?;
        drop(log);
        let stage = GroupStage::Joined { members: Vec::new(), promote: true };
        let record = GroupRecord { store_id, group_id: Some(group_id), stage };
        parts.store.record(group, Some(record.clone())).await.map_err(failed)?;
        owned.run(group, record).await.map(drop)
    };
    replicas.carry_out(group, Box::pin(work)).await
}
