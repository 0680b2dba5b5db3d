//! The errors of this crate.

use openraft_adapters::StorageError;

/// The node's groups cannot be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MultiError {
    /// The store cannot list its groups.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The transport supports only one group.
    #[error("this transport supports only one group: its `for_group` returns `None`")]
    Network,
}

/// Why a call for a group failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// Group 0 belongs to the node itself.
    #[error("group 0 is reserved for the node itself: use another group number")]
    Reserved,
    /// This node has no replica of the group.
    #[error("this node has no replica of group {group}")]
    NoReplica {
        /// The group.
        group: u64,
    },
    /// Another call for this group is still in progress.
    #[error("another call is already creating, leaving or destroying group {group}")]
    Busy {
        /// The group.
        group: u64,
    },
    /// The group was destroyed, and its number cannot be reused.
    #[error("group {group} was destroyed: use another number")]
    Destroyed {
        /// The group.
        group: u64,
    },
    /// The group has refused the request. Retrying does not help.
    #[error("group {group} refused the request: {reason}")]
    Refused {
        /// The group.
        group: u64,
        /// Why, and what to do.
        reason: String,
    },
    /// The request has timed out. It may still take effect, and it is safe to retry.
    #[error("the request to group {group} timed out: {reason}")]
    Timeout {
        /// The group.
        group: u64,
        /// What the call was waiting for.
        reason: String,
    },
    /// The replica cannot be started, or its data cannot be changed.
    #[error("the replica of group {group} has failed: {reason}")]
    Failed {
        /// The group.
        group: u64,
        /// The cause.
        reason: String,
    },
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
    /// The group is not created, because other nodes have one with this number.
    #[error("group {group} already exists: {reason}. Call `join` to become a member, or use another number")]
    Exists {
        /// The group.
        group: u64,
        /// How this node knows.
        reason: String,
    },
    /// The store of this node has lost writes, so the node may not know which groups it has.
    #[error(
        "cannot change group {group}, because this node's store was rolled back: give the node a new store \
         with `raftctl member replace ID`"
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
