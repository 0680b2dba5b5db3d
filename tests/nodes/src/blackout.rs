//! All nodes lose power, bits change in the logs of several, and one node does not come back for now. Every
//! group whose running majority holds the data must serve again, without an operator.

use std::collections::BTreeMap;

use openraft_adapters::simulation::sleep;
use openraft_node::engine::LogIdOptionExt;
use openraft_node::{Examination, GroupExamination};

use crate::doctor::{Stop, Stopped};
use crate::faults::{heal_lines, victim};
use crate::meetings::Event;
use crate::scene::Scene;
use crate::spoil::{Files, Harm, Target};
use crate::verdict::serves;

/// How many bits change on one disk at most.
const FLIPS: u32 = 8;

/// What is known of a node's directory.
struct Known {
    found: Result<Examination, String>,
    applied: BTreeMap<u64, u64>,
}

impl Known {
    /// Its replica of `group`, if that can vote.
    fn voter(&self, group: u64) -> Option<&GroupExamination> {
        let found = self.found.as_ref().ok()?.group(group)?;
        (found.fault.is_none() && !found.snapshot_is_damaged).then_some(found)
    }

    /// Whether it can send the committed entry `index` of `group`, or a snapshot in its place.
    fn holds(&self, group: u64, index: u64) -> bool {
        let is_intact =
            |found: &GroupExamination| !found.damaged_entries.iter().any(|of| of.contains(&index));
        self.applied.get(&group) >= Some(&index) && self.voter(group).is_some_and(is_intact)
    }
}

/// The members must not change, and there must be clients.
pub(crate) async fn blackout(scene: &Scene) {
    // The logs get different lengths.
    let behind = victim(scene);
    sleep(scene.millis(0, 5_000)).await;
    scene.tell(format_args!("node {behind} is cut off"));
    scene.cluster.partition(&[behind]);
    sleep(scene.millis(0, 3_000)).await;
    let late = victim(scene);
    let mut stopped = BTreeMap::new();
    for id in scene.members() {
        let is_hit = id != behind && id != late || scene.chance.one_in(4);
        let how = if is_hit { Stop::IdlePowerFailure } else { Stop::PowerFailure };
        stopped.insert(id, Stopped::by(scene, id, how).await);
    }
    scene.book().is_quiet = true;
    heal_lines(scene);
    let mut known = BTreeMap::new();
    for (&id, node) in &stopped {
        let mut found = node.examine().await;
        // Most bits are in entries that no start reads any more.
        for _ in 0..if node.is_torn { 0 } else { FLIPS } {
            scene.book().damaged.insert(id);
            Target::of(scene, id).spoil(Files::SegmentsAlike, &[Harm::Bit]);
            found = node.examine().await;
            if found.iter().flat_map(|found| &found.groups).any(needs_repair) {
                break;
            }
        }
        known.insert(id, Known { found, applied: node.applied.clone() });
    }
    scene.count(Event::Blackout, 0);
    stopped.retain(|id, _| *id == late);
    scene.tell(format_args!("all nodes but {late} are started"));
    judge(scene, &known, Some(late)).await;
    drop(stopped);
    judge(scene, &known, None).await;
}

/// Whether a start meets a damaged entry.
fn needs_repair(found: &GroupExamination) -> bool {
    found.damaged_entries.last().is_some_and(|damaged| damaged.end > found.snapshot.next_index())
}

async fn judge(scene: &Scene, known: &BTreeMap<u64, Known>, down: Option<u64>) {
    for group in scene.groups() {
        let holders = scene.holders(group);
        let running = holders.iter().filter(|id| Some(**id) != down).map(|id| (*id, &known[id]));
        let voters: Vec<_> =
            running.filter_map(|(id, known)| Some((id, known, known.voter(group)?))).collect();
        let mut damaged =
            voters.iter().flat_map(|(.., found)| found.damaged_entries.iter().cloned().flatten());
        let has_all = damaged.all(|index| voters.iter().any(|(_, known, _)| known.holds(group, index)));
        if !has_all || 2 * voters.len() <= holders.len() {
            scene.tell(format_args!("the group {group} need not serve"));
            continue;
        }
        let sound = voters.iter().filter(|(.., found)| !needs_repair(found));
        if 2 * sound.count() <= holders.len() {
            scene.count(Event::DamagedMajority, group);
        }
        for (id, ..) in voters {
            serves(scene, id, group).await;
        }
    }
}
