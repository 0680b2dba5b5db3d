//! Waits on one replica for the next events of a change feed.

use std::time::Duration;

use openraft_adapters::{HistoryCut, codec};
use openraft_client::{Consistency, Protocol, ReadError, slot_of};
use serde::de::DeserializeOwned;

use super::watching::await_applied;
use super::{Gauges, SharedState};
use crate::host::replica::Replica;
use crate::plan::local::keyed::moved;
use crate::plan::stored::messages::{FeedAnswer, FeedRequest, TableQuery};

/// Returns the next page of events, or why the consumer cannot continue. After `timeout`, the page may be empty.
pub(crate) async fn next_page<A: Protocol>(
    replica: &Replica,
    state: &SharedState<A>,
    request: &FeedRequest,
    timeout: Option<Duration>,
) -> Result<FeedAnswer, ReadError> {
    let env = &replica.host.env;
    let gauges = state.gauges();
    let end = timeout.map(|timeout| env.now() + timeout);
    let mut is_confirmed = false;
    loop {
        state.check()?;
        let applied = gauges.applied().unwrap_or(0);
        let page = query_tables(state, TableQuery::Feed(request.clone())).await?;
        // Check the history after the read, so that it includes every cut that the page reflects.
        let (version_offset, cut) = history(gauges, request)?;
        // A loss record may cover versions whose rows have since been recovered.
        if let Some(cut) = cut
            && !query_tables::<A, bool>(state, TableQuery::FeedHas(request.clone())).await?
        {
            return Ok(FeedAnswer::Cut { last_kept: cut.last_kept, resumed_at: cut.resumed_at });
        }
        if !matches!(&page, FeedAnswer::Events(events) if events.is_empty()) {
            return Ok(page);
        }
        if request.after > applied + version_offset {
            if is_confirmed {
                let reason = format!(
                    "position {} is ahead of the feed: it may belong to another cluster",
                    request.after
                );
                return Err(ReadError::Refused { reason });
            }
            replica.confirmed(Consistency::Linearizable).await?;
            is_confirmed = true;
            continue;
        }
        let waiting = await_applied(replica, gauges, applied + 1);
        match end {
            None => waiting.await?,
            Some(end) => match env.timeout(end.since(env.now()), waiting).await {
                Ok(applied) if env.now() < end => applied?,
                // A replica that is cut off must not report that nothing is new.
                _ => return replica.confirmed(Consistency::Linearizable).await.map(|_| page),
            },
        };
    }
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
