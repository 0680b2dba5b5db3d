//! Delays the deletion of a replica that its group has removed, until the rows of slots that have moved away are safe.
//!
//! The group vouches only for the slots that it has owned throughout. A replica that was down during a move also has others.

use std::collections::BTreeMap;

use openraft_client::{ReadError, SlotSet};
use openraft_engine::StoreId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::departures::{Departure, Rows};
use super::holdings::{HOLDINGS, Holdings};
use crate::cluster::discard::{Discard, drop_replica};
use crate::host::replica::Replica;
use crate::plan::{Planning, rows};

/// The stores of this node's removed replicas, by group.
#[derive(Default)]
pub(in crate::plan) struct RemovedReplicas {
    waiting: Mutex<BTreeMap<u64, StoreId>>,
    released: Mutex<BTreeMap<u64, StoreId>>,
    asked: Notify,
}

impl Planning {
    /// Whether a removed replica may delete its data. If not, this starts a check, and the caller must ask again.
    pub(crate) fn may_delete_removed(&self, group: u64, store: StoreId) -> bool {
        let RemovedReplicas { waiting, released, asked } = &self.removed_replicas;
        let has_rows =
            self.keyed.as_ref().is_some_and(|keyed| keyed.has_tables(group)) && self.is_open(group);
        if !has_rows || released.lock().remove(&group) == Some(store) {
            return true;
        }
        waiting.lock().insert(group, store);
        asked.notify_one();
        false
    }
}

pub(in crate::plan) async fn run(node: &Replica, planning: &Planning) {
    let RemovedReplicas { waiting, released, asked } = &planning.removed_replicas;
    loop {
        asked.notified().await;
        let due = waiting.lock().clone();
        for (group, store) in due {
            match save_moved_rows(node, planning, group, store).await {
                Ok(()) => _ = released.lock().insert(group, store),
                Err(reason) => tracing::warn!(group, reason, "a removed replica keeps its data for now"),
            }
            waiting.lock().remove(&group);
        }
    }
}

async fn save_moved_rows(
    node: &Replica,
    planning: &Planning,
    group: u64,
    store: StoreId,
) -> Result<(), String> {
    // A node that the cluster has removed can no longer read the plan.
    let dir = node.host.rejoining.dir.path().filter(|_| !node.raft.metrics().removed);
    let Some((dir, keyed)) = dir.zip(planning.keyed.as_ref()) else { return Ok(()) };
    let slots = slots_at_risk(node, planning, group).await?;
    if slots.is_empty() {
        return Ok(());
    }
    let raft = || {
        let replica = node.host.groups()?.replica(group)?;
        (replica.raft.replica().store_id == store).then_some(replica.raft)
    };
    let applied = raft().ok_or("it is not running")?.metrics().applied;
    // After any other error the state is corrupt or diverged, and has no rows to rely on.
    if let Err(ReadError::Refused { reason }) = keyed.set_aside(group, slots, dir.to_owned()).await {
        return Err(reason);
    }
    // Later entries may be acknowledged writes, which the file lacks. Nobody will tell this replica to apply them.
    if raft().ok_or("it is not running")?.metrics().last_log > applied {
        drop_replica(node, Discard { group, force: true }).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// The slots of which this node's replica may have the last copy.
async fn slots_at_risk(node: &Replica, planning: &Planning, group: u64) -> Result<SlotSet, String> {
    let layout = planning.confirmed_view(node).await?.ok_or("there is no plan")?.layout;
    let held = planning.copies(group).map_or_else(|| layout.first_slots_of(group), |copies| copies.slots());
    let former: Holdings = rows::read(&planning.tables.table(group), HOLDINGS).unwrap_or_default();
    let moved = &held - &layout.slots_of(group);
    // The others may have left too, and come back without their rows.
    let others = if layout.epoch() > former.epoch { &held - &moved } else { SlotSet::default() };
    let mut at_risk = SlotSet::default();
    for slots in [moved, others] {
        let departure = Departure { slots, former: former.clone() };
        if !departure.slots.is_empty() && departure.judge(node, planning).await != Some(Rows::Safe) {
            at_risk = &at_risk | &departure.slots;
        }
    }
    Ok(at_risk)
}
