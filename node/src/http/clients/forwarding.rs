//! Passes the HTTP request of a client on to another node that has a replica of its group.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Method, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use openraft_client::api::{
    APP_PATH, CLUSTER_ID_HEADER, Effect, ErrorBody, FINAL_HEADER, GROUP_HEADER, GROUP_ID_HEADER,
    HISTORY_CUT_HEADER, LEADER_HEADER, WITHIN_HEADER,
};
use openraft_client::exchange::{Answer, Request};
use openraft_client::shared::SHORT_TRIES;
use openraft_client::shared::attempts::Sent;

use super::{cluster_id, group_id, no_replica};
use crate::base::at_address::may_name_peers;
use crate::base::deadline;
use crate::host::replica::Replica;
use crate::http::admin::error::{AdminError, AdminErrorCode};
use crate::peers::forward::ProxiedKind;
use crate::routing::Route;
use crate::routing::replicas::{Attempt, Failures, Unanswered, try_each};

/// Marks a request that a node has passed on. It has the id of the cluster, because another one may have a node at
/// that address by now. The request is not passed on again.
pub(super) const FORWARDED_HEADER: &str = "openraft-forwarded";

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

/// A request that goes to the targets of `route`.
pub(super) struct Forwarded<'a> {
    pub(super) node: &'a Replica,
    pub(super) route: &'a Route,
    pub(super) uri: &'a Uri,
    pub(super) headers: &'a HeaderMap,
    pub(super) body: Bytes,
    pub(super) sent: Sent,
}

impl Forwarded<'_> {
    /// Returns the first answer that a node gives for the group. It takes `limit_ms` at most.
    pub(super) async fn send(&self, failures: &Failures, limit_ms: u64) -> Result<Response, AdminError> {
        let (limit, ask) = (deadline::cap_timeout_ms(limit_ms), |attempt| self.ask(attempt).boxed());
        let Unanswered { sent, mut errors } =
            match try_each(self.node, failures, self.route, self.sent, limit, ask).await {
                Ok(answer) => return Ok(answer),
                Err(unanswered) => unanswered,
            };
        let mut failure = errors.pop().unwrap_or_else(|| no_replica(self.route.group));
        failure.code = match (sent, failure.code) {
            (Sent::Read, AdminErrorCode::OutcomeUnknown) => AdminErrorCode::NotReady,
            (Sent::InDoubt, code) if code != AdminErrorCode::ReplyDropped => AdminErrorCode::OutcomeUnknown,
            (_, code) => code,
        };
        Err(failure)
    }

    async fn ask(
        &self,
        Attempt { target, number, left }: Attempt<'_>,
    ) -> Result<Response, (Effect, AdminError)> {
        let (host, target) = (&self.node.host, target.address.as_str());
        let kind = match self.sent {
            _ if self.uri.path().ends_with("/applied") => ProxiedKind::LongPoll,
            Sent::Read => ProxiedKind::Read,
            _ => ProxiedKind::Write,
        };
        let is_short =
            self.sent != Sent::Write && number < SHORT_TRIES as usize && self.route.targets.len() > 1;
        let answer =
            host.forwarder.proxy(target, self.request(left), self.body.clone(), left, is_short, kind).await;
        let answer = answer.map_err(|(effect, reason)| (effect, failed(effect, reason)))?;
        if answer.status.is_success() {
            let mut answer = relay_answer(target, answer);
            cluster_id::name(host, &mut answer);
            return Ok(answer);
        }
        let (effect, error) = refusal(target, &answer);
        match answer.headers.get(HISTORY_CUT_HEADER).cloned() {
            // It holds for the attempts before it too.
            _ if answer.headers.contains_key(FINAL_HEADER) => Ok(final_refusal(error)),
            Some(cut) => Ok(([(HISTORY_CUT_HEADER, cut)], error).into_response()),
            None => Err((effect, error)),
        }
    }

    fn request(&self, within: Duration) -> Request {
        let cluster = self.node.cluster_id().unwrap_or_default().to_string();
        let call = self.uri.path().trim_start_matches('/');
        let request =
            Request::new(Method::POST, format!("{APP_PATH}{call}?{}", self.uri.query().unwrap_or_default()))
                .header(FORWARDED_HEADER, cluster.parse().expect("hexadecimal digits are a valid header"))
                .header(WITHIN_HEADER, HeaderValue::from(within.as_millis() as u64));
        // The client knows no later id of this group than the route's. Release 0.4.0 would misread those of other groups.
        let of_route = || self.route.id.and_then(|id| group_id::header(&self.node.host, id));
        let id = self
            .headers
            .get(GROUP_ID_HEADER)
            .map(|sent| (GROUP_ID_HEADER, of_route().unwrap_or_else(|| sent.clone())));
        let passed =
            ["content-type", CLUSTER_ID_HEADER].map(|name| Some((name, self.headers.get(name)?.clone())));
        passed
            .into_iter()
            .flatten()
            .chain(id)
            .fold(request, |request, (name, value)| request.header(name, value))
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
fn relay_answer(target: &str, Answer { mut headers, body, .. }: Answer) -> Response {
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
