//! Derives the outcome of an operation from its answer, or from the lack of one. A mistake here makes the
//! history wrong, so this has no I/O and is easy to test.

use crate::client::{Answered, CallError};
use crate::wire::{ErrorBody, ErrorCode, VERSION_HEADER, WriteAnswer};

use super::mix::Op;

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The write took effect. `version` is the key's new version, if the answer could be decoded.
    Written { version: Option<u64> },
    /// A read found this.
    Found { value: bytes::Bytes, version: Option<u64> },
    /// A read found that the key has no value.
    Absent,
    /// Nothing was changed, because the key had another version: `current`, if the answer states it.
    OtherVersion { current: Option<u64> },
    /// It certainly has no effect, now or later.
    Failed { reason: String },
    /// It may take effect once, at any time, or never.
    Unknown { reason: String },
}

/// Classifies the result of an operation.
pub(super) fn judge(op: Op, result: Result<Answered, CallError>) -> Outcome {
    match result {
        Ok(Answered { answer, .. }) if op == Op::Get => {
            let version = answer.headers.get(VERSION_HEADER);
            let version = version.and_then(|version| version.to_str().ok()?.parse().ok());
            Outcome::Found { value: answer.body, version }
        }
        Ok(Answered { answer, .. }) => {
            let answer: Option<WriteAnswer> = serde_json::from_slice(&answer.body).ok();
            Outcome::Written { version: answer.map(|answer| answer.log_index) }
        }
        Err(CallError::Refused(ErrorBody { code: ErrorCode::NotFound, .. })) if op == Op::Get => {
            Outcome::Absent
        }
        Err(CallError::Refused(ErrorBody { code: ErrorCode::VersionMismatch, version, .. })) => {
            Outcome::OtherVersion { current: version }
        }
        // A read without an answer has no effect.
        Err(CallError::OutcomeUnknown { reason }) if op == Op::Get => Outcome::Failed { reason },
        Err(CallError::OutcomeUnknown { reason }) => Outcome::Unknown { reason },
        Err(error @ (CallError::Refused(_) | CallError::Unavailable { .. })) => {
            Outcome::Failed { reason: error.to_string() }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_answered_may_have_been_done_unless_it_is_a_read() {
        for op in Op::ALL {
            let outcome = judge(op, Err(CallError::OutcomeUnknown { reason: "r".to_owned() }));
            let reason = "r".to_owned();
            let expected =
                if op == Op::Get { Outcome::Failed { reason } } else { Outcome::Unknown { reason } };
            assert_eq!(outcome, expected, "{op:?}");
        }
    }
}
