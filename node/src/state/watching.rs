//! Waits until a replica has applied an entry.

use openraft_client::{Consistency, ReadError};

use super::Gauges;
use crate::host::reads::shutting_down;
use crate::host::replica::Replica;
#[cfg(feature = "routes")]
use crate::plan::local::keyed::moved;
#[cfg(feature = "routes")]
use crate::plan::stored::owned_slots::Gate;

/// Waits until the state with these gauges has applied the entry at `index`, and returns the last applied index.
///
/// Fails if there is no point in waiting on this node, because another may get the entry much sooner. Also fails
/// if the entry before `index`, which the caller has seen, was lost.
pub(crate) async fn await_applied(node: &Replica, gauges: &Gauges, index: u64) -> Result<u64, ReadError> {
    tokio::select! {
        biased;
        error = gauges.until_fenced() => Err(error),
        applied = gauges.wait_until_applied(index) => {
            let cut = gauges.cuts().into_iter().find(|cut| cut.has_lost(index.saturating_sub(1)));
            cut.map_or(Ok(applied), |cut| Err(ReadError::HistoryCut(cut)))
        }
        () = node.closing() => Err(shutting_down()),
        error = until_cut_off(node) => Err(error),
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
