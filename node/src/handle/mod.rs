//! The handles through which an application uses its node. They hold the public methods and their
//! documentation, and delegate the work.
//!
//! `node`, `group`, `groups` and `leader` are the application's handles. `operating` and `resizing` add the
//! methods for managing the cluster, `sessions` those for retry tokens, and `on_disk` and `backup` those for a
//! state on disk. `feeds` and the jobs in `expiry`, `backfill` and `feed_limit` need tables. `raft_node` is the underlying
//! handle, for any state machine.

#[cfg(feature = "sled")]
pub(crate) mod backfill;
#[cfg(feature = "sled")]
mod backup;
#[cfg(feature = "sled")]
pub(crate) mod expiry;
#[cfg(feature = "sled")]
pub(crate) mod feed_limit;
#[cfg(feature = "sled")]
pub(crate) mod feeds;
pub(crate) mod group;
pub(crate) mod groups;
pub(crate) mod leader;
pub(crate) mod node;
#[cfg(feature = "sled")]
mod on_disk;
mod operating;
pub(crate) mod raft_node;
mod resizing;
pub(crate) mod sessions;
