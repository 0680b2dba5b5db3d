//! `RequestRecord`: what is known about a request in progress.

mod open_request;
mod stage_guard;

use std::fmt;
use std::mem;
use std::sync::Arc;

use hyper::HeaderMap;
use openraft_client::Operation;
use openraft_core::WriteObserver;
use openraft_engine::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::futures::TaskLocalFuture;
use tracing::instrument::Instrumented;
use tracing::{Instrument, Span};

pub use self::open_request::OpenRequest;
pub(crate) use self::stage_guard::StageGuard;
use super::origin::Origin;
use super::outcome::RequestOutcome;
use super::recorder::{Facts, Finished, Kind, Purpose, Recorder};
use super::stages::{Stage, StageTimes, Stopwatch};
use super::trace::Trace;

/// If a request adds more audited writes than this, they are logged without waiting for their outcome.
const MAX_OPEN_WRITES: usize = 1_024;

tokio::task_local! {
    static CURRENT: Option<RequestRecord>;
}

/// A future whose calls belong to a request.
pub(crate) type InRecord<F> = TaskLocalFuture<Option<RequestRecord>, Instrumented<F>>;

/// The record of a request in progress: its operation, caller, key and sizes, and the time that it spends in each stage. The
/// slow-request log, the audit log, traces and `raftctl top` are views of these records.
///
/// The node keeps one for each request on its port, and for each call of [`Node::write`](crate::Node::write) or
/// [`Node::read`](crate::Node::read) outside a request. Most applications only implement
/// [`Protocol::describe_request`](crate::Protocol::describe_request). Use this handle to add what only a route knows:
///
/// ```
/// use openraft_node::{Operation, RequestRecord};
///
/// if let Some(record) = RequestRecord::current() {
///     record.set_user("alice");
///     record.add_read(Operation::new("list").prefix("photos/"));
/// }
/// ```
///
/// For requests to a server of your own, call [`RaftNode::open_request`](crate::RaftNode::open_request). The handle is cheap
/// to clone.
#[derive(Clone)]
pub struct RequestRecord(Arc<Shared>);

struct Shared {
    recorder: Arc<Recorder>,
    origin: Origin,
    trace: Trace,
    state: Mutex<State>,
    /// This has its own lock, because opening or closing a span runs the subscriber, which must not run while `state` is locked.
    stage_span: Mutex<Span>,
}

struct State {
    facts: Facts,
    stopwatch: Stopwatch,
    /// Whether a [`StageGuard`] exists. A stage within another one, or beside it, is not timed separately.
    is_in_stage: bool,
    /// Set once the response has begun, or the request has ended.
    final_times: Option<StageTimes>,
    /// How its last write has failed, or without one, its last read. This says more than a status code.
    failure: Option<RequestOutcome>,
}

impl State {
    fn is_responding(&self) -> bool {
        self.final_times.is_some()
    }

    /// The outcome of the request, if its server reports `stated`.
    fn outcome_given(&self, stated: RequestOutcome) -> RequestOutcome {
        let is_explained_by_failure = match (stated, self.facts.kind) {
            (RequestOutcome::Denied | RequestOutcome::Cancelled, _) => false,
            (_, Some(Kind::Write)) => true,
            // A route can do without a read, and an admin request is more than its reads.
            (RequestOutcome::Ok, _) => false,
            _ => self.facts.purpose == Purpose::Client,
        };
        self.failure.filter(|_| is_explained_by_failure).unwrap_or(stated)
    }
}

impl fmt::Debug for RequestRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RequestRecord({})", self.0.origin.describe(None))
    }
}

impl RequestRecord {
    /// Returns the record of the request that the current task is serving, if there is one.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// Makes the writes and reads of `future` part of this request.
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        self.enclose(future)
    }

    /// Makes `future` part of the [current](Self::current) request, if there is one. Wrap a task in this before you spawn it,
    /// or its writes will not be attributed to the caller.
    pub fn carry<F: Future>(future: F) -> impl Future<Output = F::Output> + use<F> {
        match Self::current() {
            Some(record) => record.enclose(future),
            None => CURRENT.scope(None, future.instrument(Span::none())),
        }
    }

    /// Names the request. Otherwise it is named after its first write, or its first read if it makes no write.
    pub fn set_name(&self, name: &'static str) {
        self.state().facts.name = Some(name);
    }

    /// Names the user that your application has authenticated.
    pub fn set_user(&self, user: impl Into<String>) {
        self.state().facts.user = Some(user.into());
    }

    /// Sets the size of the request. On its own port, the node knows it.
    pub fn set_request_bytes(&self, bytes: u64) {
        self.state().facts.request_bytes = bytes;
    }

    /// Adds to the size of the response. On its own port, the node knows it.
    pub fn add_response_bytes(&self, bytes: u64) {
        self.state().facts.response_bytes += bytes;
    }

    /// Adds a word or two about the result to the log lines of this request, such as an error code.
    pub fn set_status(&self, status: &'static str) {
        self.state().facts.status = Some(status);
    }

    /// Describes a read that has no query, such as one with [`Node::read_with`](crate::Node::read_with).
    pub fn add_read(&self, operation: Operation) {
        let mut state = self.state();
        state.stopwatch.resume();
        state.facts.kind.get_or_insert(Kind::Read);
        state.facts.operation.get_or_insert(operation);
    }

    /// Describes a write whose command does not name its keys, or has several parts. Call this before you make the write. It
    /// gets the outcome of the request, unless you call [`end_writes`](Self::end_writes). If the request is denied before
    /// that, only the denial is logged. These lines have no rate limit, so add a write only once you know its caller.
    ///
    /// A command that [`Protocol::describe_request`](crate::Protocol::describe_request) describes needs no such call.
    pub fn add_write(&self, operation: Operation) {
        let Some(audited) = self.begin_write(operation) else { return };
        let mut state = self.state();
        state.facts.open_writes.push(audited);
        if state.is_responding() || state.facts.open_writes.len() > MAX_OPEN_WRITES {
            state.facts.end_open_writes(RequestOutcome::Unknown);
            self.log_ended_writes(state);
        }
    }

    /// Sets the outcome of the writes that were [added](Self::add_write) since the last call. Use it if the request goes on, and
    /// could fail for another reason.
    pub fn end_writes(&self, outcome: RequestOutcome) {
        self.state().facts.end_open_writes(outcome);
    }

    /// Says that the request waits on purpose, as for a lock or the next event. It then never counts as slow, and does not affect
    /// the latency percentiles.
    pub fn expect_to_wait(&self) {
        let mut state = self.state();
        state.facts.is_waiting = true;
        self.log_ended_writes(state);
    }

    /// Makes this an admin request, which the audit log records twice: now, and with its outcome. `summary` says what it does
    /// to whom, and must not contain secrets. Monitors see only the request's [name](Self::set_name).
    pub fn audit_as_admin(&self, summary: impl Into<String>) {
        let summary = summary.into();
        self.0.recorder.audit.log_admin_start(&summary, &self.caller());
        let mut state = self.state();
        state.facts.purpose = Purpose::Admin;
        state.facts.summary = Some(summary);
    }

    /// Has the audit log record this request when it ends. Use it for logins, and for read-only admin requests.
    pub fn audit(&self, summary: impl Into<String>) {
        let mut state = self.state();
        state.facts.purpose = Purpose::Inquiry;
        state.facts.summary = Some(summary.into());
    }

    /// Records that the caller was denied a part of the request, such as one watch on a stream. To deny all of it, use the
    /// [outcome](RequestOutcome::Denied), or the HTTP or gRPC status.
    pub fn audit_denial(&self, operation: Operation) {
        self.log_denial(Facts { operation: Some(operation), ..Facts::default() });
    }
}

impl RequestRecord {
    /// `headers` are those of the request, if it came from another process.
    pub(crate) fn new(
        recorder: &Arc<Recorder>,
        origin: Origin,
        purpose: Purpose,
        headers: Option<&HeaderMap>,
    ) -> Self {
        let trace = match purpose {
            Purpose::Unreported => Trace::NONE,
            _ => Trace::begin(recorder.node, headers, &recorder.propagator),
        };
        let state = State {
            facts: Facts { purpose, ..Facts::default() },
            stopwatch: Stopwatch::new(recorder.env.now()),
            is_in_stage: false,
            final_times: None,
            failure: None,
        };
        let stage_span = Mutex::new(Span::none());
        Self(Arc::new(Shared {
            recorder: recorder.clone(),
            origin,
            trace,
            state: Mutex::new(state),
            stage_span,
        }))
    }

    /// If the response has begun, opens another request of the same caller, for a call that comes too late for this record.
    pub(super) fn follow_up(&self) -> Option<OpenRequest> {
        let state = self.state();
        if !state.is_responding() {
            return None;
        }
        let purpose = match state.facts.purpose {
            Purpose::Admin | Purpose::Inquiry => Purpose::Background,
            other => other,
        };
        let user = state.facts.user.clone();
        drop(state);
        let request = self.0.recorder.open(self.0.origin.clone(), purpose, None);
        request.record().state().facts.user = user;
        Some(request)
    }

    /// Calls `note` with the current record, if there is one. This is cheaper than [`current`](Self::current).
    pub(crate) fn with_current(note: impl FnOnce(&Self)) {
        // Outside any scope, there is nothing to note.
        let _ = CURRENT.try_with(|current| current.as_ref().map(note));
    }

    /// [`scope`](Self::scope), with a type that can be named.
    pub(crate) fn enclose<F: Future>(&self, future: F) -> InRecord<F> {
        CURRENT.scope(Some(self.clone()), future.instrument(self.0.trace.span.clone()))
    }

    pub(crate) fn set_purpose(&self, purpose: Purpose) {
        self.state().facts.purpose = purpose;
    }

    /// Sets what the audit log calls this request if it is denied.
    pub(crate) fn set_summary(&self, summary: String) {
        self.state().facts.summary.get_or_insert(summary);
    }

    /// Sets what monitors see of this admin request.
    pub(crate) fn set_public_summary(&self, summary: String) {
        self.state().facts.public_summary = Some(summary);
    }

    /// The writes that were added have had no effect, and will be described again.
    #[cfg(feature = "routes")]
    pub(crate) fn forget_open_writes(&self) {
        self.state().facts.open_writes.clear();
    }

    /// The end of the response says that the request was denied, and its record has already ended.
    #[cfg(feature = "routes")]
    pub(crate) fn audit_late_denial(&self, summary: String) {
        self.log_denial(Facts { summary: Some(summary), ..Facts::default() });
    }

    /// Notes that a write begins. Returns its `operation` if the audit log wants it.
    pub(super) fn begin_write(&self, operation: Operation) -> Option<Operation> {
        let mut state = self.state();
        state.stopwatch.resume();
        let is_audited = state.facts.purpose.is_audited() && self.0.recorder.audit.covers(&operation);
        let audited = is_audited.then(|| operation.clone());
        let previous_kind = state.facts.kind.replace(Kind::Write);
        if previous_kind != Some(Kind::Write) || state.facts.operation.is_none() {
            state.facts.operation = Some(operation);
            state.failure = None;
        }
        self.log_ended_writes(state);
        audited
    }

    /// The line of the `audited` write waits for the status of the response, unless the request goes on.
    pub(super) fn end_audited_write(&self, audited: Operation, outcome: RequestOutcome) {
        let mut state = self.state();
        state.facts.ended_writes.push((audited, outcome));
        if state.is_responding() || state.facts.is_waiting {
            self.log_ended_writes(state);
        }
    }

    /// The request counts as this `kind` even if it fails before it is described.
    #[cfg(feature = "routes")]
    pub(crate) fn note_kind(&self, kind: Kind) {
        self.state().facts.kind.get_or_insert(kind);
    }

    /// The request reads from `group`.
    pub(crate) fn note_read(&self, group: u64) {
        let mut state = self.state();
        if state.is_responding() {
            return;
        }
        state.stopwatch.resume();
        if *state.facts.kind.get_or_insert(Kind::Read) == Kind::Read {
            state.facts.group = Some(group);
        }
    }

    /// An attempt begins to deliver `bytes` of the request to `group`.
    pub(crate) fn note_attempt(&self, group: u64, bytes: usize) {
        let mut state = self.state();
        state.stopwatch.resume();
        state.facts.group = Some(group);
        state.facts.request_bytes = state.facts.request_bytes.max(bytes as u64);
    }

    pub(crate) fn note_write_result(&self, failure: Option<RequestOutcome>) {
        self.state().failure = failure;
    }

    /// The failure of a read says nothing about a write of the same request.
    pub(crate) fn note_read_result(&self, failure: Option<RequestOutcome>) {
        let mut state = self.state();
        if state.facts.kind != Some(Kind::Write) {
            state.failure = failure;
        }
    }

    /// Notes that the request is forwarded to node `target`, and returns the headers that continue its trace there.
    pub(crate) fn forward_to(&self, target: u64) -> HeaderMap {
        self.state().facts.forwarded_to = Some(target);
        let forward_span = self.0.stage_span.lock().clone();
        self.0.trace.headers_for(&forward_span, &self.0.recorder.propagator)
    }

    /// Lets the core tell the request when its write is proposed and committed.
    pub(crate) fn observer(&self) -> Arc<dyn WriteObserver> {
        self.0.clone()
    }

    /// The time in each stage so far.
    pub(crate) fn times(&self) -> StageTimes {
        let now = self.0.recorder.env.now();
        self.state().stopwatch.read(now)
    }

    fn caller(&self) -> String {
        self.0.origin.describe(self.state().facts.user.as_deref())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    fn finished(&self, facts: Facts, outcome: RequestOutcome, times: StageTimes) -> Finished<'_> {
        Finished { origin: &self.0.origin, trace: &self.0.trace, facts, outcome, times }
    }

    fn log_denial(&self, facts: Facts) {
        let facts = Facts { user: self.state().facts.user.clone(), ..facts };
        let denied = self.finished(facts, RequestOutcome::Denied, StageTimes::default());
        self.0.recorder.audit.log_denied_request(&denied);
    }

    fn log_ended_writes(&self, mut state: MutexGuard<'_, State>) {
        if state.facts.ended_writes.is_empty() {
            return;
        }
        let ended_writes = mem::take(&mut state.facts.ended_writes);
        let facts = Facts {
            ended_writes,
            user: state.facts.user.clone(),
            status: state.facts.status,
            ..Facts::default()
        };
        drop(state);
        self.0.recorder.audit.log_writes(&self.finished(
            facts,
            RequestOutcome::Unknown,
            StageTimes::default(),
        ));
    }

    fn finish(&self, stated: RequestOutcome) {
        let now = self.0.recorder.env.now();
        let mut state = self.state();
        let times = state.final_times.unwrap_or_else(|| state.stopwatch.read(now));
        state.final_times = Some(times);
        let outcome = state.outcome_given(stated);
        // A task that outlives the request may still make calls.
        let remaining =
            Facts { purpose: state.facts.purpose, user: state.facts.user.clone(), ..Facts::default() };
        let mut facts = mem::replace(&mut state.facts, remaining);
        // The line of a denial stands for its writes, and is rate-limited.
        if outcome != RequestOutcome::Denied {
            facts.end_open_writes(outcome);
        }
        drop(state);
        self.0.recorder.report(now, &self.finished(facts, outcome, times));
    }
}

impl Shared {
    fn change_stage(&self, mut state: MutexGuard<'_, State>, stage: Stage, now: Timestamp) {
        state.stopwatch.enter(stage, now);
        drop(state);
        if !self.trace.span.is_disabled() {
            let begun = self.trace.stage_span(stage);
            let ended = mem::replace(&mut *self.stage_span.lock(), begun);
            drop(ended);
        }
    }

    /// Ignores news of a write that the request no longer waits for.
    fn advance_write(&self, from: Stage, to: Stage, now: Timestamp) {
        let state = self.state.lock();
        if state.is_in_stage && state.stopwatch.stage() == from {
            self.change_stage(state, to, now);
        }
    }
}

impl WriteObserver for Shared {
    fn proposed(&self, now: Timestamp) {
        self.advance_write(Stage::Queue, Stage::Commit, now);
    }

    fn committed(&self, now: Timestamp) {
        self.advance_write(Stage::Commit, Stage::Apply, now);
    }
}
