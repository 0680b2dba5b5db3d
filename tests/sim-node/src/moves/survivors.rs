//! Derives what a recovery must keep from what the surviving disks hold. Each such write must be served afterwards, unless the
//! preview named its slot and the write can still be read elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::system::fs;
use openraft_node::{Consistency, LogId, SlotSet, serde_json, slot_of};

use super::registers::{WRITES_TABLE, numbers};
use super::{HAND_MADE, Register, Scene};
use crate::ask::ask_group;
use crate::excuses::Waiver;
use crate::scene::directory;

/// What one surviving replica has of one key.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) node: u64,
    pub(super) group: u64,
    pub(super) key: String,
    /// The acknowledged writes in its state or its log.
    names: BTreeSet<u64>,
    /// Whether it serves the key, and its log cannot end with a move that takes the key away.
    pub(super) is_owned: bool,
    /// The end of the replica's log.
    last: Option<LogId<u64>>,
}

impl Held {
    pub(super) fn is_in(&self, slots: &SlotSet) -> bool {
        self.group != HAND_MADE && slots.contains(slot_of(self.key.as_bytes()))
    }

    /// Whether its node has set the whole replica aside, as it does when a group continues from another survivor.
    pub(super) fn is_in_replica_copy(&self, scene: &Scene) -> bool {
        let (disk, group) =
            (scene.cluster.machine(self.node).disk().clone(), format!("group-{}-", self.group));
        let markers = disk.files(directory()).into_iter().map(|(path, _)| path);
        let mut copies = markers.filter(|path| {
            path.ends_with("openraft-store") && path.to_string_lossy().replace('/', "-").contains(&group)
        });
        copies.any(|marker| {
            let replicas =
                marker.parent().and_then(|dir| scene.reader.replicas(&disk, dir).ok()).unwrap_or_default();
            replicas.values().any(|copy| self.last.is_some_and(|last| copy.has(last)))
        })
    }

    /// Its writes that the recovered cluster does not serve.
    pub(super) fn unserved(&self, served: &BTreeMap<String, Register>) -> BTreeSet<u64> {
        &self.names - &served[&self.key].writes.iter().map(|(name, _)| *name).collect()
    }
}

/// What the running nodes `ids` hold when this returns.
pub(super) async fn held_by(scene: &Scene, ids: &BTreeSet<u64>) -> Vec<Held> {
    let mut served = BTreeMap::new();
    for &node in ids {
        let groups = scene.census().on(node).into_keys().filter(|group| *group > 0);
        for group in groups {
            let read = ask_group(&scene.cluster, (node, group), async |replica| {
                replica.read(None, Consistency::Stale).await
            });
            let answer = read.await.inspect_err(|_| scene.waive(Waiver::SurvivorUnread));
            served.insert((node, group), answer.map_or(Some(SlotSet::default()), |answer| answer.served));
        }
    }
    let (census, record, mut held) = (scene.census(), scene.record(), Vec::new());
    let mut unread = 0;
    for &node in ids {
        let durable =
            scene.reader.replicas(scene.cluster.machine(node).disk(), directory()).unwrap_or_default();
        for (group, counts) in census.on(node) {
            let (Some(replica), Some(metrics)) = (scene.replica(node, group), scene.metrics(node, group))
            else {
                unread += 1;
                continue;
            };
            let (Some(log), Some(served)) =
                (durable.get(&(group, replica.store_id)), served.get(&(node, group)))
            else {
                unread += 1;
                continue;
            };
            for (key, count) in counts {
                let executions = census.executions.get(&key).into_iter().flatten();
                let kept = executions.filter(|(place, write)| {
                    **place < count || write.group == group && log.has(write.log_id)
                });
                let names = kept
                    .map(|(_, write)| write.name)
                    .filter(|name| record.acknowledged.contains(name))
                    .collect();
                let may_leave =
                    metrics.applied < log.last() && census.copies_elsewhere(&key, group, count) > 0;
                let is_owned =
                    !may_leave && served.as_ref().is_none_or(|slots| slots.contains(slot_of(key.as_bytes())));
                held.push(Held { node, group, key, names, is_owned, last: log.last() });
            }
        }
    }
    scene.waive_times(Waiver::SurvivorUnread, unread);
    held
}

/// The names of the writes in the members' set-aside files, as a power failure would leave those.
pub(super) fn set_aside(scene: &Scene) -> BTreeSet<u64> {
    let mut names = BTreeSet::new();
    for machine in scene.members().into_iter().map(|id| scene.cluster.machine(id)) {
        let files = machine.disk().files(directory()).into_iter().map(|(path, _)| path);
        for path in files.filter(|path| path.extension().is_some_and(|it| it == "jsonl")) {
            let text = scene
                .reader
                .read(machine.disk().durable_copy(directory()), async move { fs::read_to_string(&path) });
            names.extend(text.unwrap_or_default().lines().filter_map(name_in));
        }
    }
    names
}

fn name_in(line: &str) -> Option<u64> {
    let row: serde_json::Value = serde_json::from_str(line).ok()?;
    let value =
        u128::from_str_radix(row["value"].as_str().filter(|_| row["table"] == WRITES_TABLE)?, 16).ok()?;
    numbers(&value.to_be_bytes()).first().copied()
}
