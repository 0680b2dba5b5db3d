//! `Replicas`: creates, starts, stops and removes replicas, and keeps their records consistent with their
//! data.
//!
//! A record is written before the data that it describes, and is marked for deletion before that data is
//! removed. After a crash, the record therefore tells the next start what to do. Data without a record means
//! that the store has lost the record, and such data is never touched.
//!
//! Only the task that holds a group's change moves its replica from one `Phase` to the next. So a replica
//! that this task has stopped stays listed until the task has decided what becomes of it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft_adapters::{GroupRecord, GroupStage, LogIdOf, RaftTypeConfig, StorageError};
use openraft_core::{GroupTotals, Sleepers, StartOptions};
use openraft_engine::{ClusterId, StoreId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::concurrent::for_each;
use crate::erased::cores::NotStarted;
use crate::erased::parts::Parts;
use crate::error::GroupError;
use crate::lifecycle::changes::Changes;
use crate::parts::OWN_GROUP;
use crate::peers::Peers;
use crate::running::arrival::Arriving;
use crate::running::identity::GroupIdentity;
use crate::running::replica::{LeftReplica, Running};
use crate::running::start::{Start, finish_start};
use crate::table::{GroupTable, Phase, Remains};

const NO_RECORD: &str = "this node has a log for the group but no record of the group, so its store is \
                         corrupt. The log has been kept. If other nodes have the group, give this node a new \
                         store with `raftctl member replace ID`";

/// What a replica needs before it can start.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Snapshot,
    FreeSpace,
}

/// How often a waiting caller checks whether a replica that lacked its snapshot has started.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The replicas of this node. Handles keep this alive; tasks hold it only while they work.
pub(crate) struct Replicas<C: RaftTypeConfig> {
    pub(crate) parts: Parts<C>,
    pub(crate) changes: Changes,
    /// The groups that have nothing to do.
    sleepers: Sleepers,
    /// Shared by all replicas that are members.
    pub(crate) arrived: Arc<Arriving>,
    /// This lock is taken before any lock of a replica, and before that of `changes`.
    groups: Mutex<GroupTable<C>>,
}

impl<C: RaftTypeConfig> Drop for Replicas<C> {
    fn drop(&mut self) {
        // The network's server has a handle of each replica.
        for running in self.groups.get_mut().all_running() {
            self.parts.cores.close_mailbox(running.group);
        }
    }
}

impl<C: RaftTypeConfig> Replicas<C> {
    pub(crate) fn new(parts: Parts<C>) -> Self {
        let sleepers =
            Sleepers::with_limits(parts.env.clone(), parts.campaigns_at_once, parts.heartbeats_per_second);
        let groups = Mutex::new(GroupTable::new());
        Self { parts, changes: Changes::default(), sleepers, arrived: Arriving::done(), groups }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, GroupTable<C>> {
        self.groups.lock()
    }

    /// Moves the replica of `group` to its next phase. The caller must hold the group's change, or be
    /// shutting the node down.
    pub(crate) fn advance(&self, group: u64, next: impl FnOnce(Option<Phase<C>>) -> Option<Phase<C>>) {
        assert!(
            self.changes.is_under_way(group) || self.changes.are_stopped(),
            "the replica of the group {group} is changed outside a change"
        );
        self.lock().advance(group, next);
    }

    /// Lists a stopped replica as changing.
    fn mark_changing(&self, group: u64) {
        let had_failed = self.lock().has_failed(group);
        self.advance(group, |_| Some(Phase::Changing { had_failed }));
    }

    pub(crate) fn peers(&self) -> Peers<'_, C> {
        Peers { parts: &self.parts }
    }

    /// See [`Sleepers::min_timeout`].
    pub(crate) fn min_timeout(&self) -> Duration {
        self.sleepers.min_timeout(self.parts.env.now())
    }

    pub(crate) fn totals(&self) -> GroupTotals {
        self.sleepers.totals()
    }

    /// See [`MultiRaft::revision`](crate::MultiRaft::revision).
    pub(crate) fn revision(&self, groups: &GroupTable<C>) -> u64 {
        self.sleepers.revision() + groups.revision()
    }

    /// The replica of this group, if it runs.
    pub(crate) fn running(&self, group: u64) -> Option<Arc<Running<C>>> {
        self.lock().running(group).cloned()
    }

    /// The replicas of these groups that still run.
    pub(crate) fn running_of(&self, numbers: &[u64]) -> Vec<Arc<Running<C>>> {
        let groups = self.lock();
        numbers.iter().filter_map(|group| groups.running(*group).cloned()).collect()
    }

    /// Fails if this node cannot run a replica under this group number.
    pub(crate) fn check_available(&self, group: u64) -> Result<(), GroupError> {
        self.lock().check_available(group)
    }

    /// Fails if no replica may be created or removed on this node.
    fn check_not_rolled_back(&self, group: u64) -> Result<(), GroupError> {
        if self.parts.store.is_set_back() { Err(GroupError::SetBack { group }) } else { Ok(()) }
    }

    /// Waits while this node's replica of the group lacks its snapshot, and while one that has failed is
    /// being removed.
    pub(crate) async fn wait_until_restored(&self, group: u64) -> Result<(), GroupError> {
        while self.is_unsettled(group) {
            self.changes.until_stopped(self.parts.env.sleep(CHECK_EVERY)).await?;
        }
        Ok(())
    }

    /// Whether the replica is waiting to start, or has failed and is being changed.
    fn is_unsettled(&self, group: u64) -> bool {
        let is_changing = self.changes.is_under_way(group);
        let groups = self.lock();
        matches!(groups.phase(group), Some(Phase::Restoring { .. } | Phase::Changing { had_failed: true }))
            || (is_changing && groups.has_failed(group))
    }

    /// Runs `work` on its own task, so that it completes even if the caller gives up. No other call can
    /// change the group meanwhile.
    pub(crate) async fn run_change<T: Send + 'static>(
        &self,
        group: u64,
        work: BoxFuture<'static, Result<T, GroupError>>,
    ) -> Result<T, GroupError> {
        self.check_not_rolled_back(group)?;
        let change = self.changes.begin(group)?;
        let (tx, rx) = oneshot::channel();
        self.parts.env.spawn("group-change", async move {
            let result = work.await;
            drop(change);
            // The caller may have given up.
            let _ = tx.send(result);
        });
        rx.await.unwrap_or(Err(GroupError::Stopped))
    }

    /// Like [`run_change`](Self::run_change), for a specific replica that the caller has looked up earlier.
    /// Does nothing if that replica has been removed since, because another one may have taken its place.
    pub(crate) async fn change_replica<T: Send + 'static>(
        self: &Arc<Self>,
        group: u64,
        replica: Weak<Running<C>>,
        work: BoxFuture<'static, Result<T, GroupError>>,
    ) -> Result<T, GroupError> {
        let owned = self.clone();
        let work = async move {
            let present = owned.lock().running(group).map(Arc::downgrade);
            match present {
                Some(present) if present.ptr_eq(&replica) => work.await,
                _ => Err(GroupError::NoReplica { group }),
            }
        };
        self.run_change(group, Box::pin(work)).await
    }

    /// Starts a replica of an existing group. Records it in the table, or the reason why it did not start.
    pub(crate) async fn run(
        &self,
        group: u64,
        record: GroupRecord<C::Node>,
    ) -> Result<Arc<Running<C>>, GroupError> {
        self.run_as(group, record, Start::Existing).await
    }

    async fn run_as(
        &self,
        group: u64,
        record: GroupRecord<C::Node>,
        start: Start,
    ) -> Result<Arc<Running<C>>, GroupError> {
        if self.changes.are_stopped() {
            return Err(GroupError::Stopped);
        }
        // A replica that is waiting for a snapshot or for free space stays listed that way during each
        // attempt.
        if self.lock().waiting(group).is_none() {
            self.mark_changing(group);
        }
        let mut awaited = None;
        let started = self.start_replica(group, record.clone(), start, &mut awaited).await;
        let phase = match &started {
            Ok(running) => Phase::Running(running.clone()),
            Err(error) => {
                self.parts.cores.close_mailbox(group);
                phase_after_failed_start(group, record, start, awaited, error)
            }
        };
        let is_contradicted = matches!(phase, Phase::Failed { .. })
            && self.parts.store.log(group).log_state().await.is_ok_and(|log| log.vote.is_contradicted());
        self.advance(group, |_| Some(phase));
        if is_contradicted {
            self.lock().mark_contradicted(group);
        }
        started
    }

    /// Starts the replica that `record` describes. If it has to wait for something, sets `awaited`.
    async fn start_replica(
        &self,
        group: u64,
        record: GroupRecord<C::Node>,
        start: Start,
        awaited: &mut Option<Awaited>,
    ) -> Result<Arc<Running<C>>, GroupError> {
        let parts = &self.parts;
        let name = parts.cluster_name.clone();
        let store = parts.store.clone();
        let identity = Arc::new(GroupIdentity::new(group, parts.node_id, name, store, record));
        crate::running::start::begin_after_cut(parts, group, identity.replica(), start).await?;
        let options = StartOptions::default().group(group).budget(&parts.budget).sleepers(&self.sleepers);
        let started = parts.cores.start(group, identity.replica(), options.ask_for_snapshot_once()).await;
        let raft = started.map_err(|not_started| match not_started {
            NotStarted::NoSnapshotYet(error) => {
                *awaited = Some(Awaited::Snapshot);
                error
            }
            NotStarted::DiskFull { error, cause } => {
                *awaited = Some(Awaited::FreeSpace);
                if start == Start::Founding { GroupError::failed(group, cause) } else { error }
            }
            NotStarted::Failed(error) => error,
        })?;
        if identity.group_id().is_some_and(|id| self.lock().closed.contains(&(group, id))) {
            raft.refuse_clients();
        }
        finish_start(parts, group, raft, identity, start, &self.arrived).await
    }

    /// Creates a replica with an empty log. With the stage `Led`, it is the first member of a new group.
    pub(crate) async fn create(
        &self,
        group: u64,
        group_id: Option<ClusterId>,
        stage: GroupStage<C::Node>,
    ) -> Result<Arc<Running<C>>, GroupError> {
        if let Some(running) = self.running(group) {
            return Ok(running);
        }
        let store = &self.parts.store;
        let store_id = StoreId(store.draw().map_err(|error| GroupError::failed(group, error))?);
        self.create_recorded(group, GroupRecord { store_id, group_id, stage }).await
    }

    /// Like [`create`](Self::create), for a group that has no running replica. The store id must be unused.
    pub(crate) async fn create_recorded(
        &self,
        group: u64,
        record: GroupRecord<C::Node>,
    ) -> Result<Arc<Running<C>>, GroupError> {
        self.clear_leftover(group).await?;
        if self.has_data(group).await.map_err(|error| GroupError::failed(group, error))? {
            return Err(self.mark_failed(group, NO_RECORD));
        }
        self.check_not_rolled_back(group)?;
        let start = if record.stage == GroupStage::Led { Start::Founding } else { Start::Existing };
        let mut before = None;
        self.advance(group, |phase| {
            before = phase;
            Some(Phase::Changing { had_failed: false })
        });
        if let Err(error) = self.parts.store.record(group, Some(record.clone())).await {
            self.advance(group, |_| before);
            return Err(GroupError::failed(group, error));
        }
        self.run_as(group, record, start).await
    }

    /// Whether the store has entries or a snapshot for `group`, which must have no running replica.
    pub(crate) async fn has_data(&self, group: u64) -> Result<bool, StorageError> {
        let store = &self.parts.store;
        let log = store.log(group);
        Ok(log.log_state().await?.last_log_id.is_some() || store.has_snapshot(group))
    }

    /// Stops a replica. When this returns, it acknowledges nothing more, and writes no record.
    pub(crate) async fn stop(&self, running: &Running<C>) {
        running.stop_joining();
        if let Err(fatal) = running.raft.shutdown().await {
            tracing::debug!(group = running.group, %fatal, "the replica had stopped already");
        }
        running.joining_has_ended().await;
        self.parts.cores.close_mailbox(running.group);
        self.advance(running.group, |phase| match phase {
            Some(Phase::Running(listed)) if std::ptr::eq(&*listed, running) => {
                Some(Phase::Changing { had_failed: false })
            }
            // A shutdown and a change may both stop it.
            other => other,
        });
    }

    /// Like [`remove`](Self::remove), but if the group has admitted the replica after the entry `admitted`,
    /// restarts it and returns it. One of its join requests may have arrived late, and it may then be a voter
    /// that the group depends on.
    pub(crate) async fn remove_unless_admitted(
        &self,
        running: &Running<C>,
        stage: GroupStage<C::Node>,
        admitted: Option<LogIdOf<C>>,
    ) -> Result<Option<Arc<Running<C>>>, GroupError> {
        self.stop(running).await;
        if running.admitted() > admitted && stage == GroupStage::Removed {
            return self.run(running.group, running.identity.record()).await.map(Some);
        }
        self.remove(running, stage).await.map(|()| None)
    }

    /// Stops a replica and removes its data. `stage` says why.
    pub(crate) async fn remove(
        &self,
        running: &Running<C>,
        stage: GroupStage<C::Node>,
    ) -> Result<(), GroupError> {
        self.stop(running).await;
        let mut record = running.identity.record();
        if stage == GroupStage::Removed {
            let mut groups = self.lock();
            if let Some(left) = LeftReplica::of(running) {
                groups.left.push(left);
            }
        } else {
            record.group_id = running.group_id();
        }
        self.clear(running.group, GroupRecord { stage, ..record }).await
    }

    /// Removes the data of a replica that was stopped. The stage in `record` says why.
    pub(crate) async fn clear(&self, group: u64, record: GroupRecord<C::Node>) -> Result<(), GroupError> {
        // The store may have been rolled back since the change began.
        self.check_not_rolled_back(group).inspect_err(|error| drop(self.mark_failed(group, error)))?;
        self.mark_changing(group);
        // If the node crashes after this write, the next start removes what is left.
        match self.parts.store.record(group, Some(record.clone())).await {
            Ok(()) => self.clear_recorded(group, record).await,
            Err(error) => Err(self.mark_failed(group, error)),
        }
    }

    /// Like [`clear`](Self::clear), for a record that is already stored.
    async fn clear_recorded(&self, group: u64, record: GroupRecord<C::Node>) -> Result<(), GroupError> {
        let store = &self.parts.store;
        let mut cleared = store.clear(group).await;
        if !self.remember(group, record) && cleared.is_ok() {
            cleared = store.record(group, None).await;
        }
        cleared.map_err(|error| self.mark_failed(group, error))
    }

    /// Remembers that the group was destroyed, or that this node has left it. Returns whether the record must
    /// stay for this: a replica that was never admitted leaves no trace.
    fn remember(&self, group: u64, record: GroupRecord<C::Node>) -> bool {
        let stays = matches!(record.stage, GroupStage::Destroyed { .. }) || record.group_id.is_some();
        self.advance(group, |_| {
            stays.then(|| Phase::Ended { record: Box::new(record), data: Remains::Nothing })
        });
        stays
    }

    /// Lists a stopped replica as failed, and returns the corresponding error.
    pub(crate) fn mark_failed(&self, group: u64, cause: impl ToString) -> GroupError {
        let reason = log_failure(group, cause);
        let error = GroupError::failed(group, &reason);
        self.advance(group, |phase| {
            Some(match phase {
                Some(Phase::Halted { replica, .. }) => Phase::Halted { replica, reason },
                Some(Phase::Ended { record, .. }) => Phase::Ended { record, data: Remains::Stuck(reason) },
                _ => Phase::Failed { reason },
            })
        });
        error
    }

    /// Restarts the replicas in `records` when the node starts. A group in `logged` that has data but no
    /// record is listed as failed.
    pub(crate) async fn restart_all(
        &self,
        records: BTreeMap<u64, GroupRecord<C::Node>>,
        mut logged: Vec<u64>,
    ) {
        logged.retain(|group| *group != OWN_GROUP && !records.contains_key(group));
        for group in logged {
            let _change = self.changes.begin(group);
            // A log that cannot be read may have entries.
            if self.has_data(group).await.unwrap_or(true) {
                self.mark_failed(group, NO_RECORD);
            }
        }
        for_each(records, |(group, record)| self.restart(group, record)).await;
    }

    /// Writes no record, because the node must start on a full disk too.
    async fn restart(&self, group: u64, mut record: GroupRecord<C::Node>) {
        let _change = self.changes.begin(group);
        match record.stage {
            GroupStage::Halted => return self.advance(group, |_| Some(Phase::halted(&record))),
            // The store may have lost the later record that the node has left the group.
            _ if record.stage.has_replica()
                && self.parts.store.is_set_back()
                && !self.has_data(group).await.unwrap_or(true) =>
            {
                return tracing::warn!(
                    group,
                    "the store was rolled back: it has a record of this group but no data"
                );
            }
            GroupStage::Led if !self.has_data(group).await.unwrap_or(true) => {
                tracing::warn!(
                    group,
                    "the node stopped while creating this group: `lead` will create it again"
                );
                record.group_id = None;
                record.stage = GroupStage::Removed;
            }
            // An error is logged, and stays in the list of groups.
            _ if record.stage.has_replica() => return drop(self.run(group, record).await),
            _ => {}
        }
        self.advance(group, |_| Some(Phase::Ended { record: Box::new(record), data: Remains::Unknown }));
    }

    /// Removes what a crash may have left of replicas that were being removed.
    pub(crate) async fn clear_leftovers(self: &Arc<Self>) {
        let groups = self.lock().all_leftovers();
        for_each(groups, |group| async move {
            let owned = self.clone();
            // A failure stays in the list of groups. If the group is busy, the next round does this.
            let _ = self.run_change(group, Box::pin(async move { owned.clear_leftover(group).await })).await;
        })
        .await;
    }

    async fn clear_leftover(&self, group: u64) -> Result<(), GroupError> {
        let Some(record) = self.lock().leftover(group).cloned() else { return Ok(()) };
        self.clear_recorded(group, record).await
    }
}

/// Logs the `error` of a failed start, and returns the phase that the replica enters.
fn phase_after_failed_start<C: RaftTypeConfig>(
    group: u64,
    record: GroupRecord<C::Node>,
    start: Start,
    awaited: Option<Awaited>,
    error: &GroupError,
) -> Phase<C> {
    let reason = match error {
        GroupError::Failed { reason, .. } => log_failure(group, reason),
        other => log_failure(group, other),
    };
    match awaited {
        // A later start would not write the first membership. No other node knows of the group yet, so it can
        // be created from scratch.
        Some(Awaited::FreeSpace) if start == Start::Founding => Phase::Ended {
            record: Box::new(GroupRecord { group_id: None, stage: GroupStage::Removed, ..record }),
            data: Remains::Unknown,
        },
        Some(awaited) => Phase::Restoring {
            record: Box::new(record),
            reason,
            waits_for_space: awaited == Awaited::FreeSpace,
        },
        None => Phase::Failed { reason },
    }
}

/// Logs that a replica has failed, and returns the cause as text.
fn log_failure(group: u64, cause: impl ToString) -> String {
    let reason = cause.to_string();
    tracing::error!(group, reason, "a replica has failed; the node's other groups are not affected");
    reason
}
