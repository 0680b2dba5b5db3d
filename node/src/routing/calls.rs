//! Sends an encoded call to a group, or to the group of a slot.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::codec;
use openraft_client::WriteError;
use openraft_client::api::Effect;
use openraft_client::shared::attempts::{self, Sent};
use openraft_engine::ClusterId;

use super::replicas::{Attempt, Unanswered, try_each};
use super::{Directory, Known, Route};
use crate::base::deadline::RETRY_PAUSE;
use crate::base::message::{Address, LeaderRequest, Outcome};
use crate::host::replica::Replica;
use crate::records::record::RequestRecord;

/// A call that any replica of a group can answer.
pub(crate) struct Encoded {
    pub(crate) bytes: Bytes,
    pub(crate) sent: Sent,
    /// A stale read needs no leader, so the local replica answers it even if that has just failed another call.
    pub(crate) is_stale_read: bool,
    pub(crate) is_long_poll: bool,
}

/// An answer, with the group that gave it.
pub(crate) struct Answered<T> {
    pub(crate) group: u64,
    pub(crate) id: ClusterId,
    pub(crate) value: T,
}

impl<T> Answered<T> {
    pub(crate) fn try_map<U, E>(self, map: impl FnOnce(T) -> Result<U, E>) -> Result<Answered<U>, E> {
        Ok(Answered { group: self.group, id: self.id, value: map(self.value)? })
    }
}

/// Makes `call` in the group of `slot`, and follows the slot if it moves.
pub(crate) fn to_slot<'a>(
    node: &'a Replica,
    plan: &'a dyn Directory,
    (slot, known): (u16, &'a Known),
    call: &'a Encoded,
    limit: Duration,
) -> BoxFuture<'a, Result<Answered<Vec<u8>>, WriteError>> {
    Box::pin(async move {
        let env = &node.host.env;
        let end = env.now() + limit;
        loop {
            check_may_serve(node)?;
            let reason = match plan.route_to_slot(node, slot) {
                None => "this node has no group plan yet".to_owned(),
                Some(Route { group, .. }) if known.group.is_some_and(|named| named != group) => {
                    return Err(WriteError::Moved {
                        reason: format!("slot {slot} belongs to group {group}"),
                    });
                }
                Some(Route { group, id: None, .. }) => incomplete(group),
                Some(route @ Route { group, id: Some(id), .. }) => {
                    // This node may be cut off permanently, so the client should try another one now.
                    known.check(plan, group, id).map_err(|reason| WriteError::NotWritten { reason })?;
                    match to_group(node, plan, route, call, end.since(env.now())).await.into_result() {
                        Err(WriteError::NotWritten { reason } | WriteError::Moved { reason }) => reason,
                        done => return done.map(|value| Answered { group, id, value }),
                    }
                }
            };
            env.sleep(RETRY_PAUSE.min(end.since(env.now()))).await;
            if !attempts::has_time(call.sent, limit, end.since(env.now())) {
                return Err(WriteError::NotWritten { reason });
            }
        }
    })
}

/// Fails if this node has stopped or left its cluster, in which case its plan is meaningless.
pub(crate) fn check_may_serve(node: &Replica) -> Result<(), WriteError> {
    let metrics = node.raft.metrics();
    if let Some(fatal) = node.host.wrong_cluster.get().or(metrics.fatal.as_ref()) {
        return Err(WriteError::Stopped(node.host.why_stopped_for_client(fatal.clone())));
    }
    node.why_no_member_given(&metrics).map_or(Ok(()), |reason| Err(WriteError::NoMember { reason }))
}

fn incomplete(group: u64) -> String {
    format!("group {group} has not been fully created yet")
}

/// Makes `call` on one of the replicas in `route`. Only a replica with the route's group id answers.
pub(crate) fn to_group<'a>(
    node: &'a Replica,
    plan: &'a dyn Directory,
    mut route: Route,
    call: &'a Encoded,
    limit: Duration,
) -> BoxFuture<'a, Outcome> {
    Box::pin(async move {
        let group = route.group;
        let me = node.raft.replica().node_id;
        if let Some(record) = RequestRecord::current() {
            record.note_attempt(group, call.bytes.len());
            if call.is_long_poll {
                record.expect_to_wait();
            }
        }
        let Some(id) = route.id else { return Outcome::NotTaken(incomplete(group)) };
        plan.failures().sort(&mut route, me, node.host.env.now());
        if call.is_stale_read {
            route.targets.sort_by_key(|target| target.node != me);
        }
        let route = &route;
        let ask = |attempt| ask_one(node, plan, (route, id), call, attempt).boxed();
        let errors = match try_each(node, plan.failures(), route, call.sent, limit, ask).await {
            Ok(outcome) => return outcome,
            Err(Unanswered { errors, .. }) => errors,
        };
        // A replica that may recover is more informative than a refusal by an old release.
        match errors.into_iter().max_by_key(|outcome| !matches!(outcome, Outcome::Refused(_))) {
            Some(Outcome::Unknown(reason)) if call.sent == Sent::Read => Outcome::NotTaken(reason),
            Some(outcome) => outcome,
            None if route.targets.is_empty() => {
                Outcome::NotTaken(format!("no member of the cluster has a replica of group {group}"))
            }
            None => Outcome::NotTaken(format!("there was no time left to ask group {group}")),
        }
    })
}

async fn ask_one(
    node: &Replica,
    plan: &dyn Directory,
    (route, id): (&Route, ClusterId),
    call: &Encoded,
    Attempt { target, number, left }: Attempt<'_>,
) -> Result<Outcome, (Effect, Outcome)> {
    // A node that hangs must leave time for the next.
    let within = if call.sent == Sent::Read && number + 1 < route.targets.len() { left / 2 } else { left };
    let is_local = target.node == node.raft.replica().node_id;
    let outcome = if is_local {
        plan.answer(&node.host, route.group, id, &call.bytes, within).await
    } else {
        let request = codec::encode_value(&LeaderRequest::<()>::ForReplica(call.bytes.clone()));
        let address = Address { to: target.node, cluster_id: id, within_ms: within.as_millis() as u64 };
        let polling = call.is_long_poll.then(|| Box::new(node.host.forwarder.for_long_polls()));
        polling
            .as_deref()
            .unwrap_or(&node.host.forwarder)
            .send(&target.address, Some(route.group), address, &request)
            .await
    };
    match outcome {
        Outcome::NotTaken(_) => Err((Effect::NotTaken, outcome)),
        Outcome::Refused(_) if route.may_predate_calls && !is_local => Err((Effect::NotTaken, outcome)),
        Outcome::Unknown(_) => Err((Effect::Unknown, outcome)),
        outcome => Ok(outcome),
    }
}
