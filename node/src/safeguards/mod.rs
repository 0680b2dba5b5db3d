//! The safeguards of a running node. Each one keeps one kind of fault from doing harm. None of them forwards requests.
//!
//! | module | protects against |
//! |---|---|
//! | `space` | Full disks |
//! | `dials` | A leader that the other nodes cannot connect to |
//! | `comparison` | Replicas whose states have diverged |
//! | `shutdown` | An outage when a node stops, whether on request or because a safeguard stops it |
//! | `app_version` | An application that is too old for a command |
//! | `failed_commands` | A command that stops its group for good, or is skipped by only some replicas |
//! | `overdue` | Deadlines that silently stop expiring |
//! | `problems` | A green health status beside a problem that only the application knows |
//! | `pacing` | Writers that keep their slot from moving |
//! | `token` | Nodes without the cluster's token |
//! | `duplicates` | A member that has bootstrapped a second cluster |
//! | `succession` | A node that keeps serving after its cluster was replaced |
//! | `vacancy` | A restore at the address of a member of a running cluster |

pub(crate) mod app_version;
pub(crate) mod comparison;
pub(crate) mod dials;
pub(crate) mod duplicates;
pub(crate) mod failed_commands;
pub(crate) mod overdue;
pub(crate) mod pacing;
pub(crate) mod problems;
pub(crate) mod shutdown;
pub(crate) mod space;
pub(crate) mod succession;
pub(crate) mod token;
#[cfg(feature = "routes")]
pub(crate) mod vacancy;
