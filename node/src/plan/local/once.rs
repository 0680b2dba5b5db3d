//! Writes a command at most once in the group of its slot, using one of this node's client sessions in that group.
//!
//! A session belongs to one group, and cannot detect a duplicate in another. So there are two retry loops:
//!
//! - The inner one, [`Destination::write_until_certain`], resends to the same group while an attempt is in doubt.
//! - The outer one, [`write_along`], looks the group up again, but only if no attempt has had an effect.
//!
//! The group's own answer that the slot has moved ends the doubt. The group consults the session before the slot, so that
//! answer covers all earlier attempts.
//!
//! An application can also hold the session itself. It then runs the outer loop: see [`write_in_session`].

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use openraft_adapters::{ClientSession, codec};
use openraft_client::WriteError;
use openraft_client::shared::attempts::Attempts;
use openraft_engine::{ClusterId, Timestamp};
use serde::{Deserialize, Serialize};

use super::Planning;
use crate::base::deadline::{self, RETRY_PAUSE};
use crate::host::replica::Replica;
use crate::plan::stored::messages::Call;
use crate::request::sessions::in_session;
use crate::routing::calls::{check_may_serve, to_group, to_slot};
use crate::routing::{Directory, Known, Route};

/// For [`Attempts::failed`]: a write in a session takes effect once, even if it arrives twice.
const REPEATABLE: bool = true;

/// Writes the encoded `command` in the group of `slot`, and returns the encoded reply.
pub(crate) async fn write(node: &Replica, slot: u16, command: Bytes) -> Result<Vec<u8>, WriteError> {
    write_along(node, planning_of(node)?, slot, command).await
}

fn planning_of(node: &Replica) -> Result<&Planning, WriteError> {
    let planning =
        Planning::on(&node.host).ok_or_else(|| not_written("this node cannot follow a group plan"))?;
    Ok(planning)
}

/// The group in which a session was opened. Applications store this, so its encoding must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionGroup {
    number: u64,
    /// A recovery gives the group another id. It may then have lost the record of a write whose rows have moved away, so
    /// its answers would no longer cover earlier attempts.
    id: ClusterId,
}

/// Opens a session in the group of `slot`, for the application.
pub(crate) async fn open_session(
    node: &Replica,
    slot: u16,
) -> Result<(SessionGroup, ClientSession), WriteError> {
    let timeout = deadline::cap_timeout_ms(node.host.config.write_timeout_ms);
    let call = Call::OpenSession.encoded();
    let answered = to_slot(node, planning_of(node)?, (slot, &Known::default()), &call, timeout).await?;
    let session = codec::decode_value(&answered.value).map_err(|reason| WriteError::Refused { reason })?;
    Ok((SessionGroup { number: answered.group, id: answered.id }, session))
}

/// Writes the encoded `command` in a session from [`open_session`], and returns the encoded reply. It never goes to another
/// group, whatever the plan says about the command's slot.
pub(crate) async fn write_in_session(
    node: &Replica,
    group: SessionGroup,
    session: ClientSession,
    command: Bytes,
) -> Result<Vec<u8>, WriteError> {
    let planning = planning_of(node)?;
    let env = &node.host.env;
    let timeout = deadline::cap_timeout_ms(node.host.config.write_timeout_ms);
    let deadline = env.now() + timeout;
    let mut attempts = Attempts::new(timeout);
    loop {
        check_may_serve(node)?;
        let result = match route_to(node, planning, group).await {
            Ok(route) => {
                let destination = Destination { node, plan: planning, route, deadline };
                destination.write_until_certain(session, command.clone()).await
            }
            Err(error) => Err(error),
        };
        match result {
            Err(error @ WriteError::NotWritten { .. }) => attempts.failed(error, REPEATABLE)?,
            result => return result,
        }
        env.sleep(RETRY_PAUSE.min(deadline.since(env.now()))).await;
        attempts.check_time(deadline.since(env.now()))?;
    }
}

/// Finds the replicas of a session's group, provided that it still has the same id.
async fn route_to(node: &Replica, planning: &Planning, group: SessionGroup) -> Result<Route, WriteError> {
    let applied = planning.applied_view(node).map(|view| view.route(group.number));
    if let Some(route) = applied.filter(|route| route.id == Some(group.id)) {
        return Ok(route);
    }

    // This node's plan may be older than the session.
    let view = planning.confirmed_view(node).await.map_err(|reason| WriteError::NotWritten { reason })?;
    let confirmed = view.map(|view| view.route(group.number));
    confirmed.filter(|route| route.id == Some(group.id)).ok_or_else(|| WriteError::SessionOver {
        reason: format!("group {} has been removed or recovered since the session was opened", group.number),
    })
}

/// Like [`write()`], but finds the group and its replicas in `plan`.
pub(crate) async fn write_along(
    node: &Replica,
    plan: &dyn Directory,
    slot: u16,
    command: Bytes,
) -> Result<Vec<u8>, WriteError> {
    let env = &node.host.env;
    let timeout = deadline::cap_timeout_ms(node.host.config.write_timeout_ms);
    let deadline = env.now() + timeout;
    let mut attempts = Attempts::new(timeout);
    loop {
        check_may_serve(node)?;
        let result = match plan.route_to_slot(node, slot) {
            Some(route) => Destination { node, plan, route, deadline }.write(&command).await,
            None => Err(not_written("this node has no group plan yet")),
        };
        match result {
            Err(WriteError::NotWritten { reason } | WriteError::Moved { reason }) => {
                attempts.failed(WriteError::NotWritten { reason }, REPEATABLE)?;
            }
            result => return result,
        }
        env.sleep(RETRY_PAUSE.min(deadline.since(env.now()))).await;
        attempts.check_time(deadline.since(env.now()))?;
    }
}

fn not_written(reason: &str) -> WriteError {
    WriteError::NotWritten { reason: reason.to_owned() }
}

/// The group that owns the slot, according to this node's plan.
struct Destination<'a> {
    node: &'a Replica,
    plan: &'a dyn Directory,
    route: Route,
    deadline: Timestamp,
}

impl Destination<'_> {
    /// Writes `command` in an idle session of this group, or in a new one.
    async fn write(&self, command: &Bytes) -> Result<Vec<u8>, WriteError> {
        in_session(
            &self.node.host,
            (self.route.group, self.route.id),
            || self.open_session().boxed(),
            |session| self.write_until_certain(session, command.clone()).boxed(),
        )
        .await
    }

    async fn open_session(&self) -> Result<ClientSession, WriteError> {
        let response = self.send(&Call::OpenSession).await?;
        codec::decode_value(&response).map_err(|reason| WriteError::Refused { reason })
    }

    /// Resends the write while its outcome is unknown, until the deadline or until a retry cannot help.
    async fn write_until_certain(
        &self,
        session: ClientSession,
        command: Bytes,
    ) -> Result<Vec<u8>, WriteError> {
        let call = Call::WriteInSession(session, command);
        let mut attempts = Attempts::new(self.time_left());
        loop {
            let error = match self.send(&call).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            let is_in_doubt = attempts.in_doubt() || matches!(error, WriteError::OutcomeUnknown { .. });
            if !is_in_doubt {
                return Err(error);
            }
            attempts.failed(error, REPEATABLE)?;
            self.node.host.env.sleep(RETRY_PAUSE.min(self.time_left())).await;
            attempts.check_time(self.time_left())?;
        }
    }

    async fn send(&self, call: &Call) -> Result<Vec<u8>, WriteError> {
        // If a replica hangs, half of the time remains for asking another one.
        let timeout = self.time_left() / 2;
        to_group(self.node, self.plan, self.route.clone(), &call.encoded(), timeout).await.into_result()
    }

    fn time_left(&self) -> Duration {
        self.deadline.since(self.node.host.env.now())
    }
}
