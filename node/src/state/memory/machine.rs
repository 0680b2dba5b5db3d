//! `AppMachine`: the state machine for an [`App`], with its snapshots in a store.
//!
//! The state is only in memory, while the log and the current snapshot are durable. On startup, the snapshot is
//! restored and the core reapplies the entries after it. The snapshot records its last applied log id, so the
//! two are always consistent after a crash.
//!
//! If the cluster version supports client sessions, a snapshot stores them before the application's state.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use openraft_adapters::system::data_dir::CHECKPOINT;
use openraft_adapters::{
    ClientSession, ClientSessions, EntryPayload, EntryRange, HistoryCut, LogIdOf, RaftStateMachine,
    RaftTypeConfig, SessionResult, Snapshot, SnapshotAccess, SnapshotBuilder, SnapshotMetaOf, SnapshotSink,
    SnapshotStore, StateFence, StorageError, StoredMembershipOf,
};
use openraft_client::App;
use openraft_core::Fatal;
use openraft_engine::{
    BasicNode, ClusterVersion, Lineage, LogId, LogIdOptionExt, Membership, RaftEntry, Replica, SnapshotMeta,
    StoredMembership,
};

use super::applying::{Results, announce_version, apply_all};
use super::shared::SharedApp;
use super::snapshots::{self, CheckContent, WriteContent};
use crate::base::threads::{APPLY, SNAPSHOTS};
use crate::base::types::NodeTypes;
use crate::directory::fences::set_state_aside;
use crate::plan::stored::owned_slots::OWNED_SLOTS;
use crate::safeguards::comparison::gaps::Gap;
use crate::state::guard::{CommandGuard, Interruption, ReplaySource, Treatment};
use crate::state::{Context, SharedState, StateKind, into_reply};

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
            guard: CommandGuard::new(context.failed_commands.clone(), "App", group),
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
    guard: CommandGuard,
    /// The membership at the last entry that was applied, or has failed.
    membership: Membership<u64, BasicNode>,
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
            guard: CommandGuard::new(Arc::default(), "App", 0),
            membership: Membership::default(),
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
            let writing = move || {
                let dir = context.failed_commands.dir().expect("only a node with a directory has fences");
                set_state_aside(dir, group, |out| view.snapshot(out))
            };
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

    /// Applies the entries in order. After an interruption, the state is half changed, unless this was a trial.
    async fn try_to_apply(
        &mut self,
        entries: EntryRange<NodeTypes<A>>,
        treatment: Treatment,
    ) -> Result<Results<A>, Interruption> {
        // If this panics, the state machine is not used again.
        let mut sessions = std::mem::take(&mut self.sessions);
        let size = self.size();
        let batch = entries.clone();
        let shared = self.state.clone();
        let applying = self.state.change(move |state| {
            let before = if treatment.is_trial { Some(state.clone()) } else { None };
            let applied = apply_all(&mut sessions, state, &batch, &treatment);
            match before {
                _ if applied.is_ok() => {}
                Some(before) => *state = before,
                None => shared.mark_torn(),
            }
            (applied.map(|results| (results, size.map(|size| size(state)))), sessions)
        });
        let (applied, sessions) = applying.await;
        // A command that fails leaves the sessions unchanged.
        self.sessions = sessions;
        let failed_entry = applied.as_ref().err().and_then(Interruption::failed_entry);
        match entries.first_index().zip(failed_entry) {
            Some((first, failed)) => self.follow_memberships(&entries.slice(first..failed.index + 1)),
            None => self.follow_memberships(&entries),
        }
        let (results, size) = applied?;

        self.lineage.record_entries(entries.runs());
        self.last_applied = entries.last_log_id().or(self.last_applied);
        self.state.gauges().record_plan(self.sessions.plan());
        self.state.gauges().record_applied(self.last_applied.next_index(), size);
        self.state.gauges().traffic.record_commands(results.len());
        Ok(results)
    }

    fn follow_memberships(&mut self, entries: &EntryRange<NodeTypes<A>>) {
        for run in entries.runs() {
            if let Some(membership) = run.membership() {
                self.membership = membership.clone();
            }
        }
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
            self.membership = snapshot.meta.membership.membership.clone();
        } else if let Some((context, _)) = &self.of_node
            && (context.settings.attach.is_some() || context.settings.size.is_some())
        {
            self.adopt((ClientSessions::new(), A::default()), None).await;
        }
        Ok(self.last_applied)
    }

    async fn apply(&mut self, entries: EntryRange<NodeTypes<A>>) -> Result<Vec<A::Reply>, StorageError> {
        let results = self.apply_in_sessions(entries).await?;
        Ok(results.into_iter().map(into_reply::<A>).collect())
    }

    fn take_failure(&mut self) -> Option<Fatal> {
        self.guard.take_failure()
    }

    fn first_to_apply_alone(&self, entries: &EntryRange<NodeTypes<A>>) -> Option<u64> {
        self.guard.first_special(entries.first_index()?..entries.end_index()?)
    }

    async fn apply_alone(
        &mut self,
        entry: EntryRange<NodeTypes<A>>,
    ) -> Result<Option<Results<A>>, StorageError> {
        let log_id = entry.last_log_id().expect("it is one entry");
        while let Some(treatment) = self.guard.treatment_of(log_id) {
            let is_trial = treatment.is_trial;
            match self.try_to_apply(entry.clone(), treatment).await {
                Ok(results) => {
                    self.guard.note_applied(log_id).await?;
                    return Ok(Some(results));
                }
                Err(Interruption::Failed(failure)) if is_trial => {
                    self.guard.agree(failure, &self.membership).await?;
                }
                Err(interruption) => return Err(self.guard.stop(interruption, &self.membership).await),
            }
        }
        Ok(None)
    }

    fn expect_cut(&mut self, _: HistoryCut) {
        self.guard.begin_recovery();
    }

    fn expect_replay(&mut self, last_log_id: Option<LogId<u64>>) {
        self.guard.expect_replay(last_log_id);
    }

    fn look_ahead(&mut self, entries: &EntryRange<NodeTypes<A>>) {
        self.guard.look_ahead::<A>(entries);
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
        self.guard.end_recovery();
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
        match self.try_to_apply(entries, Treatment::default()).await {
            Ok(results) => Ok(results),
            Err(interruption) => Err(self.guard.stop(interruption, &self.membership).await),
        }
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
        self.state.gauges().make_fence(&context.comparisons, &mut self.guard, *group, replica.store_id)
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
        let skipped = self.guard.replay_source();
        Some(Arc::new(Access { snapshots: self.snapshots.clone(), of_node: self.of_node.clone(), skipped }))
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
        self.membership = meta.membership.membership.clone();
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
    skipped: ReplaySource,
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
        let treatment = self.skipped.treatment();
        let applying = APPLY.run(false, move || {
            if let Err(interruption) = apply_all(&mut sessions, &mut state, &entries, &treatment) {
                let action = format!("applying entries to snapshot {:?}", meta.name());
                return Err(StorageError::message(action, interruption.describe("App")));
            }
            for entry in entries.iter() {
                if let EntryPayload::Membership(membership) = &entry.payload {
                    meta.membership = StoredMembership::new(entry.log_id, (**membership).clone());
                }
                meta.last_log_id = Some(entry.log_id);
            }
            meta.snapshot_id = lineage.snapshot_id(meta.last_log_id);
            Ok((content(&meta, sessions, state), meta))
        });
        let (write, meta) = applying.await?;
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
