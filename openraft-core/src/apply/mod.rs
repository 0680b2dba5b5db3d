//! The state machine's lane: its commands queue here, and are executed in order by a task or by the core
//! itself.
//!
//! `applier` executes one command. `chunks` splits entries into batches for it, and `pending_writes` holds
//! the callers that it answers. `lent` holds the snapshots that members are fetching, and `hashes` the
//! periodic state hashes.

pub(crate) mod applier;
pub(crate) mod chunks;
pub(crate) mod hashes;
mod lent;
pub(crate) mod pending_writes;

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use openraft_adapters::{
    ClientSession, DurableState, EntryRange, Env, Fenced, LogIdOf, RaftTypeConfig, Snapshot, SnapshotAccess,
    SnapshotMetaOf, SnapshotSink, SnapshotSource, StateFault, StateFence, StorageError, StoredMembershipOf,
    panic_text,
};
use openraft_engine::StateHash;
use openraft_replication::SnapshotProvider;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::Fatal;
use crate::inbox::Inbox;
use crate::inbox::message::{Notification, RaftMsg};
use applier::{Applier, StateMachineCommand};
use hashes::RecentHashes;
use lent::LentSnapshots;

/// The core's access to the state machine.
///
/// The state machine runs on its own task, because it may be slow. The task exists only while there are
/// commands: a node may have thousands of idle groups. If a state machine can apply immediately, the core
/// calls it directly, provided that the task has no commands left from the core. Spawning a task for every
/// write would cost as much as the write itself.
pub(crate) struct StateMachineLane<C: RaftTypeConfig>(Arc<Worker<C>>);

/// The commands for the state machine, and the task that executes them.
struct Worker<C: RaftTypeConfig> {
    /// For logs.
    group: Option<u64>,
    applier: tokio::sync::Mutex<Applier<C>>,
    commands: Mutex<Commands<C>>,
    /// How many of the core's commands are not completed yet.
    core_commands: AtomicUsize,
    /// See [`Applier::queued_builds`].
    queued_builds: Option<Arc<AtomicU32>>,
    access: Option<Arc<dyn SnapshotAccess<C>>>,
    /// `None` unless the state is on disk.
    durable: Option<Box<OnDisk<C>>>,
    fence: Option<Arc<StateFence<C::NodeId>>>,
    env: Env,
    inbox: Arc<Inbox<C>>,
}

type OnDisk<C> = (Arc<dyn DurableState>, LentSnapshots<C>);

struct Commands<C: RaftTypeConfig> {
    waiting: VecDeque<StateMachineCommand<C>>,
    /// Whether the task is running.
    has_task: bool,
    /// The core has stopped or the state machine has failed, so no more commands are accepted.
    closed: bool,
}

impl<C: RaftTypeConfig> StateMachineLane<C> {
    pub(crate) fn new(applier: Applier<C>) -> Self {
        let group = applier.group;
        let access = applier.machine.snapshot_access();
        let durable = applier.durable.clone().map(|state| Box::new((state, LentSnapshots::new())));
        let fence = applier.fence.clone();
        let env = applier.env.clone();
        let inbox = applier.inbox.clone();
        let queued_builds = applier.queued_builds.clone();
        let commands = Commands { waiting: VecDeque::new(), has_task: false, closed: false };
        Self(Arc::new(Worker {
            group,
            applier: tokio::sync::Mutex::new(applier),
            commands: commands.into(),
            core_commands: AtomicUsize::new(0),
            queued_builds,
            access,
            durable,
            fence,
            env,
            inbox,
        }))
    }

    /// The state, if it is on disk.
    pub(crate) fn durable(&self) -> Option<&Arc<dyn DurableState>> {
        self.0.durable.as_deref().map(|(state, _)| state)
    }

    /// The state's fault, if it has one. A fenced state counts as lost.
    pub(crate) fn fault(&self) -> Option<StateFault> {
        self.0.fault()
    }

    pub(crate) fn fenced(&self) -> Option<Fenced<C::NodeId>> {
        self.0.fenced()
    }

    pub(crate) fn access(&self) -> Option<&Arc<dyn SnapshotAccess<C>>> {
        self.0.access.as_ref()
    }

    /// Access to the snapshots for tasks other than the core.
    pub(crate) fn snapshots(&self) -> Snapshots<C> {
        Snapshots(self.0.clone())
    }

    /// Saves memory by replacing the applier's membership with a clone of `membership`, if they are equal.
    /// The applier has a separate copy if it read the entry from the log store.
    pub(crate) fn share(&self, membership: &StoredMembershipOf<C>) {
        if let Ok(mut applier) = self.0.applier.try_lock()
            && applier.membership.as_ref() == Some(membership)
        {
            applier.membership = Some(membership.clone());
        }
    }

    /// Queues a command for the task. If the state machine has failed, the command is dropped: the core is
    /// notified of the failure separately.
    pub(crate) fn submit(&self, command: StateMachineCommand<C>) {
        self.0.core_commands.fetch_add(1, Ordering::Relaxed);
        if matches!(command, StateMachineCommand::BuildSnapshot)
            && let Some(queued) = &self.0.queued_builds
        {
            queued.fetch_add(1, Ordering::Relaxed);
        }
        self.0.enqueue(command);
    }

    /// Applies the entries from `since` to `upto`, or queues them for the task. `tail` contains the last of
    /// them. Returns whether they have already been applied.
    ///
    /// # Errors
    /// If the state machine was called here and failed.
    pub(crate) fn apply(
        &self,
        since: u64,
        upto: LogIdOf<C>,
        mut tail: EntryRange<C>,
    ) -> Result<bool, StorageError> {
        // With a count of zero, the task has completed all earlier commands of the core and changes nothing
        // any more.
        if self.0.core_commands.load(Ordering::Acquire) == 0
            && tail.first_index() == Some(since)
            && let Ok(mut applier) = self.0.applier.try_lock()
            && !applier.in_use
            && !applier.lacks_an_entry_before(since)
        {
            tail = applier.apply_now(tail)?;
            if tail.is_empty() {
                return Ok(true);
            }
        }
        self.submit(StateMachineCommand::Apply { since, upto, tail });
        Ok(false)
    }
}

impl<C: RaftTypeConfig> Drop for StateMachineLane<C> {
    /// The task still completes the commands that are already queued.
    fn drop(&mut self) {
        self.0.commands.lock().closed = true;
    }
}

impl<C: RaftTypeConfig> Worker<C> {
    fn fenced(&self) -> Option<Fenced<C::NodeId>> {
        self.fence.as_ref()?.fenced()
    }

    fn fault(&self) -> Option<StateFault> {
        let disk_fault = self.durable.as_deref().and_then(|(state, _)| state.fault());
        disk_fault.or_else(|| Some(StateFault::Lost(self.fenced()?.cause)))
    }

    /// Queues a command, and spawns the task if it is not running. Drops the command if the lane is closed.
    fn enqueue(self: &Arc<Self>, command: StateMachineCommand<C>) {
        let mut commands = self.commands.lock();
        if commands.closed {
            return;
        }
        commands.waiting.push_back(command);
        if !std::mem::replace(&mut commands.has_task, true) {
            drop(commands);
            self.env.spawn("state-machine", self.clone().run());
        }
    }

    /// The next command. If there is none, the task ends.
    fn next(&self) -> Option<StateMachineCommand<C>> {
        let mut commands = self.commands.lock();
        let mut next = commands.waiting.pop_front();
        // For an on-disk state, each batch is a transaction, so a few large batches are cheaper.
        while self.durable.is_some()
            && let Some(command) = &mut next
            && let Some(later) = commands.waiting.pop_front_if(|later| command.is_continued_by(later))
        {
            command.extend(later);
            self.core_commands.fetch_sub(1, Ordering::Relaxed);
        }
        if next.is_none() {
            commands.has_task = false;
            commands.waiting = VecDeque::new();
        }
        next
    }

    /// The body of the task. If the state machine fails or panics, this reports the cause to the core.
    async fn run(self: Arc<Self>) {
        let fatal = match AssertUnwindSafe(self.execute_all()).catch_unwind().await {
            Ok(Ok(())) => return,
            Ok(Err(fatal)) => fatal,
            Err(panic) => Fatal::Panicked(panic_text(&*panic)),
        };
        let unexecuted = {
            let mut commands = self.commands.lock();
            commands.closed = true;
            std::mem::take(&mut commands.waiting)
        };
        // Callers that wait for one of these get an error.
        drop(unexecuted);
        self.inbox.notify(Notification::StateMachineFailed { fatal });
    }

    async fn execute_all(&self) -> Result<(), Fatal> {
        while let Some(command) = self.next() {
            let is_from_core = command.is_from_core();
            let mut applier = self.applier.lock().await;
            applier.in_use = true;
            if let Err(error) = applier.execute(command).await {
                return Err(applier.machine.take_failure().unwrap_or(Fatal::Storage(error)));
            }
            applier.in_use = false;
            if is_from_core {
                self.core_commands.fetch_sub(1, Ordering::Release);
            }
        }
        Ok(())
    }
}

/// The state machine's snapshots, for the tasks that exchange them with other nodes. If the state machine
/// offers no direct access, requests go through its task, which may take as long as an `apply`.
pub(crate) struct Snapshots<C: RaftTypeConfig>(Arc<Worker<C>>);

/// Like [`Snapshots`], but does not keep the state machine alive.
pub(crate) struct WeakSnapshots<C: RaftTypeConfig>(Weak<Worker<C>>);

impl<C: RaftTypeConfig> WeakSnapshots<C> {
    /// `None` if the core has ended.
    pub(crate) fn upgrade(&self) -> Option<Snapshots<C>> {
        self.0.upgrade().filter(|worker| !worker.commands.lock().closed).map(Snapshots)
    }
}

impl<C: RaftTypeConfig> Snapshots<C> {
    pub(crate) fn downgrade(&self) -> WeakSnapshots<C> {
        WeakSnapshots(Arc::downgrade(&self.0))
    }

    /// Whether the state is on disk.
    pub(crate) fn are_made_on_demand(&self) -> bool {
        self.0.durable.is_some()
    }

    pub(crate) fn state_loss(&self) -> Option<StorageError> {
        if let StateFault::Lost(cause) = self.0.fault()? { Some(cause) } else { None }
    }

    pub(crate) fn fenced(&self) -> Option<Fenced<C::NodeId>> {
        self.0.fenced()
    }

    /// See [`Raft::hash_state`](crate::Raft::hash_state).
    pub(crate) async fn recent_hashes(self) -> Result<RecentHashes<C>, StorageError> {
        let (kept, membership) =
            self.ask("hashing the state", |tx| StateMachineCommand::Hashes { tx }).await?;
        // A stopping node need not wait for this caller.
        drop(self);
        let mut hashes = Vec::with_capacity(kept.len());
        for (index, hashing) in kept {
            if let Some(hash) = hashing.await {
                hashes.push(StateHash { index, hash });
            }
        }
        Ok(RecentHashes { hashes, membership })
    }

    /// See [`Raft::would_execute`](crate::Raft::would_execute).
    pub(crate) async fn would_execute(self, write: ClientSession) -> Option<bool> {
        self.ask("checking a session", |tx| StateMachineCommand::WouldExecute { write, tx }).await.ok()?
    }

    /// The snapshot from which `member` gets the part at `offset`.
    pub(crate) async fn lend(
        &self,
        member: C::NodeId,
        offset: u64,
    ) -> Result<Option<Arc<Snapshot<C>>>, StorageError> {
        let (Some((_, lent)), Some(access)) = (self.0.durable.as_deref(), &self.0.access) else {
            return Ok(self.current().await?.map(Arc::new));
        };
        if offset > 0 {
            return Ok(lent.get(member));
        }
        Ok(lent.make(member, access).await?.inspect(|snapshot| lent.insert(&self.0.env, member, snapshot)))
    }

    /// Releases the snapshot that `member` was fetching.
    pub(crate) fn end_loan(&self, member: C::NodeId) {
        if let Some((_, lent)) = self.0.durable.as_deref() {
            lent.remove(member);
        }
    }

    /// Opens a sink for a snapshot that a leader is about to send.
    pub(crate) async fn sink(self, meta: SnapshotMetaOf<C>) -> Result<Box<dyn SnapshotSink>, StorageError> {
        if let Some(access) = &self.0.access {
            return access.snapshot_sink(&meta).await;
        }
        self.ask("opening a sink for a snapshot", |tx| StateMachineCommand::OpenSink { meta, tx }).await
    }

    async fn ask<T>(
        &self,
        action: &str,
        command: impl FnOnce(oneshot::Sender<Result<T, StorageError>>) -> StateMachineCommand<C>,
    ) -> Result<T, StorageError> {
        let (tx, rx) = oneshot::channel();
        self.0.enqueue(command(tx));
        rx.await.map_err(|_| StorageError::message(action, "the state machine has stopped"))?
    }
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotProvider<C> for Snapshots<C> {
    async fn current(&self) -> Result<Option<Snapshot<C>>, StorageError> {
        if let Some(fenced) = self.fenced() {
            return Err(fenced.cause);
        }
        let current = match &self.0.access {
            Some(access) => access.current_snapshot().await,
            None => {
                self.ask("asking for the current snapshot", |tx| StateMachineCommand::CurrentSnapshot { tx })
                    .await
            }
        };
        if self.are_made_on_demand() {
            // An on-disk state reports corruption itself.
            return current;
        }
        Ok(current?.map(|Snapshot { meta, source }| {
            let source = Box::new(WatchedSource { source, group: self.0.group, inbox: self.0.inbox.clone() });
            Snapshot { meta, source }
        }))
    }
}

/// The content of a snapshot. If it cannot be read, the core builds another snapshot.
struct WatchedSource<C: RaftTypeConfig> {
    source: Box<dyn SnapshotSource>,
    group: Option<u64>,
    inbox: Arc<Inbox<C>>,
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotSource for WatchedSource<C> {
    fn len(&self) -> u64 {
        self.source.len()
    }

    async fn read_at(&self, offset: u64, max_bytes: usize) -> Result<Bytes, StorageError> {
        let read = self.source.read_at(offset, max_bytes).await;
        if let Err(error) = &read {
            tracing::error!(%error, group = self.group, "the snapshot cannot be read; building a new one");
            // Sending fails only if the core has ended.
            let _ = self.inbox.send(RaftMsg::SnapshotCorrupt);
        }
        read
    }
}

/// The index after a batch that begins at `first`. It has at least one entry, and at most the `fitting` ones. The entry
/// `alone` shares a batch with no other.
pub(crate) fn batch_end(first: u64, fitting: usize, alone: Option<u64>) -> u64 {
    let mut end = first + fitting as u64;
    if let Some(alone) = alone {
        end = end.min(alone);
    }
    end.max(first + 1)
}
