//! All nodes lose power, bits change in the logs of several, and one node does not come back for now. Every
//! group whose running majority holds the data must serve again, without an operator.
//!
//! If the bits are in entries that the simulation has chosen, all groups must serve. If they are anywhere, a group is
//! excused only if a majority of its replicas is down or harmed. Even then it must serve if `doctor` finds enough.

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::simulation::sleep;
use openraft_node::engine::LogIdOptionExt;
use openraft_node::{Examination, GroupExamination};

use crate::ask::{confirmed_state, peek};
use crate::doctor::{Stop, Stopped};
use crate::excuses::{Case, Waiver};
use crate::faults::{heal_lines, victim};
use crate::ledger::{Ballast, Write};
use crate::meetings::Event;
use crate::planned::checks::forget_holders;
use crate::planned::placement;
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

/// The nodes that have a replica, by group.
type Holders = BTreeMap<u64, BTreeSet<u64>>;

fn holders(scene: &Scene) -> Holders {
    scene.groups().into_iter().map(|group| (group, scene.holders(group))).collect()
}

/// A plan may move the groups after a blackout.
fn release_groups(scene: &Scene) {
    if scene.settings.planned.is_some() {
        forget_holders(scene);
        scene.book().has_void_replicas = true;
    }
}

/// A text that only one entry of `group` has.
fn mark(group: u64, id: u64, round: u32) -> String {
    let again = "+".repeat(round as usize);
    format!("the entry of the group {group} that node {id} loses{again};")
}

/// Writes a marked entry for each replica of some groups, and returns those replicas.
async fn write_marks(scene: &Scene, round: u32) -> Holders {
    let mut holders = holders(scene);
    holders.retain(|group, _| *group == 0 || scene.groups().len() < 8 || scene.chance.one_in(8));
    for (&group, ids) in &holders {
        for id in ids {
            // A log loses all entries that it has stored together. So this one has none in common with the last.
            write_everywhere(scene, group, ids, "").await;
            write_everywhere(scene, group, ids, &mark(group, *id, round).repeat(2)).await;
        }
    }
    holders
}

/// Each replica loses another entry. The cluster must be in order, and the clients quiet.
pub(crate) async fn with_known_entries(scene: &Scene) {
    // A new replica may have received the marks of an earlier round in one batch, so each round has its own.
    let mut rounds = 0;
    let next_round = || {
        rounds += 1;
        write_marks(scene, rounds - 1)
    };
    let holders = placement::between_swaps(scene, next_round).await;
    release_groups(scene);
    let (late, mut stopped) = (victim(scene), BTreeMap::new());
    for id in scene.members() {
        stopped.insert(id, Stopped::by(scene, id, Stop::IdlePowerFailure).await);
    }
    for (&group, ids) in &holders {
        let mut intact = ids.len();
        for &id in ids.iter().filter(|id| !stopped[id].is_torn) {
            if Target::of(scene, id).spoil_entry(&mark(group, id, rounds - 1)) {
                scene.tell(format_args!("node {id} has a damaged entry of the group {group}"));
                scene.book().damaged.insert(id);
                intact -= 1;
            }
        }
        // A snapshot would make the corrupt entries needless.
        if 2 * intact <= ids.len() && scene.settings.config.snapshot_every_entries.is_none() {
            scene.count(Event::DamagedMajority, group);
        }
    }
    scene.count(Event::AimedBlackout, 0);
    for down in [Some(late), None] {
        stopped.retain(|id, _| Some(*id) == down);
        scene.tell(format_args!("all nodes are started, but {down:?}"));
        for (&group, ids) in &holders {
            must_serve(scene, group, ids.iter().copied().filter(|id| Some(*id) != down)).await;
        }
    }
    scene.members().into_iter().for_each(|id| scene.forget_repaired_harm(id));
}

/// Writes `ballast`, and waits until all of `ids` have applied it.
pub(crate) async fn write_everywhere(scene: &Scene, group: u64, ids: &BTreeSet<u64>, ballast: &str) {
    let (first, what) =
        (*ids.first().expect("a group has replicas"), format!("writing to all of the group {group}"));
    let write =
        || scene.send(first, group, Write { ballast: Ballast(ballast.to_owned()), ..scene.new_write() });
    let index = scene.until(&what, write).await.position.index;
    let has_it = |id: &u64| peek(&scene.cluster, (*id, group), |state| state.position.index) >= Some(index);
    scene
        .until(&what, async || ids.iter().all(has_it).then_some(()).ok_or_else(|| "one is behind".to_owned()))
        .await;
}

/// The cluster must be in order, and there must be clients.
pub(crate) async fn with_random_bits(scene: &Scene) {
    // A plan must not find the time to move a replica.
    let longest_ms = if scene.settings.planned.is_some() { 1_000 } else { 3_000 };
    // The logs get different lengths.
    let behind = victim(scene);
    sleep(scene.millis(0, 5_000)).await;
    placement::until_swapped(scene).await;
    scene.tell(format_args!("node {behind} is cut off"));
    scene.cluster.partition(&[behind]);
    sleep(scene.millis(0, longest_ms)).await;
    let late = victim(scene);
    let mut stopped = BTreeMap::new();
    for id in scene.members() {
        let is_hit = id != behind && id != late || scene.chance.one_in(4);
        let how = if is_hit { Stop::IdlePowerFailure } else { Stop::PowerFailure };
        stopped.insert(id, Stopped::by(scene, id, how).await);
    }
    scene.book().is_quiet = true;
    let holders = holders(scene);
    // During a swap, nobody knows which replicas are a majority.
    let flips = if placement::is_swapping(scene) {
        scene.waive(Waiver::BlackoutWithoutCorruption);
        0
    } else {
        FLIPS
    };
    release_groups(scene);
    heal_lines(scene);
    // If only one node is harmed, the sound nodes are more often a majority, which must serve whatever `doctor` says.
    let only = scene.pick(scene.members()).filter(|_| scene.chance.one_in(3));
    let mut known = BTreeMap::new();
    for (&id, node) in &stopped {
        let mut found = node.examine().await;
        // Most bits are in entries that no start reads any more.
        for _ in 0..if node.is_torn || only.is_some_and(|only| only != id) { 0 } else { flips } {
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
    judge(scene, &holders, &known, Some(late)).await;
    drop(stopped);
    judge(scene, &holders, &known, None).await;
    scene.members().into_iter().for_each(|id| scene.forget_repaired_harm(id));
}

/// Whether a start meets a damaged entry.
fn needs_repair(found: &GroupExamination) -> bool {
    found.damaged_entries.last().is_some_and(|damaged| damaged.end > found.snapshot.next_index())
}

async fn judge(scene: &Scene, holders: &Holders, known: &BTreeMap<u64, Known>, down: Option<u64>) {
    let harmed = scene.book().harmed.clone();
    let is_spared = |id: &u64| Some(*id) != down && !harmed.contains(&scene.cluster.address(*id).ip());
    for (&group, holders) in holders {
        let running = holders.iter().filter(|id| Some(**id) != down).map(|id| (*id, &known[id]));
        let voters: Vec<_> =
            running.filter_map(|(id, known)| Some((id, known, known.voter(group)?))).collect();
        let mut damaged =
            voters.iter().flat_map(|(.., found)| found.damaged_entries.iter().cloned().flatten());
        let has_all = damaged.all(|index| voters.iter().any(|(_, known, _)| known.holds(group, index)));
        if !has_all || 2 * voters.len() <= holders.len() {
            let spared: Vec<u64> = holders.iter().copied().filter(is_spared).collect();
            if 2 * spared.len() > holders.len() {
                must_serve(scene, group, spared).await;
            } else {
                let cause = format!("of its replicas on {holders:?}, only {spared:?} run without harm");
                scene.excuse_if(Some(cause), Case::Blackout, format_args!("the group {group} may be down"));
            }
            continue;
        }
        let sound = voters.iter().filter(|(.., found)| !needs_repair(found));
        if 2 * sound.count() <= holders.len() {
            scene.count(Event::DamagedMajority, group);
        }
        must_serve(scene, group, voters.iter().map(|(id, ..)| *id).collect::<Vec<_>>()).await;
    }
}

/// Each of `ids` must serve `group`. Under a plan some replica must, because the others may be replaced.
async fn must_serve(scene: &Scene, group: u64, ids: impl IntoIterator<Item = u64>) {
    scene.judge(Case::Blackout);
    if group == 0 || scene.settings.planned.is_none() {
        for id in ids {
            serves(scene, id, group).await;
        }
        return;
    }
    scene.waive(Waiver::OneReplicaServes);
    let attempt = async || {
        let id = scene.pick(scene.members()).expect("a cluster has members");
        scene.write(id, group).await?;
        let due = scene.acknowledged(group);
        let state = confirmed_state(&scene.cluster, id, group).await?;
        scene.check(format_args!("node {id}"), group, &state, &due);
        Ok(())
    };
    scene.until(format!("using the group {group}"), attempt).await;
}
