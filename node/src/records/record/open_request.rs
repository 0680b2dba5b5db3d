//! `OpenRequest`: the guard that reports a request when it ends.

use super::RequestRecord;
use crate::records::outcome::RequestOutcome;
#[cfg(feature = "routes")]
use crate::records::recorder::{Kind, Purpose};

/// A request that has begun. See [`RaftNode::open_request`](crate::RaftNode::open_request).
///
/// If this is dropped before it is [finished](Self::finish), the request counts as cancelled.
#[derive(Debug)]
#[must_use]
pub struct OpenRequest {
    record: RequestRecord,
    outcome: RequestOutcome,
}

impl OpenRequest {
    pub(crate) fn new(record: RequestRecord) -> Self {
        Self { record, outcome: RequestOutcome::Cancelled }
    }

    /// Returns its record. Serve the request in that record's [`scope`](RequestRecord::scope).
    pub fn record(&self) -> &RequestRecord {
        &self.record
    }

    /// Ends the request. If its last write has failed, that failure is recorded instead of `outcome`.
    pub fn finish(mut self, outcome: RequestOutcome) {
        self.outcome = outcome;
    }

    /// Stops the clock, because a response of several parts has begun. From now on, a client that reads slowly neither makes the
    /// request slow nor delays its lines in the audit log. Later writes and queries count as separate requests of the same caller.
    pub fn begin_response(&self) {
        let mut state = self.record.state();
        if state.is_responding() {
            return;
        }
        state.final_times = Some(state.stopwatch.read(self.record.0.recorder.env.now()));
        let outcome = state.outcome_given(RequestOutcome::Ok);
        state.facts.end_open_writes(outcome);
        self.record.log_ended_writes(state);
    }

    /// Whether the rest of a successful response can still change the record. A write has succeeded even if nobody reads that.
    #[cfg(feature = "routes")]
    pub(crate) fn depends_on_body(&self) -> bool {
        let facts = &self.record.state().facts;
        match facts.purpose {
            Purpose::Client => facts.kind != Some(Kind::Write),
            Purpose::Admin => true,
            _ => false,
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.record.finish(self.outcome);
    }
}
