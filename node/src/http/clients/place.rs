//! Finds the group that a client's request names, and decides whether to serve it locally or forward it.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use openraft_client::api::{Code, Effect};
use openraft_client::shared::attempts::Sent;
use openraft_client::{Consistency, Operation, SLOTS, slot_of};

use super::forwarding::{FORWARDED_HEADER, Forwarded, check_cluster};
use super::{Encoding, LONG_POLL_MS, ServedApp, group_id, no_replica, read_whole_body};
use crate::host::replica::Replica;
use crate::http::admin::error::{AdminError, AdminErrorCode};
use crate::plan::local::Planning;
use crate::plan::local::guards::serving_replica;
use crate::plan::local::routes::slot_map;
use crate::records::record::RequestRecord;
use crate::records::recorder::Kind;
use crate::routing::Directory;

/// The group or slot that a request's query string names.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Named {
    pub(super) group: Option<u64>,
    pub(super) slot: Option<u16>,
}

impl Named {
    /// Parses a query string, and also returns its other parameters. Returns `None` if a value is invalid or
    /// given twice.
    pub(super) fn split(query: &str) -> Option<(Self, String)> {
        let mut named = Self::default();
        let mut rest = Vec::new();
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
            // A group can serve while group 0 is unavailable.
            (Some(group), _) | (None, Ok(group)) => Ok(group),
            (None, Err(error)) => Err(AdminError::new(error.code.into(), error.message)),
        }
    }
}

/// What a request does, which determines how it may be forwarded and retried.
#[derive(Clone, Copy)]
pub(super) enum RequestKind {
    OpenSession,
    Write { in_session: bool },
    Read(Consistency),
    LongPoll,
}

/// A request that names its group.
pub(super) struct GroupRequest<'a> {
    node: &'a Arc<Replica>,
    named: &'a Named,
    uri: &'a Uri,
    headers: &'a HeaderMap,
    sent: Sent,
    /// A stale read needs no leader, so the local replica serves it even if it has just failed another request.
    is_stale_read: bool,
    /// How long other nodes may take.
    limit_ms: u64,
    /// Describes its body for the record, in case it is forwarded without being decoded.
    described_by: Option<&'a dyn ServedApp>,
    kind: RequestKind,
}

pub(super) enum Place {
    /// This replica serves the request, which has this body.
    Here(Arc<Replica>, Body),
    /// Another node has answered.
    Elsewhere(Response),
}

impl<'a> GroupRequest<'a> {
    /// `node` is the replica of group 0.
    pub(super) fn new(
        node: &'a Arc<Replica>,
        named: &'a Named,
        uri: &'a Uri,
        headers: &'a HeaderMap,
        kind: RequestKind,
    ) -> Self {
        let config = &node.host.config;
        let (sent, limit_ms) = match kind {
            // This may be retried like a read, because a session that nobody uses expires.
            RequestKind::OpenSession => (Sent::Read, config.write_timeout_ms),
            RequestKind::Write { in_session } => (Sent::write(in_session, false), config.write_timeout_ms),
            RequestKind::Read(_) => (Sent::Read, config.read_timeout_ms),
            RequestKind::LongPoll => (Sent::Read, LONG_POLL_MS),
        };
        let is_stale_read = matches!(kind, RequestKind::Read(Consistency::Stale));
        RequestRecord::with_current(|record| match kind {
            RequestKind::OpenSession => {}
            RequestKind::Write { .. } => record.note_kind(Kind::Write),
            RequestKind::Read(_) => record.note_kind(Kind::Read),
            RequestKind::LongPoll => record.expect_to_wait(),
        });
        Self { node, named, uri, headers, sent, is_stale_read, limit_ms, described_by: None, kind }
    }

    pub(super) fn described_by(self, app: &'a dyn ServedApp) -> Self {
        Self { described_by: Some(app), ..self }
    }

    fn describe(&self, body: &[u8]) {
        let (Some(app), Some(record)) = (self.described_by, RequestRecord::current()) else { return };
        let encoding = Encoding::of(self.headers);
        match self.kind {
            RequestKind::Write { .. } => {
                // During an upgrade, the other node may know a command that this one does not.
                let unknown = || Operation::new("write").unknown_keys();
                record.add_write(app.describe_command(encoding, body).unwrap_or_else(unknown));
            }
            RequestKind::Read(_) if let Some(operation) = app.describe_query(encoding, body) => {
                record.add_read(operation)
            }
            _ => {}
        }
    }

    pub(super) async fn find(self, body: Body) -> Result<Place, AdminError> {
        let node = self.node;
        let host = &node.host;
        check_cluster(node, self.headers)?;
        let group = self.named.group(node)?;
        if group == 0 {
            return Ok(Place::Here(node.clone(), body));
        }
        let local = serving_replica(host, group).map(Arc::new);
        group_id::check_not_replaced(host, self.headers, group, || local.as_ref()?.cluster_id())?;
        if let Some(planning) = Planning::on(host)
            && !self.prefers_local(planning, group, local.as_deref())
            && !self.headers.contains_key(FORWARDED_HEADER)
        {
            // Boxed, so that the futures of all other requests stay small.
            return Box::pin(self.try_others(planning, group, local, body)).await;
        }
        // If the replica cannot serve, it will explain why.
        Ok(Place::Here(local.ok_or_else(|| no_replica(group))?, body))
    }

    /// Whether to use the `local` replica without trying any other first.
    fn prefers_local(&self, planning: &Planning, group: u64, local: Option<&Replica>) -> bool {
        let me = self.node.raft.replica().node_id;
        local.is_some_and(can_serve)
            && (self.is_stale_read
                || planning.failures().of(me, Some(group), self.node.host.env.now()).is_none())
    }

    /// Tries the replicas that come before the `local` one.
    async fn try_others(
        &self,
        planning: &Planning,
        group: u64,
        local: Option<Arc<Replica>>,
        body: Body,
    ) -> Result<Place, AdminError> {
        let Self { node, uri, headers, sent, .. } = *self;
        let me = node.raft.replica().node_id;
        let mut route = planning.route(node, group).unwrap_or_default();
        planning.failures().sort(&mut route, me, node.host.env.now());
        let is_usable = local.as_deref().is_some_and(can_serve);
        if is_usable && let Some(position) = route.targets.iter().position(|target| target.node == me) {
            route.targets.truncate(position);
        }
        route.targets.retain(|target| target.node != me);
        if route.targets.is_empty() {
            return Ok(Place::Here(local.ok_or_else(|| no_replica(group))?, body));
        }
        group_id::check_not_replaced(&node.host, headers, group, || route.id)?;
        let forwarded =
            Forwarded { node, route: &route, uri, headers, body: read_whole_body(node, body).await?, sent };
        self.describe(&forwarded.body);
        match (forwarded.send(planning.failures(), self.limit_ms).await, local) {
            (Err(error), Some(local)) if is_usable && Code::from(error.code).effect() == Effect::NotTaken => {
                RequestRecord::with_current(RequestRecord::forget_open_writes);
                Ok(Place::Here(local, forwarded.body.into()))
            }
            (answer, _) => answer.map(Place::Elsewhere),
        }
    }
}

fn can_serve(replica: &Replica) -> bool {
    let metrics = replica.raft.metrics();
    !metrics.is_broken()
        && !metrics.removed
        && replica.raft.state_loss().is_none()
        && !replica.raft.refuses_clients()
}

/// Lets later requests try other replicas first, if `error` is a failure of the `local` one.
pub(super) fn record_failure(local: &Replica, error: &AdminError) {
    if let Some((planning, group)) = Planning::on(&local.host).zip(local.group()) {
        let me = local.raft.replica().node_id;
        planning.failures().record(me, (me, group), Code::from(error.code).effect(), local.host.env.now());
    }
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
