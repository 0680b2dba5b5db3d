//! `AppMachine`: the state machine for an [`App`], with its snapshots in a store.
//!
//! The state is only in memory, while the log and the current snapshot are durable. On startup, the snapshot is
//! restored and the core reapplies the entries after it. The snapshot records its last applied log id, so the
//! two are always consistent after a crash.
//!
//! If the cluster version supports client sessions, a snapshot stores them before the application's state.

use std::any::Any;
use std::convert::Infallible;
use std::fmt::{Debug, Display};
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use openraft_adapters::system::data_dir::CHECKPOINT;
use openraft_adapters::{
    ClientSession, ClientSessions, Entry, EntryPayload, EntryRange, HistoryCut, LogIdOf, RaftStateMachine,
    RaftTypeConfig, SessionResult, Snapshot, SnapshotAccess, SnapshotBuilder, SnapshotMetaOf, SnapshotSink,
    SnapshotStore, StateFence, StorageError, StoredMembershipOf, panic_text,
};
use openraft_client::App;
use openraft_engine::{
    BasicNode, ClusterVersion, Lineage, LogId, LogIdOptionExt, Membership, Replica, SnapshotMeta,
    StoredMembership,
};

use super::shared::SharedApp;
use super::snapshots::{self, CheckContent, WriteContent};
use crate::base::threads::{APPLY, SNAPSHOTS};
use crate::base::types::NodeTypes;
use crate::plan::stored::owned_slots::{Gate, NEEDS_TABLES, OWNED_SLOTS, admit};
use crate::safeguards::comparison::gaps::Gap;
use crate::state::{Context, SharedState, StateKind};

/// The kind of state that is an in-memory value of `A`.
pub(crate) struct InMemory;

impl<A: App> StateKind<A> for InMemory {
    fn new_state(&self) -> SharedState<A> {
        SharedApp::new().erased()
    }

    fn measures_itself(&self) -> bool {
        false
    }

    fn machine(
        &self,
        context: &Arc<Context<A>>,
        group: u64,
        state: SharedState<A>,
        snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    ) -> Box<dyn RaftStateMachine<NodeTypes<A>>> {
        Box::new(AppMachine {
            of_node: Some((context.clone(), group)),
            ..AppMachine::new(SharedApp::of(state), snapshots)
        })
    }
}

struct AppMachine<A: App> {
    state: SharedApp<A>,
    snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    last_applied: Option<LogIdOf<NodeTypes<A>>>,
    lineage: Lineage<u64>,
    sessions: ClientSessions<NodeTypes<A>>,
    /// Whether this process has verified that it can restore one of its own snapshots. Once is enough, because
    /// the application's types do not change while it runs. Every snapshot builder holds a reference.
    read_back: Arc<AtomicBool>,
    /// The settings of its node, and its group.
    of_node: OfNode<A>,
    /// Whether the current state is fenced, and a copy of it has been saved.
    is_set_aside: bool,
}

type OfNode<A> = Option<(Arc<Context<A>>, u64)>;

/// Runs the application's `attach` hook on a new state.
fn attach<A: App>(of_node: &OfNode<A>, state: &mut A) {
    if let Some((context, group)) = of_node
        && let Some(attach) = &context.settings.attach
    {
        attach(state, *group);
    }
}

impl<A: App> AppMachine<A> {
    fn new(state: SharedApp<A>, snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>) -> Self {
        let sessions = ClientSessions::new();
        Self {
            state,
            snapshots,
            last_applied: None,
            lineage: Lineage::default(),
            sessions,
            read_back: Arc::default(),
            of_node: None,
            is_set_aside: false,
        }
    }

    fn size(&self) -> Option<fn(&A) -> u64> {
        self.of_node.as_ref()?.0.settings.size
    }

    /// After a failed snapshot: if the disk is full, waits for free space and returns `true`. Custom stores
    /// do not report their space. Only group 0 waits, because any other group would block the startup and
    /// shutdown of all the others.
    async fn wait_if_full(&mut self) -> bool {
        #[cfg(feature = "sled")]
        if let Some((context, group @ 0)) = self.of_node.clone() {
            return super::space::wait_if_full(self.state.view().await, group, &context.budget, &context.env)
                .await;
        }
        false
    }

    /// Keeps a copy of the fenced state, before a snapshot replaces it.
    async fn set_aside(&mut self) -> Result<(), StorageError> {
        const ACTION: &str = "moving the fenced state aside";
        if Arc::strong_count(&self.read_back) > 1 {
            // If that snapshot ended at the same entry, it would replace the new one in the store.
            return Err(StorageError::message(ACTION, "a snapshot of it is still being written"));
        }
        let is_needed = !self.is_set_aside && self.last_applied.is_some();
        if is_needed && let Some((context, group)) = self.of_node.clone() {
            // An attempt that fills the disk would stop the logs of all groups.
            #[cfg(feature = "sled")]
            if let Some(lacking) =
                super::space::space_shortfall(self.state.view().await, &context.budget).await
                && let bytes @ 1.. = lacking()
            {
                return Err(StorageError::message(
                    ACTION,
                    format!("the disk needs {bytes} more bytes: free some space"),
                ));
            }
            let view = self.state.view().await;
            let writing = move || context.comparisons.fences.set_aside(group, |out| view.snapshot(out));
            SNAPSHOTS.run(false, writing).await.map_err(|error| StorageError::new(ACTION, &error))?;
            self.is_set_aside = true;
        }
        Ok(())
    }

    /// Uses a state that was restored from a snapshot up to `last`.
    async fn adopt(
        &mut self,
        (sessions, mut restored): (ClientSessions<NodeTypes<A>>, A),
        last: Option<LogId<u64>>,
    ) {
        attach(&self.of_node, &mut restored);
        let size = self.size().map(|size| size(&restored));
        self.state.replace(restored).await;
        self.sessions = sessions;
        self.last_applied = last;
        self.is_set_aside = false;
        self.state.gauges().record_plan(self.sessions.plan());
        self.state.gauges().record_cuts(self.sessions.cuts());
        self.state.gauges().record_applied(last.next_index(), size);
    }

    /// Applies the entries in order with `apply`, and returns what it returns.
    async fn apply_by<T: Send + 'static>(
        &mut self,
        entries: EntryRange<NodeTypes<A>>,
        apply: Apply<A, T>,
    ) -> Vec<T> {
        self.lineage.record_entries(entries.runs());
        // If this panics, the state machine is not used again.
        let mut sessions = std::mem::take(&mut self.sessions);
        let mut last_applied = self.last_applied;
        let size = self.size();
        let applying = self.state.change(move |state| {
            let mut results = Vec::with_capacity(entries.len());
            for entry in entries.iter() {
                results.extend(apply(&mut sessions, state, entry));
                announce_version_of(entry, state);
                last_applied = Some(entry.log_id);
            }
            (results, sessions, last_applied, size.map(|size| size(state)))
        });
        let (results, sessions, last_applied, size) = applying.await;
        self.sessions = sessions;
        self.last_applied = last_applied;
        self.state.gauges().record_plan(self.sessions.plan());
        self.state.gauges().record_applied(self.last_applied.next_index(), size);
        self.state.gauges().traffic.record_commands(results.len());
        results
    }
}

/// Records `cut` with the sessions, but only if snapshots of the version in `meta` include sessions. Otherwise
/// other replicas would never learn of it.
pub(crate) fn record_cut<C: RaftTypeConfig>(
    sessions: &mut ClientSessions<C>,
    cut: HistoryCut,
    meta: &SnapshotMetaOf<C>,
) {
    if let Some(last) = meta.last_log_id
        && meta.membership.membership.version() >= ClusterVersion::SESSIONS
    {
        sessions.note_cut(cut, last.leader_id.node_id);
    }
}

/// Tells `state` the application version, if `entry` is a membership.
fn announce_version_of<A: App>(entry: &Entry<NodeTypes<A>>, state: &mut A) {
    if let EntryPayload::Membership(membership) = &entry.payload {
        announce_version(membership, state);
    }
}

fn announce_version<A: App>(membership: &Membership<u64, BasicNode>, state: &mut A) {
    let version = membership.effective_app_version();
    if version > 0 {
        state.set_app_version(version);
    }
}

/// Applies one entry, and returns its result if it has one.
type Apply<A, T> = fn(&mut ClientSessions<NodeTypes<A>>, &mut A, &Entry<NodeTypes<A>>) -> Option<T>;

/// Applies one entry, unless its session or its key check rejects it.
fn apply_in_session<A: App>(
    sessions: &mut ClientSessions<NodeTypes<A>>,
    state: &mut A,
    entry: &Entry<NodeTypes<A>>,
) -> Option<SessionResult<NodeTypes<A>>> {
    let moves_rows = entry.plan_change().is_some_and(|change| sessions.plan().attachment(change).is_some());
    assert!(!moves_rows, "{NEEDS_TABLES}");
    let gate = Gate::of(sessions.plan(), || sessions.cuts());
    let log_id = entry.log_id;
    let Ok(result) = sessions.apply_or_refuse(entry, |command| {
        Ok::<_, Infallible>(admit::<A>(gate.as_ref(), log_id.index, command).map(|scope| {
            assert!(scope.slots.is_none(), "{NEEDS_TABLES}");
            execute(state, log_id, command)
        }))
    });
    result
}

/// Calls `App::apply`.
fn execute<A: App>(state: &mut A, log_id: LogIdOf<NodeTypes<A>>, command: &A::Command) -> A::Reply {
    execute_with("App", log_id, command, |log_id, command| state.apply(log_id, command))
}

/// Calls `execute`, and adds context if it panics. `name` is the trait whose `apply` is running.
pub(crate) fn execute_with<D: Debug, T>(
    name: &str,
    log_id: LogId<u64>,
    command: &D,
    execute: impl FnOnce(LogId<u64>, &D) -> T,
) -> T {
    let applied = catch_unwind(AssertUnwindSafe(|| execute(log_id, command)));
    applied.unwrap_or_else(|panic| fail_apply(name, log_id, command, &*panic))
}

/// Resumes a panic from `apply`, with a message that names the entry and says what to do.
fn fail_apply(name: &str, log_id: impl Display, command: &impl Debug, panic: &(dyn Any + Send)) -> ! {
    let mut shown = format!("{command:?}");
    if let Some((end, _)) = shown.char_indices().nth(MAX_COMMAND_CHARS) {
        shown.truncate(end);
        shown.push('…');
    }
    resume_unwind(Box::new(format!(
        "{name}::apply panicked at entry {log_id}, on the command {shown}: {}. It will panic again at every \
         start, on every node: deploy a build whose apply handles this command; the log is kept",
        panic_text(panic)
    )))
}

/// How many characters of the command this message shows.
const MAX_COMMAND_CHARS: usize = 200;

/// Reads the content of a snapshot that was written under `membership`.
fn decode<A: App>(
    membership: &Membership<u64, BasicNode>,
    input: &mut dyn Read,
) -> io::Result<(ClientSessions<NodeTypes<A>>, A)> {
    let mut sessions = ClientSessions::new();
    sessions.read(membership.version(), input)?;
    let mut state = A::restore(input)?;
    announce_version(membership, &mut state);
    Ok((sessions, state))
}

/// Checks that [`decode`] would succeed.
fn check<A: App>(version: ClusterVersion, input: &mut dyn Read) -> io::Result<()> {
    ClientSessions::<NodeTypes<A>>::new().read(version, input)?;
    A::check_snapshot(input)
}

/// Restores the client sessions and the state from a snapshot.
async fn read<A: App>(
    snapshot: &Snapshot<NodeTypes<A>>,
) -> Result<(ClientSessions<NodeTypes<A>>, A), StorageError> {
    let Snapshot { meta, source } = snapshot;
    if source.len() == CHECKPOINT.len() as u64 && source.read_at(0, CHECKPOINT.len()).await? == CHECKPOINT {
        let reason = "this node keeps its state on disk: run the application that implements DiskApp";
        return Err(StorageError::message(format!("restoring snapshot {:?}", meta.name()), reason));
    }
    let membership = meta.membership.membership.clone();
    snapshots::load(meta.name(), &**source, move |input| decode(&membership, input)).await
}

#[async_trait]
impl<A: App> RaftStateMachine<NodeTypes<A>> for AppMachine<A> {
    async fn last_applied(&mut self) -> Result<Option<LogIdOf<NodeTypes<A>>>, StorageError> {
        if let Some(snapshot) = self.snapshots.current() {
            self.adopt(read(&snapshot).await?, snapshot.meta.last_log_id).await;
            self.lineage = Lineage::of(&snapshot.meta);
        } else if let Some((context, _)) = &self.of_node
            && (context.settings.attach.is_some() || context.settings.size.is_some())
        {
            self.adopt((ClientSessions::new(), A::default()), None).await;
        }
        Ok(self.last_applied)
    }

    async fn apply(&mut self, entries: EntryRange<NodeTypes<A>>) -> Result<Vec<A::Reply>, StorageError> {
        let apply: Apply<A, _> = |_, state, entry| match &entry.payload {
            EntryPayload::Normal(command) => Some(execute(state, entry.log_id, command)),
            _ => None,
        };
        Ok(self.apply_by(entries, apply).await)
    }

    fn known_app_version(&self) -> u16 {
        self.of_node.as_ref().map_or(u16::MAX, |(context, _)| context.known_app_version)
    }

    fn keeps_sessions(&self) -> bool {
        true
    }

    fn would_execute(&self, write: ClientSession) -> Option<bool> {
        Some(self.sessions.would_execute(&write))
    }

    fn keeps_plan(&self) -> bool {
        true
    }

    fn may_refuse(&self) -> bool {
        self.sessions.plan().get(OWNED_SLOTS).is_some()
    }

    fn passes_cuts(&self) -> bool {
        self.of_node.as_ref().is_none_or(|(context, _)| context.settings.passes_cuts)
    }

    async fn pass_cut(
        &mut self,
        cut: HistoryCut,
        meta: &SnapshotMetaOf<NodeTypes<A>>,
    ) -> Result<(), StorageError> {
        let size = self.size();
        let notifying = self.state.change(move |state| {
            state.history_was_cut(cut);
            size.map(|size| size(state))
        });
        let size = notifying.await;
        record_cut(&mut self.sessions, cut, meta);
        self.last_applied = meta.last_log_id;
        self.lineage = Lineage::of(meta);
        while let Err(error) = self.snapshot_builder(meta.membership.clone()).await?.build().await {
            if !self.wait_if_full().await {
                return Err(error);
            }
        }
        self.state.gauges().record_cuts(self.sessions.cuts());
        self.state.gauges().record_applied(self.last_applied.next_index(), size);
        Ok(())
    }

    async fn apply_in_sessions(
        &mut self,
        entries: EntryRange<NodeTypes<A>>,
    ) -> Result<Vec<SessionResult<NodeTypes<A>>>, StorageError> {
        Ok(self.apply_by(entries, apply_in_session::<A>).await)
    }

    async fn begin_state_hash(&mut self) -> BoxFuture<'static, Option<u64>> {
        let Some((context, group)) = &self.of_node else { return ready(None).boxed() };
        let Some(hash) = context.settings.hash else {
            return ready(context.comparisons.record_hash(*group, Err(Gap::NoHash.into()))).boxed();
        };
        let view = self.state.view().await;
        SNAPSHOTS.run(false, move || Some(hash(&view))).boxed()
    }

    fn fence(&mut self, replica: Replica<u64>) -> Option<Arc<StateFence<u64>>> {
        let (context, group) = self.of_node.as_ref()?;
        self.state.gauges().make_fence(&context.comparisons, *group, replica.store_id)
    }

    async fn snapshot_builder(
        &mut self,
        membership: StoredMembershipOf<NodeTypes<A>>,
    ) -> Result<Box<dyn SnapshotBuilder<NodeTypes<A>>>, StorageError> {
        let last_log_id = self.last_applied;
        let snapshot_id = self.lineage.snapshot_id(last_log_id);
        let view = self.state.view().await;
        Ok(Box::new(AppSnapshotBuilder {
            view,
            sessions: self.sessions.clone(),
            meta: SnapshotMetaOf::<NodeTypes<A>> { last_log_id, membership, snapshot_id },
            snapshots: self.snapshots.clone(),
            read_back: self.read_back.clone(),
        }))
    }

    fn snapshot_access(&self) -> Option<Arc<dyn SnapshotAccess<NodeTypes<A>>>> {
        Some(Arc::new(Access { snapshots: self.snapshots.clone(), of_node: self.of_node.clone() }))
    }

    async fn current_snapshot(&mut self) -> Result<Option<Snapshot<NodeTypes<A>>>, StorageError> {
        Ok(self.snapshots.current())
    }

    async fn snapshot_sink(
        &mut self,
        meta: &SnapshotMetaOf<NodeTypes<A>>,
    ) -> Result<Box<dyn SnapshotSink>, StorageError> {
        Ok(self.snapshots.sink(meta))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<NodeTypes<A>>) -> Result<(), StorageError> {
        // Restore the snapshot before it becomes the current one. Otherwise, if it cannot be restored, the
        // next start would fail too.
        let fence = self.state.gauges().raised_fence();
        let received = self.snapshots.received(meta).or_else(|| {
            // The current snapshot will do if it is the same one, unless the state is fenced.
            self.snapshots.current().filter(|current| current.meta == *meta && fence.is_none())
        });
        let received = received.ok_or_else(|| not_received(meta))?;
        let restored = read(&received).await?;
        if fence.is_some() {
            self.set_aside().await?;
        }
        self.snapshots.install(meta).await?;
        self.adopt(restored, meta.last_log_id).await;
        self.lineage = Lineage::of(meta);
        if let Some(fence) = fence {
            fence.lift();
        }
        Ok(())
    }
}

fn not_received(meta: &SnapshotMeta<u64, BasicNode>) -> StorageError {
    StorageError::message(format!("installing snapshot {:?}", meta.name()), "it has not been received")
}

/// Writes the content of the snapshot `meta`.
fn content<A: App>(
    meta: &SnapshotMetaOf<NodeTypes<A>>,
    sessions: ClientSessions<NodeTypes<A>>,
    state: A,
) -> WriteContent {
    let version = meta.membership.membership.version();
    Box::new(move |out| {
        out.write_all(&sessions.encode(version))?;
        state.snapshot(out)
    })
}

struct Access<A: App> {
    snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    of_node: OfNode<A>,
}

#[async_trait]
impl<A: App> SnapshotAccess<NodeTypes<A>> for Access<A> {
    async fn current_snapshot(&self) -> Result<Option<Snapshot<NodeTypes<A>>>, StorageError> {
        Ok(self.snapshots.current())
    }

    async fn snapshot_sink(
        &self,
        meta: &SnapshotMetaOf<NodeTypes<A>>,
    ) -> Result<Box<dyn SnapshotSink>, StorageError> {
        Ok(self.snapshots.sink(meta))
    }

    async fn apply_to_received(
        &self,
        meta: &SnapshotMetaOf<NodeTypes<A>>,
        entries: EntryRange<NodeTypes<A>>,
    ) -> Result<SnapshotMetaOf<NodeTypes<A>>, StorageError> {
        let received = self.snapshots.received(meta).ok_or_else(|| not_received(meta))?;
        let (mut sessions, mut state) = read(&received).await?;
        let mut meta = meta.clone();
        attach(&self.of_node, &mut state);
        let mut lineage = Lineage::of(&meta);
        lineage.record_entries(entries.runs());
        let applying = APPLY.run(false, move || {
            for entry in entries.iter() {
                apply_in_session(&mut sessions, &mut state, entry);
                announce_version_of(entry, &mut state);
                if let EntryPayload::Membership(membership) = &entry.payload {
                    meta.membership = StoredMembership::new(entry.log_id, (**membership).clone());
                }
                meta.last_log_id = Some(entry.log_id);
            }
            meta.snapshot_id = lineage.snapshot_id(meta.last_log_id);
            (content(&meta, sessions, state), meta)
        });
        let (write, meta) = applying.await;
        snapshots::store(meta.name(), write, None, self.snapshots.sink(&meta)).await?;
        Ok(meta)
    }
}

/// Writes a snapshot from a copy of the state. Meanwhile, the state machine continues to apply entries.
struct AppSnapshotBuilder<A: App> {
    view: A,
    sessions: ClientSessions<NodeTypes<A>>,
    meta: SnapshotMetaOf<NodeTypes<A>>,
    snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    read_back: Arc<AtomicBool>,
}

#[async_trait]
impl<A: App> SnapshotBuilder<NodeTypes<A>> for AppSnapshotBuilder<A> {
    async fn build(self: Box<Self>) -> Result<SnapshotMetaOf<NodeTypes<A>>, StorageError> {
        let Self { view, sessions, meta, snapshots, read_back } = *self;
        let version = meta.membership.membership.version();
        let write = content(&meta, sessions, view);
        // Test that the snapshot can be restored, before it becomes the current one and the log is purged.
        let test: CheckContent = Box::new(move |input| check::<A>(version, input));
        let test = (!read_back.load(Ordering::Relaxed)).then_some(test);
        snapshots::store(meta.name(), write, test, snapshots.writer(&meta)).await?;
        read_back.store(true, Ordering::Relaxed);
        Ok(meta)
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::Entry;
    use openraft_adapters::memory::MemSnapshots;
    use serde::{Deserialize, Serialize};

    use super::*;

    /// Every command, with the index of its entry.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Minutes(Vec<(u64, String)>);

    impl App for Minutes {
        type Command = String;
        type Reply = usize;
        type Query = ();
        type Answer = ();

        fn apply(&mut self, log_id: LogId<u64>, said: &String) -> usize {
            self.0.push((log_id.index, said.clone()));
            self.0.len()
        }

        fn query(&self, (): ()) {}
    }

    type Snapshots = MemSnapshots<NodeTypes<Minutes>>;

    fn machine(snapshots: &Snapshots) -> (AppMachine<Minutes>, SharedApp<Minutes>) {
        let state = SharedApp::new();
        (AppMachine::new(state.clone(), Arc::new(snapshots.clone())), state)
    }

    fn said(indexes: std::ops::Range<u64>) -> EntryRange<NodeTypes<Minutes>> {
        let entry = |index| {
            let words = format!("{index} {}", "x".repeat(50_000));
            Entry::new(LogId::new(1, 1, index), EntryPayload::Normal(words))
        };
        EntryRange::from_entries(indexes.map(entry).collect())
    }

    #[tokio::test]
    async fn a_state_is_restored_from_its_snapshot_and_not_from_what_was_applied_after_it() {
        let snapshots = Snapshots::new();
        let (mut first, state) = machine(&snapshots);
        assert_eq!(first.last_applied().await.unwrap(), None);
        assert_eq!(first.apply(said(0..20)).await.unwrap().len(), 20);
        let builder = first.snapshot_builder(StoredMembershipOf::<NodeTypes<Minutes>>::default()).await;
        let at_snapshot = state.read().clone();
        first.apply(said(20..21)).await.unwrap();
        let meta = builder.unwrap().build().await.unwrap();
        assert_eq!(meta.last_log_id, Some(LogId::new(1, 1, 19)));

        let (mut second, state) = machine(&snapshots);
        assert_eq!(second.last_applied().await.unwrap(), meta.last_log_id);
        assert_eq!(*state.read(), at_snapshot);
    }

    #[tokio::test]
    async fn an_installed_snapshot_replaces_the_whole_state_and_one_that_does_not_restore_leaves_it() {
        let (mut leader, led) = machine(&Snapshots::new());
        leader.apply(said(0..3)).await.unwrap();
        let builder = leader.snapshot_builder(StoredMembershipOf::<NodeTypes<Minutes>>::default()).await;
        let meta = builder.unwrap().build().await.unwrap();
        let source = leader.current_snapshot().await.unwrap().unwrap().source;
        let content = source.read_at(0, usize::MAX).await.unwrap();

        let (mut follower, state) = machine(&Snapshots::new());
        follower.apply(said(0..1)).await.unwrap();
        let (before, led) = (state.read().clone(), led.read().clone());
        for (content, expected) in [(content.slice(..1_000), &before), (content, &led)] {
            let mut sink = follower.snapshot_sink(&meta).await.unwrap();
            sink.write_at(0, content).await.unwrap();
            sink.finish().await.unwrap();
            let installed = follower.install_snapshot(&meta).await;
            assert_eq!(installed.is_ok(), *expected != before);
            assert_eq!(*state.read(), *expected);
        }
        // The leader repeats the installation if the answer was lost.
        follower.install_snapshot(&meta).await.unwrap();
        assert_eq!(*state.read(), led);
    }
}
