//! Writes a command in the group of its slot, in one of this node's sessions there.
//!
//! A session belongs to one group. So while an attempt is in doubt, the command goes only to that group, until the group itself
//! says that the slot has moved. It consults the session first, so that answer covers all attempts.

use bytes::Bytes;
use futures::FutureExt;
use openraft_adapters::{ClientSession, codec};
use openraft_client::WriteError;
use openraft_client::shared::attempts::Attempts;
use openraft_engine::Timestamp;

use super::Planning;
use crate::base::deadline::{self, PAUSE};
use crate::host::replica::Replica;
use crate::plan::stored::messages::Call;
use crate::request::sessions::in_session;
use crate::routing::calls::{check_may_serve, to_group};
use crate::routing::{Directory, Route};

/// Returns the encoded reply.
pub(crate) async fn write(node: &Replica, slot: u16, command: Bytes) -> Result<Vec<u8>, WriteError> {
    let plan = Planning::on(&node.host).ok_or_else(|| not_written("this node cannot follow a group plan"))?;
    write_along(node, &**plan, slot, command).await
}

fn not_written(reason: &str) -> WriteError {
    WriteError::NotWritten { reason: reason.to_owned() }
}

/// Like [`write()`], but finds the group and its replicas in `plan`.
pub(crate) async fn write_along(
    node: &Replica,
    plan: &dyn Directory,
    slot: u16,
    command: Bytes,
) -> Result<Vec<u8>, WriteError> {
    let (env, limit) = (&node.host.env, deadline::time_for(node.host.config.write_timeout_ms));
    let (end, mut attempts) = (env.now() + limit, Attempts::new(limit));
    loop {
        check_may_serve(node)?;
        let written = match plan.route_to_slot(node, slot) {
            Some(route) => {
                let group = Destination { node, plan, route, end };
                let (open, write) =
                    (|| group.open().boxed(), |session| group.write(session, command.clone()).boxed());
                in_session(&node.host, (group.route.group, group.route.id), open, write).await
            }
            None => Err(not_written("this node has no group plan yet")),
        };
        match written {
            Err(WriteError::NotWritten { reason } | WriteError::Moved { reason }) => {
                attempts.failed(WriteError::NotWritten { reason }, true)?;
            }
            written => return written,
        }
        env.sleep(PAUSE.min(end.since(env.now()))).await;
        attempts.check_time(end.since(env.now()))?;
    }
}

struct Destination<'a> {
    node: &'a Replica,
    plan: &'a dyn Directory,
    route: Route,
    end: Timestamp,
}

impl Destination<'_> {
    /// A replica that hangs gets only half of the time, so that another can be asked.
    async fn call(&self, call: &Call) -> Result<Vec<u8>, WriteError> {
        let within = self.end.since(self.node.host.env.now()) / 2;
        to_group(self.node, self.plan, self.route.clone(), &call.encoded(), within).await.into_result()
    }

    async fn open(&self) -> Result<ClientSession, WriteError> {
        codec::decode_value(&self.call(&Call::OpenSession).await?)
            .map_err(|reason| WriteError::Refused { reason })
    }

    async fn write(&self, session: ClientSession, command: Bytes) -> Result<Vec<u8>, WriteError> {
        let (env, call) = (&self.node.host.env, Call::WriteInSession(session, command));
        let mut attempts = Attempts::new(self.end.since(env.now()));
        loop {
            match self.call(&call).await {
                Err(error) if attempts.in_doubt() || matches!(error, WriteError::OutcomeUnknown { .. }) => {
                    attempts.failed(error, true)?;
                }
                written => return written,
            }
            env.sleep(PAUSE.min(self.end.since(env.now()))).await;
            attempts.check_time(self.end.since(env.now()))?;
        }
    }
}
