//! Sends a [`Call`] to a planned group through [`routing`], and answers it on the replica that gets it.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft_adapters::{PlanEdit, SessionError, codec};
use openraft_client::shared::attempts::Sent;
use openraft_client::shared::first_slot;
use openraft_client::{Consistency, Listing, Page, ReadError, WriteError};
use openraft_engine::{ClusterId, ClusterVersion, LogId};
use serde::de::DeserializeOwned;

use super::guards::{open_replica, serving_replica};
use super::keyed::routes_by_key;
use super::{Planning, needs_version};
use crate::base::deadline;
use crate::base::message::{LeaderRequest, Outcome};
use crate::erased::metrics::Metrics;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::plan::stored::copies::LEFTOVERS;
use crate::plan::stored::holdings::{HOLDINGS, Holdings, last_cut};
use crate::plan::stored::messages::{Call, Look, Survey};
#[cfg(feature = "sled")]
use crate::plan::stored::messages::{FeedAnswer, FeedRequest};
use crate::plan::stored::rows;
use crate::plan::stored::view::View;
use crate::request::carry_out::Calls;
use crate::request::submit;
use crate::routing::calls::{Answered, Encoded};
use crate::routing::{self, Known, Route};

/// The most rows that a page of a listing may be asked for.
const MOST_ROWS: u32 = 10_000;

impl Call {
    pub(crate) fn encoded(&self) -> Encoded {
        Encoded {
            bytes: codec::encode_value(self).into(),
            // An edit fails if it arrives twice. The caller of a write in a session must learn of each attempt that is in doubt.
            sent: if matches!(self, Self::Write(_) | Self::WriteInSession(..)) {
                Sent::Write
            } else {
                Sent::Read
            },
            is_stale_read: matches!(self, Self::Read(Consistency::Stale, _)),
            is_long_poll: matches!(self, Self::Follow(_)),
        }
    }

    fn time_limit(&self, host: &Host) -> Duration {
        let is_read = matches!(self, Self::Read(..) | Self::Look(_) | Self::Follow(_));
        deadline::time_for(if is_read { host.config.read_timeout_ms } else { host.config.write_timeout_ms })
    }
}

/// A slot, and what the client that asks for it knows.
type ForSlot<'a> = (u16, &'a Known);

async fn by_slot(node: &Replica, slot: ForSlot<'_>, call: Call) -> Result<Answered<Vec<u8>>, WriteError> {
    let no_plan = || WriteError::NotWritten { reason: "this node cannot follow a group plan".to_owned() };
    let planning = Planning::on(&node.host).ok_or_else(no_plan)?;
    let (limit, encoded) = (call.time_limit(&node.host), call.encoded());
    drop(call);
    routing::calls::to_slot(node, &**planning, slot, &encoded, limit).await
}

/// Writes an encoded command in the group of `slot`, and returns the encoded reply.
pub(crate) async fn write(
    node: &Replica,
    slot: ForSlot<'_>,
    command: Bytes,
) -> Result<Answered<Vec<u8>>, WriteError> {
    by_slot(node, slot, Call::Write(command)).await
}

/// The same for a query.
pub(crate) async fn read(
    node: &Replica,
    slot: ForSlot<'_>,
    query: Bytes,
    consistency: Consistency,
) -> Result<Answered<Vec<u8>>, ReadError> {
    if consistency == Consistency::Lease && !node.host.config.lease_reads {
        return Err(ReadError::LeasesOff);
    }
    read_by_slot(node, slot, Call::Read(consistency, query)).await
}

async fn read_by_slot(node: &Replica, slot: ForSlot<'_>, call: Call) -> Result<Answered<Vec<u8>>, ReadError> {
    let within = call.time_limit(&node.host);
    by_slot(node, slot, call).await.map_err(|error| match error {
        WriteError::Stopped(fatal) => ReadError::Stopped(fatal),
        WriteError::NoMember { reason } => ReadError::NoMember { reason },
        WriteError::Refused { reason } => ReadError::Refused { reason },
        WriteError::Moved { reason } => ReadError::Moved { reason },
        error => ReadError::NotConfirmed { within, reason: error.into_reason() },
    })
}

/// The next page of the feed of a routing key. It is empty if nothing has happened for a while.
#[cfg(feature = "sled")]
pub(crate) async fn follow(node: &Replica, request: FeedRequest) -> Result<FeedAnswer, ReadError> {
    let refused = |reason: String| ReadError::Refused { reason };
    let slot = request.routing_key.as_deref().map(openraft_client::slot_of);
    let slot = slot.ok_or_else(|| refused(super::keyed::NAMES_NO_GROUP.to_owned()))?;
    codec::decode_value(&read_by_slot(node, (slot, &Known::default()), Call::Follow(request)).await?.value)
        .map_err(refused)
}

/// See [`Node::list`](crate::Node::list).
pub(crate) async fn list(
    node: &Replica,
    listing: Listing,
    known: &Known,
) -> Result<Answered<Page>, ReadError> {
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
    let page = read_by_slot(node, (slot, known), Call::Look(Look::List(listing))).await?;
    page.try_map(|page| codec::decode_value(&page).map_err(refused))
}

/// Makes `call` in the group that has this number and its id in `view`. An error says why it has failed.
pub(crate) async fn ask<T: DeserializeOwned>(
    node: &Replica,
    view: &View,
    group: u64,
    call: Call,
) -> Result<T, String> {
    ask_along(node, view.route(group), &call, call.time_limit(&node.host)).await
}

/// Like [`ask`], but only the replica on node `id` may answer.
pub(crate) async fn ask_node<T: DeserializeOwned>(
    node: &Replica,
    view: &View,
    (group, id): (u64, u64),
    call: Call,
    within: Duration,
) -> Result<T, String> {
    let mut route = view.route(group);
    route.targets.retain(|target| target.node == id);
    ask_along(node, route, &call, within).await
}

pub(crate) async fn ask_along<T: DeserializeOwned>(
    node: &Replica,
    route: Route,
    call: &Call,
    within: Duration,
) -> Result<T, String> {
    let (group, planning) = (route.group, Planning::on(&node.host).ok_or("this node has no group plan")?);
    let answer =
        routing::calls::to_group(node, &**planning, route, &call.encoded(), within).await.into_result();
    let decoded = answer.map_err(WriteError::into_reason).and_then(|answer| codec::decode_value(&answer));
    decoded.map_err(|reason| format!("group {group}: {reason}"))
}

/// A survey that includes the group's leftovers.
pub(crate) async fn inspect(node: &Replica, view: &View, group: u64) -> Result<Survey, String> {
    let found = survey(node, view, group, Vec::new()).await?;
    // Only a recovery leaves any.
    if found.row.is_none() || found.cut == 0 || view.layout.epoch() == 0 {
        return Ok(found);
    }
    Ok(Survey { leftovers: ask(node, view, group, Call::Leftovers).await?, ..found })
}

/// Like [`inspect`], for a step that a recovery needs. It must succeed on replicas of release 0.4.0 too, which do not tell their
/// leftovers. If the group has some, they then stay where they are.
pub(crate) async fn inspect_any_release(node: &Replica, view: &View, group: u64) -> Result<Survey, String> {
    match inspect(node, view, group).await {
        Err(_) if view.members.membership.version() < ClusterVersion::SAFE_RECOVERY => {
            survey(node, view, group, Vec::new()).await
        }
        found => found,
    }
}

/// Writes `edits`, if there are any, and returns what the group says afterwards.
pub(crate) async fn survey(
    node: &Replica,
    view: &View,
    group: u64,
    edits: Vec<PlanEdit>,
) -> Result<Survey, String> {
    ask(node, view, group, Call::Survey(edits)).await
}

pub(crate) async fn look<T: DeserializeOwned>(
    node: &Replica,
    view: &View,
    group: u64,
    look: Look,
) -> Result<T, String> {
    ask(node, view, group, Call::Look(look)).await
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
    let replica =
        if matches!(call, Call::Survey(_) | Call::Leftovers | Call::SetAsideStale(_) | Call::HasVersion(_)) {
            open_replica(host, group)
        } else {
            serving_replica(host, group)
        };
    let Some(replica) =
        replica.filter(|replica| replica.cluster_id() == Some(group_id) && !replica.raft.refuses_clients())
    else {
        return Outcome::NotTaken(format!("no replica of group {group} is serving at {}", host.address));
    };
    let no_directory = || WriteError::Refused { reason: "the node has no data directory".to_owned() };
    let dir = || host.rejoining.dir.path().map(ToOwned::to_owned).ok_or_else(no_directory);
    let answering = async {
        match (call, &planning.keyed) {
            (Call::Transfer(to), _) => {
                submit::request::<u64>(&replica, LeaderRequest::Transfer(Some(to))).await.map(|_| Vec::new())
            }
            (_, None) => Err(WriteError::NotWritten {
                reason: format!("the application at {} does not define keys", host.address),
            }),
            (Call::Write(command), Some(keyed)) => keyed.write(&replica, None, &command).await,
            (Call::WriteInSession(session, command), Some(keyed)) => {
                keyed.write(&replica, Some(session), &command).await
            }
            (Call::OpenSession, _) => {
                submit::open_session(&replica).await.map(|session| codec::encode_value(&session))
            }
            (Call::Follow(request), Some(keyed)) => keyed
                .follow(&replica, &request, within / 2)
                .await
                .map(|page| codec::encode_value(&page))
                .map_err(unread),
            (Call::Read(consistency, query), Some(keyed)) => {
                keyed.read(&replica, &query, consistency).await.map_err(unread)
            }
            (Call::Survey(edits), _) => {
                survey_here(planning, &replica, group, edits).await.map(|survey| codec::encode_value(&survey))
            }
            (Call::Leftovers, _) => {
                replica.confirm(Consistency::Linearizable).await.map_err(unread)?;
                Ok(codec::encode_value(&planning.tables.table(group).get(LEFTOVERS)))
            }
            (Call::HasVersion(version), _) => {
                replica.confirm(Consistency::Linearizable).await.map_err(unread)?;
                Ok(codec::encode_value(&has_committed(&replica.raft.metrics(), ClusterVersion(version))))
            }
            (Call::SetAside(slots), Some(keyed)) => {
                replica.confirm(Consistency::Linearizable).await.map_err(unread)?;
                keyed.set_aside(group, slots, dir()?).await.map(|()| Vec::new()).map_err(unread)
            }
            (Call::SetAsideStale(slots), Some(keyed)) => {
                let obstacle = match keyed.set_aside(group, slots, dir()?).await {
                    Err(ReadError::Refused { reason }) => Some(reason),
                    // An unreadable state must not block the recovery, which moves its files aside.
                    _ => None,
                };
                Ok(codec::encode_value(&obstacle))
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
        Err(WriteError::SessionOver { .. }) => Outcome::NotInSession(SessionError::Expired),
        Err(WriteError::ReplyDropped) => Outcome::NotInSession(SessionError::ReplyDropped),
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

fn has_committed(metrics: &Metrics, version: ClusterVersion) -> bool {
    metrics.membership.log_id <= metrics.committed && metrics.membership.membership.version() >= version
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
    let written_at = row.as_ref().map_or(0, |row| row.generation);
    let applied = written_at.max(confirmed.index);
    let clock = rows::read(&table, HOLDINGS).map(|holdings: Holdings| holdings.clock).unwrap_or_default();
    let (version, gaps) = clock.version_over(written_at, &cuts, applied);
    Ok(Survey {
        row,
        cut: last_cut(&cuts),
        applied,
        version,
        gaps,
        may_check_keys: has_committed(&metrics, ClusterVersion::SLOTS),
        size: planning.tables.size(group),
        has_tables: planning.keyed.as_ref().is_some_and(|keyed| keyed.has_tables(group)),
        leftovers: None,
    })
}
