//! What a node shows of itself to applications and operators: its `metrics`, changes of `leadership`, the
//! `role_log`, `write_spans` and `write_times`, a differing `state_hash`, and its `snapshots`.

pub(crate) mod leadership;
pub(crate) mod metrics;
pub(crate) mod role_log;
pub(crate) mod snapshots;
pub(crate) mod state_hash;
pub(crate) mod write_spans;
pub(crate) mod write_times;
