//! Writes a command at most once in the group of its slot, using one of this node's client sessions in that group.
//!
//! A session belongs to one group, and cannot detect a duplicate in another. So there are two retry loops:
//!
//! - The inner one, [`Destination::write_until_certain`], resends to the same group while an attempt is in doubt.
//! - The outer one, [`write_along`], looks the group up again, but only if no attempt has had an effect.
//!
//! The group's own answer that the slot has moved ends the doubt. The group consults the session before the slot, so that
//! answer covers all earlier attempts.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use openraft_adapters::{ClientSession, codec};
use openraft_client::WriteError;
use openraft_client::shared::attempts::Attempts;
use openraft_engine::Timestamp;

use super::Planning;
use crate::base::deadline::{self, RETRY_PAUSE};
use crate::host::replica::Replica;
use crate::plan::stored::messages::Call;
use crate::request::sessions::in_session;
use crate::routing::calls::{check_may_serve, to_group};
use crate::routing::{Directory, Route};

/// For [`Attempts::failed`]: a write in a session takes effect once, even if it arrives twice.
const REPEATABLE: bool = true;

/// Writes the encoded `command` in the group of `slot`, and returns the encoded reply.
pub(crate) async fn write(node: &Replica, slot: u16, command: Bytes) -> Result<Vec<u8>, WriteError> {
    let Some(planning) = Planning::on(&node.host) else {
        return Err(not_written("this node cannot follow a group plan"));
    };
    write_along(node, &**planning, slot, command).await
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
