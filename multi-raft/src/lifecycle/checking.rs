//! Reads all data of a replica, to find out how much of it a recovery can keep.
//!
//! A state is a snapshot and the entries after it, without a gap. So a replica counts up to the entry before its first
//! damaged one. A replica that runs gets the chance to repair itself first: from other members, or with a snapshot of
//! the state that it still has. A log that is whole from its first entry on needs no snapshot.

use std::time::Duration;

use openraft_adapters::{
    Env, LogIdOf, RaftLogStorage, RaftTypeConfig, ReplicaOf, Snapshot, SnapshotStore, StateFault,
    StorageError, UNKNOWN_LENGTH, recovery,
};
use openraft_core::Raft;
use openraft_engine::{LogIdOptionExt, LogIds, StoreId};

use crate::error::GroupError;
use crate::lifecycle::replicas::Replicas;
use crate::running::replica::Running;

/// How much is read at once, in bytes.
const READ_BYTES: usize = 1 << 20;
/// How long other members may take to repair damage, and how long the replica may take to write a snapshot.
const REPAIRED_WITHIN: Duration = Duration::from_secs(1);
const SAVED_WITHIN: Duration = Duration::from_secs(10);
/// The pause before a damaged replica is read again.
const PAUSE: Duration = Duration::from_millis(250);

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
}

type Check<C> = ReplicaCheck<LogIdOf<C>>;

/// Reads a replica that runs, and lets it repair what is damaged.
pub(crate) async fn check_running<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
) -> Result<Check<C>, GroupError> {
    let (group, raft, env) = (running.group, &running.raft, &replicas.parts.env);
    let log = running.log.upgrade().ok_or_else(|| GroupError::failed(group, "it has stopped"))?;
    let snapshots = replicas.parts.store.snapshots(group);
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
        let read = read_stored(&*log, &*snapshots, raft.replica(), Base::Snapshot).await;
        let waited = env.now().since(*first_read.get_or_insert(env.now()));
        let mut check = match read {
            Ok(check) => check,
            Err(error) if waited >= SAVED_WITHIN => return Err(GroupError::failed(group, error)),
            // The store does not call this damage, so nothing is cut off. A snapshot makes the applied entries needless.
            Err(_) => {
                let _ = raft.trigger().snapshot().await;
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
        let within = if check.is_unsaved { SAVED_WITHIN } else { REPAIRED_WITHIN };
        // A replica that is closed applies nothing new, and its core has published how far it is by then.
        if waited >= within + Duration::from_millis(replicas.parts.config.metrics_interval_ms) {
            return Ok(check);
        }
        replicas.changes.until_stopped(env.sleep(PAUSE)).await?;
    }
}

/// Lets the replica do what it does when a read of its own meets damage. The next read shows what has come of it.
async fn repair<C: RaftTypeConfig>(raft: &Raft<C>, log: &dyn RaftLogStorage<C>, damage: &str, save: bool) {
    if log.damaged().is_empty() {
        // The replica builds another snapshot if this read fails.
        let _ = read_own_snapshot(raft).await;
    } else {
        raft.trigger().repair(StorageError::message("checking the replica", damage));
    }
    if save {
        let _ = raft.trigger().snapshot().await;
    }
}

/// Gives a state on disk a checkpoint, which shows how far it is without opening it. Returns whether it has one now.
pub(crate) async fn checkpoint<C: RaftTypeConfig>(raft: &Raft<C>, env: &Env) -> bool {
    if !raft.has_state_on_disk() || raft.state_loss().is_some() || raft.trigger().snapshot().await.is_err() {
        return false;
    }
    let saved = raft.wait(None);
    let saved =
        env.timeout(SAVED_WITHIN, saved.metrics(|it| it.snapshot >= it.applied, "a checkpoint")).await;
    matches!(saved, Ok(Ok(_))) && raft.state_loss().is_none()
}

async fn read_own_snapshot<C: RaftTypeConfig>(raft: &Raft<C>) -> Result<(), StorageError> {
    match raft.current_snapshot().await? {
        Some(snapshot) => read_snapshot(&snapshot).await,
        None => Ok(()),
    }
}

async fn read_snapshot<C: RaftTypeConfig>(Snapshot { source, .. }: &Snapshot<C>) -> Result<(), StorageError> {
    let mut offset = 0;
    while offset < source.len() {
        match source.read_at(offset, READ_BYTES).await?.len() {
            0 if source.len() == UNKNOWN_LENGTH => break,
            0 => return Err(StorageError::message("reading its snapshot", "it ends early")),
            length => offset += length as u64,
        }
    }
    Ok(())
}

/// The state to which the entries of a log are applied.
pub(crate) enum Base<C: RaftTypeConfig> {
    /// That in the stored snapshot, which has yet to be read.
    Snapshot,
    /// One that is sound, and has applied up to this entry.
    State(Option<LogIdOf<C>>),
    /// It is of no use, for this reason.
    Lost(StorageError),
}

/// Reads the state on disk of a replica that does not run, if it has one. It is opened as a start would open it.
pub(crate) async fn read_state<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    me: ReplicaOf<C>,
) -> Result<Base<C>, StorageError> {
    let mut machine = (replicas.parts.state_machine)(group, replicas.parts.store.snapshots(group));
    if let Some(fenced) = machine.fence(me).and_then(|fence| fence.fenced()) {
        return Ok(Base::Lost(fenced.cause));
    }
    let Some(state) = machine.durable_state() else { return Ok(Base::Snapshot) };
    let read = async move {
        let applied = machine.last_applied().await?;
        if let Some(access) = machine.snapshot_access()
            && let Some(snapshot) = access.current_snapshot().await?
        {
            read_snapshot(&snapshot).await?;
        }
        Ok(Base::State(applied))
    };
    let base = match (read.await, state.fault()) {
        (_, Some(StateFault::Lost(cause))) => Ok(Base::Lost(cause)),
        (read, _) => read,
    };
    state.close().await;
    base
}

/// Whether the log has all that the replica `me` has, from the first entry on, and all of it can be read.
pub(crate) async fn makes_up_for_state<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    snapshots: &dyn SnapshotStore<C>,
    me: ReplicaOf<C>,
) -> Result<bool, StorageError> {
    let last = log.log_state().await?.last_log_id;
    let check = read_stored(log, snapshots, me, Base::State(None)).await?;
    Ok(last.is_some() && check.damage.is_none() && check.reaches == last)
}

/// Reads the entries of the replica `me` that follow `base`.
pub(crate) async fn read_stored<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    snapshots: &dyn SnapshotStore<C>,
    me: ReplicaOf<C>,
    base: Base<C>,
) -> Result<Check<C>, StorageError> {
    // In this order, because a purge follows the snapshot that allows it.
    let (state, snapshot) = (log.log_state().await?, snapshots.current());
    let meta = snapshot.as_ref().map(|snapshot| snapshot.meta.clone());
    let covered = meta.as_ref().and_then(|meta| meta.last_log_id);
    let reaches = recovery::last_entry(&state, covered);
    let is_member = recovery::last_membership(log, &state, meta).membership.knows(&me);
    let up_to = |last_log_id, damage| {
        Ok(ReplicaCheck { store_id: me.store_id, last_log_id, reaches, damage, is_member, is_unsaved: false })
    };
    let stored_end = covered.next_index();
    let covered = match (base, &snapshot) {
        (Base::Snapshot, Some(snapshot)) => read_snapshot(snapshot).await.map(|()| covered),
        (Base::Snapshot, None) => Ok(None),
        (Base::State(applied), _) => Ok(applied),
        (Base::Lost(cause), _) => Err(cause),
    };
    let covered = match covered {
        Ok(covered) if covered >= state.purged => covered,
        Ok(_) => return up_to(None, Some("its snapshot is damaged or missing".to_owned())),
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
                let ids = LogIds::new(state.purged, state.leader_starts.clone(), state.last_log_id);
                let last = if next == covered.next_index() { covered } else { ids.get(next - 1) };
                // A log that is cut off before its checkpoint would pass for one that a snapshot has replaced.
                let last = last.filter(|_| next >= stored_end);
                return up_to(last, Some(format!("entry {next} cannot be read ({cause})")));
            }
        }
    }
    up_to(reaches, None)
}
