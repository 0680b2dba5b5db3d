//! `AnyRaft`: a type-erased handle to one replica's Raft.

use std::any::Any;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft_adapters::{ClientSession, PlanEdit, Snapshot, SnapshotSource, StateFence, StorageError};
use openraft_client::shared::values;
use openraft_core::{
    Fatal, LeadershipChange, PlanChanges, Raft, ReadPolicy, Reservation, SnapshotBuilds, SnapshotFailure,
    WriteError, WriteTimes,
};
use openraft_engine::{
    BasicNode, ChangePrecondition, ClusterVersion, LogId, MembershipChange, Replica, SnapshotMeta, StateHash,
    StoredMembership, TransferRefused,
};

use super::backlog::Backlog;
use super::error::{CallError, ChangeError, TooManyReads};
use super::metrics::{Metrics, MetricsReader};
use crate::base::message::{LeaderRequest, Outcome, Proposal, VoterCheck};
use crate::base::requirements::NodeTypeConfig;
use crate::records::record::RequestRecord;

/// Receives the leader and its term, or `None` if no leader is known.
type LeaderHook = Box<dyn Fn(Option<(u64, u64)>) + Send>;

pub(crate) type Condition<'a> = &'a mut (dyn FnMut(&Metrics) -> bool + Send);

/// A type-erased [`Snapshot`].
pub(crate) struct AnySnapshot {
    pub(crate) meta: SnapshotMeta<u64, BasicNode>,
    pub(crate) source: Box<dyn SnapshotSource>,
}

/// A type-erased [`Raft`], which documents the methods of the same name.
#[async_trait]
pub(crate) trait AnyRaft: Any + Send + Sync {
    fn replica(&self) -> Replica<u64>;
    fn is_initialized(&self) -> bool;
    fn refuses_clients(&self) -> bool;
    fn requires_token(&self) -> bool;
    fn require_token_with_first_raise(&self, agreed: Box<dyn Fn() -> Option<ClusterVersion> + Send + Sync>);
    fn write_times(&self) -> WriteTimes;
    fn snapshot_failure(&self) -> Option<SnapshotFailure>;
    fn snapshot_builds(&self) -> SnapshotBuilds;
    fn has_state_on_disk(&self) -> bool;
    fn state_loss(&self) -> Option<StorageError>;
    fn state_fence(&self) -> Option<Arc<StateFence<u64>>>;
    fn reserve(&self, bytes: u64) -> Result<Reservation, String>;
    fn avoid_as_leaders(&self, nodes: Arc<dyn Fn() -> BTreeSet<u64> + Send + Sync>);

    fn withhold_entries_from(&self, members: BTreeSet<u64>);
    fn withheld_members(&self) -> BTreeSet<u64>;
    fn needs_withheld_members(&self) -> bool;
    fn send_snapshot_to(&self, follower: Replica<u64>);
    async fn log_bytes_from(&self, first: u64) -> Option<u64>;

    /// Calls `hook` whenever the leader changes, until the result is dropped.
    fn on_leader_change(&self, hook: LeaderHook) -> Box<dyn Send>;

    fn metrics(&self) -> Metrics;
    fn metrics_reader(&self) -> MetricsReader;

    /// Adds this replica's part to `backlog`, without copying its metrics.
    fn add_backlog_to(&self, backlog: &mut Backlog);

    /// The application version in the latest membership. Cheaper than [`metrics`](Self::metrics).
    fn app_version(&self) -> u16;

    /// Why the replica has stopped, if it has.
    fn end_cause(&self) -> Option<Fatal>;

    /// Evaluates `condition` once. The core cannot publish new metrics in the meantime.
    fn metrics_meet(&self, condition: Condition<'_>) -> bool;

    /// Use `wait_for` and `wait_for_event`, which take any closure.
    async fn until_metrics(&self, condition: Condition<'_>) -> Option<Metrics>;
    async fn until_event(&self, condition: Condition<'_>) -> Result<(), Fatal>;

    /// Decodes a request, which may contain a proposal of the application's type.
    fn decode_request(&self, encoded: &Bytes) -> Result<LeaderRequest<Proposal>, String>;

    /// The message for a peer's request that does not decode because of `cause`.
    fn foreign_command(&self, cause: &str) -> String;

    /// Writes `proposal`, which must be of this replica's type. Answers with its log id and the reply. If it
    /// `is_screened`, it must pass the same checks as a write through the bare Raft handle.
    async fn write(
        &self,
        session: Option<ClientSession>,
        proposal: Proposal,
        is_screened: bool,
        within: Duration,
    ) -> Outcome;
    async fn open_client_session(&self, client_id: u128, within: Duration) -> Outcome;
    async fn change_plan(&self, edits: &[PlanEdit], within: Duration) -> Result<LogId<u64>, Outcome>;
    async fn ensure_linearizable(&self, policy: ReadPolicy) -> Result<LogId<u64>, CallError<TooManyReads>>;

    async fn change_membership(
        &self,
        change: MembershipChange<u64, BasicNode>,
        preconditions: Vec<ChangePrecondition<u64>>,
        check: VoterCheck,
    ) -> Result<LogId<u64>, ChangeError>;
    async fn raise_version(&self, to: Option<ClusterVersion>) -> Result<LogId<u64>, ChangeError>;
    async fn raise_agreed_version(
        &self,
        to: ClusterVersion,
        requires_token: bool,
    ) -> Result<LogId<u64>, ChangeError>;
    async fn set_token_required(
        &self,
        required: bool,
        preconditions: Vec<ChangePrecondition<u64>>,
    ) -> Result<LogId<u64>, ChangeError>;
    async fn raise_app_version(
        &self,
        to: u16,
        preconditions: Vec<ChangePrecondition<u64>>,
    ) -> Result<LogId<u64>, ChangeError>;
    async fn transfer_leader(&self, to: Option<u64>) -> Result<(), CallError<TransferRefused<u64>>>;

    async fn propose_decision(
        &self,
        term: u64,
        membership: Option<LogId<u64>>,
        edit: PlanEdit,
        within: Duration,
    ) -> Result<LogId<u64>, Outcome>;
    async fn plan_changes(&self, indexes: Range<u64>) -> Option<PlanChanges<u64>>;
    async fn release_hold(&self) -> Result<bool, Fatal>;
    async fn lacks(&self, log_id: LogId<u64>) -> Result<bool, Fatal>;

    async fn trigger_heartbeat(&self) -> Result<bool, Fatal>;
    async fn retry_followers(&self) -> Result<bool, Fatal>;
    async fn trigger_snapshot(&self) -> Result<bool, Fatal>;
    async fn purge_for_space(&self, end: u64, spares_transfers: bool) -> Result<bool, Fatal>;
    async fn current_snapshot(&self) -> Result<Option<AnySnapshot>, StorageError>;
    async fn hash_state(&self) -> Option<(Vec<StateHash>, StoredMembership<u64, BasicNode>)>;
    async fn would_execute(&self, write: ClientSession) -> Option<bool>;
    async fn shutdown(&self) -> Result<(), Fatal>;
}

#[async_trait]
impl<C: NodeTypeConfig> AnyRaft for Raft<C> {
    fn replica(&self) -> Replica<u64> {
        Raft::replica(self)
    }

    fn refuses_clients(&self) -> bool {
        Raft::refuses_clients(self)
    }

    fn is_initialized(&self) -> bool {
        Raft::is_initialized(self)
    }

    fn requires_token(&self) -> bool {
        Raft::requires_token(self)
    }

    fn require_token_with_first_raise(&self, agreed: Box<dyn Fn() -> Option<ClusterVersion> + Send + Sync>) {
        Raft::require_token_with_first_raise(self, agreed);
    }

    fn write_times(&self) -> WriteTimes {
        Raft::write_times(self)
    }

    fn snapshot_builds(&self) -> SnapshotBuilds {
        Raft::snapshot_builds(self)
    }

    fn snapshot_failure(&self) -> Option<SnapshotFailure> {
        Raft::snapshot_failure(self)
    }

    fn has_state_on_disk(&self) -> bool {
        Raft::has_state_on_disk(self)
    }

    fn state_loss(&self) -> Option<StorageError> {
        Raft::state_loss(self)
    }

    fn state_fence(&self) -> Option<Arc<StateFence<u64>>> {
        Raft::state_fence(self)
    }

    fn reserve(&self, bytes: u64) -> Result<Reservation, String> {
        Raft::reserve(self, bytes).map_err(|error| error.to_string())
    }

    fn avoid_as_leaders(&self, nodes: Arc<dyn Fn() -> BTreeSet<u64> + Send + Sync>) {
        Raft::avoid_as_leaders(self, nodes);
    }

    fn withhold_entries_from(&self, members: BTreeSet<u64>) {
        Raft::withhold_entries_from(self, members);
    }

    fn withheld_members(&self) -> BTreeSet<u64> {
        Raft::withheld_members(self)
    }

    fn needs_withheld_members(&self) -> bool {
        Raft::needs_withheld_members(self)
    }

    fn send_snapshot_to(&self, follower: Replica<u64>) {
        Raft::send_snapshot_to(self, follower);
    }

    async fn log_bytes_from(&self, first: u64) -> Option<u64> {
        Raft::log_bytes_from(self, first).await
    }

    fn on_leader_change(&self, hook: LeaderHook) -> Box<dyn Send> {
        Box::new(self.on_leadership_change(move |change| {
            if let LeadershipChange::Changed { leader, vote } = change {
                hook(leader.map(|id| (id, vote.term)));
            }
        }))
    }

    fn metrics(&self) -> Metrics {
        Metrics::of(&Raft::metrics(self).borrow())
    }

    fn metrics_reader(&self) -> MetricsReader {
        let metrics = Raft::metrics(self);
        Box::new(move || Metrics::of(&metrics.borrow()))
    }

    fn add_backlog_to(&self, backlog: &mut Backlog) {
        backlog.add(&Raft::metrics(self).borrow());
    }

    fn app_version(&self) -> u16 {
        Raft::metrics(self).borrow().membership.membership.app_version()
    }

    fn end_cause(&self) -> Option<Fatal> {
        Raft::metrics(self).borrow().fatal.clone()
    }

    fn metrics_meet(&self, condition: Condition<'_>) -> bool {
        let metrics = Raft::metrics(self);
        let held = metrics.borrow();
        condition(&Metrics::of(&held))
    }

    async fn until_metrics(&self, condition: Condition<'_>) -> Option<Metrics> {
        let mut metrics = Raft::metrics(self);
        let met = metrics.wait_for(|metrics| condition(&Metrics::of(metrics))).await;
        met.ok().map(|metrics| Metrics::of(&metrics))
    }

    async fn until_event(&self, condition: Condition<'_>) -> Result<(), Fatal> {
        Raft::wait_for_event(self, |metrics| condition(&Metrics::of(metrics))).await
    }

    fn decode_request(&self, encoded: &Bytes) -> Result<LeaderRequest<Proposal>, String> {
        values::decode_request::<LeaderRequest<C::D>>(encoded).map(|request| request.erased(encoded))
    }

    fn foreign_command(&self, cause: &str) -> String {
        values::foreign_command::<C::D>(cause)
    }

    async fn write(
        &self,
        session: Option<ClientSession>,
        proposal: Proposal,
        is_screened: bool,
        within: Duration,
    ) -> Outcome {
        let raft = if is_screened { self.clone() } else { self.unscreened() };
        let observer = RequestRecord::current().map(|record| record.observer());
        let proposal = proposal.into_typed().observed_by(observer);
        let written = match session {
            Some(session) => raft.write_in_session(session, proposal, within).await,
            None => raft.write_within(proposal, within).await,
        };
        written.map_or_else(not_written, |done| Outcome::done(&(done.log_id, done.reply)))
    }

    async fn open_client_session(&self, client_id: u128, within: Duration) -> Outcome {
        Raft::open_client_session(self, client_id, within)
            .await
            .map_or_else(not_written, |log_id| Outcome::done(&log_id))
    }

    async fn change_plan(&self, edits: &[PlanEdit], within: Duration) -> Result<LogId<u64>, Outcome> {
        Raft::change_plan(self, edits, within).await.map_err(not_written)
    }

    async fn ensure_linearizable(&self, policy: ReadPolicy) -> Result<LogId<u64>, CallError<TooManyReads>> {
        Ok(Raft::ensure_linearizable(self, policy).await?)
    }

    async fn change_membership(
        &self,
        change: MembershipChange<u64, BasicNode>,
        preconditions: Vec<ChangePrecondition<u64>>,
        check: VoterCheck,
    ) -> Result<LogId<u64>, ChangeError> {
        Ok(match check {
            VoterCheck::Ask => self.change_membership_if(change, preconditions).await?,
            VoterCheck::Skip => self.force_membership_change(change, preconditions).await?,
        })
    }

    async fn raise_version(&self, to: Option<ClusterVersion>) -> Result<LogId<u64>, ChangeError> {
        Ok(Raft::raise_version(self, to).await?)
    }

    async fn raise_agreed_version(
        &self,
        to: ClusterVersion,
        requires_token: bool,
    ) -> Result<LogId<u64>, ChangeError> {
        Ok(Raft::raise_agreed_version(self, to, requires_token).await?)
    }

    async fn set_token_required(
        &self,
        required: bool,
        preconditions: Vec<ChangePrecondition<u64>>,
    ) -> Result<LogId<u64>, ChangeError> {
        Ok(Raft::set_token_required(self, required, preconditions).await?)
    }

    async fn raise_app_version(
        &self,
        to: u16,
        preconditions: Vec<ChangePrecondition<u64>>,
    ) -> Result<LogId<u64>, ChangeError> {
        Ok(Raft::raise_app_version(self, to, preconditions).await?)
    }

    async fn transfer_leader(&self, to: Option<u64>) -> Result<(), CallError<TransferRefused<u64>>> {
        Ok(Raft::transfer_leader(self, to).await?)
    }

    async fn propose_decision(
        &self,
        term: u64,
        membership: Option<LogId<u64>>,
        edit: PlanEdit,
        within: Duration,
    ) -> Result<LogId<u64>, Outcome> {
        Raft::propose_decision(self, term, membership, edit, within).await.map_err(not_written)
    }

    async fn plan_changes(&self, indexes: Range<u64>) -> Option<PlanChanges<u64>> {
        Raft::plan_changes(self, indexes).await
    }

    async fn release_hold(&self) -> Result<bool, Fatal> {
        self.trigger().release_hold().await
    }

    async fn lacks(&self, log_id: LogId<u64>) -> Result<bool, Fatal> {
        self.trigger().lacks(log_id).await
    }

    async fn trigger_heartbeat(&self) -> Result<bool, Fatal> {
        self.trigger().heartbeat().await
    }

    async fn retry_followers(&self) -> Result<bool, Fatal> {
        self.trigger().retry_followers().await
    }

    async fn purge_for_space(&self, end: u64, spares_transfers: bool) -> Result<bool, Fatal> {
        self.trigger().purge_for_space(end, spares_transfers).await
    }

    async fn trigger_snapshot(&self) -> Result<bool, Fatal> {
        self.trigger().snapshot().await
    }

    async fn current_snapshot(&self) -> Result<Option<AnySnapshot>, StorageError> {
        let snapshot = Raft::current_snapshot(self).await?;
        Ok(snapshot.map(|Snapshot { meta, source }| AnySnapshot { meta, source }))
    }

    async fn hash_state(&self) -> Option<(Vec<StateHash>, StoredMembership<u64, BasicNode>)> {
        Raft::hash_state(self).await.ok().map(|recent| (recent.hashes, recent.membership))
    }

    async fn would_execute(&self, write: ClientSession) -> Option<bool> {
        Raft::would_execute(self, write).await
    }

    async fn shutdown(&self) -> Result<(), Fatal> {
        Raft::shutdown(self).await
    }
}

impl dyn AnyRaft {
    /// Returns the first metrics that meet `condition`, or `None` if the replica stops first. It checks after every
    /// change.
    pub(crate) async fn wait_for(
        &self,
        mut condition: impl FnMut(&Metrics) -> bool + Send,
    ) -> Option<Metrics> {
        self.until_metrics(&mut condition).await
    }

    /// See [`Raft::wait_for_event`].
    pub(crate) async fn wait_for_event(
        &self,
        mut condition: impl FnMut(&Metrics) -> bool + Send,
    ) -> Result<(), Fatal> {
        self.until_event(&mut condition).await
    }
}

pub(crate) fn not_written<C: NodeTypeConfig>(error: WriteError<C>) -> Outcome {
    match error {
        WriteError::NotLeader(_) | WriteError::NotProposedInTime => Outcome::NotTaken(error.to_string()),
        WriteError::Overloaded { .. } => Outcome::Overloaded(error.to_string()),
        WriteError::TooLarge { .. } => Outcome::Refused(error.to_string()),
        WriteError::Refused { reason } => Outcome::Refused(reason),
        WriteError::OutcomeUnknown { reason } => Outcome::Unknown(reason.to_owned()),
        WriteError::Session(error) => Outcome::NotInSession(error),
        WriteError::NoSessions { .. } => Outcome::NoSessions(error.to_string()),
        WriteError::Fatal(fatal) => Outcome::Unknown(fatal.redacted().to_string()),
        // The error is of a newer kind. The request may still take effect.
        _ => Outcome::Unknown(error.to_string()),
    }
}
