//! Forwards a client's HTTP request to another node that has a replica of its group.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Method, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use openraft_client::api::{
    APP_PATH, CLUSTER_ID_HEADER, Code, Effect, ErrorBody, FINAL_HEADER, GROUP_HEADER, GROUP_ID_HEADER,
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
use crate::records::calls::Forwarding;
use crate::records::outcome::RequestOutcome;
use crate::records::record::RequestRecord;
use crate::routing::Route;
use crate::routing::replicas::{Attempt, Failures, Unanswered, try_each};

/// Marks a forwarded request, which is never forwarded again. It holds the cluster id, because the address may
/// belong to a node of another cluster by now.
pub(crate) const FORWARDED_HEADER: &str = "openraft-forwarded";

/// Refuses a request that was forwarded by a node of another cluster.
pub(super) fn check_cluster(node: &Replica, headers: &HeaderMap) -> Result<(), AdminError> {
    if let Some(theirs) = headers.get(FORWARDED_HEADER)
        && node.cluster_id().is_none_or(|id| *theirs != id.to_string())
    {
        let message = format!("the node at {} belongs to another cluster", node.host.address);
        return Err(AdminError::new(AdminErrorCode::NotReady, message));
    }
    Ok(())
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
    /// Returns the first response that a node gives on behalf of the group, within `limit_ms`.
    pub(super) async fn send(&self, failures: &Failures, limit_ms: u64) -> Result<Response, AdminError> {
        let limit = deadline::cap_timeout_ms(limit_ms);
        let result =
            try_each(self.node, failures, self.route, self.sent, limit, |attempt| self.ask(attempt).boxed())
                .await;
        let Unanswered { sent, mut errors } = match result {
            Ok(answer) => return Ok(answer),
            Err(unanswered) => unanswered,
        };
        let mut failure = errors.pop().unwrap_or_else(|| no_replica(self.route.group));
        failure.code = match (sent, failure.code) {
            (Sent::Read, AdminErrorCode::OutcomeUnknown) => AdminErrorCode::NotReady,
            (Sent::InDoubt, code) if code != AdminErrorCode::ReplyDropped => AdminErrorCode::OutcomeUnknown,
            (_, code) => code,
        };
        let outcome = Some(RequestOutcome::of_effect(Code::from(failure.code).effect()));
        RequestRecord::with_current(|record| match self.sent {
            Sent::Read => record.note_read_result(outcome),
            _ => record.note_write_result(outcome),
        });
        Err(failure)
    }

    async fn ask(
        &self,
        Attempt { target, number, left }: Attempt<'_>,
    ) -> Result<Response, (Effect, AdminError)> {
        let host = &self.node.host;
        RequestRecord::with_current(|record| record.note_attempt(self.route.group, self.body.len()));
        let (forwarding, request) = Forwarding::begin(target.node, self.request(left));
        let target = target.address.as_str();
        let kind = match self.sent {
            _ if self.uri.path().ends_with("/applied") => ProxiedKind::LongPoll,
            Sent::Read => ProxiedKind::Read,
            _ => ProxiedKind::Write,
        };
        let is_short =
            self.sent != Sent::Write && number < SHORT_TRIES as usize && self.route.targets.len() > 1;
        let answer = host.forwarder.proxy(target, request, self.body.clone(), left, is_short, kind).await;
        forwarding.end(answer.as_ref().ok());
        let answer = answer.map_err(|(effect, reason)| (effect, failed(effect, reason)))?;
        if answer.status.is_success() {
            let mut answer = relay_answer(target, answer);
            cluster_id::name(host, &mut answer);
            return Ok(answer);
        }
        let (effect, error) = refusal(target, &answer);
        match answer.headers.get(HISTORY_CUT_HEADER).cloned() {
            // A final refusal also settles the earlier attempts.
            _ if answer.headers.contains_key(FINAL_HEADER) => Ok(final_refusal(error)),
            Some(cut) => Ok(([(HISTORY_CUT_HEADER, cut)], error).into_response()),
            None => Err((effect, error)),
        }
    }

    fn request(&self, within: Duration) -> Request {
        let cluster = self.node.cluster_id().unwrap_or_default().to_string();
        let call = self.uri.path().trim_start_matches('/');
        let mut request =
            Request::new(Method::POST, format!("{APP_PATH}{call}?{}", self.uri.query().unwrap_or_default()))
                .header(FORWARDED_HEADER, cluster.parse().expect("hexadecimal digits are a valid header"))
                .header(WITHIN_HEADER, HeaderValue::from(within.as_millis() as u64));
        for name in ["content-type", CLUSTER_ID_HEADER] {
            if let Some(value) = self.headers.get(name) {
                request = request.header(name, value.clone());
            }
        }
        if let Some(sent) = self.headers.get(GROUP_ID_HEADER) {
            // Send the route's id instead of the client's. The client knows no later id of this group, and
            // release 0.4.0 would misread the ids of other groups.
            let of_route = self.route.id.and_then(|id| group_id::header(&self.node.host, id));
            request = request.header(GROUP_ID_HEADER, of_route.unwrap_or_else(|| sent.clone()));
        }
        request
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

/// Interprets an error response from `target`.
fn refusal(target: &str, answer: &Answer) -> (Effect, AdminError) {
    let (effect, reason) = match ErrorBody::of(&answer.body) {
        _ if answer.requires_tls() => (Effect::NotTaken, format!("{target} accepts only TLS connections")),
        // These errors concern the two nodes, not the client.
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

/// Converts the response of `target` for the client. It names the leader, so that the client can go there
/// directly next time.
fn relay_answer(target: &str, Answer { mut headers, body, .. }: Answer) -> Response {
    let mut answer = body.into_response();
    let leader = headers.remove(LEADER_HEADER).or_else(|| target.parse().ok());
    if let Some(leader) = leader
        && may_name_peers()
    {
        answer.headers_mut().append(LEADER_HEADER, leader);
    }
    for name in ["content-type", GROUP_HEADER, GROUP_ID_HEADER].map(header::HeaderName::from_static) {
        if let Some(value) = headers.remove(&name) {
            answer.headers_mut().insert(name, value);
        }
    }
    answer
}
