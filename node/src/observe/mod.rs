//! What a node tells operators about itself: status, readiness and metrics.

pub(crate) mod failing_snapshots;
pub(crate) mod metrics;
pub(crate) mod status;
