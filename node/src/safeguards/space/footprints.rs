//! How much disk space a node's replicas take, and how far they are. Other members ask before a replica catches up, or drops
//! its state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_engine::{LogId, StoreId};
use serde::{Deserialize, Serialize};

use super::Capacity;
use super::shortages::space_on_disk;
use crate::budget::disk::Space;
use crate::erased::raft::AnyRaft;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::peers::whois::Found;

/// The path at which a node serves [`Footprints`]. The body is a [`FootprintQuery`]. Release 0.5.0 does not have it.
pub(crate) const FOOTPRINTS_PATH: &str = "/node/v1/footprints";
/// This many group numbers fit into a request, however large they are.
const MAX_GROUPS_PER_REQUEST: usize = 2_000;

/// The size of one state, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateFootprint {
    /// As the application reports it, or 0.
    pub(crate) data_bytes: u64,
    /// On disk, without unused pages.
    pub(crate) used_bytes: u64,
    pub(crate) unused_bytes: u64,
}

impl StateFootprint {
    pub(crate) fn file_bytes(&self) -> u64 {
        self.used_bytes + self.unused_bytes
    }

    /// What a snapshot of the `newer` state takes once it has replaced this one.
    ///
    /// Deletions leave the pages of `newer` partly empty, and a snapshot fills them again. So this assumes that it needs as
    /// much space per byte of data as this state does, if that is less.
    pub(crate) fn replaced_by(&self, newer: &Self) -> u64 {
        if self.data_bytes == 0 {
            return newer.used_bytes;
        }
        let scaled = u128::from(newer.data_bytes) * u128::from(self.used_bytes) / u128::from(self.data_bytes);
        newer.used_bytes.min(u64::try_from(scaled).unwrap_or(u64::MAX))
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaFootprint {
    pub(crate) store_id: StoreId,
    pub(crate) last_log: Option<LogId<u64>>,
    pub(crate) applied: Option<LogId<u64>>,
    /// `None` unless the replica works, and has a state that it could give to another member.
    pub(crate) state: Option<StateFootprint>,
    /// Whether it has dropped its state for a snapshot, and takes only one at a time.
    pub(crate) is_dropped: bool,
    /// Whether its state is known to differ from another replica's, and is not fenced.
    #[serde(default)]
    pub(crate) offers_diverged_state: bool,
}

/// One node's answer.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Footprints {
    pub(crate) id: u64,
    /// Unlike in a node's report, this is never [`Space::Exhausted`].
    pub(crate) space: Option<Space>,
    /// By group. It has only those that are running.
    pub(crate) replicas: BTreeMap<u64, ReplicaFootprint>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FootprintQuery {
    pub(crate) groups: Vec<u64>,
    /// A replica whose history lacks this entry reports no state.
    pub(crate) required_entry: Option<LogId<u64>>,
}

/// This node's answer. `diverged` has the groups whose states are known to differ from another replica's. Those
/// that are also `fenced` give no snapshots.
pub(crate) async fn answer(
    node: &Replica,
    query: FootprintQuery,
    diverged: &BTreeSet<u64>,
    fenced: &BTreeSet<u64>,
) -> Footprints {
    let mut replicas = BTreeMap::new();
    for group in query.groups {
        let Some(raft) = node.raft_of(group) else { continue };
        let mut footprint = of_replica(node, group, &*raft).await;
        let is_of_another_history = match query.required_entry {
            Some(entry) => raft.lacks(entry).await != Ok(false),
            None => false,
        };
        let has_diverged = diverged.contains(&group);
        footprint.offers_diverged_state = has_diverged && !fenced.contains(&group);
        if is_of_another_history || has_diverged {
            footprint.state = None;
        }
        replicas.insert(group, footprint);
    }
    Footprints { id: node.raft.replica().node_id, space: space_on_disk(&node.host), replicas }
}

async fn of_replica(node: &Replica, group: u64, raft: &dyn AnyRaft) -> ReplicaFootprint {
    // Read before the state, so that a state which is reported has reached this position.
    let metrics = raft.metrics();
    let mut state = of_state(&node.host, group, raft).await;
    // Read after the state, because a drop is announced until the loss is reported.
    let is_lost = raft.state_loss().is_some();
    if is_lost || metrics.fatal.is_some() || metrics.removed || metrics.quarantine.is_some() {
        state = None;
    }
    ReplicaFootprint {
        store_id: raft.replica().store_id,
        last_log: metrics.last_log,
        applied: metrics.applied,
        state,
        is_dropped: Capacity::on(&node.host).states.as_ref().is_some_and(|states| states.is_dropped(group)),
        offers_diverged_state: false,
    }
}

/// The footprint of this node's state of `group`. An in-memory state that does not report its size takes what its last snapshot
/// does.
pub(super) async fn of_state(host: &Host, group: u64, raft: &dyn AnyRaft) -> Option<StateFootprint> {
    let states = Capacity::on(host).states.as_ref()?;
    let footprint = states.footprint_of(group)?;
    if !is_sized_by_snapshot(host, group, raft) {
        return Some(footprint);
    }
    let bytes = raft.current_snapshot().await.ok().flatten().map_or(0, |snapshot| snapshot.source.len());
    Some(StateFootprint { data_bytes: bytes, used_bytes: bytes, unused_bytes: 0 })
}

/// Whether [`of_state`] learns of a change only with the next snapshot.
pub(super) fn is_sized_by_snapshot(host: &Host, group: u64, raft: &dyn AnyRaft) -> bool {
    let footprint = Capacity::on(host).states.as_ref().and_then(|states| states.footprint_of(group));
    !raft.has_state_on_disk() && footprint.is_some_and(|footprint| footprint.used_bytes == 0)
}

/// Why a node has not reported its footprints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unanswered {
    EarlierRelease,
    Silent,
}

/// Asks node `id`, in as many requests as `query` needs.
pub(crate) async fn ask(
    host: &Host,
    id: u64,
    address: &str,
    query: &FootprintQuery,
    timeout: Duration,
) -> Result<Footprints, Unanswered> {
    let mut merged = Footprints { id, ..Footprints::default() };
    for groups in query.groups.chunks(MAX_GROUPS_PER_REQUEST) {
        let part = FootprintQuery { groups: groups.to_vec(), required_entry: query.required_entry };
        let asking = host.forwarder.post_json::<Footprints>(address, FOOTPRINTS_PATH, &part, timeout);
        match host.env.timeout(timeout, asking).await {
            Ok(Found::Node(answer)) if answer.id == id => {
                merged.space = answer.space;
                merged.replicas.extend(answer.replicas);
            }
            Ok(Found::Other) => return Err(Unanswered::EarlierRelease),
            Ok(_) | Err(_) => return Err(Unanswered::Silent),
        }
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_assumed_to_be_as_dense_as_the_denser_of_the_two_states() {
        let state = |data_bytes, used_bytes| StateFootprint { data_bytes, used_bytes, unused_bytes: 7 };
        assert_eq!(state(100, 200).replaced_by(&state(50, 190)), 100);
        assert_eq!(state(100, 200).replaced_by(&state(50, 60)), 60);
        assert_eq!(state(0, 200).replaced_by(&state(50, 190)), 190);
    }
}
