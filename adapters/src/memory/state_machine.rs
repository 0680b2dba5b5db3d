//! `MemStateMachine`: a state machine that consists of one value and one function.

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use serde::Serialize;
use serde::de::DeserializeOwned;

use openraft_engine::LogIdOptionExt;

use super::snapshots::{MemSink, MemSnapshots};
use crate::{
    ClientSessions, Entry, EntryPayload, EntryRange, LogIdOf, RaftStateMachine, RaftTypeConfig,
    SessionResult, Snapshot, SnapshotAccess, SnapshotBuilder, SnapshotMetaOf, SnapshotSink, SnapshotStore,
    StorageError, StoredMembershipOf, codec,
};

/// An application's state as a value. Its default is the state before the first entry. It is cloned to make a
/// snapshot, which serde then writes and reads.
pub trait MemApp<C: RaftTypeConfig>:
    Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static
{
    /// Executes one proposal. Must be deterministic: the same proposals give the same state and replies on
    /// every node.
    fn apply(&mut self, log_id: LogIdOf<C>, proposal: &C::D) -> C::R;

    /// See [`RaftStateMachine::state_hash`].
    fn state_hash(&self) -> Option<u64> {
        None
    }
}

/// Runs a [`MemApp`] as a state machine. Its snapshots are in a [`MemSnapshots`].
///
/// ```
/// use openraft_adapters::memory::{MemApp, MemStateMachine};
/// use openraft_adapters::{LogIdOf, declare_raft_types};
///
/// declare_raft_types!(Types: D = u64, R = u64);
///
/// /// A sum that replies with its new value.
/// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// struct Sum(u64);
///
/// impl MemApp<Types> for Sum {
///     fn apply(&mut self, _log_id: LogIdOf<Types>, proposal: &u64) -> u64 {
///         self.0 += proposal;
///         self.0
///     }
/// }
///
/// let machine = MemStateMachine::<Types, Sum>::new();
/// let reader = machine.reader();
/// assert_eq!(reader.with(|sum| sum.0), 0);
/// ```
pub struct MemStateMachine<C: RaftTypeConfig, A> {
    state: Arc<Mutex<MachineState<C, A>>>,
    snapshots: MemSnapshots<C>,
    keeps_sessions: bool,
}

#[derive(Clone)]
struct MachineState<C: RaftTypeConfig, A> {
    last_applied: Option<LogIdOf<C>>,
    sessions: ClientSessions<C>,
    app: A,
}

fn lock<C: RaftTypeConfig, A>(state: &Mutex<MachineState<C, A>>) -> MutexGuard<'_, MachineState<C, A>> {
    state.lock().expect("the application does not panic while it applies or is read")
}

impl<C: RaftTypeConfig, A: MemApp<C>> Default for MemStateMachine<C, A> {
    fn default() -> Self {
        Self::new()
    }
}

impl<C: RaftTypeConfig, A: MemApp<C>> MemStateMachine<C, A> {
    /// The state machine of a new node.
    pub fn new() -> Self {
        Self::open(MemSnapshots::new())
    }

    /// The state machine of a node that already has `snapshots`, for example after a restart. It restores the
    /// current one when the core calls `last_applied`.
    pub fn open(snapshots: MemSnapshots<C>) -> Self {
        let state = MachineState {
            last_applied: None,
            sessions: ClientSessions::without_replies(),
            app: A::default(),
        };
        Self { state: Arc::new(Mutex::new(state)), snapshots, keeps_sessions: false }
    }

    /// Keeps [client sessions](ClientSessions), so that a write takes effect only once if its client retries it.
    #[must_use]
    pub fn keeping_sessions(self) -> Self
    where
        C::R: Serialize + DeserializeOwned,
    {
        lock(&self.state).sessions = ClientSessions::new();
        Self { keeps_sessions: true, ..self }
    }

    /// Returns a handle that reads the state, with everything that this node has applied. It remains valid
    /// after the state machine was dropped.
    pub fn reader(&self) -> MemStateReader<C, A> {
        MemStateReader { state: self.state.clone() }
    }

    /// The snapshots. Give them to [`open`](MemStateMachine::open) after a restart.
    pub fn snapshots(&self) -> MemSnapshots<C> {
        self.snapshots.clone()
    }

    /// Applies the entries in order with `apply`, and returns what it returns.
    fn execute<T>(
        &self,
        entries: &EntryRange<C>,
        apply: impl Fn(&mut MachineState<C, A>, &Entry<C>) -> Option<T>,
    ) -> Result<Vec<T>, StorageError> {
        let mut state = lock(&self.state);
        let mut replies = Vec::with_capacity(entries.len());
        let next = state.last_applied.next_index();
        if entries.first_index().is_some_and(|first| first != next) {
            return Err(StorageError::message(
                format!("applying {entries:?}"),
                format!("the next entry to apply has index {next}"),
            ));
        }
        let changed = &mut *state;
        entries.iter().for_each(|entry| {
            if let Some(reply) = apply(changed, entry) {
                replies.push(reply);
            }
        });
        state.last_applied = entries.last_log_id().or(state.last_applied);
        Ok(replies)
    }

    fn execute_all(&self, entries: &EntryRange<C>) -> Result<Vec<C::R>, StorageError> {
        self.execute(entries, |state, entry| match &entry.payload {
            EntryPayload::Normal(proposal) => Some(state.app.apply(entry.log_id, proposal)),
            _ => None,
        })
    }

    fn restore(&self, meta: &SnapshotMetaOf<C>, mut content: &[u8]) -> Result<(), StorageError> {
        let action = || format!("restoring snapshot {}", meta.snapshot_id);
        let mut sessions = lock(&self.state).sessions.clone();
        let version = meta.membership.membership.version();
        sessions.read(version, &mut content).map_err(|e| StorageError::new(action(), &e))?;
        let app = restore_app(content).map_err(|e| StorageError::message(action(), e))?;
        *lock(&self.state) = MachineState { last_applied: meta.last_log_id, sessions, app };
        Ok(())
    }
}

/// Decodes the state from the content of a snapshot.
pub(crate) fn restore_app<A: DeserializeOwned>(content: &[u8]) -> Result<A, String> {
    codec::decode_value(content)
}

impl<C: RaftTypeConfig, A> fmt::Debug for MemStateMachine<C, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemStateMachine").field("last_applied", &lock(&self.state).last_applied).finish()
    }
}

/// Reads the state of a [`MemStateMachine`]. It is cheap to clone.
pub struct MemStateReader<C: RaftTypeConfig, A> {
    state: Arc<Mutex<MachineState<C, A>>>,
}

impl<C: RaftTypeConfig, A> Clone for MemStateReader<C, A> {
    fn clone(&self) -> Self {
        Self { state: self.state.clone() }
    }
}

impl<C: RaftTypeConfig, A> fmt::Debug for MemStateReader<C, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemStateReader({:?})", self.last_applied())
    }
}

impl<C: RaftTypeConfig, A> MemStateReader<C, A> {
    /// Calls `read` with the state and returns its result. No entries are applied meanwhile.
    pub fn with<T>(&self, read: impl FnOnce(&A) -> T) -> T {
        read(&lock(&self.state).app)
    }

    /// The last entry whose effect is in the state.
    pub fn last_applied(&self) -> Option<LogIdOf<C>> {
        lock(&self.state).last_applied
    }
}

impl<C: RaftTypeConfig, A: Clone> MemStateReader<C, A> {
    /// A copy of the state.
    pub fn get(&self) -> A {
        self.with(A::clone)
    }
}

#[async_trait]
impl<C: RaftTypeConfig, A: MemApp<C>> RaftStateMachine<C> for MemStateMachine<C, A> {
    async fn last_applied(&mut self) -> Result<Option<LogIdOf<C>>, StorageError> {
        let current = self.snapshots.current();
        if let Some(newer) = current.filter(|c| c.meta.last_log_id > lock(&self.state).last_applied) {
            self.restore(&newer.meta, newer.content()?)?;
        }
        Ok(lock(&self.state).last_applied)
    }

    async fn apply(&mut self, entries: EntryRange<C>) -> Result<Vec<C::R>, StorageError> {
        self.execute_all(&entries)
    }

    fn keeps_sessions(&self) -> bool {
        self.keeps_sessions
    }

    async fn apply_in_sessions(
        &mut self,
        entries: EntryRange<C>,
    ) -> Result<Vec<SessionResult<C>>, StorageError> {
        self.execute(&entries, |MachineState { sessions, app, .. }, entry| {
            sessions.apply(entry, |proposal| app.apply(entry.log_id, proposal))
        })
    }

    fn apply_now(&mut self, entries: &EntryRange<C>) -> Option<Result<Vec<C::R>, StorageError>> {
        Some(self.execute_all(entries))
    }

    fn state_hash(&self) -> Option<u64> {
        lock(&self.state).app.state_hash()
    }

    async fn snapshot_builder(
        &mut self,
        membership: StoredMembershipOf<C>,
    ) -> Result<Box<dyn SnapshotBuilder<C>>, StorageError> {
        let view = lock(&self.state).clone();
        Ok(Box::new(Builder { view, membership, snapshots: self.snapshots.clone() }))
    }

    fn snapshot_access(&self) -> Option<Arc<dyn SnapshotAccess<C>>> {
        let store: Arc<dyn SnapshotStore<C>> = Arc::new(self.snapshots.clone());
        Some(Arc::new(store))
    }

    async fn current_snapshot(&mut self) -> Result<Option<Snapshot<C>>, StorageError> {
        Ok(self.snapshots.current().map(|current| current.to_snapshot()))
    }

    async fn snapshot_sink(
        &mut self,
        meta: &SnapshotMetaOf<C>,
    ) -> Result<Box<dyn SnapshotSink>, StorageError> {
        Ok(Box::new(MemSink::new(meta.clone(), self.snapshots.clone())))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<C>) -> Result<(), StorageError> {
        let received = self.snapshots.received(meta)?;
        // Restore it first: content that cannot be decoded must not become the current snapshot.
        self.restore(meta, &received)?;
        self.snapshots.install(meta, received);
        Ok(())
    }
}

struct Builder<C: RaftTypeConfig, A> {
    view: MachineState<C, A>,
    membership: StoredMembershipOf<C>,
    snapshots: MemSnapshots<C>,
}

#[async_trait]
impl<C: RaftTypeConfig, A: MemApp<C>> SnapshotBuilder<C> for Builder<C, A> {
    async fn build(self: Box<Self>) -> Result<SnapshotMetaOf<C>, StorageError> {
        let mut content = self.view.sessions.encode(self.membership.membership.version());
        crate::codec::write_value(&self.view.app, &mut content).map_err(|error| {
            StorageError::new(format!("encoding the state at {:?}", self.view.last_applied), &error)
        })?;
        Ok(self.snapshots.built(self.view.last_applied, self.membership, content))
    }
}
