//! The audit log: admin requests, denials, and the writes to chosen keys.
//!
//! Its records are `tracing` events with their own target. Only denials and failed inquiries are rate-limited, because anyone
//! can cause them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_adapters::{AUDIT_TARGET, Env};
use openraft_client::Operation;
use openraft_client::shared::KeyRange;
use openraft_engine::Timestamp;
use parking_lot::Mutex;
use tracing::Level;

use super::activity::{AdminRequest, millis};
use super::key_text::text_within;
use super::line_limit::{Allowance, LineLimit};
use super::origin::Origin;
use super::outcome::RequestOutcome;
use super::recorder::{Finished, Purpose};

const DENIALS: Allowance = Allowance { in_total: 200, per_client: 20 };
/// Longer keys and summaries are cut off.
const MAX_TEXT_BYTES: usize = 4_096;
const KEPT_ADMIN_REQUESTS: usize = 20;

pub(crate) struct AuditLog {
    node: u64,
    prefixes: Vec<Vec<u8>>,
    denial_limit: LineLimit,
    denied_count: AtomicU64,
    /// The oldest comes first.
    admin_requests: Mutex<VecDeque<(Timestamp, AdminRequest)>>,
}

impl AuditLog {
    pub(super) fn new(node: u64, env: &Env, prefixes: Vec<Vec<u8>>) -> Self {
        if !prefixes.is_empty() && !tracing::event_enabled!(target: AUDIT_TARGET, Level::INFO) {
            tracing::warn!(
                id = node,
                "writes should be audited, but the log filter hides the audit log: add {AUDIT_TARGET}=info to it"
            );
        }
        Self {
            node,
            prefixes,
            denial_limit: LineLimit::new(node, env, DENIALS, report_dropped),
            denied_count: AtomicU64::new(0),
            admin_requests: Mutex::default(),
        }
    }

    pub(crate) fn denied_count(&self) -> u64 {
        self.denied_count.load(Ordering::Relaxed)
    }

    pub(crate) fn dropped_count(&self) -> u64 {
        self.denial_limit.dropped_count()
    }

    /// Whether `write` may change an audited key.
    pub(super) fn covers(&self, write: &Operation) -> bool {
        write.key_ranges().iter().any(|keys| self.covers_keys(keys))
    }

    fn covers_keys(&self, keys: &KeyRange) -> bool {
        self.prefixes.iter().any(|prefix| keys.may_include(prefix))
    }

    pub(super) fn record(&self, now: Timestamp, request: &Finished<'_>) {
        self.log_writes(request);
        match (request.facts.purpose, request.outcome) {
            (Purpose::Admin, RequestOutcome::Denied) => {
                // The line of its start needs an end, even if the denial is dropped.
                self.log_denied_request(request);
                self.log_admin_end(request);
            }
            (_, RequestOutcome::Denied) => self.log_denied_request(request),
            (Purpose::Admin, _) => {
                self.log_admin_end(request);
                self.keep_admin_request(now, request);
            }
            (Purpose::Inquiry, RequestOutcome::Ok) => self.log_admin_end(request),
            (Purpose::Inquiry, _) if self.denial_limit.admit(request.origin.ip()) => {
                self.log_admin_end(request)
            }
            _ => {}
        }
    }

    /// This line comes first, because the request may stop the node, or never end.
    pub(crate) fn log_admin_start(&self, summary: &str, by: &str) {
        tracing::info!(target: AUDIT_TARGET, id = self.node, order = shortened(summary), by, "admin request received");
    }

    fn log_admin_end(&self, request: &Finished<'_>) {
        tracing::info!(
            target: AUDIT_TARGET,
            id = self.node,
            order = request.facts.summary.as_deref().map(shortened),
            by = request.caller(),
            outcome = request.outcome.name(),
            status = request.facts.status,
            took_ms = millis(request.times.total()),
            trace_id = request.trace.id(),
            "admin request finished"
        );
    }

    /// Logs one line for each audited key or range.
    pub(super) fn log_writes(&self, request: &Finished<'_>) {
        for (write, outcome) in &request.facts.ended_writes {
            for keys in write.key_ranges().iter().filter(|keys| self.covers_keys(keys)) {
                let fields = KeyFields::of(keys);
                tracing::info!(
                    target: AUDIT_TARGET,
                    id = self.node,
                    operation = write.name(),
                    key = fields.key,
                    prefix = fields.prefix,
                    range_start = fields.range_start,
                    range_end = fields.range_end,
                    detail = write.detail_text(),
                    by = request.caller(),
                    outcome = outcome.name(),
                    status = request.facts.status,
                    trace_id = request.trace.id(),
                    "audited write"
                );
            }
        }
    }

    /// The application has denied `request`.
    pub(super) fn log_denied_request(&self, request: &Finished<'_>) {
        if !self.admit_denial(request.origin) {
            return;
        }
        tracing::info!(
            target: AUDIT_TARGET,
            id = self.node,
            request = shortened(request.facts.summary.as_deref().unwrap_or(request.name())),
            key = request.key(),
            by = request.caller(),
            reason = request.facts.status,
            trace_id = request.trace.id(),
            "request denied"
        );
    }

    /// The node has denied a request before any route saw it.
    pub(crate) fn log_denial(&self, origin: &Origin, summary: &str, reason: &str) {
        if self.admit_denial(origin) {
            let by = origin.describe(None);
            tracing::info!(target: AUDIT_TARGET, id = self.node, request = shortened(summary), by, reason, "request denied");
        }
    }

    /// The same for an admin request of a known caller.
    pub(crate) fn log_admin_denial(&self, origin: &Origin, summary: &str, reason: &str) {
        if self.admit_denial(origin) {
            let by = origin.describe(None);
            tracing::warn!(target: AUDIT_TARGET, id = self.node, order = shortened(summary), by, reason, "admin request refused");
        }
    }

    /// The newest comes first.
    pub(super) fn latest_admin_requests(&self, now: Timestamp) -> Vec<AdminRequest> {
        let mut latest = Vec::new();
        for (ended, request) in self.admin_requests.lock().iter().rev() {
            latest.push(AdminRequest { age_ms: now.since(*ended).as_millis() as u64, ..request.clone() });
        }
        latest
    }

    fn admit_denial(&self, origin: &Origin) -> bool {
        self.denied_count.fetch_add(1, Ordering::Relaxed);
        self.denial_limit.admit(origin.ip())
    }

    fn keep_admin_request(&self, now: Timestamp, request: &Finished<'_>) {
        let summary = request.facts.summary.as_deref().unwrap_or_default();
        let public_name = request.facts.name.or(request.facts.public_summary.as_deref());
        let admin_request = AdminRequest {
            node: self.node,
            age_ms: 0,
            operation: shortened(public_name.unwrap_or("admin request")),
            summary: Some(shortened(summary)),
            caller: Some(request.caller()),
            outcome: request.outcome.name().to_owned(),
        };
        let mut kept = self.admin_requests.lock();
        if kept.len() == KEPT_ADMIN_REQUESTS {
            kept.pop_front();
        }
        kept.push_back((now, admin_request));
    }
}

/// Separate fields, so that no key can pass for a prefix or a range.
#[derive(Default)]
struct KeyFields {
    key: Option<String>,
    prefix: Option<String>,
    range_start: Option<String>,
    range_end: Option<String>,
}

impl KeyFields {
    fn of(keys: &KeyRange) -> Self {
        let mut fields = Self::default();
        match keys {
            KeyRange::Key(key) => fields.key = Some(text_within(key, MAX_TEXT_BYTES)),
            KeyRange::Prefix(prefix) => fields.prefix = Some(text_within(prefix, MAX_TEXT_BYTES)),
            KeyRange::Between(start, end) => {
                fields.range_start = Some(text_within(start, MAX_TEXT_BYTES));
                fields.range_end = end.as_deref().map(|end| text_within(end, MAX_TEXT_BYTES));
            }
            KeyRange::Unknown => {}
        }
        fields
    }
}

fn shortened(summary: &str) -> String {
    text_within(summary.as_bytes(), MAX_TEXT_BYTES)
}

fn report_dropped(id: u64, records: u64) {
    tracing::warn!(target: AUDIT_TARGET, id, records, "dropped audit records, because too many requests were denied");
}
