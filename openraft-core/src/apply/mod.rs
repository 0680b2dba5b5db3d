//! The state machine's task: applies entries in order, answers the writes that wait for them, builds and installs
//! snapshots.

pub(crate) mod chunks;
pub(crate) mod pending_writes;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError, Weak};

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use openraft_adapters::{
    EntryPayload, EntryRange, Env, LogIdOf, RaftStateMachine, RaftTypeConfig, SessionResult, Snapshot,
    SnapshotAccess, SnapshotMetaOf, SnapshotSink, SnapshotSource, StorageError, StoredMembershipOf,
    TaskHandle, Tuning, panic_text,
};
use openraft_engine::{LogIdOptionExt, RaftEntry as _, StateHash, StoredMembership};
use openraft_replication::SnapshotProvider;
use tokio::sync::{Mutex, oneshot};

use crate::apply::chunks::Batches;
use crate::apply::pending_writes::PendingWrites;
use crate::inbox::Inbox;
use crate::inbox::message::{Notification, RaftMsg, WriteResult};
use crate::log::reader::{Intact, LogReader};
use crate::{Fatal, ForwardToLeader, WriteError, WriteReply};

/// A command for the state machine.
pub(crate) enum StateMachineCommand<C: RaftTypeConfig> {
    /// Apply the entries from `since` to `upto`. `tail` contains the last ones; those before it are read from the log
    /// store.
    Apply { since: u64, upto: LogIdOf<C>, tail: EntryRange<C> },
    /// Build a snapshot.
    BuildSnapshot,
    /// Install the snapshot that was received.
    InstallSnapshot { meta: SnapshotMetaOf<C> },
    /// Open a sink for a snapshot that a leader is about to send.
    OpenSink { meta: SnapshotMetaOf<C>, tx: oneshot::Sender<Result<Box<dyn SnapshotSink>, StorageError>> },
    /// Return the current snapshot.
    CurrentSnapshot { tx: oneshot::Sender<Result<Option<Snapshot<C>>, StorageError>> },
}

impl<C: RaftTypeConfig> StateMachineCommand<C> {
    /// Whether the command comes from the core. The core's later commands must wait for it.
    fn is_ordered(&self) -> bool {
        !matches!(self, Self::OpenSink { .. } | Self::CurrentSnapshot { .. })
    }
}

/// The core's access to the state machine.
///
/// The state machine has a task of its own, because it may be slow. There is one only while it has commands: a node may have
/// thousands of idle groups. If a state machine can apply at once, the core calls it directly, provided that the task has nothing
/// left to do for the core. Starting a task for every write would cost as much as the write.
pub(crate) struct StateMachineLane<C: RaftTypeConfig>(Arc<Worker<C>>);

/// The commands for the state machine, and the task that carries them out.
struct Worker<C: RaftTypeConfig> {
    applier: Mutex<Applier<C>>,
    commands: std::sync::Mutex<Commands<C>>,
    /// How many of the core's commands are not completed yet.
    ordered: AtomicUsize,
    access: Option<Arc<dyn SnapshotAccess<C>>>,
    env: Env,
    inbox: Arc<Inbox<C>>,
}

struct Commands<C: RaftTypeConfig> {
    waiting: VecDeque<StateMachineCommand<C>>,
    /// Whether there is a task.
    under_way: bool,
    /// The core has ended or the state machine has failed. No more commands are taken.
    closed: bool,
}

impl<C: RaftTypeConfig> StateMachineLane<C> {
    pub(crate) fn new(applier: Applier<C>) -> Self {
        let access = applier.machine.snapshot_access();
        let (env, inbox) = (applier.env.clone(), applier.inbox.clone());
        let commands = Commands { waiting: VecDeque::new(), under_way: false, closed: false };
        let (applier, ordered) = (Mutex::new(applier), AtomicUsize::new(0));
        Self(Arc::new(Worker { applier, commands: commands.into(), ordered, access, env, inbox }))
    }

    /// The snapshots, for other tasks than the core.
    pub(crate) fn snapshots(&self) -> Snapshots<C> {
        Snapshots(self.0.clone())
    }

    /// Drops the applier's own copy of `membership`, if it has one. It gets one when it reads the entry from the log store.
    pub(crate) fn share(&self, membership: &StoredMembershipOf<C>) {
        if let Ok(mut applier) = self.0.applier.try_lock()
            && applier.membership.as_ref() == Some(membership)
        {
            applier.membership = Some(membership.clone());
        }
    }

    /// Leaves a command to the task. If the state machine has failed, nothing happens: the core was told.
    pub(crate) fn order(&self, command: StateMachineCommand<C>) {
        self.0.ordered.fetch_add(1, Ordering::Relaxed);
        self.0.take(command);
    }

    /// Applies the entries from `since` to `upto`, or leaves that to the task. `tail` contains the last of them.
    /// Returns whether they are applied already.
    ///
    /// # Errors
    /// If the state machine was called here and failed.
    pub(crate) fn apply(
        &self,
        since: u64,
        upto: LogIdOf<C>,
        mut tail: EntryRange<C>,
    ) -> Result<bool, StorageError> {
        // With a count of zero, the task has completed all earlier commands of the core and changes nothing any more.
        if self.0.ordered.load(Ordering::Acquire) == 0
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
        self.order(StateMachineCommand::Apply { since, upto, tail });
        Ok(false)
    }
}

impl<C: RaftTypeConfig> Drop for StateMachineLane<C> {
    /// The task completes what was ordered before.
    fn drop(&mut self) {
        self.0.commands().closed = true;
    }
}

impl<C: RaftTypeConfig> Worker<C> {
    fn commands(&self) -> MutexGuard<'_, Commands<C>> {
        self.commands.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a command, and starts the task if there is none. Drops the command if no more are taken.
    fn take(self: &Arc<Self>, command: StateMachineCommand<C>) {
        let mut commands = self.commands();
        if commands.closed {
            return;
        }
        commands.waiting.push_back(command);
        if !std::mem::replace(&mut commands.under_way, true) {
            drop(commands);
            self.env.spawn("state-machine", self.clone().run());
        }
    }

    /// The next command. If there is none, the task ends.
    fn next(&self) -> Option<StateMachineCommand<C>> {
        let mut commands = self.commands();
        let next = commands.waiting.pop_front();
        if next.is_none() {
            (commands.under_way, commands.waiting) = (false, VecDeque::new());
        }
        next
    }

    /// The task. If the state machine fails or panics, the core is told why.
    async fn run(self: Arc<Self>) {
        let fatal = match AssertUnwindSafe(self.carry_out()).catch_unwind().await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => Fatal::Storage(error),
            Err(panic) => Fatal::Panicked(panic_text(&*panic)),
        };
        let left = {
            let mut commands = self.commands();
            commands.closed = true;
            std::mem::take(&mut commands.waiting)
        };
        // Callers that wait for one of these get an error.
        drop(left);
        self.inbox.notify(Notification::StateMachineFailed { fatal });
    }

    async fn carry_out(&self) -> Result<(), StorageError> {
        while let Some(command) = self.next() {
            let ordered = command.is_ordered();
            let mut applier = self.applier.lock().await;
            applier.in_use = true;
            applier.execute(command).await?;
            applier.in_use = false;
            if ordered {
                self.ordered.fetch_sub(1, Ordering::Release);
            }
        }
        Ok(())
    }
}

/// The state machine, and what the core or the task needs to call it.
pub(crate) struct Applier<C: RaftTypeConfig> {
    pub(crate) machine: Box<dyn RaftStateMachine<C>>,
    /// True while the task calls the state machine. It stays true if the state machine fails or panics, so that the
    /// core does not call it again.
    pub(crate) in_use: bool,
    /// The stored copy of this entry is damaged. Until the core orders it again, no later one is applied.
    pub(crate) missing: Option<u64>,
    /// The last entry whose effect is in the state. Batches and snapshots are checked against it here, because the state may
    /// have moved on since the engine ordered them.
    pub(crate) applied: Option<LogIdOf<C>>,
    /// The membership in force at the last applied entry. Snapshots contain it. `None`: it may be stated in a damaged entry,
    /// and is unknown until the next one is applied.
    pub(crate) membership: Option<StoredMembershipOf<C>>,
    pub(crate) log: Arc<LogReader<C>>,
    pub(crate) env: Env,
    pub(crate) inbox: Arc<Inbox<C>>,
    pub(crate) pending: PendingWrites<C>,
    pub(crate) batches: Batches,
    /// The task that builds a snapshot. It is aborted when the node stops.
    pub(crate) builder: Option<TaskHandle>,
    /// Every task that uses the state machine's store has a clone of this sender. At its end, the core waits until all
    /// clones are dropped.
    pub(crate) using: Arc<oneshot::Sender<Infallible>>,
}

impl<C: RaftTypeConfig> Applier<C> {
    async fn execute(&mut self, command: StateMachineCommand<C>) -> Result<(), StorageError> {
        match command {
            StateMachineCommand::Apply { since, .. } if self.lacks_an_entry_before(since) => Ok(()),
            StateMachineCommand::Apply { since, upto, tail } => self.apply(since, upto, tail).await,
            StateMachineCommand::BuildSnapshot => self.build_snapshot().await,
            StateMachineCommand::InstallSnapshot { meta } => {
                let result = self.install_snapshot(meta).await;
                self.inbox.notify(Notification::SnapshotInstalled { result });
                Ok(())
            }
            StateMachineCommand::OpenSink { meta, tx } => {
                // If the leader has given up meanwhile, no sink is needed: it will ask again.
                if !tx.is_closed() {
                    let _ = tx.send(self.machine.snapshot_sink(&meta).await);
                }
                Ok(())
            }
            StateMachineCommand::CurrentSnapshot { tx } => {
                if !tx.is_closed() {
                    let _ = tx.send(self.machine.current_snapshot().await);
                }
                Ok(())
            }
        }
    }

    /// Replaces the state by a received snapshot, unless that would take the state back. A snapshot that was ordered in the
    /// place of a damaged entry is too old if the entry was repaired and applied in the meantime.
    async fn install_snapshot(&mut self, meta: SnapshotMetaOf<C>) -> Result<(), StorageError> {
        let last = meta.last_log_id;
        let goes_back = |applied: &LogIdOf<C>| {
            last != Some(*applied) && (last < Some(*applied) || last.index() <= Some(applied.index))
        };
        if let Some(applied) = self.applied.filter(goes_back) {
            return Err(StorageError::message(
                format!("installing snapshot {:?}", meta.snapshot_id),
                format!("the state is newer: it has the entries up to {applied}"),
            ));
        }
        self.machine.install_snapshot(&meta).await?;
        (self.applied, self.missing) = (last, None);
        self.answer_covered(last);
        self.membership = Some(meta.membership);
        Ok(())
    }

    /// Checks that `entries` directly follow the last applied one.
    fn check_follows(&self, entries: &EntryRange<C>) -> Result<(), StorageError> {
        let Some(first) = entries.iter().next().map(|entry| entry.log_id) else { return Ok(()) };
        if first.index == self.applied.next_index() && Some(first) > self.applied {
            return Ok(());
        }
        let applied = self.applied.map_or_else(|| "nothing".to_owned(), |applied| applied.to_string());
        Err(StorageError::message(
            format!("applying {entries:?}"),
            format!("these entries do not follow what was applied last, which is {applied}"),
        ))
    }

    /// Whether entries from `since` on must wait for one that is damaged.
    fn lacks_an_entry_before(&mut self, since: u64) -> bool {
        self.missing = self.missing.filter(|missing| *missing < since);
        self.missing.is_some()
    }

    async fn apply(&mut self, since: u64, upto: LogIdOf<C>, tail: EntryRange<C>) -> Result<(), StorageError> {
        let mut next = since;
        let in_tail = tail.first_index().unwrap_or(upto.index + 1);
        while next < in_tail {
            let read = self.log.read_intact(next..in_tail, self.batches.max_bytes).await.map_err(|error| {
                StorageError::new(format!("reading entries {next}..{in_tail} to apply them"), &error)
            });
            let Intact::Entries(entries) = read? else {
                self.missing = Some(next);
                self.inbox.notify(Notification::ApplyStopped { next });
                return Ok(());
            };
            next = self.apply_entries(entries, next).await?;
        }
        if !tail.is_empty() {
            self.apply_entries(tail, next).await?;
        }
        Ok(())
    }

    /// Applies entries in batches. The first one must have the index `next`. Returns the index after the last one.
    async fn apply_entries(&mut self, entries: EntryRange<C>, next: u64) -> Result<u64, StorageError> {
        let Some(last) = entries.last_log_id().filter(|_| entries.first_index() == Some(next)) else {
            let action = format!("applying from index {next}");
            return Err(StorageError::message(action, format!("the log store returned {entries:?}")));
        };
        for batch in self.batches.cut(entries) {
            self.apply_batch(batch).await?;
        }
        Ok(last.index + 1)
    }

    /// Applies the entries if they are a single batch and the state machine can apply them at once. Otherwise returns
    /// them, for the task: the core must not be occupied for long.
    fn apply_now(&mut self, entries: EntryRange<C>) -> Result<EntryRange<C>, StorageError> {
        self.check_follows(&entries)?;
        let content = Content::of(&entries);
        let at_once = Tuning::ApplyNow.is_on() && self.batches.is_one(&entries) && !content.in_sessions;
        let replies = if at_once { self.machine.apply_now(&entries) } else { None };
        let Some(replies) = replies else { return Ok(entries) };
        self.applied(&entries, content, Replies::Plain(replies?.into_iter()))?;
        Ok(EntryRange::empty())
    }

    async fn apply_batch(&mut self, entries: EntryRange<C>) -> Result<(), StorageError> {
        self.check_follows(&entries)?;
        let content = Content::of(&entries);
        let replies = match content.in_sessions {
            true => Replies::InSessions(self.machine.apply_in_sessions(entries.clone()).await?.into_iter()),
            false => Replies::Plain(self.machine.apply(entries.clone()).await?.into_iter()),
        };
        self.applied(&entries, content, replies)
    }

    /// A batch was applied: answers its writes, updates the membership, and hashes the state if this index requires it.
    fn applied(
        &mut self,
        entries: &EntryRange<C>,
        Content { proposals, .. }: Content,
        mut replies: Replies<C>,
    ) -> Result<(), StorageError> {
        let Some(last) = entries.last_log_id() else { return Ok(()) };
        if replies.len() != proposals {
            return Err(StorageError::message(
                format!("applying {entries:?}"),
                format!(
                    "the state machine returned {} replies for {proposals} Normal entries; it must return one for each",
                    replies.len()
                ),
            ));
        }
        self.applied = Some(last);
        // Taken only after the checks: if they fail, the writes are still there, and the core answers them with the
        // cause.
        let mut pending = self.pending.take_through(last.index);
        let states_any = entries.runs().any(|run| run.membership().is_some());
        // The entries matter only if callers wait for replies or if one contains a membership. On followers this is
        // rare.
        let of_interest = if states_any || !pending.is_empty() { entries } else { &EntryRange::empty() };
        for entry in of_interest.iter() {
            let (log_id, index) = (entry.log_id, entry.log_id.index);
            let result = match &entry.payload {
                EntryPayload::Normal(_) => {
                    Some(replies.next(log_id).expect("there is one reply for each proposal"))
                }
                EntryPayload::Membership(membership) => {
                    self.membership = Some(StoredMembership::new(log_id, (**membership).clone()));
                    None
                }
                EntryPayload::Blank => None,
            };
            if pending.front().is_some_and(|write| write.log_id.index == index) {
                let write = pending.pop_front().expect("just seen");
                match result {
                    // This node lost its leadership, and a later leader has committed another entry at this index.
                    _ if write.log_id != log_id => write.caller.replaced(self.led_by(log_id)),
                    Some(result) => write.answer(result),
                    None => write.caller.opened(log_id),
                }
            }
        }
        self.inbox.notify(Notification::Applied { log_id: last });
        if self.batches.is_hashed(last.index)
            && let Some(hash) = self.machine.state_hash()
        {
            let own = StateHash { index: last.index, hash };
            self.inbox.notify(Notification::StateHashed { own });
        }
        Ok(())
    }

    /// The leader that has proposed the entry at `log_id`.
    fn led_by(&self, log_id: LogIdOf<C>) -> ForwardToLeader<C> {
        let known = self.membership.clone().unwrap_or_default();
        ForwardToLeader::of(&known.membership, Some(log_id.leader_id.node_id))
    }

    /// Answers writes that were committed but not applied when a snapshot replaced them. The snapshot contains their
    /// effect, but not their replies.
    fn answer_covered(&self, last: Option<LogIdOf<C>>) {
        let Some(last) = last else { return };
        for write in self.pending.take_through(last.index) {
            write.unknown("the leader's snapshot replaced the entry before it was applied here");
        }
    }

    /// Takes the view of the state between two batches, and starts a task that writes the snapshot while other entries
    /// are applied.
    async fn build_snapshot(&mut self) -> Result<(), StorageError> {
        let inbox = self.inbox.clone();
        let builder = match self.membership.clone() {
            Some(membership) => self.machine.snapshot_builder(membership).await,
            None => Err(StorageError::message(
                "building a snapshot",
                "the membership may be stated in a damaged entry, and the next one is not applied yet",
            )),
        };
        match builder {
            Ok(builder) => {
                let using = self.using.clone();
                self.builder = Some(self.env.spawn("snapshot", async move {
                    let built = AssertUnwindSafe(builder.build()).catch_unwind().await;
                    let result = built.unwrap_or_else(|panic| {
                        Err(StorageError::message("building a snapshot", panic_text(&*panic)))
                    });
                    inbox.notify(Notification::SnapshotBuilt { result });
                    drop(using);
                }));
            }
            Err(error) => {
                inbox.notify(Notification::SnapshotBuilt { result: Err(error) });
            }
        }
        Ok(())
    }
}

/// What there is in a batch of entries.
#[derive(Clone, Copy)]
struct Content {
    /// How many entries are proposals.
    proposals: usize,
    /// Whether a client session concerns any of them.
    in_sessions: bool,
}

impl Content {
    fn of<C: RaftTypeConfig>(entries: &EntryRange<C>) -> Self {
        let mut content = Self { proposals: 0, in_sessions: false };
        entries.iter().for_each(|entry| {
            content.proposals += usize::from(matches!(entry.payload, EntryPayload::Normal(_)));
            content.in_sessions |= entry.session.is_some();
        });
        content
    }
}

/// What a state machine has returned for the proposals of a batch.
enum Replies<C: RaftTypeConfig> {
    Plain(std::vec::IntoIter<C::R>),
    InSessions(std::vec::IntoIter<SessionResult<C>>),
}

impl<C: RaftTypeConfig> Replies<C> {
    fn len(&self) -> usize {
        match self {
            Self::Plain(replies) => replies.len(),
            Self::InSessions(results) => results.len(),
        }
    }

    /// The answer to the next proposal, which is in the entry `log_id`.
    fn next(&mut self, log_id: LogIdOf<C>) -> Option<WriteResult<C>> {
        match self {
            Self::Plain(replies) => replies.next().map(|reply| Ok(WriteReply { log_id, reply })),
            Self::InSessions(results) => results.next().map(|result| {
                result.map(|(log_id, reply)| WriteReply { log_id, reply }).map_err(WriteError::from)
            }),
        }
    }
}

impl<C: RaftTypeConfig> Drop for Applier<C> {
    fn drop(&mut self) {
        if let Some(builder) = &self.builder {
            builder.abort();
        }
    }
}

/// The snapshots of the state machine, for the tasks that exchange them with other nodes. If the state machine gives no
/// access to them, its task is asked, which may take as long as an `apply`.
pub(crate) struct Snapshots<C: RaftTypeConfig>(Arc<Worker<C>>);

/// The same, without keeping the state machine.
pub(crate) struct WeakSnapshots<C: RaftTypeConfig>(Weak<Worker<C>>);

impl<C: RaftTypeConfig> WeakSnapshots<C> {
    /// `None` if the core has ended.
    pub(crate) fn upgrade(&self) -> Option<Snapshots<C>> {
        self.0.upgrade().filter(|worker| !worker.commands().closed).map(Snapshots)
    }
}

impl<C: RaftTypeConfig> Snapshots<C> {
    pub(crate) fn downgrade(&self) -> WeakSnapshots<C> {
        WeakSnapshots(Arc::downgrade(&self.0))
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
        let gone = || StorageError::message(action, "the state machine has stopped");
        self.0.take(command(tx));
        rx.await.map_err(|_| gone())?
    }
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotProvider<C> for Snapshots<C> {
    async fn current(&self) -> Result<Option<Snapshot<C>>, StorageError> {
        let current = match &self.0.access {
            Some(access) => access.current_snapshot().await,
            None => {
                let command = |tx| StateMachineCommand::CurrentSnapshot { tx };
                self.ask("asking for the current snapshot", command).await
            }
        };
        Ok(current?.map(|Snapshot { meta, source }| {
            let source = Box::new(WatchedSource { source, inbox: self.0.inbox.clone() });
            Snapshot { meta, source }
        }))
    }
}

/// The content of a snapshot. If it cannot be read, the core builds another snapshot.
struct WatchedSource<C: RaftTypeConfig> {
    source: Box<dyn SnapshotSource>,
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
            tracing::error!(%error, "the snapshot cannot be read: another one is built");
            // Sending fails only if the core has ended.
            let _ = self.inbox.send(RaftMsg::BuildSnapshot { is_damaged: true });
        }
        read
    }
}
