//! The methods of `NodeBuilder` for the slow-request log, the audit log and traces.

use std::sync::Arc;
use std::time::Duration;

use super::NodeBuilder;
use crate::base::requirements::NodeTypeConfig;
use crate::records::trace::TracePropagator;

impl<C: NodeTypeConfig, M> NodeBuilder<C, M> {
    /// Logs a warning for each read or write that takes at least `threshold`, with its caller, its key and the time in each stage.
    /// The default is 300 ms, and `None` turns the log off.
    ///
    /// The node logs up to six requests per second, three of them from one IP address, and counts the rest. The target is
    /// `openraft_node::slow`.
    #[doc(alias = "slow log")]
    pub fn slow_request_threshold(mut self, threshold: Option<Duration>) -> Self {
        self.settings.records.slow_threshold = threshold;
        self
    }

    /// Adds the writes to keys that begin with `prefix` to the audit log, whose target is `openraft_node::audit`. Call this once
    /// for each prefix. The empty prefix selects all keys.
    ///
    /// The keys come from [`Protocol::describe_request`](crate::Protocol::describe_request). Without that method, all writes are
    /// logged. A write is logged by the node where it arrives, so set the same prefixes on all nodes. Admin requests and denials
    /// are always audited.
    pub fn audit_writes(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.settings.records.audited_prefixes.push(prefix.as_ref().to_vec());
        self
    }

    /// Lets the spans of a request continue its caller's trace, and continue on the node that it is forwarded to.
    ///
    /// The spans have the target `openraft_node::requests` and the level `debug`. `docs/slow-requests.md` shows how to export them with
    /// `tracing-opentelemetry`. Without a propagator, the node passes `traceparent` on unchanged, and adds its id to the spans and logs.
    #[doc(alias = "OpenTelemetry")]
    pub fn trace_propagator(mut self, propagator: impl TracePropagator) -> Self {
        self.settings.records.propagator = Some(Arc::new(propagator));
        self
    }
}
