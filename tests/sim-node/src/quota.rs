//! Writes fail for lack of space although the disk reports enough, so the fault gets past the node's checks of free space.

use std::path::Path;
use std::time::Duration;

use openraft_adapters::simulation::sleep;

use crate::application::Application;
use crate::database::is_state;
use crate::faults::note_full;
use crate::meetings::Event;
use crate::scene::{SECOND, Scene};
use crate::settings::States;
use crate::tools::take_snapshot;

/// A database file is sparse, so even a write within its length may need a new block.
fn of_states(path: &Path, _grows: bool) -> bool {
    is_state(path)
}

/// The library does not promise that sled survives a quota.
fn of_all_but_sled(path: &Path, grows: bool) -> bool {
    grows && !path.iter().any(|name| name == "db")
}

/// After a snapshot of the volume, the log's files share their blocks with it, so each write needs a new one.
fn of_log(path: &Path, _grows: bool) -> bool {
    path.iter().any(|name| name == "log")
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope {
    States,
    AllButSled,
    Log,
}

pub(crate) async fn impose<A: Application>(scene: &Scene<A>, number: u64, id: u64, duration: Duration) {
    let scopes: &[Scope] = match scene.settings.states {
        States::InMemory => &[Scope::AllButSled, Scope::Log],
        _ => &[Scope::States, Scope::States, Scope::AllButSled, Scope::Log],
    };
    impose_on(scene, number, id, duration, *scene.pick(scopes).expect("there are scopes")).await;
}

pub(crate) async fn impose_on<A: Application>(
    scene: &Scene<A>,
    number: u64,
    id: u64,
    duration: Duration,
    scope: Scope,
) {
    let machine = scene.cluster.machine(id);
    let disk = machine.disk();
    scene.tell(format_args!("{number}: node {id} is over its quota for {duration:?}, in {scope:?}"));
    note_full(scene, id, duration);
    let refusals = disk.counts().refusals;
    disk.set_quota(Some(match scope {
        Scope::States => of_states,
        Scope::AllButSled => of_all_but_sled,
        Scope::Log => of_log,
    }));
    let _flush = scene.begin(take_snapshot(scene.clone(), id, scene.pick(scene.groups()).unwrap_or(0)));
    let end = scene.now() + duration;
    while scene.now() < end && disk.counts().refusals == refusals {
        sleep(SECOND / 20).await;
    }
    if disk.counts().refusals > refusals {
        scene.count(Event::ExceededQuota, 0);
        if scene.chance.one_in(3) {
            scene.tell(format_args!("node {id} loses power, and must start over its quota"));
            machine.cut_power();
        }
    }
    sleep(end.saturating_sub(scene.now())).await;
    disk.set_quota(None);
}

/// For `duration`, node `id` can write neither snapshots nor checkpoints.
pub(crate) async fn impose_on_snapshots<A: Application>(scene: &Scene<A>, id: u64, duration: Duration) {
    let disk = scene.cluster.machine(id).disk().clone();
    scene.tell(format_args!("node {id} cannot write snapshots for {duration:?}"));
    note_full(scene, id, duration);
    disk.set_quota(Some(|path, _| path.iter().any(|name| name == "snapshots")));
    sleep(duration).await;
    disk.set_quota(None);
}
