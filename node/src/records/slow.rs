//! The slow-request log, and the last few requests in it.

use std::collections::VecDeque;
use std::time::Duration;

use openraft_adapters::Env;
use openraft_engine::Timestamp;
use parking_lot::Mutex;

use super::activity::{SlowRequest, StageMillis, millis};
use super::line_limit::{Allowance, LineLimit};
use super::recorder::Finished;
use super::stages::Stage;

const TARGET: &str = "openraft_node::slow";
const ALLOWANCE: Allowance = Allowance { in_total: 6, per_client: 3 };
const KEPT_REQUESTS: usize = 20;
const KEPT_FOR: Duration = Duration::from_mins(10);

pub(super) struct SlowLog {
    node: u64,
    threshold: Option<Duration>,
    limit: LineLimit,
    /// The oldest comes first.
    kept: Mutex<VecDeque<(Timestamp, SlowRequest)>>,
}

impl SlowLog {
    pub(super) fn new(node: u64, env: &Env, threshold: Option<Duration>) -> Self {
        let limit = LineLimit::new(node, env, ALLOWANCE, report_skipped);
        Self { node, threshold, limit, kept: Mutex::default() }
    }

    /// Returns whether `request` was slow.
    pub(super) fn record(&self, now: Timestamp, request: &Finished<'_>) -> bool {
        let (Some(latency), Some(threshold)) = (request.latency(), self.threshold) else { return false };
        if latency < threshold {
            return false;
        }
        if self.limit.admit(request.origin.ip()) {
            self.log(now, request, latency);
        }
        true
    }

    /// The newest comes first.
    pub(super) fn latest(&self, now: Timestamp) -> Vec<SlowRequest> {
        let mut latest = Vec::new();
        for (ended, request) in self.kept.lock().iter().rev() {
            let age = now.since(*ended);
            if age <= KEPT_FOR {
                latest.push(SlowRequest { age_ms: age.as_millis() as u64, ..request.clone() });
            }
        }
        latest
    }

    fn log(&self, now: Timestamp, request: &Finished<'_>, latency: Duration) {
        let facts = &request.facts;
        let slow = SlowRequest {
            node: self.node,
            age_ms: 0,
            operation: request.name().to_owned(),
            key: request.key(),
            caller: Some(request.caller()),
            group: facts.group,
            outcome: request.outcome.name().to_owned(),
            request_bytes: facts.request_bytes,
            response_bytes: facts.response_bytes,
            took_ms: millis(latency),
            stages: StageMillis::of(&request.times),
        };
        let time_in = |stage| Some(millis(request.times.get(stage))).filter(|ms| *ms > 0.0);
        tracing::warn!(
            target: TARGET,
            id = self.node,
            operation = slow.operation,
            key = slow.key,
            by = slow.caller,
            group = slow.group,
            outcome = slow.outcome,
            status = facts.status,
            took_ms = slow.took_ms,
            queue_ms = time_in(Stage::Queue),
            forward_ms = time_in(Stage::Forward),
            commit_ms = time_in(Stage::Commit),
            apply_ms = time_in(Stage::Apply),
            confirm_ms = time_in(Stage::Confirm),
            query_ms = time_in(Stage::Query),
            response_ms = time_in(Stage::Response),
            forwarded_to = facts.forwarded_to,
            request_bytes = slow.request_bytes,
            response_bytes = slow.response_bytes,
            trace_id = request.trace.id(),
            "slow request"
        );

        let mut kept = self.kept.lock();
        if kept.len() == KEPT_REQUESTS {
            kept.pop_front();
        }
        kept.push_back((now, slow));
    }
}

fn report_skipped(id: u64, count: u64) {
    tracing::warn!(target: TARGET, id, count, "more requests were slow, and were not logged");
}
