//! What a node tells operators about itself: status, readiness and metrics.

pub(crate) mod counters;
mod failing_snapshots;
pub(crate) mod group_info;
pub(crate) mod metrics;
mod readiness;
mod reasons;
pub(crate) mod report;
pub(crate) mod status;
pub(crate) mod verdicts;
