//! Limits the size of an answer that is built in memory.

use tonic::Code;

use crate::api::{Error, KeyValue};

/// Tracks the size of an answer. Once it exceeds the limit, reading stops and the answer is not sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AnswerBudget {
    max_bytes: u64,
    bytes: u64,
}

impl AnswerBudget {
    pub(crate) fn of(max_bytes: u64) -> Self {
        Self { max_bytes, bytes: 0 }
    }

    /// Charges one key of `bytes` to the budget. Returns whether the answer still fits.
    pub(super) fn take(&mut self, bytes: u64) -> bool {
        self.bytes = self.bytes.saturating_add(bytes + size_of::<KeyValue>() as u64);
        !self.is_exceeded()
    }

    pub(super) fn is_exceeded(&self) -> bool {
        self.bytes > self.max_bytes
    }

    /// Returns the size of the answer, or an error if it exceeds the limit.
    pub(super) fn check(&self) -> Result<u64, Error> {
        if self.is_exceeded() { Err(self.refusal()) } else { Ok(self.bytes) }
    }

    /// The error for an answer that exceeds the limit.
    pub(crate) fn refusal(&self) -> Error {
        let message = format!(
            "the answer would take more than {} bytes of the member's memory, and nothing was written: give a limit, leave out \
             prev_kv, read the range in the order of its keys and outside a transaction, or raise --max-answer-bytes",
            self.max_bytes
        );
        Error::new(Code::FailedPrecondition, message)
    }
}
