//! Reads all data of a replica, to find out how much of it a recovery can keep.
//!
//! A state consists of a snapshot and the entries after it, without a gap. So a replica is usable up to the
//! entry before its first corrupt one. A running replica first gets the chance to repair itself: from other
//! members, or with a snapshot of the state that it still has. A log that is intact from its first entry
//! needs no snapshot.

use std::time::Duration;

use openraft_adapters::{Env, LogIdOf, RaftTypeConfig, ReplicaOf, StorageError};
use openraft_engine::LogIdOptionExt;

use crate::erased::raft::{Action, AnyRaft};
use crate::erased::reading::{Base, ReplicaCheck, read_snapshot};
use crate::erased::store::AnyLog;
use crate::error::GroupError;
use crate::lifecycle::replicas::Replicas;
use crate::running::replica::Running;

/// How long other members may take to repair the corruption.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the replica may take to write a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a corrupt replica is read again.
const PAUSE: Duration = Duration::from_millis(250);

type Check<C> = ReplicaCheck<LogIdOf<C>>;

/// Reads a running replica, and lets it repair any corruption.
pub(crate) async fn check_running<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
) -> Result<Check<C>, GroupError> {
    let group = running.group;
    let raft = &*running.raft;
    let env = &replicas.parts.env;
    let log = raft.log().ok_or_else(|| GroupError::failed(group, "it has stopped"))?;
    if raft.has_state_on_disk() {
        // Its stored snapshot is only a checkpoint, so read the state itself. If that hits corruption, the
        // state counts as lost from then on.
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
            // The store does not consider this corruption, so nothing may be truncated. A snapshot makes the
            // applied entries unnecessary.
            Err(_) => {
                let _ = raft.trigger(Action::Snapshot).await;
                replicas.changes.until_stopped(env.sleep(PAUSE)).await?;
                continue;
            }
        };
        match (raft.state_loss(), &check.damage) {
            (Some(loss), _) => {
                check.last_log_id = None;
                check.damage = Some(loss.to_string());
            }
            (None, None) => return Ok(check),
            (None, Some(damage)) => {
                // Checked after the read, which may have been slow: the state may have advanced past the
                // corruption meanwhile.
                let applied = raft.metrics().borrow().applied;
                check.is_unsaved = check.last_log_id.next_index() < applied.next_index();
                repair(raft, &*log, damage, check.is_unsaved).await;
            }
        }
        let timeout = if check.is_unsaved { SNAPSHOT_TIMEOUT } else { REPAIR_TIMEOUT };
        // A closed replica applies nothing new, and after one more interval its metrics are up to date.
        if waited >= timeout + Duration::from_millis(replicas.parts.config.metrics_interval_ms) {
            return Ok(check);
        }
        replicas.changes.until_stopped(env.sleep(PAUSE)).await?;
    }
}

/// Triggers what the replica does when one of its own reads hits corruption. The next read shows the result.
async fn repair<C: RaftTypeConfig>(raft: &dyn AnyRaft<C>, log: &dyn AnyLog<C>, damage: &str, save: bool) {
    if log.has_corrupt_entries() {
        raft.repair(StorageError::message("checking the replica", damage));
    } else {
        // The replica builds another snapshot if this read fails.
        let _ = read_own_snapshot(raft).await;
    }
    if save {
        let _ = raft.trigger(Action::Snapshot).await;
    }
}

/// Checkpoints an on-disk state, so that its progress is known without opening it. Returns whether it now has
/// an up-to-date checkpoint.
pub(crate) async fn checkpoint<C: RaftTypeConfig>(raft: &dyn AnyRaft<C>, env: &Env) -> bool {
    if !raft.has_state_on_disk()
        || raft.state_loss().is_some()
        || raft.trigger(Action::Snapshot).await.is_err()
    {
        return false;
    }
    let checkpointed = raft.wait_for(&|metrics| metrics.snapshot >= metrics.applied, "a checkpoint");
    let saved = env.timeout(SNAPSHOT_TIMEOUT, checkpointed).await;
    matches!(saved, Ok(Ok(_))) && raft.state_loss().is_none()
}

async fn read_own_snapshot<C: RaftTypeConfig>(raft: &dyn AnyRaft<C>) -> Result<(), StorageError> {
    match raft.current_snapshot().await? {
        Some(snapshot) => read_snapshot(&*snapshot.source).await,
        None => Ok(()),
    }
}

/// Whether the log alone can rebuild the replica `me`: it has every entry from the first on, and all are
/// readable.
pub(crate) async fn can_rebuild_state<C: RaftTypeConfig>(
    log: &dyn AnyLog<C>,
    me: ReplicaOf<C>,
) -> Result<bool, StorageError> {
    let last = log.log_state().await?.last_log_id;
    let check = log.read_stored(me, Base::State(None)).await?;
    Ok(last.is_some() && check.damage.is_none() && check.reaches == last)
}
