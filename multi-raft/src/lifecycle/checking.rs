//! Reads all data of a replica, to find out how much of it a recovery can keep.
//!
//! A state is a snapshot and the entries after it, without a gap. So a replica counts up to the entry before its first
//! damaged one. A replica that runs gets the chance to repair itself first: from other members, or with a snapshot of
//! the state that it still has. A log that is whole from its first entry on needs no snapshot.

use std::time::Duration;

use openraft_adapters::{Env, LogIdOf, RaftTypeConfig, ReplicaOf, StorageError};
use openraft_engine::LogIdOptionExt;

use crate::erased::raft::{Action, AnyRaft};
use crate::erased::reading::{Base, ReplicaCheck, read_snapshot};
use crate::erased::store::AnyLog;
use crate::error::GroupError;
use crate::lifecycle::replicas::Replicas;
use crate::running::replica::Running;

/// How long other members may take to repair damage, and how long the replica may take to write a snapshot.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(1);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a damaged replica is read again.
const PAUSE: Duration = Duration::from_millis(250);

type Check<C> = ReplicaCheck<LogIdOf<C>>;

/// Reads a replica that runs, and lets it repair what is damaged.
pub(crate) async fn check_running<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
) -> Result<Check<C>, GroupError> {
    let (group, raft, env) = (running.group, &*running.raft, &replicas.parts.env);
    let log = raft.log().ok_or_else(|| GroupError::failed(group, "it has stopped"))?;
    if raft.has_state_on_disk() {
        // Its stored snapshot is only a checkpoint. A state that meets damage counts as lost from then on.
        if let Err(error) = read_own_snapshot(raft).await
            && raft.state_loss().is_none()
        {
            return Err(GroupError::failed(group, error));
        }
    }
    let mut first_read = None;
    loop {
        let read = log.read_stored(raft.replica(), Base::Snapshot).await;
        let waited = env.now().since(*first_read.get_or_insert(env.now()));
        let mut check = match read {
            Ok(check) => check,
            Err(error) if waited >= SNAPSHOT_TIMEOUT => return Err(GroupError::failed(group, error)),
            // The store does not call this damage, so nothing is cut off. A snapshot makes the applied entries needless.
            Err(_) => {
                let _ = raft.trigger(Action::Snapshot).await;
                replicas.changes.until_stopped(env.sleep(PAUSE)).await?;
                continue;
            }
        };
        match (raft.state_loss(), &check.damage) {
            (Some(loss), _) => (check.last_log_id, check.damage) = (None, Some(loss.to_string())),
            (None, None) => return Ok(check),
            (None, Some(damage)) => {
                // After the read, which may have taken long: the state may have passed the damage meanwhile.
                let applied = raft.metrics().borrow().applied;
                check.is_unsaved = check.last_log_id.next_index() < applied.next_index();
                repair(raft, &*log, damage, check.is_unsaved).await;
            }
        }
        let timeout = if check.is_unsaved { SNAPSHOT_TIMEOUT } else { REPAIR_TIMEOUT };
        // A replica that is closed applies nothing new, and its core has published how far it is by then.
        if waited >= timeout + Duration::from_millis(replicas.parts.config.metrics_interval_ms) {
            return Ok(check);
        }
        replicas.changes.until_stopped(env.sleep(PAUSE)).await?;
    }
}

/// Lets the replica do what it does when a read of its own meets damage. The next read shows what has come of it.
async fn repair<C: RaftTypeConfig>(raft: &dyn AnyRaft<C>, log: &dyn AnyLog<C>, damage: &str, save: bool) {
    if !log.has_corrupt_entries() {
        // The replica builds another snapshot if this read fails.
        let _ = read_own_snapshot(raft).await;
    } else {
        raft.repair(StorageError::message("checking the replica", damage));
    }
    if save {
        let _ = raft.trigger(Action::Snapshot).await;
    }
}

/// Gives a state on disk a checkpoint, which shows how far it is without opening it. Returns whether it has one now.
pub(crate) async fn checkpoint<C: RaftTypeConfig>(raft: &dyn AnyRaft<C>, env: &Env) -> bool {
    if !raft.has_state_on_disk()
        || raft.state_loss().is_some()
        || raft.trigger(Action::Snapshot).await.is_err()
    {
        return false;
    }
    let saved =
        env.timeout(SNAPSHOT_TIMEOUT, raft.wait_for(&|it| it.snapshot >= it.applied, "a checkpoint")).await;
    matches!(saved, Ok(Ok(_))) && raft.state_loss().is_none()
}

async fn read_own_snapshot<C: RaftTypeConfig>(raft: &dyn AnyRaft<C>) -> Result<(), StorageError> {
    match raft.current_snapshot().await? {
        Some(snapshot) => read_snapshot(&*snapshot.source).await,
        None => Ok(()),
    }
}

/// Whether the log has all that the replica `me` has, from the first entry on, and all of it can be read.
pub(crate) async fn can_rebuild_state<C: RaftTypeConfig>(
    log: &dyn AnyLog<C>,
    me: ReplicaOf<C>,
) -> Result<bool, StorageError> {
    let last = log.log_state().await?.last_log_id;
    let check = log.read_stored(me, Base::State(None)).await?;
    Ok(last.is_some() && check.damage.is_none() && check.reaches == last)
}
