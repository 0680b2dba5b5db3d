//! Delays the deletion of a replica that its group has removed, until the rows of slots that have moved away are safe.
//!
//! The group vouches only for the slots that it still owns. A replica that was down during a move also has others.

use std::collections::BTreeMap;

use openraft_client::ReadError;
use openraft_engine::StoreId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::departures::{Departure, Rows};
use super::holdings::HOLDINGS;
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
            match save_moved_rows(node, planning, group).await {
                Ok(()) => _ = released.lock().insert(group, store),
                Err(reason) => tracing::warn!(group, reason, "a removed replica keeps its data for now"),
            }
            waiting.lock().remove(&group);
        }
    }
}

async fn save_moved_rows(node: &Replica, planning: &Planning, group: u64) -> Result<(), String> {
    // A node that the cluster has removed can no longer read the plan.
    let dir = node.host.rejoining.dir.path().filter(|_| !node.raft.metrics().removed);
    let Some((dir, keyed)) = dir.zip(planning.keyed.as_ref()) else { return Ok(()) };
    let layout = planning.confirmed_view(node).await?.ok_or("there is no plan")?.layout;
    let held = planning.copies(group).map_or_else(|| layout.first_slots_of(group), |copies| copies.slots());
    let former = rows::read(&planning.tables.table(group), HOLDINGS).unwrap_or_default();
    let departure = Departure { slots: &held - &layout.slots_of(group), former };
    if departure.slots.is_empty() || departure.judge(node, planning).await == Some(Rows::Safe) {
        return Ok(());
    }
    match keyed.set_aside(group, departure.slots, dir.to_owned()).await {
        Err(ReadError::Refused { reason }) => Err(reason),
        // A corrupt or diverged state has no rows to rely on.
        _ => Ok(()),
    }
}
