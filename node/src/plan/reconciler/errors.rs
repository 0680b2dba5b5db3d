//! Why a round or a step of the reconciler failed. Both are only logged, because a later round tries again.

use openraft_adapters::Elapsed;
use openraft_client::WriteError;
use openraft_multi::GroupError;

use crate::base::message::Outcome;
use crate::erased::error::ChangeError;

/// Why a round ended before it ran its steps.
#[derive(Debug, thiserror::Error)]
pub(super) enum RoundError {
    /// The plan could not be confirmed with group 0's leader.
    #[error("{0}")]
    Unconfirmed(String),
    #[error("there is no plan")]
    NoPlan,
    /// The system provided no random number for a new id.
    #[error("{0}")]
    Random(String),
    /// The edits of the plan could not be submitted. Some may have taken effect.
    #[error(transparent)]
    Submit(#[from] WriteError),
}

/// Why the step of one group failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    /// The local replica could not be created, halted, recreated or removed.
    #[error(transparent)]
    Lifecycle(#[from] GroupError),
    /// A write to the group's own log failed.
    #[error("{0:?}")]
    Write(Outcome),
    #[error("{0}")]
    MembershipChange(ChangeError),
    #[error(transparent)]
    Timeout(#[from] Elapsed),
    #[error("too few of the other members have caught up")]
    NotCaughtUp,
    #[error("the leader is no member")]
    UnknownLeader,
    /// A request to the group's leader failed.
    #[error(transparent)]
    LeaderRequest(WriteError),
    #[cfg(feature = "sled")]
    #[error("its moved rows are being checked")]
    MovedRowsUnchecked,
    /// The on-disk state could not be handed over to the recovered replica.
    #[cfg(feature = "sled")]
    #[error("{0}")]
    HandOver(String),
    #[cfg(not(feature = "sled"))]
    #[error("the application must discard the replica")]
    CannotSetAside,
}
