//! What a node reports about itself: its status, readiness, resources, metrics, activity and recent history.

pub(crate) mod activity;
#[cfg(feature = "routes")]
pub(crate) mod cluster_usage;
mod failing_snapshots;
pub(crate) mod health;
pub(crate) mod member_events;
pub(crate) mod metrics;
pub(crate) mod readiness;
#[cfg(feature = "routes")]
pub(crate) mod recent;
pub(crate) mod resources;
pub(crate) mod status;
pub(crate) mod usage;
