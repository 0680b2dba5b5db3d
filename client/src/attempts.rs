//! Whether a request may be sent again. [`Client`](crate::Client), a node that forwards to its leader, and the operator's
//! commands all decide by this.
//!
//! An attempt has certainly had no effect only if it was never sent, or if a node says so. Any other answer may come from a
//! proxy that has passed the request on, whatever its status is.

use std::time::Duration;

use serde::Deserialize;

use crate::WriteError;

/// A write that has had no effect so far is sent again only if this time is left, or a quarter of its time limit if that is less.
const SHORTEST_RETRY: Duration = Duration::from_secs(1);
/// An attempt with less time than this would time out, and so hide why the earlier ones have failed.
const SHORTEST_ATTEMPT: Duration = Duration::from_millis(20);

/// An error that a node has sent.
#[derive(Debug, Deserialize)]
pub struct Refusal {
    /// Its kind.
    pub code: String,
    /// What happened, and what to do.
    pub message: String,
}

impl Refusal {
    /// The error in the body of an answer. `None` if no node has sent it: proxies may answer in JSON too, but with other codes.
    pub fn of(body: &[u8]) -> Option<Self> {
        serde_json::from_slice::<Self>(body).ok().filter(|refusal| meaning(&refusal.code).is_some())
    }

    /// What it means for a write.
    pub fn into_error(self) -> WriteError {
        match meaning(&self.code) {
            Some(error) => error(self.message),
            None => WriteError::OutcomeUnknown { reason: self.message },
        }
    }
}

/// The error that a code of `openraft-node` stands for.
fn meaning(code: &str) -> Option<fn(String) -> WriteError> {
    Some(match code {
        "not_proposed" | "not_ready" | "stopped" => |reason| WriteError::NotWritten { reason },
        "overloaded" => |reason| WriteError::Overloaded { reason },
        "outcome_unknown" => |reason| WriteError::OutcomeUnknown { reason },
        "session_over" => |reason| WriteError::SessionOver { reason },
        "reply_dropped" => |_| WriteError::ReplyDropped,
        "no_sessions" => |reason| WriteError::NoSessions { reason },
        "refused" | "unauthorized" | "unknown_route" | "method_not_allowed" | "bad_query"
        | "change_refused" | "transfer_failed" => |reason| WriteError::Refused { reason },
        _ => return None,
    })
}

/// How much of the time `limit` must be left to send a write again that has certainly had no effect so far. If that attempt
/// timed out, the outcome would be unknown.
pub fn time_for_a_retry(limit: Duration) -> Duration {
    SHORTEST_RETRY.min(limit / 4)
}

/// The failed attempts of one write.
#[derive(Debug)]
pub struct Attempts {
    limit: Duration,
    /// Why the last one has failed.
    last: String,
    /// Why the outcome of one of them is unknown.
    unknown: Option<String>,
}

impl Attempts {
    /// For a write that may take the time `limit`.
    pub fn new(limit: Duration) -> Self {
        Self { limit, last: String::new(), unknown: None }
    }

    /// Whether an attempt may have taken effect.
    pub fn in_doubt(&self) -> bool {
        self.unknown.is_some()
    }

    /// Notes that an attempt has failed. `repeatable`: the write takes effect once even if it arrives twice.
    ///
    /// # Errors
    /// The outcome of the write, if it must not be sent again or that would not help.
    pub fn failed(&mut self, error: WriteError, repeatable: bool) -> Result<(), WriteError> {
        self.last = match error {
            WriteError::NotWritten { reason } => reason,
            WriteError::OutcomeUnknown { reason } if repeatable => self.unknown.insert(reason).clone(),
            // Only a further attempt can resolve the doubt.
            WriteError::Overloaded { reason } if self.in_doubt() => reason,
            error => return Err(error.after(self.unknown.clone())),
        };
        Ok(())
    }

    /// Call this right before the next attempt, with the time that is `left`.
    ///
    /// # Errors
    /// The outcome of the write, if that is too little.
    pub fn check_time(&self, left: Duration) -> Result<(), WriteError> {
        let needed = if self.in_doubt() { Duration::ZERO } else { time_for_a_retry(self.limit) };
        if left >= needed.max(SHORTEST_ATTEMPT) {
            return Ok(());
        }
        Err(WriteError::NotWritten { reason: self.last.clone() }.after(self.unknown.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);

    fn said(code: &str) -> WriteError {
        let body = format!(r#"{{"code": "{code}", "message": "{code}"}}"#);
        Refusal::of(body.as_bytes()).unwrap().into_error()
    }

    #[test]
    fn a_write_is_sent_again_only_if_it_had_no_effect_or_may_be_repeated() {
        // Each row: the code, and whether it is sent again: a plain write, a repeatable one, and such a one in doubt.
        for (code, again) in [
            ("not_proposed", [true, true, true]),
            ("outcome_unknown", [false, true, true]),
            ("overloaded", [false, false, true]),
            ("refused", [false, false, false]),
            ("session_over", [false, false, false]),
        ] {
            let mut in_doubt = Attempts::new(LIMIT);
            in_doubt.failed(said("outcome_unknown"), true).unwrap();
            let results = [
                Attempts::new(LIMIT).failed(said(code), false),
                Attempts::new(LIMIT).failed(said(code), true),
                in_doubt.failed(said(code), true),
            ];
            assert_eq!(results.each_ref().map(Result::is_ok), again, "{code}");
            assert!(matches!(results[2], Ok(()) | Err(WriteError::OutcomeUnknown { .. })), "{code}");
        }
    }

    #[test]
    fn a_certain_refusal_is_not_risked_for_an_attempt_that_has_little_time() {
        let mut attempts = Attempts::new(LIMIT);
        attempts.failed(said("not_proposed"), true).unwrap();
        assert_eq!(attempts.check_time(Duration::from_secs(1)), Ok(()));
        assert_eq!(attempts.check_time(Duration::from_millis(999)), Err(said("not_proposed")));

        attempts.failed(said("outcome_unknown"), true).unwrap();
        assert_eq!(attempts.check_time(Duration::from_millis(100)), Ok(()), "nothing is left to risk");
        assert_eq!(attempts.check_time(Duration::ZERO), Err(said("outcome_unknown")));
    }

    #[test]
    fn only_the_codes_of_nodes_count_as_the_word_of_a_node() {
        for body in ["", "<html>", r#"{"code": 14, "message": ""}"#, r#"{"code": "timeout", "message": ""}"#]
        {
            assert!(Refusal::of(body.as_bytes()).is_none(), "{body}");
        }
    }
}
