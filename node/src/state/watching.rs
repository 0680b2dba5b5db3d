//! Waits until a replica has applied an entry.

use std::time::Duration;

use openraft_client::{Consistency, ReadError};
use openraft_engine::LogIdOptionExt;

use super::Gauges;
use crate::base::standstill::{ReplicaProgress, Standstill};
use crate::host::reads::shutting_down;
use crate::host::replica::Replica;
#[cfg(feature = "routes")]
use crate::plan::local::keyed::moved;
#[cfg(feature = "routes")]
use crate::plan::stored::owned_slots::Gate;
use crate::records::record::RequestRecord;
use crate::safeguards::dials::report::has_lost_leader;

/// How often a wait checks whether its replica still follows the group.
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until the state with these gauges has applied the entry at `index`, and returns the last applied index.
///
/// Fails if there is no point in waiting on this node, because another may get the entry much sooner. Also fails
/// if the entry before `index`, which the caller has seen, was lost.
pub(crate) async fn await_applied(node: &Replica, gauges: &Gauges, index: u64) -> Result<u64, ReadError> {
    RequestRecord::with_current(RequestRecord::expect_to_wait);
    tokio::select! {
        biased;
        error = gauges.until_fenced() => Err(error),
        applied = gauges.wait_until_applied(index) => {
            let cut = gauges.cuts().into_iter().find(|cut| cut.has_lost(index.saturating_sub(1)));
            cut.map_or(Ok(applied), |cut| Err(ReadError::HistoryCut(cut)))
        }
        () = node.closing() => Err(shutting_down()),
        error = until_cut_off(node) => Err(error),
        error = until_behind(node) => Err(error),
    }
}

/// Returns when the replica has stopped or was removed, or finds no leader within the read timeout.
async fn until_cut_off(node: &Replica) -> ReadError {
    loop {
        if let Err(fatal) = node.raft.wait_for_event(|metrics| metrics.current_leader.is_none()).await {
            return node.host.why_stopped(fatal).into();
        }
        if let Err(error) = node.confirmed(Consistency::Linearizable).await {
            return error;
        }
    }
}

/// Returns when the replica is behind a leader that it knows, and does not catch up.
async fn until_behind(node: &Replica) -> ReadError {
    let env = &node.host.env;
    let mut standstill = Standstill::default();
    loop {
        env.sleep(PROGRESS_CHECK_INTERVAL).await;
        let metrics = node.raft.metrics();
        let progress = ReplicaProgress {
            applied: metrics.applied,
            flushed: metrics.flushed,
            committed: metrics.committed,
        };
        // No other replica can be ahead of the leader.
        if standstill.is_stuck(env.now(), progress) && !metrics.leads() {
            let reason = format!("node {} is not applying committed entries: use another node", metrics.id);
            return ReadError::Unavailable { reason };
        }
        if may_miss_entries(node)
            && let Err(error) = node.confirmed(Consistency::Linearizable).await
        {
            return error;
        }
    }
}

/// A replica that gets no entries does not learn that they are committed, so it has to ask. That would wake an idle group, so
/// it asks only if it has a reason.
fn may_miss_entries(node: &Replica) -> bool {
    let metrics = node.raft.metrics();
    node.raft.withheld_members().contains(&metrics.id) || has_lost_leader(node, &metrics)
}

/// For the end of a wait that was too short for [`await_applied`] to fail. Fails if there is a reason to doubt that the replica
/// follows its group, and a linearizable read fails. Another replica has applied the entries before `known_end`.
pub(super) async fn check_is_following(
    node: &Replica,
    gauges: &Gauges,
    known_end: u64,
) -> Result<(), ReadError> {
    let metrics = node.raft.metrics();
    let applied_end = gauges.applied().map_or(0, |applied| applied + 1);
    let is_behind = applied_end < known_end.max(metrics.committed.next_index());
    if is_behind || metrics.current_leader.is_none() || metrics.fatal.is_some() || may_miss_entries(node) {
        node.confirmed(Consistency::Linearizable).await?;
    }
    Ok(())
}

/// The gate of the group, if a watcher names a `slot` and keys are checked. Fails unless the group serves the
/// slot.
#[cfg(feature = "routes")]
pub(crate) fn watched_slot(gauges: &Gauges, slot: Option<u16>) -> Result<Option<(Gate, u16)>, ReadError> {
    match gauges.gate().zip(slot) {
        Some((gate, slot)) if gate.slots_for(None).is_none_or(|served| !served.contains(slot)) => {
            Err(moved())
        }
        watched => Ok(watched),
    }
}
