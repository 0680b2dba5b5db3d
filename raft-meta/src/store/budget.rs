//! `AnswerBudget`: the limit on an answer that is built in memory.

use tonic::Code;

use crate::api::{Error, KeyValue};

/// What an answer has taken so far. Once that is too much, the reads for it end, and it is not sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AnswerBudget {
    max_bytes: u64,
    bytes: u64,
}

impl AnswerBudget {
    pub(crate) fn of(max_bytes: u64) -> Self {
        Self { max_bytes, bytes: 0 }
    }

    /// Counts one key with so many bytes. Returns whether it fits.
    pub(super) fn take(&mut self, bytes: u64) -> bool {
        self.bytes = self.bytes.saturating_add(bytes + size_of::<KeyValue>() as u64);
        !self.is_exceeded()
    }

    pub(super) fn is_exceeded(&self) -> bool {
        self.bytes > self.max_bytes
    }

    /// Returns what the answer takes, if it fits.
    pub(super) fn check(&self) -> Result<u64, Error> {
        let refusal = || {
            format!(
                "the answer would take more than {} bytes of the member's memory, and nothing was written: give a limit, leave out \
                 prev_kv, read the range in the order of its keys and outside a transaction, or raise --max-answer-bytes",
                self.max_bytes
            )
        };
        if self.is_exceeded() { Err(Error::new(Code::FailedPrecondition, refusal())) } else { Ok(self.bytes) }
    }
}
