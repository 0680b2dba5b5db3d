//! Finds the group that a request of a client names, and passes the request on if this node has no replica of it.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Method, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use openraft_client::api::{
    APP_PATH, CLUSTER_ID_HEADER, Effect, ErrorBody, FINAL_HEADER, GROUP_HEADER, GROUP_ID_HEADER,
    HISTORY_CUT_HEADER, LEADER_HEADER, WITHIN_HEADER,
};
use openraft_client::exchange::{Answer, Request};
use openraft_client::shared::SHORT_TRIES;
use openraft_client::shared::attempts::{self, Next, Sent};
use openraft_client::{SLOTS, slot_of};

use super::{cluster_id, no_replica};
use crate::base::at_address::may_name_peers;
use crate::base::deadline;
use crate::host::replica::Replica;
use crate::http::admin::error::{AdminError, AdminErrorCode};
use crate::peers::forward::Passed;
use crate::plan::routes::{holders_of, slot_map};

/// Marks a request that a node has passed on. It has the id of the cluster, because another one may have a node at
/// that address by now. The request is not passed on again.
const FORWARDED_HEADER: &str = "openraft-forwarded";
/// The pause before the next node is asked.
const PAUSE: Duration = Duration::from_millis(20);

/// What the query of a request says about its group.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Named {
    pub(super) group: Option<u64>,
    pub(super) slot: Option<u16>,
}

impl Named {
    /// Also returns the rest of the query. `None` if a value is not valid, or is there twice.
    pub(super) fn split(query: &str) -> Option<(Self, String)> {
        let (mut named, mut rest) = (Self::default(), Vec::new());
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let was_there = match pair.split_once('=') {
                Some(("group", group)) => named.group.replace(group.parse().ok()?).is_some(),
                Some(("slot", slot)) => {
                    named.slot.replace(slot.parse().ok().filter(|slot| *slot < SLOTS)?).is_some()
                }
                // A key need not be text.
                Some(("key", key)) => {
                    let key: Vec<u8> = percent_encoding::percent_decode_str(&key.replace('+', " ")).collect();
                    named.slot.replace(slot_of(&key)).is_some()
                }
                _ => {
                    rest.push(pair);
                    false
                }
            };
            if was_there {
                return None;
            }
        }
        Some((named, rest.join("&")))
    }

    /// The group, according to the plan on `node`.
    pub(super) fn group(&self, node: &Replica) -> Result<u64, AdminError> {
        let Some(slot) = self.slot else { return Ok(self.group.unwrap_or(0)) };
        match (self.group, slot_map(node).map(|slots| slots.group_of(slot))) {
            (Some(named), Ok(planned)) if named != planned => {
                let message = format!("slot {slot} belongs to group {planned}, not to group {named}");
                Err(AdminError::new(AdminErrorCode::Moved, message))
            }
            // Groups serve without the group 0.
            (Some(group), _) | (None, Ok(group)) => Ok(group),
            (None, Err(error)) => Err(AdminError::new(error.code.into(), error.message)),
        }
    }
}

/// Refuses a request that a node of another cluster has passed on.
pub(super) fn check_cluster(node: &Replica, headers: &HeaderMap) -> Result<(), AdminError> {
    match headers
        .get(FORWARDED_HEADER)
        .filter(|theirs| node.cluster_id().is_none_or(|id| **theirs != id.to_string()))
    {
        None => Ok(()),
        Some(_) => {
            let message = format!("the node at {} belongs to another cluster", node.host.address);
            Err(AdminError::new(AdminErrorCode::NotReady, message))
        }
    }
}

/// A request for a group of which this node has no replica that serves.
pub(super) struct Forwarded<'a> {
    pub(super) node: Arc<Replica>,
    pub(super) group: u64,
    pub(super) uri: &'a Uri,
    pub(super) headers: &'a HeaderMap,
}

impl Forwarded<'_> {
    /// The addresses of the nodes that have the group. An error if the request cannot be passed on.
    pub(super) fn targets(&self) -> Result<Vec<String>, AdminError> {
        let targets = holders_of(&self.node, self.group);
        match targets.is_empty() || self.headers.contains_key(FORWARDED_HEADER) {
            true => Err(no_replica(self.group)),
            false => Ok(targets),
        }
    }

    /// Asks each of `targets` once at most, until one answers for the group. It takes `limit_ms` at most.
    pub(super) async fn send(
        &self,
        mut targets: Vec<String>,
        body: Bytes,
        mut sent: Sent,
        limit_ms: u64,
    ) -> Result<Response, AdminError> {
        let (env, forwarder, limit) =
            (&self.node.host.env, &self.node.host.forwarder, deadline::time_for(limit_ms));
        let (end, mut failure) = (env.now() + limit, no_replica(self.group));
        let kind = match sent {
            _ if self.uri.path().ends_with("/applied") => Passed::LongPoll,
            Sent::Read => Passed::Read,
            _ => Passed::Write,
        };
        targets.sort_by_key(|target| forwarder.suspects(target));
        for (tried, target) in (0..).zip(&targets) {
            let left = end.since(env.now());
            if !attempts::has_time(sent, limit, left) {
                break;
            }
            let is_short = sent != Sent::Write && tried < SHORT_TRIES && targets.len() > 1;
            let (effect, error) = match forwarder
                .pass_on(target, self.request(left), body.clone(), left, is_short, kind)
                .await
            {
                Ok(answer) if answer.status.is_success() => {
                    let mut answer = passed_back(target, answer);
                    cluster_id::name(&self.node.host, &mut answer);
                    return Ok(answer);
                }
                // It holds for the attempts before it too.
                Ok(answer) if answer.headers.contains_key(FINAL_HEADER) => {
                    return Ok(final_refusal(refusal(target, &answer).1));
                }
                Ok(answer) => match answer.headers.get(HISTORY_CUT_HEADER).cloned() {
                    Some(cut) => {
                        return Ok(([(HISTORY_CUT_HEADER, cut)], refusal(target, &answer).1).into_response());
                    }
                    None => refusal(target, &answer),
                },
                Err((effect, reason)) => (effect, failed(effect, reason)),
            };
            let next = attempts::next(sent, effect);
            failure = error;
            match next {
                Next::Again => env.sleep(PAUSE).await,
                Next::AgainInDoubt => sent = Sent::InDoubt,
                Next::Later | Next::LaterOrStop | Next::Stop | Next::StopInDoubt => break,
            }
        }
        failure.code = match (sent, failure.code) {
            (Sent::Read, AdminErrorCode::OutcomeUnknown) => AdminErrorCode::NotReady,
            (Sent::InDoubt, code) if code != AdminErrorCode::ReplyDropped => AdminErrorCode::OutcomeUnknown,
            (_, code) => code,
        };
        Err(failure)
    }

    fn request(&self, within: Duration) -> Request {
        let cluster = self.node.cluster_id().unwrap_or_default().to_string();
        let call = self.uri.path().trim_start_matches('/');
        let request =
            Request::new(Method::POST, format!("{APP_PATH}{call}?{}", self.uri.query().unwrap_or_default()))
                .header(FORWARDED_HEADER, cluster.parse().expect("hexadecimal digits are a valid header"))
                .header(WITHIN_HEADER, HeaderValue::from(within.as_millis() as u64));
        let passed = ["content-type", CLUSTER_ID_HEADER, GROUP_ID_HEADER]
            .into_iter()
            .filter_map(|name| Some((name, self.headers.get(name)?)));
        passed.fold(request, |request, (name, value)| request.header(name, value.clone()))
    }
}

/// The answer for a write that its group has refused; see [`FINAL_HEADER`].
pub(super) fn final_refusal(error: AdminError) -> Response {
    ([(FINAL_HEADER, "true")], error).into_response()
}

fn failed(effect: Effect, reason: String) -> AdminError {
    let code = match effect {
        Effect::NotTaken => AdminErrorCode::NotReady,
        Effect::Overloaded => AdminErrorCode::Overloaded,
        _ => AdminErrorCode::OutcomeUnknown,
    };
    AdminError::new(code, reason)
}

/// What an answer means that is no success.
fn refusal(target: &str, answer: &Answer) -> (Effect, AdminError) {
    let (effect, reason) = match ErrorBody::of(&answer.body) {
        _ if answer.requires_tls() => (Effect::NotTaken, format!("{target} accepts only TLS connections")),
        // This is about the two nodes, and not about the client.
        Some(error)
            if matches!(error.code.into(), AdminErrorCode::Unauthorized | AdminErrorCode::UnknownRoute) =>
        {
            (
                Effect::NotTaken,
                format!("{target} refuses requests that this node forwards: {}", error.message),
            )
        }
        Some(error) => return (error.code.effect(), AdminError::new(error.code.into(), error.message)),
        None => (
            Effect::Unknown,
            format!("{target} responded with {}, which is not a node's response", answer.status),
        ),
    };
    (effect, failed(effect, reason))
}

/// The answer of `target` for the client. It names the leader, so that the client may go there the next time.
fn passed_back(target: &str, Answer { mut headers, body, .. }: Answer) -> Response {
    let mut answer = body.into_response();
    let leader = headers.remove(LEADER_HEADER).or_else(|| target.parse().ok()).filter(|_| may_name_peers());
    answer
        .headers_mut()
        .extend(leader.map(|leader| (header::HeaderName::from_static(LEADER_HEADER), leader)));
    for name in ["content-type", GROUP_HEADER, GROUP_ID_HEADER].map(header::HeaderName::from_static) {
        answer.headers_mut().extend(headers.remove(&name).map(|value| (name, value)));
    }
    answer
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

    use super::*;

    #[test]
    fn any_bytes_are_a_key_and_leave_the_rest_of_the_query_as_it_is() {
        let mut state = 1_u64;
        for length in 0..300 {
            let mut byte = || {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 56) as u8
            };
            let key: Vec<u8> = (0..length).map(|_| byte()).collect();
            let named = || Named { group: None, slot: Some(slot_of(&key)) };
            let encoded = percent_encode(&key, NON_ALPHANUMERIC).to_string();
            for encoded in [encoded.replace("%20", "+"), encoded] {
                assert_eq!(
                    Named::split(&format!("a=1&key={encoded}&b")),
                    Some((named(), "a=1&b".to_owned()))
                );
            }
        }
    }

    #[test]
    fn a_group_or_a_slot_that_is_not_valid_or_is_named_twice_is_refused() {
        for query in
            ["group=x", "group=1&group=1", "slot=16384", "slot=-1", "slot=", "slot=1&key=a", "key=a&key=a"]
        {
            assert_eq!(Named::split(query), None, "{query}");
        }
        assert_eq!(
            Named::split("slot=16383&group=7").unwrap().0,
            Named { group: Some(7), slot: Some(16_383) }
        );
    }
}
