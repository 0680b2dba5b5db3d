//! Decides after each attempt whether to retry the request, and on which node. The rules are those that all
//! clients share, in `openraft-client`. This module adds the applications' error codes, and the messages.

use openraft_client::api::{self, Code, Effect};
use openraft_client::shared::attempts::{self, Next, Sent};

use crate::call_error::CallError;
use crate::http::{Answer, HttpError};
use crate::wire::{ErrorBody, ErrorCode};

/// Whether a request may be retried after an attempt that may have taken effect.
#[doc(alias = "retry", alias = "idempotent")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// Yes. It is a read, or a write that is safe to apply twice.
    Freely,
    /// No. It is only retried if it certainly had no effect.
    OnlyIfNotDone,
    /// Yes. It is a write that is conditional on a version and changes that version, so at most one attempt
    /// takes effect. But if a retry finds a different version, the cause may be an earlier attempt with an
    /// unknown outcome.
    WhileVersionStands,
}

/// What to do after an attempt.
#[derive(Debug)]
pub enum Verdict {
    /// It succeeded.
    Done(Answer),
    /// Another attempt would not help, or must not be made.
    Stop(CallError),
    /// Nothing was done: ask the leader.
    Ask {
        /// The address of the leader.
        leader: String,
        /// The node's message.
        reason: String,
    },
    /// Nothing was done, because the leader is overloaded: ask it again after a pause.
    Later {
        /// The leader's message.
        reason: String,
    },
    /// Ask another node.
    Next {
        /// Why this node did not answer the request.
        reason: String,
        /// Whether this attempt may have taken effect.
        maybe_done: bool,
    },
}

/// Decides what to do after an attempt. `unknown` is set if an earlier attempt had an unknown outcome, and
/// says why. Nodes never send HTTP redirects: they respond with `not_leader` instead.
pub fn judge(result: Result<Answer, HttpError>, repeat: Repeat, unknown: Option<&str>) -> Verdict {
    judge_sent(result, Sent::write(repeat != Repeat::OnlyIfNotDone, unknown.is_some()), unknown)
}

/// Like [`judge`], for a caller that can tell reads from writes.
pub(crate) fn judge_sent(result: Result<Answer, HttpError>, sent: Sent, unknown: Option<&str>) -> Verdict {
    let (effect, body) = match result {
        Ok(answer) if answer.status.is_success() => return Verdict::Done(answer),
        Ok(answer) => error_in(&answer),
        Err(error @ HttpError::NotSent { .. }) => (Effect::NotTaken, without_code(error.to_string())),
        Err(error @ HttpError::NoAnswer { .. }) => (Effect::Unknown, without_code(error.to_string())),
    };
    // Only a read can get this error.
    let sent = if body.code == ErrorCode::NotFound { Sent::Read } else { sent };
    match attempts::next(sent, effect) {
        Next::Again | Next::AgainInDoubt => match body.leader {
            Some(leader) if body.code == ErrorCode::NotLeader => {
                Verdict::Ask { leader, reason: body.message }
            }
            _ => Verdict::Next { reason: body.message, maybe_done: effect == Effect::Unknown },
        },
        Next::Later | Next::LaterOrStop => Verdict::Later { reason: body.message },
        Next::Stop => Verdict::Stop(CallError::Refused(body)),
        Next::StopInDoubt => {
            let earlier = if effect == Effect::Refused { unknown } else { None };
            Verdict::Stop(CallError::OutcomeUnknown { reason: why_unknown(body, earlier) })
        }
    }
}

/// Returns what happened to the request, and the error in its response. A response that is not from a node
/// may come from a proxy that has already forwarded the request.
fn error_in(answer: &Answer) -> (Effect, ErrorBody) {
    let Ok(body) = serde_json::from_slice::<ErrorBody>(&answer.body) else {
        return (
            Effect::Unknown,
            without_code(format!(
                "the response has status {}, but not a node's JSON error body",
                answer.status
            )),
        );
    };
    let code = body.code.general().or_else(|| Some(api::ErrorBody::of(&answer.body)?.code));
    (code.map_or(Effect::Unknown, Code::effect), body)
}

fn without_code(message: String) -> ErrorBody {
    ErrorBody { code: ErrorCode::Other, message, leader: None, version: None }
}

/// `earlier` is set if this attempt was refused after one whose outcome is unknown.
fn why_unknown(ErrorBody { code, message, .. }: ErrorBody, earlier: Option<&str>) -> String {
    match earlier {
        None => message,
        Some(earlier) if code == ErrorCode::VersionMismatch => format!(
            "an attempt may have taken effect ({earlier}), and the retry found that either that attempt or \
             another write had changed the version ({message})"
        ),
        Some(earlier) => {
            format!("an attempt may have taken effect ({earlier}); the retry was refused ({message})")
        }
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, StatusCode};

    use super::*;

    fn error(code: &str, status: u16, leader: Option<&str>) -> Result<Answer, HttpError> {
        let leader = leader.map_or(String::new(), |l| format!(r#","leader":"{l}""#));
        Ok(Answer {
            status: StatusCode::from_u16(status).unwrap(),
            headers: HeaderMap::new(),
            body: format!(r#"{{"code":"{code}","message":"m"{leader}}}"#).into(),
        })
    }

    /// One letter for each verdict: `D`one, `S`top, `U`nknown, `A`sk, `L`ater, `N`ext, next but `M`aybe done.
    fn letter(verdict: &Verdict) -> char {
        match verdict {
            Verdict::Done(_) => 'D',
            Verdict::Stop(CallError::OutcomeUnknown { .. }) => 'U',
            Verdict::Stop(_) => 'S',
            Verdict::Ask { .. } => 'A',
            Verdict::Later { .. } => 'L',
            Verdict::Next { maybe_done: false, .. } => 'N',
            Verdict::Next { maybe_done: true, .. } => 'M',
        }
    }

    #[test]
    fn a_write_is_sent_again_only_if_it_was_certainly_not_done() {
        let lost = Err(HttpError::NoAnswer { target: "t".into(), cause: "c".into() });
        let unsent = Err(HttpError::NotSent { target: "t".into(), cause: "c".into() });
        let html =
            Ok(Answer { status: StatusCode::BAD_GATEWAY, headers: HeaderMap::new(), body: "<html>".into() });
        // Each row: a result, the verdict if the request must not be repeated, and the verdict if it may.
        let table = [
            (lost, 'U', 'M'),
            (unsent, 'N', 'N'),
            (html, 'U', 'M'),
            (error("not_leader", 421, Some("x:1")), 'A', 'A'),
            (error("not_leader", 421, None), 'N', 'N'),
            (error("not_proposed", 504, None), 'N', 'N'),
            (error("overloaded", 503, None), 'L', 'L'),
            (error("stopped", 503, None), 'N', 'N'),
            (error("not_ready", 503, None), 'N', 'N'),
            (error("read_timed_out", 504, None), 'N', 'N'),
            (error("outcome_unknown", 504, None), 'U', 'M'),
            (error("not_found", 404, None), 'S', 'S'),
            (error("bad_key", 400, None), 'S', 'S'),
            (error("value_too_large", 413, None), 'S', 'S'),
            (error("unauthorized", 401, None), 'S', 'S'),
            (error("refused", 422, None), 'S', 'S'),
            (error("timeout_of_a_proxy", 408, None), 'U', 'M'),
            (error("a_new_failure", 500, None), 'U', 'M'),
        ];
        for (result, write, free) in table {
            let name = format!("{result:?}");
            assert_eq!(letter(&judge(result.clone(), Repeat::OnlyIfNotDone, None)), write, "{name}");
            assert_eq!(letter(&judge(result.clone(), Repeat::WhileVersionStands, None)), free, "{name}");
            assert_eq!(letter(&judge(result, Repeat::Freely, None)), free, "{name}");
        }
    }

    #[test]
    fn a_read_finds_no_value_also_after_an_attempt_without_an_answer() {
        assert_eq!(letter(&judge(error("not_found", 404, None), Repeat::Freely, Some("it went away"))), 'S');
    }

    #[test]
    fn a_change_is_refused_only_while_no_earlier_attempt_is_in_doubt() {
        for code in
            ["change_refused", "transfer_failed", "precondition_failed", "unauthorized", "unknown_route"]
        {
            let judged = |unknown| letter(&judge(error(code, 409, None), Repeat::Freely, unknown));
            assert_eq!((judged(None), judged(Some("the node went away"))), ('S', 'U'), "{code}");
        }
    }

    #[test]
    fn another_version_is_a_refusal_only_while_no_earlier_attempt_is_in_doubt() {
        let result = || error("version_mismatch", 409, None);
        assert_eq!(letter(&judge(result(), Repeat::WhileVersionStands, None)), 'S');
        let verdict = judge(result(), Repeat::WhileVersionStands, Some("the node went away"));
        assert_eq!(letter(&verdict), 'U');
        let Verdict::Stop(error) = verdict else { panic!() };
        assert!(error.to_string().contains("the node went away"), "{error}");
    }
}
