//! Starts the members that do not run, as systemd would. A node must not end by itself without a reason.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_adapters::simulation::{DiskCounts, sleep};

use crate::meetings::Event;
use crate::scene::{SECOND, Scene};

#[derive(Default)]
struct Unit {
    /// What the faults of its disk had done when it was started, and when it was last looked at.
    at_start: DiskCounts,
    last: DiskCounts,
    /// When it is started, if it does not run or has met a failure of its disk.
    due: Option<Duration>,
}

pub(crate) async fn supervise(scene: Scene) {
    let mut units = BTreeMap::<u64, Unit>::new();
    loop {
        for id in scene.members() {
            tend(&scene, id, units.entry(id).or_default());
        }
        sleep(SECOND / 10).await;
    }
}

fn tend(scene: &Scene, id: u64, unit: &mut Unit) {
    let counts = scene.cluster.machine(id).disk().counts();
    let last = std::mem::replace(&mut unit.last, counts);
    for (event, happened) in [
        (Event::TornWrite, counts.torn_writes > last.torn_writes),
        (Event::LostName, counts.lost_names > last.lost_names),
        (Event::FailedDiskCall, counts.failures > last.failures),
    ] {
        happened.then(|| scene.count(event, 0));
    }
    if scene.book().held.contains(&id) {
        unit.due = None;
        return;
    }
    let (has_failed, was_full) =
        (counts.failures > unit.at_start.failures, counts.refusals > unit.at_start.refusals);
    let is_damaged = scene.book().damaged == Some(id);
    let failed_group =
        scene.cluster.look(id, |node| node.groups().list().into_iter().find(|info| info.role == "failed"));
    let cause = match failed_group {
        Ok(info) => info
            .map(|info| format!("the replica of the group {} has failed: {}", info.group, info.waiting_for)),
        Err(down) => down.cause,
    };
    if let Some(cause) = cause.as_ref().filter(|_| unit.due.is_none()) {
        scene.tell(format_args!("node {id}: {cause}"));
        if !has_failed && !was_full && !is_damaged {
            scene.fail(format!("node {id} has a sound disk, and says: {cause}"));
        }
    }
    // After a failure of its disk, an alert makes the operator restart the node.
    let runs = scene.program(id).is_some();
    if runs && !has_failed && cause.is_none() {
        return;
    }
    let pause = || match (runs || cause.is_some(), scene.chance.one_in(4)) {
        (true, _) => scene.millis(2_000, 5_000),
        (false, true) => scene.millis(0, 8_000),
        (false, false) => scene.millis(0, 800),
    };
    if scene.now() >= *unit.due.get_or_insert_with(|| scene.now() + pause()) {
        scene.tell(format_args!("node {id} is started"));
        (unit.at_start, unit.due) = (counts, None);
        scene.cluster.launch(id);
    }
}
