//! Reads a change feed on one replica, and waits there for feeds to change.

use std::time::Duration;

use openraft_adapters::{HistoryCut, codec};
use openraft_client::{Consistency, Protocol, ReadError, slot_of};
use serde::de::DeserializeOwned;

use super::watching::{await_applied, check_is_following};
use super::{Gauges, SharedState};
use crate::host::replica::Replica;
use crate::plan::local::keyed::moved;
use crate::plan::stored::messages::{
    ChangedFeeds, FeedAnswer, FeedNews, FeedRequest, FeedWatch, LogCursor, TableQuery,
};

/// Returns the next page of events, which may be empty, or why the consumer cannot continue. The page reflects everything
/// up to `seen`, if that is in this group's log.
pub(crate) async fn read_page<A: Protocol>(
    replica: &Replica,
    state: &SharedState<A>,
    request: &FeedRequest,
    seen: Option<LogCursor>,
) -> Result<FeedAnswer, ReadError> {
    let gauges = state.gauges();
    if let Some(last_index) = end_in(replica, seen).and_then(|end| end.checked_sub(1))
        && gauges.applied() < Some(last_index)
    {
        await_applied(replica, gauges, last_index).await?;
    }
    let mut is_confirmed = false;
    loop {
        state.check()?;
        let page = query_tables(state, TableQuery::Feed(request.clone())).await?;
        // Check the history after the read, so that it includes every cut that the page reflects.
        let (version_offset, cut) = history(gauges, request)?;
        // A loss record may cover versions whose rows have since been recovered.
        if let Some(cut) = cut
            && !query_tables::<A, bool>(state, TableQuery::FeedHas(request.clone())).await?
        {
            return Ok(FeedAnswer::Cut { last_kept: cut.last_kept, resumed_at: cut.resumed_at });
        }
        if !is_empty(&page) || request.after <= gauges.applied().unwrap_or(0) + version_offset {
            return Ok(page);
        }
        if is_confirmed {
            let reason =
                format!("position {} is ahead of the feed: it may belong to another cluster", request.after);
            return Err(ReadError::Refused { reason });
        }
        replica.confirmed(Consistency::Linearizable).await?;
        is_confirmed = true;
    }
}

/// Like [`read_page`], but waits up to `timeout` for events. An empty page is the result of a linearizable read.
pub(crate) async fn next_page<A: Protocol>(
    replica: &Replica,
    state: &SharedState<A>,
    request: &FeedRequest,
    timeout: Duration,
) -> Result<FeedAnswer, ReadError> {
    let env = &replica.host.env;
    let gauges = state.gauges();
    let end = env.now() + timeout;
    while env.now() < end {
        let applied = gauges.applied().unwrap_or(0);
        let page = read_page(replica, state, request, None).await?;
        if !is_empty(&page) {
            return Ok(page);
        }
        match env.timeout(end.since(env.now()), await_applied(replica, gauges, applied + 1)).await {
            Ok(applied) => applied?,
            Err(_) => break,
        };
    }
    // A replica that is cut off must not report that nothing is new.
    replica.confirmed(Consistency::Linearizable).await?;
    read_page(replica, state, request, None).await
}

/// Waits until a feed of this group may have changed since `watch.seen`. After `timeout`, the answer may name no feed. This does
/// not wake a quiescent group.
pub(crate) async fn next_news<A: Protocol>(
    replica: &Replica,
    state: &SharedState<A>,
    watch: FeedWatch,
    timeout: Option<Duration>,
) -> Result<FeedNews, ReadError> {
    let env = &replica.host.env;
    let gauges = state.gauges();
    let deadline = timeout.map(|timeout| env.now() + timeout);
    let mut seen_end = end_in(replica, watch.seen);
    loop {
        state.check()?;
        let (own_end, feeds) = gauges.feed_changes.lock().since(seen_end);
        let end = own_end.max(seen_end.unwrap_or(0));
        let is_quiet = matches!(&feeds, ChangedFeeds::Only(ids) if ids.is_empty());
        let news = FeedNews { cursor: LogCursor { group_id: replica.cluster_id(), end }, feeds };
        if !is_quiet {
            return Ok(news);
        }
        seen_end = Some(end);

        let waiting = await_applied(replica, gauges, own_end);
        let Some(deadline) = deadline else {
            waiting.await?;
            continue;
        };
        match env.timeout(deadline.since(env.now()), waiting).await {
            Ok(applied) if env.now() < deadline => applied?,
            // A replica that is cut off must not report that nothing is new.
            _ if watch.is_in_doubt => {
                return replica.confirmed(Consistency::Linearizable).await.map(|_| news);
            }
            _ => return check_is_following(replica, gauges, end).await.map(|()| news),
        };
    }
}

/// The end of `cursor`, if it refers to the log of this replica's group.
fn end_in(replica: &Replica, cursor: Option<LogCursor>) -> Option<u64> {
    cursor.filter(|cursor| cursor.group_id == replica.cluster_id()).map(|cursor| cursor.end)
}

fn is_empty(page: &FeedAnswer) -> bool {
    matches!(page, FeedAnswer::Events(events) if events.is_empty())
}

async fn query_tables<A: Protocol, T: DeserializeOwned>(
    state: &SharedState<A>,
    query: TableQuery,
) -> Result<T, ReadError> {
    codec::decode_value(&state.clone().query_slots(query).await?)
        .map_err(|reason| ReadError::Refused { reason })
}

/// Returns the offset from log indexes to versions in this group, and the history cut that lost the consumer's
/// position, if any.
fn history(gauges: &Gauges, request: &FeedRequest) -> Result<(u64, Option<HistoryCut>), ReadError> {
    let Some(gate) = gauges.gate() else {
        return Ok((0, gauges.cuts().into_iter().find(|cut| cut.has_lost(request.after))));
    };
    let served = gate.slots_for(None).ok_or_else(moved)?;
    let slot = match &request.routing_key {
        Some(key) => Some(slot_of(key)),
        // A plain table pins all slots to their group, so any served slot has the group's cuts.
        None => served.ranges().next().map(|range| *range.start()),
    };
    match slot {
        Some(slot) if served.contains(slot) => Ok((gate.version_offset(), gate.cut(slot, request.after))),
        _ => Err(moved()),
    }
}
