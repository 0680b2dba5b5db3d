//! Decides after each attempt whether the request may be sent again, and to which node. This is a pure function, so that all cases
//! can be tested.

use openraft_node::attempts::Refusal;

use crate::client::CallError;
use crate::http::{Answer, HttpError};
use crate::wire::{ErrorBody, ErrorCode};

/// Whether a request may be sent again if an earlier attempt may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// Yes. It is a read, or it does no harm to write the same value twice.
    Freely,
    /// No. It is sent again only if it certainly had no effect.
    OnlyIfNotDone,
    /// Yes. It is a write on the condition that the key has a certain version, which it changes. So at most one attempt takes
    /// effect. But if a later attempt finds another version, the reason may be an earlier attempt of unknown outcome.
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
        /// What the node said.
        reason: String,
    },
    /// Nothing was done, because the leader has too much to do: ask it again after a pause.
    Later {
        /// What the leader said.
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

/// Decides what to do after an attempt. `unknown` says why the outcome of an earlier attempt is unknown, if there was one. Nodes
/// never answer with a redirect of HTTP, but with `not_leader`.
pub fn judge(result: Result<Answer, HttpError>, repeat: Repeat, unknown: Option<&str>) -> Verdict {
    let answer = match result {
        Ok(answer) if answer.status.is_success() => return Verdict::Done(answer),
        Ok(answer) => answer,
        Err(error @ HttpError::NotSent { .. }) => {
            return Verdict::Next { reason: error.to_string(), maybe_done: false };
        }
        Err(error @ HttpError::NoAnswer { .. }) => return maybe_done(error.to_string(), repeat),
    };
    let body: ErrorBody = match serde_json::from_slice(&answer.body) {
        Ok(body) => body,
        // This is no answer of a node. Perhaps a proxy gave it after it had sent the request to a node.
        Err(_) => return maybe_done(format!("the answer is {} without our JSON", answer.status), repeat),
    };
    match body.code {
        ErrorCode::NotLeader => match body.leader {
            Some(leader) => Verdict::Ask { leader, reason: body.message },
            None => Verdict::Next { reason: body.message, maybe_done: false },
        },
        ErrorCode::Overloaded => Verdict::Later { reason: body.message },
        ErrorCode::NotProposed | ErrorCode::Stopped | ErrorCode::NotReady | ErrorCode::ReadTimedOut => {
            Verdict::Next { reason: body.message, maybe_done: false }
        }
        ErrorCode::OutcomeUnknown => maybe_done(body.message, repeat),
        ErrorCode::VersionMismatch => Verdict::Stop(mismatch(body, unknown)),
        ErrorCode::PreconditionFailed | ErrorCode::ChangeRefused | ErrorCode::TransferFailed => {
            Verdict::Stop(refused_by_the_state(body, unknown))
        }
        ErrorCode::NotFound
        | ErrorCode::UnknownRoute
        | ErrorCode::MethodNotAllowed
        | ErrorCode::BadKey
        | ErrorCode::ValueTooLarge
        | ErrorCode::BadQuery
        | ErrorCode::BadBody => Verdict::Stop(CallError::Refused(body)),
        // A code that no node has may be a proxy's.
        ErrorCode::Other if Refusal::of(&answer.body).is_some() => Verdict::Stop(CallError::Refused(body)),
        ErrorCode::Other => maybe_done(body.message, repeat),
    }
}

fn maybe_done(reason: String, repeat: Repeat) -> Verdict {
    match repeat {
        Repeat::Freely | Repeat::WhileVersionStands => Verdict::Next { reason, maybe_done: true },
        Repeat::OnlyIfNotDone => Verdict::Stop(CallError::OutcomeUnknown { reason }),
    }
}

/// The request does not fit the present state. An earlier attempt of unknown outcome may be what has changed that state.
fn refused_by_the_state(body: ErrorBody, unknown: Option<&str>) -> CallError {
    match unknown {
        None => CallError::Refused(body),
        Some(earlier) => CallError::OutcomeUnknown {
            reason: format!(
                "an attempt may have taken effect ({earlier}); the next one was refused ({})",
                body.message
            ),
        },
    }
}

/// The key has another version than the request states. If the outcome of no attempt is unknown, nothing was changed.
fn mismatch(body: ErrorBody, unknown: Option<&str>) -> CallError {
    match unknown {
        None => CallError::Refused(body),
        Some(earlier) => CallError::OutcomeUnknown {
            reason: format!(
                "an attempt may have taken effect ({earlier}), and then the key was found changed, by that attempt or \
                 by another write ({})",
                body.message
            ),
        },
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
    fn a_change_is_refused_only_while_no_earlier_attempt_is_in_doubt() {
        for code in ["change_refused", "transfer_failed", "precondition_failed"] {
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
