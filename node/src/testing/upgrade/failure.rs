//! Why an upgrade test has failed.

use std::collections::BTreeMap;
use std::fmt;

/// The error of [`UpgradeTest::run`](crate::UpgradeTest::run). Its `Debug` form is the message, so `unwrap` prints that.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("the upgrade test failed with seed {seed} while {step}: {kind}. To replay it, call `run({seed})`")]
#[non_exhaustive]
pub struct UpgradeFailure {
    /// The seed of the run.
    pub seed: u64,
    /// What the test was doing, such as "upgrading node 2".
    pub step: String,
    /// What went wrong.
    pub kind: UpgradeFailureKind,
}

impl fmt::Debug for UpgradeFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// What went wrong in an [`UpgradeTest`](crate::UpgradeTest).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UpgradeFailureKind {
    /// Replicas have different states after the same entry.
    #[error(
        "the replicas of group {group} have diverged: their hashes at index {index} are {hashes:?}, by node. A command \
         must make the same writes on every node and in every release, unless the application version is raised"
    )]
    #[non_exhaustive]
    Diverged {
        /// The group's number.
        group: u64,
        /// The log index at which they were compared. They may have diverged earlier.
        index: u64,
        /// The hash of each node's replica.
        hashes: BTreeMap<u64, u64>,
    },
    /// A node could not start, or it or one of its replicas stopped with an error.
    #[error("node {node} has failed: {cause}")]
    #[non_exhaustive]
    Stopped {
        /// The node's id.
        node: u64,
        /// The error, and the group if it was not group 0.
        cause: String,
    },
    /// The workload or another task of a node has panicked.
    #[error("a task has panicked: {message}")]
    #[non_exhaustive]
    Panicked {
        /// The panic's message.
        message: String,
    },
    /// The state cannot be compared.
    #[error(
        "the state of group {group} on node {node} has no hash, so its replicas cannot be compared. Call \
         `NodeBuilder::state_hash` for a state in memory, or implement `DiskApp::hash`"
    )]
    #[non_exhaustive]
    NoHash {
        /// The node's id.
        node: u64,
        /// The group's number.
        group: u64,
    },
    /// The workload's first turns left every state as it was, so the test would prove nothing.
    #[error(
        "the workload has not changed any state. Check that its writes succeed, or raise `turns_per_step`"
    )]
    NoWrites,
    /// A step did not finish within five minutes of simulated time, or was abandoned.
    #[error("the step did not finish: {reason}")]
    #[non_exhaustive]
    Stuck {
        /// What it was waiting for, or why it was refused.
        reason: String,
    },
}
