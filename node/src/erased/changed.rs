//! Converts the result of a membership change into the outcome of the request that asked for it.

use std::time::Duration;

use openraft_engine::{ChangeRefused, HumanTime, LogId};

use crate::base::message::Outcome;
use crate::erased::error::{CallError, ChangeError};

/// The log id of the new membership, or the outcome if the change has failed. The outer error is a timeout.
pub(crate) fn changed<E>(
    result: Result<Result<LogId<u64>, ChangeError>, E>,
    within: Duration,
) -> Result<LogId<u64>, Outcome> {
    let Ok(result) = result else {
        return Err(Outcome::Unknown(format!(
            "the membership change has started but did not finish within {}; check the leader's status for \
             its progress",
            HumanTime(within)
        )));
    };
    result.map_err(|error| match error {
        CallError::NotLeader { .. }
        | CallError::Refused(ChangeRefused::InProgress { .. } | ChangeRefused::Transferring { .. }) => {
            Outcome::NotTaken(error.to_string())
        }
        CallError::Refused(ChangeRefused::LeadershipLost) | CallError::Fatal(_) | CallError::Other(_) => {
            Outcome::Unknown(error.to_string())
        }
        CallError::Refused(_) => Outcome::Refused(error.to_string()),
    })
}
