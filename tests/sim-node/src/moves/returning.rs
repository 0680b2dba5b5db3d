//! The lost nodes come back after a recovery, and reach only each other and a client. They may be a majority of the old groups.
//! The client has seen the new ids, so no entry point may let them serve it.

use futures::future::join_all;
use openraft_adapters::simulation::sleep;
use openraft_node::{Listing, slot_of};

use super::Scene;
use super::registers::LISTED;
use super::users::{self, User, Way};
use crate::excuses::Waiver;
use crate::faults::heal_lines;
use crate::meetings::Event;
use crate::replies::{addresses, disconnect};
use crate::scene::SECOND;

/// A client that knows the current ids, and the addresses of the nodes that will be lost.
pub(super) async fn connect(scene: &Scene) -> User {
    let user = User::new(scene, scene.members(), 4 * SECOND);
    learn_ids(scene, &user).await;
    user
}

async fn learn_ids(scene: &Scene, user: &User) {
    for group in scene.groups() {
        let Some(key) = users::keys_of(scene, group).pop().filter(|_| group != super::HAND_MADE) else {
            continue;
        };
        for way in user.remote_ways(scene.any_member()) {
            scene.until(format!("reading {key}"), || users::read(scene, way, &key)).await;
        }
    }
}

/// No slots may be moving.
pub(super) async fn come_back(scene: &Scene, user: &User, lost: &[u64], recovered: Vec<u64>) {
    learn_ids(scene, user).await;
    let keys: Vec<_> = recovered.into_iter().map(|group| (group, users::keys_of(scene, group))).collect();
    scene.tell(format_args!("the nodes {lost:?} come back, and reach only each other and a client"));
    scene.cluster.partition(lost);
    disconnect(scene, scene.cluster.address_of_clients(), &addresses(scene, scene.members()));
    lost.iter().for_each(|id| scene.cluster.launch(*id));
    sleep(5 * SECOND).await;
    let (plans, mut calls): (Vec<_>, _) =
        (lost.iter().filter_map(|id| scene.plan_on(*id)).collect(), Vec::new());
    for (group, mut keys) in keys {
        // The client may never have used the group that their plan names instead.
        let elsewhere = keys.extract_if(.., |key| {
            plans.iter().any(|plan| plan.slots.group_of(slot_of(key.as_bytes())) != group)
        });
        scene.waive_times(Waiver::OldGroupNotAsked, elsewhere.count());
        let (Some(key), Some(id)) = (scene.pick(keys), scene.pick(lost)) else { continue };
        calls.extend(user.remote_ways(*id).map(|way| ask_old_group(scene, way, key.clone())));
    }
    join_all(calls).await;
    heal_lines(scene);
    // Whatever they tell the others must do no harm.
    sleep(scene.millis(0, 3_000)).await;
    lost.iter().for_each(|id| scene.cluster.crash(*id));
}

async fn ask_old_group(scene: &Scene, way: Way<'_>, key: String) {
    let mut listing = Listing::of(LISTED);
    listing.from = slot_of(key.as_bytes()).to_be_bytes().to_vec();
    let (read, listed, written) =
        futures::join!(way.read(scene, &key), way.list(scene, listing), users::write(scene, way, &key));
    for (call, is_served) in [("read", read.is_ok()), ("listing", listed.is_ok()), ("write", written.is_ok())]
    {
        if is_served {
            scene.fail(format!(
                "a client has used the recovered group of {key}, and the old one serves its {call}"
            ));
        }
    }
    scene.count(Event::ClientOfRecoveredGroup, 0);
}
