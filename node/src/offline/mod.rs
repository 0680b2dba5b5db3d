//! Tools that work on files, without a running node.
//!
//! | module | responsibility |
//! |---|---|
//! | `backup` | Reads, writes and restores backup files |
//! | `examination` | Reports what a stopped node's directory holds, and what is corrupt |
//! | `recovery` | Creates a new cluster from surviving directories, after the loss of a quorum |
//! | `skip` | Shows the command that has stopped a node, and requests its skip |
//! | `downgrade` | Prepares a directory for a downgrade |

pub(crate) mod backup;
#[cfg(feature = "sled")]
pub(crate) mod downgrade;
#[cfg(feature = "sled")]
pub(crate) mod examination;
#[cfg(feature = "sled")]
pub(crate) mod recovery;
#[cfg(feature = "sled")]
pub(crate) mod skip;
