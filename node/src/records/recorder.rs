//! `Recorder`: opens a node's request records, and passes each finished one to the views.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use hyper::HeaderMap;
use openraft_adapters::Env;
use openraft_client::Operation;
use openraft_client::shared::KeyRange;
use openraft_engine::Timestamp;

use super::audit::AuditLog;
use super::key_text::text_of_range;
use super::origin::Origin;
use super::outcome::RequestOutcome;
use super::recent::Recent;
use super::record::{OpenRequest, RequestRecord};
use super::slow::SlowLog;
use super::stages::StageTimes;
use super::totals::Totals;
use super::trace::{Propagator, Trace, TracePropagator};

/// The same as etcd's default for unary requests.
const DEFAULT_SLOW_THRESHOLD: Duration = Duration::from_millis(300);

/// The methods of [`NodeBuilder`](crate::NodeBuilder) explain the fields.
#[derive(Clone)]
pub(crate) struct RecordSettings {
    pub(crate) slow_threshold: Option<Duration>,
    pub(crate) audited_prefixes: Vec<Vec<u8>>,
    pub(crate) propagator: Option<Arc<dyn TracePropagator>>,
    /// For code that does not know the application's types.
    pub(crate) describe_command: fn(&dyn Any) -> Operation,
}

impl Default for RecordSettings {
    fn default() -> Self {
        Self {
            slow_threshold: Some(DEFAULT_SLOW_THRESHOLD),
            audited_prefixes: Vec::new(),
            propagator: None,
            describe_command: |_| Operation::new("write").unknown_keys(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    Write,
}

impl Kind {
    pub(crate) const ALL: [Self; 2] = [Self::Read, Self::Write];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
        }
    }
}

/// Decides which views get a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// All of them, if the request writes or reads.
    #[default]
    Client,
    /// The audit log gets it, and so does the list of recent admin requests.
    Admin,
    /// The audit log gets it.
    Inquiry,
    /// A probe or a leader job. The audit log gets its writes and denials.
    Background,
    /// Another node has forwarded it, and reports it.
    Forwarded,
    /// It is reported as part of other requests, or not at all.
    Unreported,
}

impl Purpose {
    pub(super) fn is_audited(self) -> bool {
        !matches!(self, Self::Forwarded | Self::Unreported)
    }
}

/// What has been noted about a request, apart from its caller and its stages.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) purpose: Purpose,
    /// `None` if it has neither written nor read.
    pub(super) kind: Option<Kind>,
    pub(super) name: Option<&'static str>,
    /// Its first write, or else its first read.
    pub(super) operation: Option<Operation>,
    /// The audited writes that the application has added, and whose outcome is not known yet.
    pub(super) open_writes: Vec<Operation>,
    /// The audited writes that have ended, but are not logged yet.
    pub(super) ended_writes: Vec<(Operation, RequestOutcome)>,
    /// What the audit log calls it.
    pub(super) summary: Option<String>,
    pub(super) public_summary: Option<String>,
    pub(super) user: Option<String>,
    pub(super) group: Option<u64>,
    pub(super) forwarded_to: Option<u64>,
    pub(super) request_bytes: u64,
    pub(super) response_bytes: u64,
    pub(super) status: Option<&'static str>,
    pub(super) is_waiting: bool,
}

impl Facts {
    pub(super) fn end_open_writes(&mut self, outcome: RequestOutcome) {
        for write in self.open_writes.drain(..) {
            self.ended_writes.push((write, outcome));
        }
    }
}

/// The record of a request that has ended.
pub(super) struct Finished<'a> {
    pub(super) origin: &'a Origin,
    pub(super) trace: &'a Trace,
    pub(super) facts: Facts,
    pub(super) outcome: RequestOutcome,
    pub(super) times: StageTimes,
}

impl Finished<'_> {
    pub(super) fn name(&self) -> &'static str {
        let facts = &self.facts;
        let of_operation = facts.operation.as_ref().map(Operation::name);
        facts.name.or(of_operation).or(facts.kind.map(Kind::name)).unwrap_or("request")
    }

    pub(super) fn first_keys(&self) -> Option<&KeyRange> {
        self.facts.operation.as_ref()?.key_ranges().first()
    }

    pub(super) fn key(&self) -> Option<String> {
        text_of_range(self.first_keys()?)
    }

    pub(super) fn caller(&self) -> String {
        self.origin.describe(self.facts.user.as_deref())
    }

    /// `None` if it has waited on purpose.
    pub(super) fn latency(&self) -> Option<Duration> {
        if self.facts.is_waiting { None } else { Some(self.times.total()) }
    }

    /// Whether the cluster, and not the request, is to blame. Giving up is the usual end of a wait.
    pub(super) fn has_failed(&self) -> bool {
        match self.outcome {
            RequestOutcome::Unavailable | RequestOutcome::Overloaded | RequestOutcome::Unknown => true,
            RequestOutcome::Cancelled => !self.facts.is_waiting,
            RequestOutcome::Ok | RequestOutcome::Rejected | RequestOutcome::Denied => false,
        }
    }

    fn fill_in_span(&self) {
        let span = &self.trace.span;
        span.record("operation", self.name());
        span.record("key", self.key());
        span.record("by", self.caller());
        span.record("group", self.facts.group);
        span.record("outcome", self.outcome.name());
    }
}

pub(crate) struct Recorder {
    pub(super) node: u64,
    pub(super) env: Env,
    pub(super) propagator: Propagator,
    pub(crate) describe_command: fn(&dyn Any) -> Operation,
    pub(crate) audit: AuditLog,
    pub(crate) totals: Totals,
    pub(super) slow: SlowLog,
    pub(super) recent: Recent,
}

impl Recorder {
    pub(crate) fn new(node: u64, env: &Env, settings: RecordSettings) -> Arc<Self> {
        Arc::new(Self {
            node,
            env: env.clone(),
            propagator: settings.propagator,
            describe_command: settings.describe_command,
            audit: AuditLog::new(node, env, settings.audited_prefixes),
            totals: Totals::default(),
            slow: SlowLog::new(node, env, settings.slow_threshold),
            recent: Recent::new(env.now()),
        })
    }

    /// `headers` are those of the request, if it came from another process.
    pub(crate) fn open(
        self: &Arc<Self>,
        origin: Origin,
        purpose: Purpose,
        headers: Option<&HeaderMap>,
    ) -> OpenRequest {
        OpenRequest::new(RequestRecord::new(self, origin, purpose, headers))
    }

    pub(super) fn report(&self, now: Timestamp, request: &Finished<'_>) {
        if !request.trace.span.is_disabled() {
            request.fill_in_span();
        }
        let purpose = request.facts.purpose;
        if purpose.is_audited() {
            self.audit.record(now, request);
        }
        let (Purpose::Client, Some(kind)) = (purpose, request.facts.kind) else { return };

        let is_slow = self.slow.record(now, request);
        self.totals.record(kind, request, is_slow);
        self.recent.record(now, kind, request, is_slow);
    }
}
