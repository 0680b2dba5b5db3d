//! The errors of stores, networks and servers.

use std::time::Duration;

use anyerror::AnyError;
use openraft_engine::HumanTime;

/// A store or a state machine failed. The core that uses it then stops, because only a restart can find out what
/// the store contains.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{action} failed: {source}")]
pub struct StorageError {
    /// What failed, with group, index and file if they are known.
    pub action: String,
    /// The cause.
    pub source: Box<AnyError>,
}

impl StorageError {
    /// `action` failed with the error `source`.
    pub fn new<E: std::error::Error + 'static>(action: impl Into<String>, source: &E) -> Self {
        Self { action: action.into(), source: Box::new(cause(source)) }
    }

    /// `action` failed, and `reason` describes why.
    pub fn message(action: impl Into<String>, reason: impl ToString) -> Self {
        Self { action: action.into(), source: Box::new(AnyError::error(reason)) }
    }
}

/// Why the node has stopped for good.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fatal {
    /// The log store or the state machine failed. Repair the cause, then start the node again on the same
    /// directory.
    #[error("the node stopped because its storage failed: {0}")]
    Storage(#[from] StorageError),
    /// A bug: an invariant was broken, or the state machine panicked.
    #[error("the replica stopped because of a panic: {0}")]
    Panicked(String),
    /// It was shut down, or its last handle was dropped.
    #[error("the node was shut down")]
    Stopped,
    /// The cluster has removed this node so that it can rejoin with a new store. The next start moves the old
    /// files aside.
    #[error(
        "the node stopped because it is being replaced: restart it, and it will move its files aside and \
         rejoin with a new store"
    )]
    Replaced,
    /// The cluster requires a token, and the node was started without one.
    #[error(
        "the cluster requires a token, and this node has none, so it would expose the data to anyone: start \
         it with the cluster's token (--token-file)"
    )]
    NoToken,
    /// The cluster may contain commands that this binary does not know.
    #[error(
        "the cluster is at application version {cluster}, but this binary only supports versions up to \
         {known}: run the newer binary"
    )]
    NewerApp {
        /// The version of the application in the cluster.
        cluster: u16,
        /// The newest version that this binary supports.
        known: u16,
    },
    /// The node lost its stores, and bootstrapped a second cluster on new ones. A node that can record this
    /// in its own directory stops with [`Replaced`](Self::Replaced) instead.
    #[error(
        "the node stopped because it bootstrapped a second cluster while it is still a member of the first \
         with a different store: keep its stores, run `raftctl member replace ID` in the first cluster, and \
         rejoin with new stores"
    )]
    SecondCluster,
    /// A restore or a recovery has replaced the node's cluster. Its files are kept, and it does not start on
    /// them.
    #[error(
        "the node stopped because a restore or recovery has replaced its cluster with {by}: move its \
         directory aside and join that cluster. To continue with the old cluster instead, run \
         `raftctl resume-cluster DIR`"
    )]
    ClusterReplaced {
        /// The id of the new cluster.
        by: openraft_engine::ClusterId,
    },
    /// The application has failed on a command, or has run one that its group has skipped. The log is intact. The
    /// message names the entry, and says what to do.
    #[error("the replica stopped because of its application: {0}")]
    Application(String),
}

impl Fatal {
    /// This error as clients and peers may see it. The message of a panic or of a failed command is only for operators,
    /// because it may quote another client's data.
    #[doc(hidden)]
    #[must_use]
    pub fn redacted(self) -> Self {
        const SEE_HEALTH: &str = "see the node's log, or run `raftctl health --cluster`";
        match self {
            Self::Application(_) => Self::Application(SEE_HEALTH.to_owned()),
            Self::Panicked(_) => Self::Panicked(SEE_HEALTH.to_owned()),
            other => other,
        }
    }
}

/// Converts `error` without the name of its Rust type, which means nothing to an operator.
fn cause<E: std::error::Error + 'static>(error: &E) -> AnyError {
    AnyError::from_dyn(error, None)
}

/// A read of the log returned no entries.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The entries were purged, because a snapshot covers them. This is part of normal operation.
    #[error("entry {wanted} has been compacted: the log starts at {first}")]
    Compacted {
        /// The first index that was asked for.
        wanted: u64,
        /// The first index that is still in the log.
        first: u64,
    },
    /// The store failed, or does not contain what was written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// There was no answer to a message. The message may have arrived.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NetworkError {
    /// There is no connection, or it broke.
    #[error("{target} is unreachable: {source}")]
    Unreachable {
        /// The node that was called.
        target: String,
        /// The cause.
        source: Box<AnyError>,
    },
    /// There was no answer within the time limit.
    #[error("no answer from {target} within {}", HumanTime(*after))]
    Timeout {
        /// The node that was called.
        target: String,
        /// The time limit.
        after: Duration,
    },
    /// The peer refuses this node, because the cluster, the identity or the version is wrong.
    #[error("{target} refused this node: {reason}")]
    Refused {
        /// The peer.
        target: String,
        /// The peer's reason.
        reason: String,
    },
}

impl NetworkError {
    /// There is no connection to `target` because of the error `source`.
    pub fn unreachable<E: std::error::Error + 'static>(target: impl ToString, source: &E) -> Self {
        Self::Unreachable { target: target.to_string(), source: Box::new(cause(source)) }
    }

    /// There is no connection to `target`, and `reason` describes why.
    pub fn unreachable_because(target: impl ToString, reason: impl ToString) -> Self {
        Self::Unreachable { target: target.to_string(), source: Box::new(AnyError::error(reason)) }
    }
}

/// Why a node does not handle a message from a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// Too many messages are queued. This one was not handled.
    #[error("the node is overloaded: its message queue is full")]
    Overloaded,
    /// The node has stopped or is about to stop.
    #[error("the node has stopped: {0}")]
    Stopped(String),
    /// The message is not valid, or cannot be accepted.
    #[error("the message was refused: {0}")]
    Refused(String),
}
