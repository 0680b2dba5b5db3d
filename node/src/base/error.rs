//! The errors of starting a node, and of waiting until it is ready.

use std::fmt;
use std::io::ErrorKind;
use std::path::PathBuf;

use openraft_core::{Fatal, InvalidConfig};

/// The reason a node failed to start. After this error, nothing is left running.
///
/// `Debug` prints the same text as `Display`, so the error stays readable when `main` returns it.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error("invalid configuration: {0}")]
    Config(#[from] InvalidConfig),
    /// A builder setting is missing, invalid, or in conflict with another.
    #[error("{0}")]
    Incomplete(String),
    /// The data directory cannot be used.
    #[error("{reason}")]
    Directory {
        /// The path of the directory.
        dir: PathBuf,
        /// A message that names the directory, the problem and what to do.
        reason: String,
    },
    /// The node cannot listen on an address.
    #[error("cannot listen on {address}: {source}; {}", listen_remedy(source))]
    Listen {
        /// The address that the node tried to listen on.
        address: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The node cannot start from the data in its directory.
    #[error("node {id} cannot start: {reason}")]
    Node {
        /// The id of the node.
        id: u64,
        /// A message that explains the problem and what to do.
        reason: String,
    },
}

impl StartError {
    /// The message, for embedding in an error of another type.
    #[cfg(feature = "sled")]
    pub(crate) fn into_reason(self) -> String {
        match self {
            Self::Incomplete(reason) => reason,
            error => error.to_string(),
        }
    }
}

impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn listen_remedy(error: &std::io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::AddrInUse => {
            "stop the process that is using the port, or give this node another address. If nothing is \
             listening there, a connection is using the port or used it within the last minute"
        }
        ErrorKind::AddrNotAvailable => {
            "that is not an address of this machine: listen on a local address, or on 0.0.0.0 for all \
             interfaces"
        }
        ErrorKind::PermissionDenied => "ports below 1024 require privileges: choose a higher port",
        _ => "specify a local address as host:port",
    }
}

/// The reason a node will never become ready.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadyError {
    /// The node is not in a cluster and cannot fix that automatically: it was removed, its
    /// [`join`](crate::NodeBuilder::join) was refused, or its directory belongs to another cluster. The node
    /// keeps running. Stop it, fix the cause, and restart it.
    #[error("this node is not a member of its cluster: {reason}")]
    NoMember {
        /// A message that explains the problem and what to do.
        reason: String,
    },
    /// The node has stopped.
    #[error(transparent)]
    Stopped(#[from] Fatal),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_error_that_main_returns_still_says_what_to_do() {
        let source = std::io::ErrorKind::AddrInUse.into();
        let error = StartError::Listen { address: "127.0.0.1:7001".to_owned(), source };
        assert_eq!(format!("{error:?}"), error.to_string());
        assert!(error.to_string().contains("give this node another address"));
    }
}
