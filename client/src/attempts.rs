//! Decides whether a request may be retried. [`Client`](crate::Client), nodes that forward to their leader,
//! and the admin commands all use [`next`] and [`has_time`].
//!
//! An attempt is known to have had no effect only if it was never sent, or if a node says so. Any other
//! response, whatever its status, may come from a proxy that has already forwarded the request.

use std::time::Duration;

use crate::WriteError;
use crate::api::Effect;

/// A write that has had no effect so far is retried only if this much time is left, or a quarter of its
/// timeout if that is less.
const MIN_WRITE_RETRY_TIME: Duration = Duration::from_secs(1);
/// An attempt with less time than this would just time out, and hide why the earlier ones failed.
const MIN_ATTEMPT_TIME: Duration = Duration::from_millis(20);

/// The kind of request, and what its earlier attempts may have done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// A request that changes nothing.
    Read,
    /// A write that would take effect twice if it arrived twice. No earlier attempt has had an effect.
    Write,
    /// A write that is safe to send twice. No earlier attempt has had an effect.
    Repeatable,
    /// A write that is safe to send twice. An earlier attempt may have taken effect.
    InDoubt,
}

impl Sent {
    /// Classifies a write by whether it is safe to send twice, and whether it may already have taken effect.
    pub fn write(repeatable: bool, in_doubt: bool) -> Self {
        match (repeatable, in_doubt) {
            (false, _) => Self::Write,
            (true, false) => Self::Repeatable,
            (true, true) => Self::InDoubt,
        }
    }
}

/// What to do after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Retry, on another node if there is one.
    Again,
    /// Like [`Again`](Self::Again), but this attempt may have taken effect.
    AgainInDoubt,
    /// The node is overloaded. Retry on the same node after a pause.
    Later,
    /// Like [`Later`](Self::Later), or stop: the write has had no effect, and the caller may prefer to back
    /// off.
    LaterOrStop,
    /// Stop. The error of this attempt is the outcome.
    Stop,
    /// Stop. The outcome is unknown.
    StopInDoubt,
}

/// Decides what to do after an attempt that failed with `effect`.
pub fn next(sent: Sent, effect: Effect) -> Next {
    match (effect, sent) {
        (Effect::NotTaken, _) | (Effect::Unknown, Sent::Read) => Next::Again,
        (Effect::Unknown, Sent::Write) => Next::StopInDoubt,
        (Effect::Unknown, Sent::Repeatable | Sent::InDoubt) => Next::AgainInDoubt,
        // A read always waits. So does a write in doubt, because only another attempt can reveal its outcome.
        (Effect::Overloaded, Sent::Read | Sent::InDoubt) => Next::Later,
        (Effect::Overloaded, Sent::Write | Sent::Repeatable) => Next::LaterOrStop,
        // This attempt had no effect, but the earlier one may have. It may even have caused the refusal.
        (Effect::Refused, Sent::InDoubt) => Next::StopInDoubt,
        (Effect::Refused | Effect::Done, _) => Next::Stop,
    }
}

/// Whether there is time for another attempt, with `left` remaining of the request's timeout `limit`. A write
/// that has had no effect so far needs more time than other requests, because a timeout would make its
/// outcome unknown.
pub fn has_time(sent: Sent, limit: Duration, left: Duration) -> bool {
    let needed = match sent {
        Sent::Write | Sent::Repeatable => MIN_WRITE_RETRY_TIME.min(limit / 4),
        Sent::Read | Sent::InDoubt => Duration::ZERO,
    };
    left >= needed.max(MIN_ATTEMPT_TIME)
}

/// The failed attempts of one write, for callers that return a [`WriteError`].
#[derive(Debug)]
pub struct Attempts {
    limit: Duration,
    /// Why the last attempt failed.
    last: String,
    /// Why an attempt's outcome is unknown, if there was such an attempt.
    unknown: Option<String>,
}

impl Attempts {
    /// Starts tracking a write whose timeout is `limit`.
    pub fn new(limit: Duration) -> Self {
        Self { limit, last: String::new(), unknown: None }
    }

    /// Whether an attempt may have taken effect.
    pub fn in_doubt(&self) -> bool {
        self.unknown.is_some()
    }

    /// Records a failed attempt. `repeatable` means that the write takes effect once even if it arrives
    /// twice.
    ///
    /// # Errors
    /// Returns the write's outcome if a retry is unsafe or would not help.
    pub fn failed(&mut self, error: WriteError, repeatable: bool) -> Result<(), WriteError> {
        let effect = match error {
            // These describe the node that makes the attempts, so a retry would fail in the same way.
            WriteError::NoMember { .. } | WriteError::Stopped(_) => Effect::Refused,
            _ => error.code().effect(),
        };
        self.last = match next(Sent::write(repeatable, self.in_doubt()), effect) {
            Next::Again | Next::Later => error.into_reason(),
            Next::AgainInDoubt => self.unknown.insert(error.into_reason()).clone(),
            Next::LaterOrStop | Next::Stop | Next::StopInDoubt => {
                return Err(error.after(self.unknown.clone()));
            }
        };
        Ok(())
    }

    /// Call this right before the next attempt, with the time that is `left`.
    ///
    /// # Errors
    /// Returns the write's outcome if there is not enough time for another attempt.
    pub fn check_time(&self, left: Duration) -> Result<(), WriteError> {
        if has_time(Sent::write(true, self.in_doubt()), self.limit, left) {
            return Ok(());
        }
        Err(WriteError::NotWritten { reason: self.last.clone() }.after(self.unknown.clone()))
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::Fatal;

    use super::*;
    use crate::api::ErrorBody;

    const LIMIT: Duration = Duration::from_secs(5);

    fn body(code: &str) -> String {
        format!(r#"{{"code": "{code}", "message": "{code}"}}"#)
    }

    fn said(code: &str) -> WriteError {
        ErrorBody::of(body(code).as_bytes()).unwrap().into()
    }

    #[test]
    fn a_write_is_sent_again_only_if_it_had_no_effect_or_may_be_repeated() {
        use Next::*;
        // Each row: codes, and what follows for a read, a plain write, a repeatable one, and such a one in
        // doubt.
        let table: [(&[&str], _); 6] = [
            (&["not_proposed", "not_ready", "stopped"], [Again, Again, Again, Again]),
            (&["outcome_unknown"], [Again, StopInDoubt, AgainInDoubt, AgainInDoubt]),
            (&["overloaded"], [Later, LaterOrStop, LaterOrStop, Later]),
            (
                &["refused", "unauthorized", "unknown_route", "method_not_allowed", "bad_query"],
                [Stop, Stop, Stop, StopInDoubt],
            ),
            (
                &["change_refused", "transfer_failed", "session_over", "no_sessions"],
                [Stop, Stop, Stop, StopInDoubt],
            ),
            (&["reply_dropped"], [Stop, Stop, Stop, Stop]),
        ];
        for (code, expected) in
            table.iter().flat_map(|(codes, row)| codes.iter().map(move |code| (code, row)))
        {
            let effect = ErrorBody::of(body(code).as_bytes()).unwrap().code.effect();
            let sent = [Sent::Read, Sent::Write, Sent::Repeatable, Sent::InDoubt];
            assert_eq!(sent.map(|sent| next(sent, effect)), *expected, "{code}");

            let mut in_doubt = Attempts::new(LIMIT);
            in_doubt.failed(said("outcome_unknown"), true).unwrap();
            let results = [
                Attempts::new(LIMIT).failed(said(code), false),
                Attempts::new(LIMIT).failed(said(code), true),
                in_doubt.failed(said(code), true),
            ];
            for (result, expected) in results.into_iter().zip(&expected[1..]) {
                match expected {
                    Again | AgainInDoubt | Later => assert_eq!(result, Ok(()), "{code}"),
                    Stop | LaterOrStop => assert_eq!(result, Err(said(code)), "{code}"),
                    StopInDoubt => {
                        assert!(matches!(result, Err(WriteError::OutcomeUnknown { .. })), "{code}")
                    }
                }
            }
        }
    }

    #[test]
    fn a_node_that_has_stopped_or_is_no_member_makes_no_further_attempt() {
        for error in [WriteError::Stopped(Fatal::Stopped), WriteError::NoMember { reason: String::new() }] {
            assert_eq!(Attempts::new(LIMIT).failed(error.clone(), true), Err(error));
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
}
