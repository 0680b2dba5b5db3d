//! Delays the deletion of a replica that its group has removed, until the rows of slots that have moved away are safe.
//!
//! The group vouches only for the slots that it has owned throughout. A replica that was down during a move also has others.

use std::collections::BTreeMap;

use openraft_client::SlotSet;
use openraft_engine::{LogIdOptionExt, StoreId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::departures::{Departure, Rows};
use super::holdings::{HOLDINGS, Holdings};
use crate::erased::metrics::Metrics;
use crate::host::replica::Replica;
use crate::plan::{Planning, rows};

/// The store and the end of the log of each removed replica, by group. A check no longer counts once the log has grown.
#[derive(Default)]
pub(in crate::plan) struct RemovedReplicas {
    waiting: Mutex<BTreeMap<u64, (StoreId, u64)>>,
    released: Mutex<BTreeMap<u64, (StoreId, u64)>>,
    asked: Notify,
}

impl Planning {
    /// Whether a removed replica may delete its data. If not, this starts a check, and the caller must ask again.
    pub(crate) fn may_delete_removed(&self, group: u64, store: StoreId, log_end: u64) -> bool {
        let RemovedReplicas { waiting, released, asked } = &self.removed_replicas;
        let has_rows =
            self.keyed.as_ref().is_some_and(|keyed| keyed.has_tables(group)) && self.is_open(group);
        if !has_rows || released.lock().remove(&group) == Some((store, log_end)) {
            return true;
        }
        waiting.lock().insert(group, (store, log_end));
        asked.notify_one();
        false
    }
}

pub(in crate::plan) async fn run(node: &Replica, planning: &Planning) {
    let RemovedReplicas { waiting, released, asked } = &planning.removed_replicas;
    loop {
        asked.notified().await;
        let due = waiting.lock().clone();
        for (group, checked) in due {
            match save_moved_rows(node, planning, group).await {
                Ok(()) => _ = released.lock().insert(group, checked),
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
    let raft = || Some(node.host.groups()?.replica(group)?.raft);
    let Metrics { applied, last_log, .. } = raft().ok_or("it is not running")?.metrics();
    let layout = planning.confirmed_view(node).await?.ok_or("there is no plan")?.layout;
    let former: Holdings = rows::read(&planning.tables.table(group), HOLDINGS).unwrap_or_default();
    let is_at_risk = async |slots: SlotSet| {
        let departure = Departure { slots, former: former.clone() };
        !departure.slots.is_empty() && departure.judge(node, planning).await != Some(Rows::Safe)
    };
    let may_have_missed_a_move = layout.epoch() > former.epoch;
    let mut held =
        planning.copies(group).map_or_else(|| layout.first_slots_of(group), |copies| copies.slots());
    // Nobody will tell this replica to apply its last entries, which may have brought it any slot.
    if may_have_missed_a_move && last_log > applied && is_at_risk(SlotSet::all()).await {
        keyed.set_aside_entries(group, applied.next_index()).await?;
        held = &held | &former.arriving();
    }
    let moved = &held - &layout.slots_of(group);
    // The others may have left too, and come back without their rows.
    let others = if may_have_missed_a_move { &held - &moved } else { SlotSet::default() };
    let mut at_risk = SlotSet::default();
    for slots in [moved, others] {
        if is_at_risk(slots.clone()).await {
            at_risk = &at_risk | &slots;
        }
    }
    // A corrupt or diverged state has no rows to rely on.
    let is_unusable = raft().is_some_and(|raft| {
        raft.state_loss().is_some() || raft.state_fence().is_some_and(|it| it.is_raised())
    });
    if at_risk.is_empty() || is_unusable {
        return Ok(());
    }
    keyed.set_aside(group, at_risk, dir.to_owned()).await.map_err(|error| error.to_string())
}
