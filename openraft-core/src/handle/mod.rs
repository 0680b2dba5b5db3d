//! `Raft`: the handle through which an application uses its node.
//!
//! `membership` has its methods that change the membership, `trigger` starts an election or a snapshot on
//! request, and `server` takes the calls of peers. For the layer above, `screen` refuses proposals, `encoded`
//! takes those that it has already encoded, and `holds` helps it to skip a command.

pub(crate) mod encoded;
pub(crate) mod holds;
mod membership;
pub(crate) mod screen;
mod server;
pub(crate) mod trigger;
mod withholding;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use openraft_adapters::{
    ClientSession, DurableState, ENTRY_OVERHEAD_BYTES, Entry, Env, LogIdOf, PlanEdit, RaftLogStorage,
    RaftNetworkFactory, RaftStateMachine, RaftTypeConfig, ReplicaOf, Snapshot, StateFence, StorageError,
    proposal_weight,
};
use openraft_engine::RaftEntry;
use openraft_engine::{InitialNodes, ReadRefused, TransferRefused};
use openraft_replication::SnapshotProvider as _;
use tokio::sync::{Mutex, oneshot, watch};

use self::encoded::Proposal;
use crate::apply::WeakSnapshots;
use crate::core::avoided::Avoided;
use crate::core::withholding::Withheld;
use crate::inbox::Inbox;
use crate::inbox::gate::Gate;
use crate::inbox::message::{Attachments, ClientWriteRequest, Proposals, RaftMsg, ReadFailure, SessionWrite};
use crate::inbox::write_caller::{WriteAnswer, WriteCaller};
use crate::log::budget::{Budget, OverBudget, Reservation};
use crate::log::reader::LogReader;
use crate::observe::leadership::Hooks;
use crate::observe::snapshots::{LastSnapshot, SnapshotBuilds};
use crate::observe::write_times::{WriteCounters, WriteTimes};
use crate::{
    Config, Fatal, ForwardToLeader, InitializeError, LeadershipChange, LeadershipGuard, RaftMetrics,
    ReadIndexError, ReadPolicy, RecentHashes, SnapshotFailure, TransferError, Wait, WriteError, WriteLimit,
    WriteReply,
};

/// The parts of a node, for [`Raft::start`].
pub struct RaftParts<C: RaftTypeConfig> {
    /// The configuration of this node.
    pub config: Config,
    /// The id of this node, and the id of its store.
    pub replica: ReplicaOf<C>,
    /// The clock, and the way to spawn tasks.
    pub env: Env,
    /// Makes the connections to the other nodes.
    pub network: Arc<dyn RaftNetworkFactory<C>>,
    /// The log store. No other node may use it.
    pub log: Arc<dyn RaftLogStorage<C>>,
    /// The application's state machine.
    pub state_machine: Box<dyn RaftStateMachine<C>>,
}

/// A handle to a running node. It is cheap to clone. When the last handle is dropped, the node stops, and
/// does not wait for unfinished calls. A network server that was given the node as a `RaftServer` has a
/// handle too: stop that server as well, or call [`shutdown`](Raft::shutdown).
pub struct Raft<C: RaftTypeConfig> {
    pub(crate) shared: Arc<HandleState<C>>,
    /// Whether its writes pass the [screen](Self::screen_writes).
    is_screened: bool,
}

impl<C: RaftTypeConfig> Clone for Raft<C> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), ..*self }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for Raft<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Raft({})", self.shared.me)
    }
}

/// What all handles of a node share.
pub(crate) struct HandleState<C: RaftTypeConfig> {
    pub(crate) me: ReplicaOf<C>,
    /// For logs.
    pub(crate) group: Option<u64>,
    pub(crate) config: Arc<Config>,
    pub(crate) env: Env,
    pub(crate) budget: Arc<Budget>,
    pub(crate) inbox: Arc<Inbox<C>>,
    /// The log, for other nodes.
    pub(crate) log: Weak<LogReader<C>>,
    pub(crate) snapshots: WeakSnapshots<C>,
    pub(crate) fence: Option<Arc<StateFence<C::NodeId>>>,
    pub(crate) metrics: watch::Receiver<RaftMetrics<C>>,
    /// Whether the committed membership requires the token.
    pub(crate) requires_token: Arc<AtomicBool>,
    /// Returns the cluster version whose raise is about to require the token.
    pub(crate) token_version:
        OnceLock<Box<dyn Fn() -> Option<openraft_engine::ClusterVersion> + Send + Sync>>,
    /// Returns the nodes that should not lead.
    pub(crate) avoided: Avoided<C::NodeId>,
    pub(crate) withheld: Arc<Withheld<C::NodeId>>,
    /// See [`Raft::refuse_clients`].
    pub(crate) refuses_clients: AtomicBool,
    /// Set if the state is on disk.
    pub(crate) durable: Option<Weak<dyn DurableState>>,
    /// Whether the state machine keeps client sessions.
    pub(crate) keeps_sessions: bool,
    pub(crate) keeps_plan: bool,
    /// Limits how many messages from peers may wait for the core.
    pub(crate) peer_messages: Arc<Gate>,
    /// The application's functions that are called when the leadership changes.
    pub(crate) hooks: Arc<Hooks<C>>,
    /// Why the core has ended; empty while it runs.
    pub(crate) fatal: Arc<OnceLock<Fatal>>,
    /// Holds a cause once this node must stop serving, although its core is still running.
    pub(crate) refusal: OnceLock<Arc<OnceLock<Fatal>>>,
    pub(crate) screen: OnceLock<screen::Screen<C>>,
    pub(crate) write_times: WriteCounters,
    pub(crate) last_snapshot: LastSnapshot,
    /// Locked by the one caller that waits for a change of the metrics. The others wait for the lock.
    pub(crate) waiting: Mutex<()>,
}

impl<C: RaftTypeConfig> Drop for HandleState<C> {
    fn drop(&mut self) {
        self.inbox.abandon();
    }
}

impl<C: RaftTypeConfig> Raft<C> {
    pub(crate) fn of(shared: Arc<HandleState<C>>) -> Self {
        Self { shared, is_screened: true }
    }

    /// The id of this node, and the id of its store.
    pub fn replica(&self) -> ReplicaOf<C> {
        self.shared.me
    }

    /// See [`StartOptions::group`](crate::StartOptions::group).
    pub(crate) fn group(&self) -> Option<u64> {
        self.shared.group
    }

    /// Whether this node knows the membership of a cluster.
    pub fn is_initialized(&self) -> bool {
        !self.shared.metrics.borrow().membership.membership.is_empty()
    }

    /// Bootstraps a cluster: writes the initial membership, in which every listed node is a voter, to the
    /// empty log. Call it on every node of the list, with the same list. When it returns, the membership is
    /// durable on this node. Calling it again with the same list returns `Ok`, as long as the membership has
    /// not changed since.
    ///
    /// Nodes that are given different lists bootstrap different clusters. If directories may have been wiped,
    /// use [`formation`](crate::formation), which prevents this.
    ///
    /// # Errors
    /// If the log already has entries and another membership, or if the list does not contain this node on
    /// its store.
    ///
    /// # Cancellation
    /// If the future is dropped, the call still takes effect.
    pub async fn initialize(
        &self,
        nodes: InitialNodes<C::NodeId, C::Node>,
    ) -> Result<(), InitializeError<C>> {
        let (tx, rx) = oneshot::channel();
        self.send(RaftMsg::Initialize { nodes, tx })?;
        let Ok(answer) = rx.await else { return Err(self.cause().await.into()) };
        answer.map_err(InitializeError::Refused)
    }

    /// Writes `data`. When it returns, the entry is durable on a quorum and applied on this node. The time
    /// limit is `write_timeout_ms`.
    ///
    /// # Errors
    /// See [`WriteError`]: it says whether the write was certainly not proposed, or has an unknown outcome.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    #[doc(alias = "propose")]
    pub async fn client_write(&self, data: C::D) -> Result<WriteReply<C>, WriteError<C>> {
        self.client_write_within(data, Duration::from_millis(self.shared.config.write_timeout_ms)).await
    }

    /// Like [`client_write`](Raft::client_write), with a time limit of its own.
    ///
    /// # Errors
    /// Like [`client_write`](Raft::client_write).
    pub async fn client_write_within(
        &self,
        data: C::D,
        within: Duration,
    ) -> Result<WriteReply<C>, WriteError<C>> {
        self.write_within(Proposal::unencoded(data), within).await
    }

    /// Like [`client_write`](Self::client_write), but only while this node leads in `term`. Use it for a
    /// decision that a leader has derived from its state, which another leader's writes could invalidate.
    ///
    /// # Errors
    /// Like [`client_write`](Self::client_write). It is [`WriteError::NotLeader`] in any other term.
    ///
    /// # Cancellation
    /// Like [`client_write`](Self::client_write).
    pub async fn client_write_in_term(&self, term: u64, data: C::D) -> Result<WriteReply<C>, WriteError<C>> {
        self.write_in_term(term, Proposal::unencoded(data)).await
    }

    /// Writes all `proposals`, one directly after the other in the log. When it returns, all are durable on a
    /// quorum and applied on this node. The replies have the same order. One such call costs less than many
    /// calls of [`client_write`](Raft::client_write). The time limit for all is `write_timeout_ms`.
    ///
    /// Either all of them are proposed or none. Together they may weigh as much as a single proposal. They
    /// are not a transaction: if this node loses its leadership meanwhile, the first ones may take effect
    /// without the others.
    ///
    /// # Errors
    /// Like [`client_write`](Raft::client_write). If the outcome of one proposal is unknown, the error for
    /// all is [`WriteError::OutcomeUnknown`].
    ///
    /// # Cancellation
    /// If the future is dropped, the writes may still take effect.
    pub async fn client_write_many(&self, proposals: Vec<C::D>) -> Result<Vec<WriteReply<C>>, WriteError<C>> {
        if proposals.is_empty() {
            return Ok(Vec::new());
        }
        let weight = proposals.iter().map(proposal_weight::<C>).sum();
        let within = Duration::from_millis(self.shared.config.write_timeout_ms);
        let (tx, rx) = oneshot::channel();
        let caller = WriteCaller::of_many(proposals.len(), tx);
        self.propose(Proposals::Many(proposals), Attachments::default(), weight, within, caller)?;
        self.outcome(rx).await
    }

    /// Opens the client session `client_id`, in which a write takes effect once even if the client retries
    /// it: see [`client_write_in_session`](Raft::client_write_in_session). Choose a new random id for each
    /// call. Returns the entry that opens the session. A session expires an hour after its last write.
    ///
    /// # Errors
    /// Like [`client_write`](Raft::client_write), and [`WriteError::NoSessions`] if the state machine or the
    /// [cluster version](openraft_engine::ClusterVersion::SESSIONS) does not support sessions.
    ///
    /// # Cancellation
    /// If the future is dropped, the session may still be opened.
    pub async fn open_client_session(
        &self,
        client_id: u128,
        within: Duration,
    ) -> Result<LogIdOf<C>, WriteError<C>> {
        let (tx, rx) = oneshot::channel();
        let session = ClientSession { client_id, sequence: 0 };
        self.propose_in_session(session, None, ENTRY_OVERHEAD_BYTES, within, WriteCaller::Opens(tx))?;
        self.outcome(rx).await
    }

    /// Like [`client_write_within`](Raft::client_write_within), in a client session. If the outcome is
    /// unknown, retry the same proposal with the same sequence number, on any node: it takes effect once, and
    /// the retry gets the original reply.
    ///
    /// The writes of a session must have ascending sequence numbers, starting at 1. Only the last one can be
    /// retried, so a session carries one write at a time. For concurrent writes, open more sessions.
    ///
    /// # Errors
    /// Like [`open_client_session`](Raft::open_client_session), and [`WriteError::Session`] if the write was
    /// not executed because of the session.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect until the next one of the session does.
    pub async fn client_write_in_session(
        &self,
        session: ClientSession,
        data: C::D,
        within: Duration,
    ) -> Result<WriteReply<C>, WriteError<C>> {
        self.write_in_session(session, Proposal::unencoded(data), within).await
    }

    /// Writes an entry with these edits of the [plan](openraft_adapters::ClientSessions::plan), and returns
    /// its log id once it is applied here. The plan then shows which edits have taken effect. An edit may be
    /// retried. Without edits, this writes a blank entry, which works at every cluster version.
    ///
    /// # Errors
    /// Like [`client_write`](Raft::client_write), and [`WriteError::NoSessions`] if the state machine or the
    /// [cluster version](openraft_engine::ClusterVersion::PLAN) does not support a plan.
    ///
    /// # Cancellation
    /// If the future is dropped, the edits may still take effect.
    pub async fn change_plan(
        &self,
        edits: &[PlanEdit],
        within: Duration,
    ) -> Result<LogIdOf<C>, WriteError<C>> {
        if !self.shared.keeps_plan {
            return Err(WriteError::NoSessions {
                reason: "this node's state machine does not support a plan",
            });
        }
        let change = if edits.is_empty() { Vec::new() } else { PlanEdit::encode(edits) };
        let weight = if change.is_empty() {
            ENTRY_OVERHEAD_BYTES
        } else {
            Entry::<C>::changing_plan(Default::default(), change.clone().into()).size()
        };
        let (tx, rx) = oneshot::channel();
        self.propose(
            Proposals::OfPlan(change),
            Attachments::default(),
            weight,
            within,
            WriteCaller::Opens(tx),
        )?;
        self.outcome(rx).await
    }

    fn propose_in_session(
        &self,
        session: ClientSession,
        proposal: Option<Proposal<C::D>>,
        weight: u64,
        within: Duration,
        caller: WriteCaller<C>,
    ) -> Result<(), WriteError<C>> {
        if !self.shared.keeps_sessions {
            return Err(WriteError::NoSessions {
                reason: "this node's state machine does not support sessions",
            });
        }
        if session.client_id == ClientSession::TIME {
            return Err(WriteError::NoSessions { reason: "0 is not a valid session id: pick one at random" });
        }
        let (data, attachments) = proposal.map(Proposal::into_parts).unzip();
        let write = Box::new(SessionWrite { session, data });
        self.propose(Proposals::InSession(write), attachments.unwrap_or_default(), weight, within, caller)
    }

    /// Waits for the core's answer to a write.
    async fn outcome<T>(&self, rx: oneshot::Receiver<WriteAnswer<C, T>>) -> Result<T, WriteError<C>> {
        match rx.await {
            Ok(Ok(_)) if self.refusal().is_some() => Err(WriteError::OutcomeUnknown {
                reason: "the node began shutting down after proposing the write",
            }),
            Ok(answer) => answer.map_err(|error| *error),
            // Boxed, because this case is rare and would enlarge the future of every write.
            Err(_) => Err(WriteError::Fatal(Box::pin(self.cause()).await)),
        }
    }

    /// Reserves `bytes` of the memory budget for a proposal that is still being received. This keeps large
    /// proposals that arrive together from using more memory than allowed. Drop the reservation just before
    /// the write, because the write reserves its own.
    ///
    /// # Errors
    /// [`WriteError::Overloaded`] if too little of the budget is free at the moment.
    pub fn reserve(&self, bytes: u64) -> Result<Reservation, WriteError<C>> {
        let budget = &self.shared.budget;
        match budget.try_hold(bytes) {
            Ok(()) => Ok(Reservation { budget: budget.clone(), bytes }),
            Err(OverBudget { held, limit }) => {
                Err(WriteError::Overloaded { by: WriteLimit::Memory, held, limit })
            }
        }
    }

    /// Reserves the proposals' bytes in the budget and puts them into the core's inbox. If this fails,
    /// nothing was proposed.
    fn propose(
        &self,
        proposals: Proposals<C>,
        attachments: Attachments,
        weight: u64,
        within: Duration,
        caller: WriteCaller<C>,
    ) -> Result<(), WriteError<C>> {
        if self.refuses_clients() {
            return Err(WriteError::NotLeader(self.forward_to(None)));
        }
        self.screen(&proposals)?;
        let limit = self.shared.config.max_proposal_bytes;
        if weight > limit.saturating_add(ENTRY_OVERHEAD_BYTES) {
            return Err(WriteError::TooLarge { size: weight - ENTRY_OVERHEAD_BYTES, limit });
        }
        if let Err(OverBudget { held, limit }) = self.shared.budget.try_hold(weight) {
            return Err(WriteError::Overloaded { by: WriteLimit::Memory, held, limit });
        }
        let deadline = self.shared.env.now() + within;
        let attachments = attachments.boxed_unless_empty();
        let write = ClientWriteRequest { proposals, attachments, weight, deadline, caller };
        let sent = self.send(RaftMsg::ClientWriteRequest(write));
        sent.inspect_err(|_| self.shared.budget.release(weight)).map_err(WriteError::Fatal)
    }

    /// Makes sure that a read of the local state machine is linearizable. When it returns, this node has
    /// applied everything that was committed when the call was made. Returns the log id up to which this is
    /// certain. The time limit is `read_timeout_ms`.
    ///
    /// # Errors
    /// If this node does not lead, or no quorum confirms in time that it does. With [`ReadPolicy::Follower`]:
    /// if this node knows no leader, gets no answer from it, or does not apply the entries in time.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    #[doc(alias("read index", "read barrier"))]
    pub async fn ensure_linearizable(&self, policy: ReadPolicy) -> Result<LogIdOf<C>, ReadIndexError<C>> {
        if self.refuses_clients() {
            return Err(ReadIndexError::NotLeader(self.forward_to(None)));
        }
        let (tx, rx) = oneshot::channel();
        let deadline = self.shared.env.now() + Duration::from_millis(self.shared.config.read_timeout_ms);
        self.send(RaftMsg::EnsureLinearizable { policy, deadline, tx })?;
        match rx.await {
            Ok(Ok(log_id)) => self.refusal().map_or(Ok(log_id), |cause| Err(cause.clone().into())),
            Ok(Err(ReadFailure::TimedOut)) => Err(ReadIndexError::TimedOut),
            Ok(Err(ReadFailure::Unanswered { leader, error })) => {
                Err(ReadIndexError::Unanswered { leader, error })
            }
            Ok(Err(ReadFailure::Refused(ReadRefused::Overloaded))) => Err(ReadIndexError::Overloaded),
            Ok(Err(ReadFailure::Refused(ReadRefused::NotLeader { leader }))) => {
                Err(ReadIndexError::NotLeader(self.forward_to(leader)))
            }
            // Any other refusal is temporary, and the read can safely be retried.
            Ok(Err(ReadFailure::Refused(_))) => Err(ReadIndexError::Overloaded),
            Err(_) => Err(ReadIndexError::Fatal(self.cause().await)),
        }
    }

    pub(crate) fn forward_to(&self, leader: Option<C::NodeId>) -> ForwardToLeader<C> {
        ForwardToLeader::of(&self.shared.metrics.borrow().membership.membership, leader)
    }

    /// Hands leadership to the voter `to`. With `None`, the target is the reachable voter that has the most
    /// of the log (thesis 3.10), [avoided](Self::avoid_as_leaders) ones last. When it returns, this node no
    /// longer leads.
    ///
    /// Writes that arrive meanwhile wait, at most for `election_timeout_min_ms`. If the transfer succeeds,
    /// they fail with [`WriteError::NotLeader`]; otherwise this node proposes them. Reads continue.
    ///
    /// # Errors
    /// If this node does not lead, if it is already handing over its leadership, if no such voter answers, or
    /// if the voter did not take over in time. In the last two cases this node continues to lead.
    ///
    /// # Cancellation
    /// If the future is dropped, the transfer continues.
    #[doc(alias("switchover", "move leader", "step down"))]
    pub async fn transfer_leader(&self, to: Option<C::NodeId>) -> Result<(), TransferError<C>> {
        let (tx, rx) = oneshot::channel();
        self.send(RaftMsg::TransferLeader { to, tx })?;
        match rx.await {
            Ok(Err(TransferRefused::NotLeader { leader })) => Err(self.forward_to(leader).into()),
            Ok(result) => result.map_err(TransferError::Refused),
            Err(_) => Err(TransferError::Fatal(self.cause().await)),
        }
    }

    /// Sets a callback that returns the nodes that should not lead, for example because nobody can connect to
    /// them. This node does not transfer leadership to them because of their priority. When it chooses a
    /// successor itself, it picks one of them only if no other voter responds.
    ///
    /// The core calls `nodes` just before such a choice, so it must not block. If one is set already, changes
    /// nothing and returns `false`.
    pub fn avoid_as_leaders(&self, nodes: Arc<dyn Fn() -> BTreeSet<C::NodeId> + Send + Sync>) -> bool {
        self.shared.avoided.set(nodes).is_ok()
    }

    /// Makes every handle of this node refuse writes and linearizable reads, as if it knew no leader. Calls
    /// in progress continue. This is for a node that must stop serving, but has to save its state before it
    /// stops.
    pub fn refuse_clients(&self) {
        self.shared.refuses_clients.store(true, Ordering::Release);
    }

    /// Whether [`refuse_clients`](Self::refuse_clients) was called.
    pub fn refuses_clients(&self) -> bool {
        self.shared.refuses_clients.load(Ordering::Acquire)
    }

    /// Returns the current durable snapshot of the state machine, if there is one. It can be read to its end
    /// even if a newer snapshot replaces it meanwhile.
    ///
    /// # Errors
    /// If the snapshot cannot be read, or the node has stopped.
    pub async fn current_snapshot(&self) -> Result<Option<Snapshot<C>>, StorageError> {
        match self.shared.snapshots.upgrade() {
            Some(snapshots) => snapshots.current().await,
            None => Err(StorageError::message("asking for the current snapshot", self.fatal())),
        }
    }

    /// Whether the state machine has a [`DurableState`](openraft_adapters::DurableState). If so, triggering a
    /// snapshot copies nothing, and [`current_snapshot`](Self::current_snapshot) makes one from the current
    /// state. `false` if the node has stopped.
    pub fn has_state_on_disk(&self) -> bool {
        self.shared.snapshots.upgrade().is_some_and(|snapshots| snapshots.are_made_on_demand())
    }

    /// Why the state is lost or [fenced](Self::state_fence), while the node waits for another member's copy.
    pub fn state_loss(&self) -> Option<StorageError> {
        self.shared.snapshots.upgrade()?.state_loss()
    }

    /// The [fence](RaftStateMachine::fence) of the state, if it has one. While it is raised, the state
    /// counts as [lost](Self::state_loss).
    pub fn state_fence(&self) -> Option<Arc<StateFence<C::NodeId>>> {
        self.shared.fence.clone()
    }

    /// Returns the most recent [hashes](RaftStateMachine::state_hash) of the state. Call this on all replicas
    /// at the same interval, and compare hashes with the same index: the replicas then hash at about the same
    /// indexes, up to four times per interval. An unchanged state is hashed only once, and a quiescent group
    /// is not woken.
    ///
    /// # Errors
    /// If the node has stopped.
    ///
    /// # Cancellation
    /// The future may be dropped at any time. A hash that has been started continues, for a later call.
    #[doc(alias = "consistency check")]
    pub async fn hash_state(&self) -> Result<RecentHashes<C>, StorageError> {
        match self.shared.snapshots.upgrade() {
            Some(snapshots) => snapshots.recent_hashes().await,
            None => Err(StorageError::message("hashing the state", self.fatal())),
        }
    }

    /// Whether the state machine would execute a write in this session, given everything it has applied. It
    /// would not if the write is a duplicate, or if its session has ended. `None` if the state machine
    /// [does not say](RaftStateMachine::would_execute), if its state is lost, or if the node has stopped.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn would_execute(&self, write: ClientSession) -> Option<bool> {
        self.shared.snapshots.upgrade()?.would_execute(write).await
    }

    /// Whether `holds` is true for any proposal that is in this node's log but not yet applied. After a
    /// crash, these include the entries that an on-disk state has lost, until a leader reports what is
    /// committed. `None` if the log cannot be read.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn has_unapplied(&self, holds: impl Fn(&C::D) -> bool) -> Option<bool> {
        use openraft_adapters::engine::LogIdOptionExt;
        use openraft_adapters::{EntryPayload, RaftLogReader};
        const READ_BYTES: u64 = 1 << 20;

        let mut indexes = {
            let metrics = self.shared.metrics.borrow();
            metrics.applied.next_index()..metrics.last_log.next_index()
        };
        while !indexes.is_empty() {
            let entries = self.shared.log.upgrade()?.read(indexes.clone(), READ_BYTES).await.ok()?;
            if entries.iter().any(|entry| matches!(&entry.payload, EntryPayload::Normal(data) if holds(data)))
            {
                return Some(true);
            }
            indexes.start = entries.end_index()?;
        }
        Some(false)
    }

    /// The metrics of this node. A new leader or membership is published immediately. Values that change with
    /// every write are published at intervals: see [`Config::metrics_interval_ms`]. By the time a membership
    /// change or a transfer has succeeded on this node, the metrics reflect it.
    pub fn metrics(&self) -> watch::Receiver<RaftMetrics<C>> {
        self.shared.metrics.clone()
    }

    /// Waits until `condition` is true for the metrics. It is checked when the leader, this node's role or
    /// the membership changes, and when this node learns that it was removed. Unlike a receiver of
    /// [`metrics`](Self::metrics), this does not wake its task a thousand times a second while writes change
    /// the indexes.
    ///
    /// # Errors
    /// If the node has ended, and `condition` is false for its last metrics: the cause.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn wait_for_event(
        &self,
        mut condition: impl FnMut(&RaftMetrics<C>) -> bool,
    ) -> Result<(), Fatal> {
        let found = self.shared.inbox.event(|| condition(&self.shared.metrics.borrow()).then_some(())).await;
        found.map_err(|_| self.fatal())
    }

    /// Calls `hook` for every [`LeadershipChange`] from now on, in order and without gaps, until the returned
    /// guard is dropped or the node has stopped. The first calls report the present state. `shutdown` returns
    /// after the last call.
    ///
    /// Each hook runs on a task of its own, a little later than the event. So leadership may have changed
    /// again when the hook is called; the fencing token protects against this. A hook that panics is called
    /// again at the next change. It must not block. It must not own a handle of this node, because that would
    /// keep the node running.
    pub fn on_leadership_change(
        &self,
        hook: impl FnMut(LeadershipChange<C>) + Send + 'static,
    ) -> LeadershipGuard<C> {
        self.shared.hooks.add(&self.shared.env, self.shared.group, hook)
    }

    /// Whether the last snapshot that this node began to build or to install has failed, and why.
    pub fn snapshot_failure(&self) -> Option<SnapshotFailure> {
        self.shared.last_snapshot.failure()
    }

    /// How many snapshots this node has built, and how long that took.
    pub fn snapshot_builds(&self) -> SnapshotBuilds {
        self.shared.last_snapshot.builds()
    }

    /// How long the writes took that this node has proposed as the leader.
    pub fn write_times(&self) -> WriteTimes {
        self.shared.write_times.read()
    }

    /// Waits until the metrics meet a condition. Without a timeout it may wait for ever.
    pub fn wait(&self, timeout: Option<Duration>) -> Wait<C> {
        Wait { env: self.shared.env.clone(), timeout, metrics: self.shared.metrics.clone() }
    }

    /// Stops the node. It accepts no new writes, and a leader hands over its leadership. It waits for
    /// proposed writes, at most for `election_timeout_max_ms`. Then its tasks end. When this returns, the
    /// node no longer uses the state machine and the log.
    ///
    /// # Errors
    /// If the node had already stopped for another reason.
    ///
    /// # Cancellation
    /// If the future is dropped, the node still stops.
    pub async fn shutdown(&self) -> Result<(), Fatal> {
        let deadline = self.shared.env.now() + self.shared.config.election_timeout_max();
        // If the core has already ended, its cause is read below.
        let _ = self.send(RaftMsg::Shutdown { deadline });
        let mut metrics = self.shared.metrics.clone();
        // The core drops the sender when it ends.
        while metrics.changed().await.is_ok() {}
        match self.fatal() {
            Fatal::Stopped => Ok(()),
            other => Err(other),
        }
    }

    /// Once `cause` is set, this node acknowledges no write and confirms no read, and does not help any other
    /// node to do so. Replicas that share the cell stop serving together, however long their shutdown takes.
    /// Only the first call has an effect.
    #[doc(hidden)]
    pub fn refuse_once_set(&self, cause: Arc<OnceLock<Fatal>>) {
        self.shared.refusal.get_or_init(|| cause);
    }

    #[inline]
    fn refusal(&self) -> Option<&Fatal> {
        self.shared.refusal.get()?.get()
    }

    #[inline]
    pub(crate) fn send(&self, message: RaftMsg<C>) -> Result<(), Fatal> {
        if let Some(cause) = self.refusal()
            && matches!(
                message,
                RaftMsg::ClientWriteRequest(_)
                    | RaftMsg::EnsureLinearizable { .. }
                    | RaftMsg::ChangeMembership { .. }
                    | RaftMsg::AppendEntries { .. }
                    | RaftMsg::AppendOverBudget { .. }
                    | RaftMsg::Heartbeat { .. }
                    | RaftMsg::ReadIndex { .. }
            )
        {
            return Err(cause.clone());
        }
        self.shared.inbox.send(message).map_err(|_| self.fatal())
    }

    /// Why the core does not answer. When the core ends, it drops its callers' channels shortly before it
    /// publishes the cause, so this waits for the cause.
    pub(crate) async fn cause(&self) -> Fatal {
        // An error means that the core's task was aborted from outside. Then there is no cause.
        let _ = self.metrics_when(|metrics| metrics.fatal.is_some()).await;
        self.fatal()
    }

    /// Waits until the metrics meet `condition`, which must be true at the latest when the core ends. Callers
    /// wait one after the other, in the order of their calls. A `watch` alone would wake them in a random
    /// order, which a simulation could not reproduce.
    ///
    /// # Errors
    /// If the core's task was aborted and published no end.
    pub(crate) async fn metrics_when(
        &self,
        condition: impl FnMut(&RaftMetrics<C>) -> bool,
    ) -> Result<(), watch::error::RecvError> {
        let _turn = self.shared.waiting.lock().await;
        self.shared.metrics.clone().wait_for(condition).await.map(drop)
    }

    /// Why the core ended.
    pub(crate) fn fatal(&self) -> Fatal {
        self.shared.fatal.get().cloned().unwrap_or(Fatal::Stopped)
    }
}
