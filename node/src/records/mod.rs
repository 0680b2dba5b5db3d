//! One record per request, and the views of these records that operators get.
//!
//! The node at which a client's request arrives opens a `record`, and keeps it in a task-local variable. Whatever serves the
//! request adds to it: `calls` the operation, and the write and read paths their `stages`. A node that the request is
//! forwarded to keeps its own record, only to return its stages and to continue the `trace`. So each request counts once.
//!
//! A finished record goes to the `recorder`, which passes it to each view:
//!
//! - `totals`: the counters behind the metrics.
//! - `recent`: a sample of the last seconds, with `hot_spots` and `latency`. `activity` is its public form, and `findings`
//!   draws conclusions from that.
//! - `slow` and `audit`: two logs. `line_limit` keeps them from flooding.
//!
//! No view ever waits, and nothing here affects how a request is served.

pub(crate) mod activity;
pub(crate) mod audit;
pub(crate) mod calls;
mod findings;
mod hot_spots;
mod key_text;
mod latency;
mod line_limit;
pub(crate) mod origin;
pub(crate) mod outcome;
mod recent;
pub(crate) mod record;
pub(crate) mod recorder;
mod slow;
pub(crate) mod stages;
pub(crate) mod totals;
pub(crate) mod trace;
