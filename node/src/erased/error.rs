//! `CallError`: the errors of Raft's calls without their type parameter, and with the same messages.

use openraft_core::{ChangeMembershipError, Fatal, ForwardToLeader, ReadIndexError, TransferError};
use openraft_engine::{ChangeRefused, TransferRefused};

use crate::base::requirements::NodeTypeConfig;

/// Why a call has failed. `R` is the type of reason for which this kind of call can be refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError<R> {
    #[error("{message}")]
    NotLeader { knows_leader: bool, message: String },
    #[error("{0}")]
    Refused(R),
    #[error("{0}")]
    Fatal(Fatal),
    /// Any other error. The call may still take effect.
    #[error("{0}")]
    Other(String),
}

pub(crate) type ChangeError = CallError<ChangeRefused<u64>>;

/// Too many reads are already waiting.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct TooManyReads(String);

impl<R> CallError<R> {
    fn not_leader<C: NodeTypeConfig>(forward: &ForwardToLeader<C>) -> Self {
        Self::NotLeader { knows_leader: forward.leader.is_some(), message: forward.to_string() }
    }
}

impl<C: NodeTypeConfig> From<ChangeMembershipError<C>> for ChangeError {
    fn from(error: ChangeMembershipError<C>) -> Self {
        match error {
            ChangeMembershipError::NotLeader(forward) => Self::not_leader(&forward),
            ChangeMembershipError::Refused(reason) => Self::Refused(reason),
            ChangeMembershipError::Fatal(fatal) => Self::Fatal(fatal),
            _ => Self::Other(error.to_string()),
        }
    }
}

impl<C: NodeTypeConfig> From<TransferError<C>> for CallError<TransferRefused<u64>> {
    fn from(error: TransferError<C>) -> Self {
        match error {
            TransferError::NotLeader(forward) => Self::not_leader(&forward),
            TransferError::Refused(reason) => Self::Refused(reason),
            TransferError::Fatal(fatal) => Self::Fatal(fatal),
            _ => Self::Other(error.to_string()),
        }
    }
}

impl<C: NodeTypeConfig> From<ReadIndexError<C>> for CallError<TooManyReads> {
    fn from(error: ReadIndexError<C>) -> Self {
        match error {
            ReadIndexError::NotLeader(forward) => Self::not_leader(&forward),
            ReadIndexError::Overloaded => Self::Refused(TooManyReads(error.to_string())),
            ReadIndexError::Fatal(fatal) => Self::Fatal(fatal),
            _ => Self::Other(error.to_string()),
        }
    }
}
