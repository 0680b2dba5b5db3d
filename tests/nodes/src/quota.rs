//! Writes fail for lack of space although the disk reports enough, so the fault gets past the node's checks of free space.

use std::path::Path;
use std::time::Duration;

use openraft_adapters::simulation::sleep;

use crate::application::Application;
use crate::database::is_state;
use crate::faults::note_full;
use crate::meetings::Event;
use crate::scene::{SECOND, Scene};
use crate::tools::take_snapshot;

/// A database file is sparse, so even a write within its length may need a new block.
fn of_states(path: &Path, _grows: bool) -> bool {
    is_state(path)
}

/// The library does not promise that sled survives a quota.
fn of_all_but_sled(path: &Path, grows: bool) -> bool {
    grows && !path.iter().any(|name| name == "db")
}

pub(crate) async fn impose<A: Application>(scene: &Scene<A>, number: u64, id: u64, duration: Duration) {
    let (disk, only_states) = (scene.cluster.machine(id).disk().clone(), !scene.chance.one_in(3));
    scene.tell(format_args!(
        "{number}: node {id} is over its quota for {duration:?}; only for states: {only_states}"
    ));
    note_full(scene, id, duration);
    let refusals = disk.counts().refusals;
    disk.set_quota(Some(if only_states { of_states } else { of_all_but_sled }));
    let _flush = scene.begin(take_snapshot(scene.clone(), id, scene.pick(scene.groups()).unwrap_or(0)));
    let end = scene.now() + duration;
    while scene.now() < end && disk.counts().refusals == refusals {
        sleep(SECOND / 20).await;
    }
    if disk.counts().refusals > refusals {
        scene.count(Event::ExceededQuota, 0);
    }
    sleep(end.saturating_sub(scene.now())).await;
    disk.set_quota(None);
}
