//! `Applier`: calls the state machine. It checks that entries and snapshots follow what was applied, and
//! answers the writes that wait for them.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures::FutureExt;
use openraft_adapters::{
    ClientSession, DurableState, EntryPayload, EntryRange, Env, LogIdOf, RaftStateMachine, RaftTypeConfig,
    SessionResult, Snapshot, SnapshotMetaOf, SnapshotSink, StateFence, StorageError, StoredMembershipOf,
    TaskHandle, Tuning, panic_text,
};
use openraft_engine::{LogIdOptionExt, RaftEntry as _, StateHash, StoredMembership};
use tokio::sync::oneshot;

use super::batch_end;
use super::chunks::Chunks;
use super::hashes::{Hashes, Hashing};
use super::pending_writes::PendingWrites;
use crate::inbox::Inbox;
use crate::inbox::message::Notification;
use crate::inbox::write_caller::WriteResult;
use crate::log::reader::{Intact, LogReader};
use crate::{Fatal, ForwardToLeader, WriteError, WriteReply};

/// A command for the state machine.
pub(crate) enum StateMachineCommand<C: RaftTypeConfig> {
    /// Apply the entries from `since` to `upto`. `tail` contains the last ones; those before it are read from
    /// the log store.
    Apply { since: u64, upto: LogIdOf<C>, tail: EntryRange<C> },
    /// Build a snapshot.
    BuildSnapshot,
    /// Install the snapshot that was received.
    InstallSnapshot { meta: SnapshotMetaOf<C> },
    /// Open a sink for a snapshot that a leader is about to send.
    OpenSink { meta: SnapshotMetaOf<C>, tx: oneshot::Sender<Result<Box<dyn SnapshotSink>, StorageError>> },
    /// Return the current snapshot.
    CurrentSnapshot { tx: oneshot::Sender<Result<Option<Snapshot<C>>, StorageError>> },
    /// Return the last hashes, by their indexes, and the applied membership.
    Hashes { tx: oneshot::Sender<Result<Hashed<C>, StorageError>> },
    /// Report whether a write in a client session would be executed.
    WouldExecute { write: ClientSession, tx: oneshot::Sender<Result<Option<bool>, StorageError>> },
}

pub(crate) type Hashed<C> = (Vec<(u64, Hashing)>, StoredMembershipOf<C>);

impl<C: RaftTypeConfig> StateMachineCommand<C> {
    /// Whether the command comes from the core, whose later commands must wait for it.
    pub(super) fn is_from_core(&self) -> bool {
        matches!(self, Self::Apply { .. } | Self::BuildSnapshot | Self::InstallSnapshot { .. })
    }

    /// Whether both commands apply entries, and those of `later` follow directly and are all in memory.
    pub(super) fn is_continued_by(&self, later: &Self) -> bool {
        let Self::Apply { upto, .. } = self else { return false };
        let Self::Apply { since, tail, .. } = later else { return false };
        *since == upto.index + 1 && tail.first_index() == Some(*since)
    }

    /// Adds the entries of `later`, which must [continue](Self::is_continued_by) these.
    pub(super) fn extend(&mut self, later: Self) {
        if let Self::Apply { upto, tail, .. } = self
            && let Self::Apply { upto: later_upto, tail: later_tail, .. } = later
        {
            *upto = later_upto;
            tail.push(later_tail);
        }
    }
}

/// The state machine, and what the core or the task needs to call it.
pub(crate) struct Applier<C: RaftTypeConfig> {
    /// For logs.
    pub(crate) group: Option<u64>,
    pub(crate) machine: Box<dyn RaftStateMachine<C>>,
    /// The state machine's state, if it is kept on disk.
    pub(crate) durable: Option<Arc<dyn DurableState>>,
    pub(crate) fence: Option<Arc<StateFence<C::NodeId>>>,
    /// `None` until the first query for hashes.
    pub(crate) hashes: Option<Box<Hashes>>,
    /// The newest application version that the state machine supports.
    pub(crate) known_app_version: u16,
    /// True while the task calls the state machine. It stays true if the state machine fails or panics, so
    /// that the core does not call it again.
    pub(crate) in_use: bool,
    /// The index at which applying has stopped, because the stored entry is corrupt or held, or the state was lost. No
    /// later entry is applied until the core submits this one again.
    pub(crate) missing: Option<u64>,
    /// The last entry whose effect is in the state. Batches and snapshots are checked against it here,
    /// because the state may have advanced since the engine issued the command.
    pub(crate) applied: Option<LogIdOf<C>>,
    /// The membership in effect at the last applied entry. Snapshots contain it. `None` if it may be in a
    /// corrupt entry: it is then unknown until the next membership is applied.
    pub(crate) membership: Option<StoredMembershipOf<C>>,
    pub(crate) log: Arc<LogReader<C>>,
    pub(crate) env: Env,
    pub(crate) inbox: Arc<Inbox<C>>,
    pub(crate) pending: PendingWrites<C>,
    pub(crate) chunks: Chunks,
    /// The task that builds a snapshot. It is aborted when the node stops.
    pub(crate) builder: Option<TaskHandle>,
    /// How many queued commands ask for a snapshot. Only on-disk states count them.
    pub(crate) queued_builds: Option<Arc<AtomicU32>>,
    /// How many of those were executed early, while entries were waiting for disk space.
    pub(crate) early_builds: u32,
    /// Every task that uses the state machine's store holds a clone of this sender. When the core stops, it
    /// waits until all clones are dropped.
    pub(crate) task_guard: Arc<oneshot::Sender<Infallible>>,
}

impl<C: RaftTypeConfig> Applier<C> {
    pub(super) async fn execute(&mut self, command: StateMachineCommand<C>) -> Result<(), StorageError> {
        match command {
            StateMachineCommand::Apply { since, .. } if self.lacks_an_entry_before(since) => Ok(()),
            StateMachineCommand::Apply { since, upto, tail } => {
                self.apply(since, upto, tail).await.or_else(|error| self.wait_if_lost(error))
            }
            StateMachineCommand::BuildSnapshot => {
                if let Some(queued) = &self.queued_builds {
                    queued.fetch_sub(1, Ordering::Relaxed);
                }
                if self.early_builds > 0 {
                    self.early_builds -= 1;
                    return Ok(());
                }
                self.build_snapshot().await
            }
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
            StateMachineCommand::Hashes { tx } => {
                if !tx.is_closed() {
                    let _ = tx.send(Ok(self.recent_hashes().await));
                }
                Ok(())
            }
            StateMachineCommand::WouldExecute { write, tx } => {
                let would_execute = self.machine.would_execute(write);
                let answer = if would_execute.is_some() && self.is_lost() { None } else { would_execute };
                // The caller may have given up.
                let _ = tx.send(Ok(answer));
                Ok(())
            }
        }
    }

    /// Fails while the state is fenced.
    fn check_fence(&self) -> Result<(), StorageError> {
        match self.fence.as_ref().and_then(|fence| fence.fenced()) {
            Some(fenced) => Err(fenced.cause),
            None => Ok(()),
        }
    }

    fn is_lost(&self) -> bool {
        self.durable.as_ref().is_some_and(|state| state.loss().is_some()) || self.check_fence().is_err()
    }

    async fn recent_hashes(&mut self) -> Hashed<C> {
        let end = self.applied.next_index();
        let membership = self.membership.clone().unwrap_or_default();
        if self.is_lost() {
            return (Vec::new(), membership);
        }
        let hashes = self.hashes.get_or_insert_default();
        if hashes.on_query(end) {
            hashes.start(self.group, end - 1, self.machine.begin_state_hash().await);
        }
        (hashes.recent(), membership)
    }

    /// The index at which `entries` must be split, because a periodic hash is due after that entry.
    fn hashed_within(&self, entries: &EntryRange<C>) -> Option<u64> {
        self.hashes.as_ref()?.next(entries.first_index()?).filter(|index| Some(*index) < entries.end_index())
    }

    /// Hashes the state after the entry at `index`, if that is due.
    async fn hash(&mut self, index: u64) {
        if self.chunks.is_hashed(index) {
            let hash = self.machine.begin_state_hash().await.await;
            self.report_hash(index, hash);
        }
        if let Some(hashes) = &mut self.hashes
            && hashes.reach(index)
        {
            hashes.start(self.group, index, self.machine.begin_state_hash().await);
        }
    }

    fn report_hash(&self, index: u64, hash: Option<u64>) {
        if let Some(hash) = hash {
            self.inbox.notify(Notification::StateHashed { own: StateHash { index, hash } });
        }
    }

    /// Handles a failed apply. If the state is lost, applying waits for a snapshot to replace it. Otherwise
    /// `error` is returned.
    fn wait_if_lost(&mut self, error: StorageError) -> Result<(), StorageError> {
        if !self.is_lost() {
            return Err(error);
        }
        self.missing = Some(self.applied.next_index());
        self.inbox.notify(Notification::StateFault { stopped_at: self.missing });
        Ok(())
    }

    /// Replaces the state with a received snapshot, unless that would roll the state back. A snapshot that
    /// was requested to replace a corrupt entry is too old if the entry has been repaired and applied in the
    /// meantime.
    async fn install_snapshot(&mut self, meta: SnapshotMetaOf<C>) -> Result<(), StorageError> {
        let last = meta.last_log_id;
        let goes_back = |applied: &LogIdOf<C>| {
            last != Some(*applied) && (last < Some(*applied) || last.index() <= Some(applied.index))
        };
        if let Some(applied) = self.applied.filter(goes_back) {
            return Err(StorageError::message(
                format!("installing snapshot {:?}", meta.name()),
                format!("the state is newer: it has already applied entries up to {applied}"),
            ));
        }
        self.check_app_version(meta.membership.membership.app_version())?;
        self.machine.install_snapshot(&meta).await?;
        self.applied = last;
        self.missing = None;
        self.hashes = None;
        self.answer_covered(last);
        self.membership = Some(meta.membership);
        Ok(())
    }

    /// An older binary might misinterpret the commands of a newer application version.
    fn check_app_version(&self, cluster: u16) -> Result<(), StorageError> {
        let known = self.known_app_version;
        if cluster > known {
            return Err(StorageError::message("changing the state", Fatal::NewerApp { cluster, known }));
        }
        Ok(())
    }

    /// Checks that the state machine supports every application version that `entries` are written under.
    fn check_version(&self, entries: &EntryRange<C>) -> Result<(), StorageError> {
        let current = self.membership.as_ref().map_or(0, |stored| stored.membership.app_version());
        let in_entries = entries.runs().filter_map(|run| Some(run.membership()?.app_version()));
        self.check_app_version(in_entries.fold(current, u16::max))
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
            format!("these entries do not follow the last applied entry ({applied})"),
        ))
    }

    /// Whether the entries from `since` on must wait, because applying has stopped at an earlier one.
    pub(super) fn lacks_an_entry_before(&mut self, since: u64) -> bool {
        self.missing = self.missing.filter(|missing| *missing < since);
        self.missing.is_some()
    }

    async fn apply(&mut self, since: u64, upto: LogIdOf<C>, tail: EntryRange<C>) -> Result<(), StorageError> {
        let mut next = since;
        let in_tail = tail.first_index().unwrap_or(upto.index + 1);
        while next < in_tail {
            let read = self.log.read_intact(next..in_tail, self.chunks.max_bytes).await.map_err(|error| {
                StorageError::new(format!("reading entries {next}..{in_tail} to apply them"), &error)
            });
            let entries = match read? {
                Intact::Entries(entries) => entries,
                Intact::Corrupt(error) => {
                    self.missing = Some(next);
                    self.inbox.notify(Notification::ApplyStopped { next, error });
                    return Ok(());
                }
            };
            next = self.apply_entries(entries, next).await?;
            if self.missing.is_some() {
                return Ok(());
            }
        }
        if !tail.is_empty() {
            self.apply_entries(tail, next).await?;
        }
        Ok(())
    }

    /// Applies entries in batches. The first one must have the index `next`. Returns the next index to apply.
    async fn apply_entries(&mut self, entries: EntryRange<C>, next: u64) -> Result<u64, StorageError> {
        let last = match entries.last_log_id() {
            Some(last) if entries.first_index() == Some(next) => last,
            _ => {
                let action = format!("applying from index {next}");
                return Err(StorageError::message(action, format!("the log store returned {entries:?}")));
            }
        };
        for mut batch in self.chunks.split(entries) {
            while let Some(first) = batch.first_index()
                && let Some(end) = batch.end_index()
            {
                let hashed_end = self.hashed_within(&batch).map_or(end, |index| index + 1);
                let fitting = self.machine.entries_with_room(&batch);
                if fitting == 0 {
                    self.wait_for_space(&batch.slice(first..first + 1)).boxed().await?;
                }
                let alone = self.machine.first_to_apply_alone(&batch);
                let cut = hashed_end.min(batch_end(first, fitting, alone));
                let rest = if cut < end { batch.slice(cut..end) } else { EntryRange::empty() };
                let part = if cut < end { batch.slice(first..cut) } else { batch };
                if alone == Some(first) {
                    self.apply_or_hold(part).boxed().await?;
                } else {
                    self.apply_batch(part).await?;
                }
                if self.missing.is_some() {
                    return Ok(first);
                }
                self.hash(cut - 1).await;
                batch = rest;
            }
        }
        Ok(last.index + 1)
    }

    /// Waits until the disk has space for `entries`. Snapshots that are requested meanwhile are built early,
    /// because purging the log may be the only way to free that space.
    async fn wait_for_space(&mut self, entries: &EntryRange<C>) -> Result<(), StorageError> {
        let Some(queued) = self.queued_builds.clone() else { return Ok(()) };
        loop {
            let built = self.early_builds;
            let is_build_queued = || queued.load(Ordering::Relaxed) > built;
            self.machine.wait_for_room(entries, &is_build_queued).await;
            if !is_build_queued() || self.machine.entries_with_room(entries) > 0 {
                return Ok(());
            }
            self.early_builds += 1;
            self.build_snapshot().await?;
        }
    }

    /// Applies the entries if they form a single batch that the state machine can apply immediately.
    /// Otherwise returns them, to be applied by the task: the core must not be blocked for long.
    pub(super) fn apply_now(&mut self, entries: EntryRange<C>) -> Result<EntryRange<C>, StorageError> {
        self.check_follows(&entries)?;
        self.check_version(&entries)?;
        let content = Content::of(&entries);
        let may_apply_now = Tuning::ApplyNow.is_on()
            && self.chunks.is_single_batch(&entries)
            && !content.in_sessions
            && !self.machine.may_refuse()
            && self.hashed_within(&entries).is_none()
            && self.check_fence().is_ok();
        let replies = if may_apply_now { self.machine.apply_now(&entries) } else { None };
        let Some(replies) = replies else { return Ok(entries) };
        self.finish_batch(&entries, content, Replies::Plain(replies?.into_iter()))?;
        if let Some(last) = entries.last_log_id().filter(|last| self.chunks.is_hashed(last.index)) {
            self.report_hash(last.index, self.machine.state_hash());
        }
        Ok(EntryRange::empty())
    }

    async fn apply_batch(&mut self, entries: EntryRange<C>) -> Result<(), StorageError> {
        self.check_fence()?;
        self.check_version(&entries)?;
        self.check_follows(&entries)?;
        let content = Content::of(&entries);
        if content.in_sessions {
            check_plan_changes(&entries)?;
        }
        let replies = if content.in_sessions || self.machine.may_refuse() {
            Replies::InSessions(self.machine.apply_in_sessions(entries.clone()).await?.into_iter())
        } else {
            Replies::Plain(self.machine.apply(entries.clone()).await?.into_iter())
        };
        self.finish_batch(&entries, content, replies)
    }

    /// Applies one entry that an operator wants skipped. If the state machine holds it, applying stops there.
    async fn apply_or_hold(&mut self, entry: EntryRange<C>) -> Result<(), StorageError> {
        self.check_fence()?;
        self.check_version(&entry)?;
        self.check_follows(&entry)?;
        if let Some(results) = self.machine.apply_alone(entry.clone()).await? {
            return self.finish_batch(&entry, Content::of(&entry), Replies::InSessions(results.into_iter()));
        }
        let next = self.applied.next_index();
        self.missing = Some(next);
        self.inbox.notify(Notification::ApplyHeld { next });
        Ok(())
    }

    /// Answers the writes of a batch that was just applied, and updates the membership.
    fn finish_batch(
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
        // Taken only after the checks: if they fail, the writes are still there, and the core answers them
        // with the cause.
        let mut pending = self.pending.take_through(last.index);
        let has_membership = entries.runs().any(|run| run.membership().is_some());
        // The entries matter only if callers wait for replies or if one contains a membership. On followers
        // this is rare.
        let relevant = if has_membership || !pending.is_empty() { entries } else { &EntryRange::empty() };
        for entry in relevant.iter() {
            let log_id = entry.log_id;
            let index = log_id.index;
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
            if let Some(write) = pending.pop_front_if(|write| write.log_id.index == index) {
                match result {
                    // This node lost its leadership, and a later leader has committed another entry at this
                    // index.
                    _ if write.log_id != log_id => write.caller.replaced(self.proposer_of(log_id)),
                    Some(result) => write.answer(result),
                    None => write.caller.opened(log_id),
                }
            }
        }
        self.inbox.notify(Notification::Applied { log_id: last });
        Ok(())
    }

    /// The leader that proposed the entry at `log_id`.
    fn proposer_of(&self, log_id: LogIdOf<C>) -> ForwardToLeader<C> {
        let known = self.membership.clone().unwrap_or_default();
        ForwardToLeader::of(&known.membership, Some(log_id.leader_id.node_id))
    }

    /// Answers writes that were committed but not applied when a snapshot replaced them. The snapshot
    /// contains their effect, but not their replies.
    fn answer_covered(&self, last: Option<LogIdOf<C>>) {
        let Some(last) = last else { return };
        for write in self.pending.take_through(last.index) {
            write.unknown("the leader's snapshot replaced the entry before it was applied here");
        }
    }

    /// Takes a view of the state between two batches, and spawns a task that writes the snapshot while
    /// later entries are applied.
    async fn build_snapshot(&mut self) -> Result<(), StorageError> {
        let inbox = self.inbox.clone();
        let env = self.env.clone();
        let begun = self.env.now();
        let builder = match self.check_fence().map(|()| self.membership.clone()) {
            Ok(Some(membership)) => self.machine.snapshot_builder(membership).await,
            Err(fenced) => Err(fenced),
            Ok(None) => Err(StorageError::message(
                "building a snapshot",
                "the membership may be in a corrupt entry, and the next membership has not been applied yet",
            )),
        };
        match builder {
            Ok(builder) => {
                let task_guard = self.task_guard.clone();
                self.builder = Some(self.env.spawn("snapshot", async move {
                    let built = AssertUnwindSafe(builder.build()).catch_unwind().await;
                    let result = built.unwrap_or_else(|panic| {
                        Err(StorageError::message("building a snapshot", panic_text(&*panic)))
                    });
                    inbox.notify(Notification::SnapshotBuilt { result, took: env.now().since(begun) });
                    drop(task_guard);
                }));
            }
            Err(error) => {
                inbox
                    .notify(Notification::SnapshotBuilt { result: Err(error), took: env.now().since(begun) });
            }
        }
        Ok(())
    }
}

/// Fails if an entry has lost its plan change. A log store that predates plans may persist only the fields
/// that it knows.
fn check_plan_changes<C: RaftTypeConfig>(entries: &EntryRange<C>) -> Result<(), StorageError> {
    let mut marked = entries.iter().filter(|entry| entry.session.as_deref() == Some(&ClientSession::OF_PLAN));
    let Some(entry) = marked.find(|entry| entry.plan_change().is_none()) else { return Ok(()) };
    let cause =
        "a log store or transport dropped the entry's plan change: it must preserve Entry::plan_change";
    Err(StorageError::message(format!("applying entry {}", entry.log_id), cause))
}

/// A summary of a batch of entries.
#[derive(Clone, Copy)]
struct Content {
    /// How many entries are proposals.
    proposals: usize,
    /// Whether any entry belongs to a client session.
    in_sessions: bool,
}

impl Content {
    fn of<C: RaftTypeConfig>(entries: &EntryRange<C>) -> Self {
        let mut content = Self { proposals: 0, in_sessions: false };
        entries.iter().for_each(|entry| {
            if matches!(entry.payload, EntryPayload::Normal(_)) {
                content.proposals += 1;
            }
            content.in_sessions |= entry.session.is_some();
        });
        content
    }
}

/// The state machine's replies to the proposals of a batch.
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft_adapters::Entry;
    use openraft_adapters::engine::{LogId, SnapshotMeta, Timestamp};
    use openraft_adapters::memory::{MemApp, MemDisk, MemStateMachine};

    use super::*;
    use crate::T;
    use crate::apply::pending_writes::PendingWrite;
    use crate::inbox::write_caller::WriteCaller;

    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    struct Nothing;

    impl MemApp<T> for Nothing {
        fn apply(&mut self, _: LogIdOf<T>, _: &String) {}
    }

    /// The lane of an empty state machine.
    fn applier() -> Applier<T> {
        Applier {
            group: None,
            machine: Box::new(MemStateMachine::<T, Nothing>::new()),
            durable: None,
            fence: None,
            hashes: None,
            known_app_version: u16::MAX,
            in_use: false,
            missing: None,
            applied: None,
            membership: Some(StoredMembershipOf::<T>::default()),
            log: Arc::new(LogReader::new(MemDisk::<T>::new().open(), Inbox::new())),
            env: Env::tokio(),
            inbox: Inbox::new(),
            pending: PendingWrites::new(),
            chunks: Chunks { max_bytes: 1 << 20, state_hash_every: None },
            builder: None,
            queued_builds: None,
            early_builds: 0,
            task_guard: Arc::new(oneshot::channel().0),
        }
    }

    /// Receives a snapshot that ends with `last`, and installs it.
    async fn install(applier: &mut Applier<T>, last: LogId<u64>) -> Result<(), StorageError> {
        let mut other = MemStateMachine::<T, Nothing>::new();
        other.snapshot_builder(StoredMembershipOf::<T>::default()).await.unwrap().build().await.unwrap();
        let built = other.current_snapshot().await.unwrap().expect("just built");
        let meta = SnapshotMeta { last_log_id: Some(last), ..SnapshotMeta::default() };
        let mut sink = applier.machine.snapshot_sink(&meta).await.unwrap();
        sink.write_at(0, built.source.read_at(0, 1 << 20).await.unwrap()).await.unwrap();
        sink.finish().await.unwrap();
        applier.install_snapshot(meta).await
    }

    fn blanks(term: u64, indexes: std::ops::Range<u64>) -> EntryRange<T> {
        let blank = |index| Entry::new(LogId::new(term, 1, index), EntryPayload::Blank);
        EntryRange::from_entries(indexes.map(blank).collect())
    }

    #[tokio::test]
    async fn writes_that_an_installed_snapshot_covers_are_answered_at_once_and_later_ones_wait() {
        let mut applier = applier();
        let deadline = Timestamp::ZERO + Duration::from_secs(5);
        let write = |index| {
            let (tx, rx) = oneshot::channel();
            (PendingWrite { log_id: LogId::new(1, 1, index), deadline, caller: WriteCaller::One(tx) }, rx)
        };
        let ((covered, mut told), (later, mut waits)) = (write(7), write(8));
        applier.pending.push(vec![covered, later]);
        install(&mut applier, LogId::new(2, 2, 7)).await.unwrap();
        assert!(matches!(*told.try_recv().unwrap().unwrap_err(), WriteError::OutcomeUnknown { .. }));
        assert!(waits.try_recv().is_err());
    }

    #[tokio::test]
    async fn a_batch_that_does_not_follow_the_last_one_never_reaches_the_state_machine() {
        let mut applier = applier();
        applier.apply_batch(blanks(2, 0..5)).await.unwrap();
        let (gap, repeated, older_leader) = (blanks(2, 6..8), blanks(2, 4..8), blanks(1, 5..8));
        for entries in [gap, repeated, older_leader] {
            let at_once = applier.apply_now(entries.clone()).unwrap_err();
            let by_the_task = applier.apply_batch(entries).await.unwrap_err();
            assert_eq!(at_once, by_the_task);
            assert!(at_once.to_string().contains("do not follow the last applied entry"), "{at_once}");
        }
        applier.apply_batch(blanks(2, 5..8)).await.unwrap();
    }

    #[tokio::test]
    async fn a_snapshot_never_takes_the_state_back() {
        let mut applier = applier();
        applier.apply_batch(blanks(2, 0..5)).await.unwrap();
        for last in [LogId::new(2, 1, 3), LogId::new(3, 1, 3), LogId::new(3, 1, 4), LogId::new(1, 1, 9)] {
            install(&mut applier, last)
                .await
                .expect_err("it ends before the state, or is of another history");
            assert_eq!(applier.machine.last_applied().await.unwrap(), Some(LogId::new(2, 1, 4)));
        }
        for last in [LogId::new(2, 1, 4), LogId::new(3, 1, 9)] {
            install(&mut applier, last).await.unwrap();
        }
        applier.apply_batch(blanks(3, 10..11)).await.unwrap();
    }
}
