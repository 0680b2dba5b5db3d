//! The errors of starting a node, and of waiting until it is ready.

use std::fmt;
use std::io::ErrorKind;
use std::path::PathBuf;

use openraft_core::{Fatal, InvalidConfig};

/// Why a node did not start. Nothing is left running. `Debug` prints the same text as `Display`, because an
/// error that `main` returns is printed with `Debug`.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration cannot work.
    #[error("invalid configuration: {0}")]
    Config(#[from] InvalidConfig),
    /// A setting of the builder is missing, or contradicts another.
    #[error("{0}")]
    Incomplete(String),
    /// The directory cannot be used.
    #[error("{reason}")]
    Directory {
        /// Which.
        dir: PathBuf,
        /// Which it is, why it cannot be used, and what to do.
        reason: String,
    },
    /// The address cannot be listened on.
    #[error("cannot listen on {address}: {source}; {}", listen_remedy(source))]
    Listen {
        /// Which.
        address: String,
        /// The cause.
        source: std::io::Error,
    },
    /// The node cannot be started with the data in its directory.
    #[error("node {id} cannot start: {reason}")]
    Node {
        /// Which.
        id: u64,
        /// Why, and what to do.
        reason: String,
    },
}

impl StartError {
    /// The message, for errors of other types that contain it.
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

/// Why a node will never be ready.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadyError {
    /// The node is in no cluster, and cannot change that by itself: it was removed, its
    /// [`join`](crate::NodeBuilder::join) was refused, or its directory belongs to another cluster. It keeps
    /// running. Stop it, remove the cause, and start it again.
    #[error("this node is not a member of its cluster: {reason}")]
    NoMember {
        /// Why, and what to do.
        reason: String,
    },
    /// It has stopped.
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
