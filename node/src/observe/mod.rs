//! What a node tells operators about itself: status, readiness, resources, metrics and its last minutes.

mod failing_snapshots;
pub(crate) mod health;
pub(crate) mod metrics;
pub(crate) mod readiness;
#[cfg(feature = "routes")]
pub(crate) mod recent;
pub(crate) mod resources;
pub(crate) mod status;
