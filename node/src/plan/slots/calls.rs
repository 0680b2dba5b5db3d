//! Takes a [`Call`] to a replica of a planned group, on this node or another, and answers it there.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use openraft_adapters::{PlanEdit, SessionError, codec};
use openraft_client::shared::attempts::{self, Sent};
use openraft_client::{Consistency, Listing, Page, ReadError, SLOTS, WriteError};
use openraft_engine::{ClusterId, ClusterVersion, LogId, Timestamp};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use super::holdings::{HOLDINGS, Holdings, last_cut};
use super::keyed::routes_by_key;
use super::messages::{Call, Look, Survey};
use super::needs_version;
use crate::base::deadline::{self, PAUSE};
use crate::base::message::{Address, LeaderRequest, Outcome};
use crate::host::Host;
use crate::host::replica::Replica;
use crate::plan::guards::{open_replica, serving_replica};
use crate::plan::view::View;
use crate::plan::{Planning, rows};
use crate::request::carry_out::Calls;
use crate::request::submit;

/// For so long, a node that has failed a call is asked last.
const AVOIDED_FOR: Duration = Duration::from_secs(10);
/// The most rows that a page of a listing may be asked for.
const MOST_ROWS: u32 = 10_000;

/// When each node has last failed a call.
#[derive(Default)]
pub(in crate::plan) struct Failures(Mutex<BTreeMap<u64, Timestamp>>);

impl Call {
    fn sent(&self) -> Sent {
        // An edit fails if it arrives twice.
        if matches!(self, Self::Write(_)) { Sent::Write } else { Sent::Read }
    }

    fn time_limit(&self, host: &Host) -> Duration {
        let is_read = matches!(self, Self::Read(..) | Self::Look(_));
        deadline::time_for(if is_read { host.config.read_timeout_ms } else { host.config.write_timeout_ms })
    }
}

/// Makes `call` in the group of `slot`, and follows the slot if that moves. Also returns the group that has answered.
fn by_slot<'a>(
    node: &'a Replica,
    slot: u16,
    call: &'a Call,
) -> BoxFuture<'a, Result<(u64, Vec<u8>), WriteError>> {
    Box::pin(async move {
        let (env, limit) = (&node.host.env, call.time_limit(&node.host));
        let end = env.now() + limit;
        loop {
            let metrics = node.raft.metrics();
            if let Some(fatal) = node.host.wrong_cluster.get().or(metrics.fatal.as_ref()) {
                return Err(WriteError::Stopped(node.host.why_stopped(fatal.clone())));
            }
            if let Some(reason) = node.why_no_member_by(&metrics) {
                return Err(WriteError::NoMember { reason });
            }
            let reason = match Planning::on(&node.host).and_then(|planning| planning.present_view(node)) {
                None => "this node has no group plan yet".to_owned(),
                Some(view) => {
                    let group = view.layout.slots.group_of(slot);
                    match attempt(node, &view, group, call, end.since(env.now())).await.into_result() {
                        Err(WriteError::NotWritten { reason } | WriteError::Moved { reason }) => reason,
                        done => return done.map(|answer| (group, answer)),
                    }
                }
            };
            env.sleep(PAUSE.min(end.since(env.now()))).await;
            if !attempts::has_time(call.sent(), limit, end.since(env.now())) {
                return Err(WriteError::NotWritten { reason });
            }
        }
    })
}

/// Writes an encoded command in the group of `slot`. Returns that group, and the encoded reply.
pub(crate) async fn write(node: &Replica, slot: u16, command: Bytes) -> Result<(u64, Vec<u8>), WriteError> {
    by_slot(node, slot, &Call::Write(command)).await
}

/// The same for a query.
pub(crate) async fn read(
    node: &Replica,
    slot: u16,
    query: Bytes,
    consistency: Consistency,
) -> Result<(u64, Vec<u8>), ReadError> {
    if consistency == Consistency::Lease && !node.host.config.lease_reads {
        return Err(ReadError::LeasesOff);
    }
    read_by_slot(node, slot, &Call::Read(consistency, query)).await
}

async fn read_by_slot(node: &Replica, slot: u16, call: &Call) -> Result<(u64, Vec<u8>), ReadError> {
    let within = call.time_limit(&node.host);
    by_slot(node, slot, call).await.map_err(|error| match error {
        WriteError::Stopped(fatal) => ReadError::Stopped(fatal),
        WriteError::NoMember { reason } => ReadError::NoMember { reason },
        WriteError::Refused { reason } => ReadError::Refused { reason },
        error => ReadError::NotConfirmed { within, reason: error.into_reason() },
    })
}

/// See [`Node::list`](crate::Node::list).
pub(crate) async fn list(node: &Replica, listing: Listing) -> Result<Page, ReadError> {
    let refused = |reason: String| ReadError::Refused { reason };
    if !routes_by_key(node) {
        return Err(refused("listing rows needs a group plan and an application with keys".to_owned()));
    }
    if node.raft.is_initialized() && node.host.versions.for_groups() < ClusterVersion::SLOTS {
        return Err(refused(needs_version("listing rows")));
    }
    if !(1..=MOST_ROWS).contains(&listing.limit) {
        return Err(refused(format!("the page limit must be 1 to {MOST_ROWS} rows, not {}", listing.limit)));
    }
    let slot = first_slot(&listing).ok_or_else(|| {
        refused("the start position is invalid: use one that an earlier page returned".to_owned())
    })?;
    let (_, page) = read_by_slot(node, slot, &Call::Look(Look::List(listing))).await?;
    codec::decode_value(&page).map_err(refused)
}

/// The slot in which a page begins. The beginning is the key of a row as it is stored.
pub(crate) fn first_slot(listing: &Listing) -> Option<u16> {
    match listing.from[..] {
        [] => Some(0),
        [high, low, ..] => Some(u16::from_be_bytes([high, low])).filter(|slot| *slot < SLOTS),
        [_] => None,
    }
}

/// Makes `call` in the group that has this number and its id in `view`. An error says why it has failed.
pub(in crate::plan) async fn ask<T: DeserializeOwned>(
    node: &Replica,
    view: &View,
    group: u64,
    call: Call,
) -> Result<T, String> {
    let answer = attempt(node, view, group, &call, call.time_limit(&node.host)).await.into_result();
    let decoded = answer.map_err(WriteError::into_reason).and_then(|answer| codec::decode_value(&answer));
    decoded.map_err(|reason| format!("group {group}: {reason}"))
}

/// Writes `edits`, if there are any, and returns what the group says afterwards.
pub(super) async fn survey(
    node: &Replica,
    view: &View,
    group: u64,
    edits: Vec<PlanEdit>,
) -> Result<Survey, String> {
    ask(node, view, group, Call::Survey(edits)).await
}

pub(super) async fn look<T: DeserializeOwned>(
    node: &Replica,
    view: &View,
    group: u64,
    look: Look,
) -> Result<T, String> {
    ask(node, view, group, Call::Look(look)).await
}

/// Asks each node of the group once at most, this one first.
fn attempt<'a>(
    node: &'a Replica,
    view: &'a View,
    group: u64,
    call: &'a Call,
    within: Duration,
) -> BoxFuture<'a, Outcome> {
    Box::pin(async move {
        let (host, me, row) =
            (&node.host, node.raft.replica().node_id, view.group(group).unwrap_or_default());
        let Some((planning, group_id)) = Planning::on(host).zip(row.id().filter(|_| row.is_complete()))
        else {
            return Outcome::NotTaken(format!("group {group} has not been fully created yet"));
        };
        let (end, failures) = (host.env.now() + within, &planning.failures.0);
        let mut holders = view.holders_in_order(group, &row);
        let has_failed =
            |id: &u64| failures.lock().get(id).is_some_and(|at| host.env.now() < *at + AVOIDED_FOR);
        holders.sort_by_key(|id| (*id != me, has_failed(id)));
        let mut outcome =
            Outcome::NotTaken(format!("no member of the cluster has a replica of group {group}"));
        let mut may_come_back = None;
        for (at, id) in holders.iter().enumerate() {
            let left = end.since(host.env.now());
            if at > 0 && !attempts::has_time(call.sent(), within, left) {
                break;
            }
            // A node that hangs must leave time for the next.
            let within = if call.sent() == Sent::Read && at + 1 < holders.len() { left / 2 } else { left };
            outcome = if *id == me {
                answer(planning, host, (group, group_id), call.clone(), within).await
            } else {
                let request =
                    codec::encode_value(&LeaderRequest::<()>::ForReplica(codec::encode_value(call).into()));
                let address = Address { to: *id, cluster_id: group_id, within_ms: within.as_millis() as u64 };
                host.forwarder
                    .send(view.address_of(*id).unwrap_or_default(), Some(group), address, &request)
                    .await
            };
            // Until keys are checked, a member may run a release that refuses every call.
            if matches!(outcome, Outcome::Refused(_)) && *id != me && view.layout.moves.is_none() {
                continue;
            }
            if !matches!(outcome, Outcome::NotTaken(_) | Outcome::Unknown(_)) {
                return outcome;
            }
            failures.lock().insert(*id, host.env.now());
            match &outcome {
                Outcome::Unknown(_) if call.sent() == Sent::Write => return outcome,
                Outcome::Unknown(reason) | Outcome::NotTaken(reason) => may_come_back = Some(reason.clone()),
                _ => {}
            }
        }
        may_come_back.map_or(outcome, Outcome::NotTaken)
    })
}

#[async_trait]
impl Calls for Planning {
    fn has_key(&self, command: &dyn Any) -> bool {
        self.keyed.as_ref().is_some_and(|keyed| keyed.key_of(command).is_some())
    }

    fn routes_by_key(&self) -> bool {
        Planning::routes_by_key(self)
    }

    async fn answer(
        &self,
        host: &Arc<Host>,
        group: u64,
        group_id: ClusterId,
        call: &[u8],
        within: Duration,
    ) -> Outcome {
        match codec::decode_value(call) {
            Ok(call) => answer(self, host, (group, group_id), call, within).await,
            Err(cause) => {
                Outcome::NotTaken(format!("the node does not support this call ({cause}): upgrade it"))
            }
        }
    }
}

async fn answer(
    planning: &Planning,
    host: &Arc<Host>,
    (group, group_id): (u64, ClusterId),
    call: Call,
    within: Duration,
) -> Outcome {
    let replica = if matches!(call, Call::Survey(_)) {
        open_replica(host, group)
    } else {
        serving_replica(host, group)
    };
    let Some(replica) =
        replica.filter(|replica| replica.cluster_id() == Some(group_id) && !replica.raft.refuses_clients())
    else {
        return Outcome::NotTaken(format!("no replica of group {group} is serving at {}", host.address));
    };
    let answering = async {
        match (call, &planning.keyed) {
            (Call::Transfer(to), _) => {
                submit::request::<u64>(&replica, LeaderRequest::Transfer(Some(to))).await.map(|_| Vec::new())
            }
            (_, None) => Err(WriteError::NotWritten {
                reason: format!("the application at {} does not define keys", host.address),
            }),
            (Call::Write(command), Some(keyed)) => keyed.write(&replica, &command).await,
            (Call::Read(consistency, query), Some(keyed)) => {
                keyed.read(&replica, &query, consistency).await.map_err(unread)
            }
            (Call::Survey(edits), _) => {
                survey_here(planning, &replica, group, edits).await.map(|survey| codec::encode_value(&survey))
            }
            (Call::Look(look), Some(keyed)) => {
                replica.confirm(Consistency::Linearizable).await.map_err(unread)?;
                keyed.look(group, look).await.map_err(unread)
            }
        }
    };
    match deadline::at_most(&host.env, within, Box::pin(answering)).await {
        Ok(answer) => Outcome::Done(answer),
        Err(WriteError::Moved { .. }) => Outcome::NotInSession(SessionError::Moved),
        Err(error) => Outcome::failed(error.code().effect(), error.into_reason()),
    }
}

fn unread(error: ReadError) -> WriteError {
    match error {
        ReadError::Moved { reason } => WriteError::Moved { reason },
        ReadError::Refused { reason } => WriteError::Refused { reason },
        error => WriteError::NotWritten { reason: error.to_string() },
    }
}

async fn survey_here(
    planning: &Planning,
    replica: &Replica,
    group: u64,
    edits: Vec<PlanEdit>,
) -> Result<Survey, WriteError> {
    if !edits.is_empty() {
        let _: LogId<u64> = submit::request(replica, LeaderRequest::ChangePlan(edits)).await?;
    }
    let confirmed = replica.confirm(Consistency::Linearizable).await.map_err(unread)?;
    let (table, cuts, metrics) =
        (planning.tables.table(group), planning.tables.cuts(group), replica.raft.metrics());
    let row = table.get(HOLDINGS).cloned();
    let applied = row.as_ref().map_or(0, |row| row.generation).max(confirmed.index);
    let clock = rows::read(&table, HOLDINGS).map(|holdings: Holdings| holdings.clock).unwrap_or_default();
    let ((version, gaps), members) = (clock.version_over(&cuts, applied), &metrics.membership);
    Ok(Survey {
        row,
        cut: last_cut(&cuts),
        applied,
        version,
        gaps,
        may_check_keys: members.log_id <= metrics.committed
            && members.membership.version() >= ClusterVersion::SLOTS,
        size: planning.tables.size(group),
        has_tables: planning.keyed.as_ref().is_some_and(|keyed| keyed.has_tables(group)),
    })
}
