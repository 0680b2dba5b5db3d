//! Starts the members that do not run, as systemd would. A node must not end by itself without a reason.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_adapters::simulation::{DiskCounts, sleep};
use openraft_node::GroupInfo;

use crate::absence::Absence;
use crate::application::Application;
use crate::excuses::{Case, Waiver};
use crate::meetings::Event;
use crate::scene::{SECOND, Scene};

/// A node may stop only for a fault that the simulation has done to its disk. It must also name that, in one of these words.
const FAILURE: &[&str] = &["Input/output error"];
const NO_ROOM: &[&str] = &["No space left", "no storage space", "snapshots need at least", "MiB left"];
const DAMAGE: &[&str] = &[
    "corrupt",
    "checksum",
    "Input/output error",
    "cannot be read",
    "rolled back",
    "cannot restore its own",
    // It has lost its state, and only the snapshot had its members.
    "Its log lists no member",
    "holds no store",
    // The older copy of a state may be from before the node left its group and joined again.
    "belongs to another replica",
    // So may a log that has lost its newest segment.
    "records a different store",
];
const NEW_STORE: &[&str] = &["holds no store", "being replaced", "records a different store"];

/// A damaged entry is no reason to stop in this way: the state machine waits until it is repaired.
const WHILE_APPLYING: &str = "to apply them failed";

/// A state on disk waits for room.
const OF_A_STATE: &str = "the state in";
/// A replica that cannot make its state yet is listed as failed, with these words.
const WAITS_FOR_ROOM: &str = "it waits for free space on its disk";

#[derive(Default)]
struct Unit {
    /// What the faults of its disk had done when it was started, and when it was last looked at.
    at_start: DiskCounts,
    last: DiskCounts,
    started: Duration,
    /// The groups whose replicas it has halted for their recovery.
    halted: BTreeSet<u64>,
    /// When it is started, if it does not run or has met a failure of its disk.
    due: Option<Duration>,
    /// Why it or one of its replicas was down at the last poll.
    last_cause: Option<String>,
}

pub(crate) async fn supervise<A: Application>(scene: Scene<A>) {
    let mut units = BTreeMap::<u64, Unit>::new();
    loop {
        for id in scene.members() {
            tend(&scene, id, units.entry(id).or_default());
            has_fault(&scene, id).then(|| scene.note_fault(id));
        }
        sleep(SECOND / 10).await;
    }
}

/// Whether the simulation keeps node `id` from its work now. A node that stops without a fault has failed the run.
fn has_fault<A: Application>(scene: &Scene<A>, id: u64) -> bool {
    let machine = scene.cluster.machine(id);
    let is_settled = scene.book().settled.contains(&id);
    if scene.book().made_up_for.contains(&id) {
        return false;
    }
    let is_obstructed =
        |other| scene.lines().is_obstructed(machine.address(), scene.cluster.address(other).ip());
    !is_settled
        || scene.is_damaged(id)
        || machine.program().is_some_and(|program| program.is_paused())
        || machine.disk().is_impaired()
        || scene.members().into_iter().any(is_obstructed)
}

fn tend<A: Application>(scene: &Scene<A>, id: u64, unit: &mut Unit) {
    let counts = scene.cluster.machine(id).disk().counts();
    let last = std::mem::replace(&mut unit.last, counts);
    for (event, happened) in [
        (Event::TornWrite, counts.torn_writes > last.torn_writes),
        (Event::LostName, counts.lost_names > last.lost_names),
        (Event::FailedDiskCall, counts.failures > last.failures),
    ] {
        happened.then(|| scene.count(event, 0));
    }
    scene.book().settled.remove(&id);
    let away = scene.book().away.clone().filter(|(_, how)| !matches!(how, Absence::CutOff(_)));
    if scene.book().held.contains(&id) || away.is_some_and(|(away, _)| away == id) {
        unit.due = None;
        return;
    }
    let (has_failed, was_full) =
        (counts.failures > unit.at_start.failures, counts.refusals > unit.at_start.refusals);
    // A store also asks how much room there is.
    let was_full = was_full || scene.book().full_until.get(&id) >= Some(&unit.started);
    let cause = match scene.cluster.look(id, |node| node.groups().list()) {
        Ok(listed) => {
            let failed = listed.into_iter().filter(|info| info.role == "failed");
            // It must start by itself when there is room.
            let may_wait = was_full || scene.settings.moves().is_some_and(|moves| moves.is_scarce());
            let (waiting, failed): (Vec<_>, Vec<_>) =
                failed.partition(|info| may_wait && info.waiting_for.starts_with(WAITS_FOR_ROOM));
            scene.waive_times(Waiver::WaitsForSpace, waiting.len());
            let mut failed = failed.into_iter().filter(|info| !excuse_halt(scene, id, unit, info));
            failed.next().map(|info| {
                format!("the replica of the group {} has failed: {}", info.group, info.waiting_for)
            })
        }
        Err(down) => down.cause,
    };
    if unit.due.is_some() && cause.is_some() && cause != unit.last_cause {
        scene.waive(Waiver::SecondStop);
    }
    unit.last_cause.clone_from(&cause);
    if let Some(cause) = cause.as_ref().filter(|_| unit.due.is_none()) {
        let is_harmed = scene.is_harmed(id);
        let is_given_up = scene.book().given_up.contains(&id);
        let faults = [
            (has_failed, FAILURE, "a call of its disk has failed"),
            (was_full && !cause.contains(OF_A_STATE), NO_ROOM, "its disk was full"),
            (
                is_harmed && scene.is_damaged(id) && !cause.contains(WHILE_APPLYING),
                DAMAGE,
                "its disk was damaged",
            ),
            (is_given_up, NEW_STORE, "the operator gives it a new store"),
        ];
        let named =
            faults.iter().find(|(is_so, words, _)| *is_so && words.iter().any(|word| cause.contains(word)));
        scene.excuse_if(named.map(|(.., fault)| fault), Case::Life, format_args!("node {id} stops: {cause}"));
    }
    // After a failure of its disk, an alert makes the operator restart the node.
    let runs = scene.program(id).is_some();
    if runs && !has_failed && cause.is_none() {
        scene.book().settled.insert(id);
        return;
    }
    let pause = || match (runs || cause.is_some(), scene.chance.one_in(4)) {
        (true, _) => scene.millis(2_000, 5_000),
        (false, true) => scene.millis(0, 8_000),
        (false, false) => scene.millis(0, 800),
    };
    if scene.now() >= *unit.due.get_or_insert_with(|| scene.now() + pause()) {
        scene.tell(format_args!("node {id} is started"));
        (unit.at_start, unit.started, unit.due) = (counts, scene.now(), None);
        check_directory(scene, id);
        scene.judge(Case::Life);
        scene.cluster.launch(id);
    }
}

/// The order to recover a group stops its replicas, and so does a merge that they have missed. Returns whether this is one, and says so.
fn excuse_halt<A: Application>(
    scene: &Scene<A>,
    id: u64,
    unit: &mut Unit,
    GroupInfo { group, waiting_for, .. }: &GroupInfo,
) -> bool {
    let is_ordered = scene.book().recovered.contains(group);
    let was_merged = scene.book().merged.contains(group);
    let is_merged = was_merged || (scene.settings.planned.is_some() && !scene.groups().contains(group));
    let is_halted = (is_ordered || is_merged) && waiting_for.contains("stopped for group recovery");
    if is_halted && unit.halted.insert(*group) {
        let what = format_args!("node {id} halts its replica of the group {group}");
        scene.excuse_if(Some("its recovery was ordered, or the plan has removed it"), Case::Life, what);
    }
    is_halted
}

/// However a node has ended, it has left nothing damaged. A start would often mend that before anybody sees it.
fn check_directory<A: Application>(scene: &Scene<A>, id: u64) {
    let machine = scene.cluster.machine(id);
    if !scene.is_damaged(id) {
        scene.forget_repaired_harm(id);
    }
    // A state that is fenced counts as damaged.
    let is_sound = !{ scene.book().has_spoilt_state } && !scene.is_harmed(id);
    if !is_sound {
        return;
    }
    let dropped_groups = scene.book().dropped_states.get(&id).cloned().unwrap_or_default();
    if !dropped_groups.is_empty() {
        scene.waive(Waiver::DroppedStateMissing);
    }
    if let Some(damage) = scene.reader.damage(machine.disk(), &dropped_groups) {
        scene.fail(format!("a power failure leaves damage on the sound disk of node {id}: {damage}"));
    }
}
