//! Runs an [`App`](crate::App): an application that keeps its state in memory.
//!
//! `machine` is the state machine. It keeps the state in `shared`, changes it in `applying`, and writes `snapshots`.
//! `space` waits for free space on a full disk.

mod applying;
pub(crate) mod machine;
pub(crate) mod shared;
pub(crate) mod snapshots;
#[cfg(feature = "sled")]
mod space;
