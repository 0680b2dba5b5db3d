//! The errors of this crate.

use openraft_adapters::StorageError;

/// The node's groups cannot be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MultiError {
    /// The store cannot say which groups there are.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The network carries only one group.
    #[error("this network carries only one group: its `for_group` returns nothing")]
    Network,
}

/// Why a call for a group failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The group 0 belongs to the node itself.
    #[error("the group 0 belongs to the node itself: give this group another number")]
    Reserved,
    /// This node has no replica of the group.
    #[error("this node has no replica of the group {group}")]
    NoReplica {
        /// The group.
        group: u64,
    },
    /// Another call for this group is not finished.
    #[error("the group {group} is being created, left or destroyed by another call")]
    Busy {
        /// The group.
        group: u64,
    },
    /// The group has ended, and its number is not used again.
    #[error("the group {group} was destroyed: use another number")]
    Destroyed {
        /// The group.
        group: u64,
    },
    /// The group does not do this. Asking again does not help.
    #[error("the group {group} refuses this: {reason}")]
    Refused {
        /// The group.
        group: u64,
        /// Why, and what to do.
        reason: String,
    },
    /// The time limit is over. The group may still do it; it is safe to call again.
    #[error("the group {group} has not done this in time: {reason}")]
    Timeout {
        /// The group.
        group: u64,
        /// What was missing.
        reason: String,
    },
    /// The replica cannot be started, or its data cannot be changed.
    #[error("the replica of the group {group} has failed: {reason}")]
    Failed {
        /// The group.
        group: u64,
        /// The cause.
        reason: String,
    },
    /// The node has ended.
    #[error("the node has ended")]
    Stopped,
    /// The group is not created, because other nodes have one with this number.
    #[error(
        "the group {group} exists already: {reason}. Call `join` to become a member, or use another number"
    )]
    Exists {
        /// The group.
        group: u64,
        /// How this node knows.
        reason: String,
    },
    /// The store of this node has lost writes, so the node may not know which groups it has.
    #[error(
        "the group {group} is not changed, because the store of this node was set back: give the node a new store with \
         `raftctl member replace`"
    )]
    #[doc(alias = "rolled back")]
    SetBack {
        /// The group.
        group: u64,
    },
}

impl GroupError {
    pub(crate) fn failed(group: u64, cause: impl ToString) -> Self {
        Self::Failed { group, reason: cause.to_string() }
    }
}
