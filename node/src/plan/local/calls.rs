//! Sends a [`Call`] to a planned group through [`routing`]. [`super::answering`] handles it on the replica.
//!
//! - Client requests ([`write()`], [`read`], [`list`]) name a slot, and follow it if it moves.
//! - The plan's own requests ([`ask`] and its variants) name a group. Only a replica with the id that the caller's plan has
//!   for that group answers, so a request from before a recovery cannot reach the recovered group.

use std::time::Duration;

use bytes::Bytes;
use openraft_adapters::{PlanEdit, codec};
use openraft_client::shared::attempts::Sent;
use openraft_client::shared::first_slot;
use openraft_client::{Consistency, Listing, Operation, Page, ReadError, WriteError};
use openraft_engine::ClusterVersion;
use serde::de::DeserializeOwned;

use super::keyed::routes_by_key;
use super::{Planning, needs_version};
use crate::base::deadline;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::plan::stored::messages::{Call, Survey, TableQuery};
use crate::plan::stored::view::PlanView;
use crate::records::calls::record_read;
use crate::routing::calls::{Answered, Encoded};
use crate::routing::{self, Known, Route};

/// The largest page that a listing may ask for.
const MAX_PAGE_ROWS: u32 = 10_000;

impl Call {
    /// Encodes the call, together with what routing must know to retry it safely.
    pub(crate) fn encoded(&self) -> Encoded {
        let sent = match self {
            // A write in a session could be resent, but its caller must learn of each attempt that is in doubt.
            Self::Write(_) | Self::WriteInSession(..) => Sent::Write,
            // The others may be resent like reads. That includes edits, because a duplicate fails its compare-and-set.
            _ => Sent::Read,
        };
        Encoded {
            bytes: codec::encode_value(self).into(),
            sent,
            is_stale_read: matches!(self, Self::Read(Consistency::Stale, _)),
            is_long_poll: matches!(self, Self::Follow(_) | Self::WatchFeeds(_)),
        }
    }

    /// The configured timeout for this kind of call, or less if the client's deadline is closer.
    fn timeout(&self, host: &Host) -> Duration {
        let timeout_ms = match self {
            Self::Read(..) | Self::Look(_) | Self::Follow(_) | Self::ReadFeed(..) | Self::WatchFeeds(_) => {
                host.config.read_timeout_ms
            }
            _ => host.config.write_timeout_ms,
        };
        deadline::cap_timeout_ms(timeout_ms)
    }
}

/// A slot, and what the client has learned from earlier responses.
type ForSlot<'a> = (u16, &'a Known);

/// Writes an encoded command in the group of `slot`, and returns the encoded reply.
pub(crate) async fn write(
    node: &Replica,
    slot: ForSlot<'_>,
    command: Bytes,
) -> Result<Answered<Vec<u8>>, WriteError> {
    send_to_slot(node, slot, Call::Write(command)).await
}

/// Runs an encoded query in the group of `slot`, and returns the encoded result.
pub(crate) async fn read(
    node: &Replica,
    slot: ForSlot<'_>,
    query: Bytes,
    consistency: Consistency,
) -> Result<Answered<Vec<u8>>, ReadError> {
    if consistency == Consistency::Lease && !node.host.config.lease_reads {
        return Err(ReadError::LeasesOff);
    }
    read_from_slot(node, slot, Call::Read(consistency, query)).await
}

/// Makes a call about feeds in the group of `slot`. With `only_in`, it fails with `Moved` if that is another group.
#[cfg(feature = "sled")]
pub(crate) async fn about_feeds<T: DeserializeOwned>(
    node: &Replica,
    slot: u16,
    only_in: Option<u64>,
    call: Call,
) -> Result<T, ReadError> {
    let known = Known { group: only_in, ..Known::default() };
    let answer = read_from_slot(node, (slot, &known), call).await?;
    codec::decode_value(&answer.value).map_err(refused)
}

/// The group that has `slot` in this node's plan.
#[cfg(feature = "sled")]
pub(crate) fn group_of(node: &Replica, slot: u16) -> Option<u64> {
    let route = routing::Directory::route_to_slot(&**Planning::on(&node.host)?, node, slot)?;
    Some(route.group)
}

/// See [`Node::list`](crate::Node::list).
pub(crate) async fn list(
    node: &Replica,
    listing: Listing,
    known: &Known,
) -> Result<Answered<Page>, ReadError> {
    if !routes_by_key(node) {
        return Err(refused("listing rows needs a group plan and an application with keys"));
    }
    if node.raft.is_initialized() && node.host.versions.for_groups() < ClusterVersion::SLOTS {
        return Err(refused(needs_version("listing rows")));
    }
    if !(1..=MAX_PAGE_ROWS).contains(&listing.limit) {
        let limit = listing.limit;
        return Err(refused(format!("the page limit must be 1 to {MAX_PAGE_ROWS} rows, not {limit}")));
    }
    let Some(slot) = first_slot(&listing) else {
        return Err(refused("the start position is invalid: use one that an earlier page returned"));
    };
    let reading = read_from_slot(node, (slot, known), Call::Look(TableQuery::List(listing)));
    let page = record_read(&node.host.recorder, Operation::new("list table"), reading).await?;
    page.try_map(|bytes| codec::decode_value(&bytes).map_err(refused))
}

fn refused(reason: impl Into<String>) -> ReadError {
    ReadError::Refused { reason: reason.into() }
}

async fn send_to_slot(
    node: &Replica,
    slot: ForSlot<'_>,
    call: Call,
) -> Result<Answered<Vec<u8>>, WriteError> {
    let Some(planning) = Planning::on(&node.host) else {
        return Err(WriteError::NotWritten { reason: "this node cannot follow a group plan".to_owned() });
    };
    let timeout = call.timeout(&node.host);
    let encoded = call.encoded();
    // Do not keep a second copy of the payload while waiting.
    drop(call);
    routing::calls::to_slot(node, &**planning, slot, &encoded, timeout).await
}

/// Routing reports every failure as a [`WriteError`]. This converts it back for a call that only reads.
async fn read_from_slot(
    node: &Replica,
    slot: ForSlot<'_>,
    call: Call,
) -> Result<Answered<Vec<u8>>, ReadError> {
    let within = call.timeout(&node.host);
    send_to_slot(node, slot, call).await.map_err(|error| match error {
        WriteError::Stopped(fatal) => ReadError::Stopped(fatal),
        WriteError::NoMember { reason } => ReadError::NoMember { reason },
        WriteError::Refused { reason } => ReadError::Refused { reason },
        WriteError::Moved { reason } => ReadError::Moved { reason },
        error => ReadError::NotConfirmed { within, reason: error.into_reason() },
    })
}

/// Sends `call` to `group` under the id that it has in `view`, and decodes the response.
pub(crate) async fn ask<T: DeserializeOwned>(
    node: &Replica,
    view: &PlanView,
    group: u64,
    call: Call,
) -> Result<T, String> {
    ask_along(node, view.route(group), &call, call.timeout(&node.host)).await
}

/// Like [`ask`], but only the replica on node `node_id` may answer.
pub(crate) async fn ask_node<T: DeserializeOwned>(
    node: &Replica,
    view: &PlanView,
    (group, node_id): (u64, u64),
    call: Call,
    timeout: Duration,
) -> Result<T, String> {
    let mut route = view.route(group);
    route.targets.retain(|target| target.node == node_id);
    ask_along(node, route, &call, timeout).await
}

/// Like [`ask`], but tries the replicas in `route`.
pub(crate) async fn ask_along<T: DeserializeOwned>(
    node: &Replica,
    route: Route,
    call: &Call,
    timeout: Duration,
) -> Result<T, String> {
    let planning = Planning::on(&node.host).ok_or("this node has no group plan")?;
    let group = route.group;
    let outcome = routing::calls::to_group(node, &**planning, route, &call.encoded(), timeout).await;
    let decoded = match outcome.into_result() {
        Ok(response) => codec::decode_value(&response),
        Err(error) => Err(error.into_reason()),
    };
    decoded.map_err(|reason| format!("group {group}: {reason}"))
}

/// Writes `edits` to the group's own table, if there are any, and returns what the group then says about its slots.
pub(crate) async fn survey(
    node: &Replica,
    view: &PlanView,
    group: u64,
    edits: Vec<PlanEdit>,
) -> Result<Survey, String> {
    ask(node, view, group, Call::Survey(edits)).await
}

/// A [`survey`] without edits that also fetches the group's leftovers.
pub(crate) async fn inspect(node: &Replica, view: &PlanView, group: u64) -> Result<Survey, String> {
    let found = survey(node, view, group, Vec::new()).await?;
    with_leftovers(node, view, group, found).await
}

/// Adds the leftovers of `group` to its survey. If they are newer than the survey, all edits that are based on it fail.
pub(crate) async fn with_leftovers(
    node: &Replica,
    view: &PlanView,
    group: u64,
    mut found: Survey,
) -> Result<Survey, String> {
    let has_any_slot_moved = found.row.is_some() && view.layout.epoch() > 0;
    let was_recovered = found.cut > 0;
    if has_any_slot_moved && (was_recovered || view.deletes_in_slices()) {
        found.leftovers = ask(node, view, group, Call::Leftovers).await?;
    }
    Ok(found)
}

/// Like [`inspect`], for a step that a recovery depends on. That step must also succeed on replicas of release 0.4.0,
/// which cannot report their leftovers. If such a group has any, they stay where they are.
pub(crate) async fn inspect_any_release(
    node: &Replica,
    view: &PlanView,
    group: u64,
) -> Result<Survey, String> {
    let may_have_older_release = view.members.membership.version() < ClusterVersion::SAFE_RECOVERY;
    match inspect(node, view, group).await {
        Err(_) if may_have_older_release => survey(node, view, group, Vec::new()).await,
        result => result,
    }
}

/// Makes a linearizable read of the tables of `group`.
pub(crate) async fn query_tables<T: DeserializeOwned>(
    node: &Replica,
    view: &PlanView,
    group: u64,
    query: TableQuery,
) -> Result<T, String> {
    ask(node, view, group, Call::Look(query)).await
}
