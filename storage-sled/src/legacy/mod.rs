//! The formats of earlier releases, for upgrades and downgrades.
//!
//! - `logs`, `record`: how release 0.1.0 keeps logs in sled. `upgrade` moves them into segments.
//! - `snapshots`: how it keeps snapshots there, and how they are moved into files.
//! - `going_back`: prepares a directory for an earlier release.

pub(crate) mod going_back;
pub(crate) mod logs;
pub(crate) mod record;
pub(crate) mod snapshots;
pub(crate) mod upgrade;
