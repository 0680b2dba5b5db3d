//! The error of a request to a cluster. `verdict` produces it, and `client` returns it.

use std::time::Duration;

use openraft_node::HumanTime;

use crate::exit::Failure;
use crate::wire::{ErrorBody, ErrorCode};

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// A node refused the request, and every other node would too.
    #[error("{}", .0.message)]
    Refused(ErrorBody),
    /// No node accepted it in time. Nothing was written.
    #[error("no node accepted the request within {}; last response: {last}", HumanTime(*within))]
    Unavailable {
        /// How long the client kept trying.
        within: Duration,
        /// The last answer or error.
        last: String,
    },
    /// The write may have taken effect, may do so later, or may never do so.
    #[error(
        "outcome unknown: {reason}; check whether the request took effect, or retry it if it is safe to \
         apply twice"
    )]
    OutcomeUnknown {
        /// What happened.
        reason: String,
    },
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        match &error {
            CallError::OutcomeUnknown { .. } => Self::OutcomeUnknown(error.to_string()),
            _ => Self::Error(error.to_string()),
        }
    }
}

impl CallError {
    /// Converts the error of a request that earlier releases do not support. If the node does not know the
    /// route, the message says that its release cannot `do_it`.
    pub fn of_an_earlier_release(self, do_it: &str) -> Failure {
        match self {
            Self::Refused(ErrorBody { code: ErrorCode::UnknownRoute, .. }) => Failure::error(format!(
                "the node runs an earlier release, which cannot {do_it}: upgrade all nodes first"
            )),
            error => error.into(),
        }
    }
}
