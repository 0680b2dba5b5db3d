//! What a node exposes to applications and operators: its `metrics`, changes of `leadership`, the `role_log`,
//! `write_spans` and `write_times`, `state_hash` mismatches, statistics on its `snapshots`, and the `totals` of
//! all its groups.

pub(crate) mod leadership;
pub(crate) mod metrics;
pub(crate) mod role_log;
pub(crate) mod snapshots;
pub(crate) mod state_hash;
pub(crate) mod totals;
pub(crate) mod write_spans;
pub(crate) mod write_times;
