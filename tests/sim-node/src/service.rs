//! Fails a node while nothing else goes wrong, and checks that the others serve again soon.

use std::time::Duration;

use futures::future::join_all;
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::{Node, WriteError};

use crate::application::Application;
use crate::ask::ask;
use crate::backups;
use crate::doctor::{Stop, Stopped};
use crate::faults::leader;
use crate::ledger::Ledger;
use crate::meetings::Event;
use crate::scene::{SECOND, Scene};
use crate::verdict::all_serve;

/// How long a group may go without a write after its leader has failed. It is enough for the watch, a few
/// elections, and a write that was sent to the old leader.
const FAILOVER: Duration = Duration::from_secs(12);

/// Ends all faults that pass, and waits until the cluster serves. None begins until [`let_faults_begin`].
pub(crate) async fn until_calm(scene: &Scene) {
    scene.calm_down();
    sleep(SECOND / 2).await;
    until_settled(scene).await;
    all_serve(scene).await;
}

/// Waits until all members run, and the supervisor has no restart left to do after a failed call of a disk.
pub(crate) async fn until_settled<A: Application>(scene: &Scene<A>) {
    while !scene.members().into_iter().all(|id| scene.is_away(id) || scene.book().settled.contains(&id)) {
        sleep(SECOND / 2).await;
    }
}

pub(crate) fn let_faults_begin<A: Application>(scene: &Scene<A>) {
    // After the last step of a run, no fault begins anyway.
    scene.book().is_calm = false;
}

pub(crate) async fn lose_a_node(scene: &Scene) {
    until_calm(scene).await;
    if !scene.spares(4) {
        scene.let_rest().await;
    }
    let present = scene.present(0);
    let can_spare_one = |group: &u64| 2 * (scene.present(*group).len() - 1) > scene.holders(*group).len();
    let leads =
        scene.pick(scene.groups().into_iter().filter(can_spare_one)).and_then(|group| leader(scene, group));
    let id = leads.filter(|id| present.contains(id)).unwrap_or_else(|| scene.any_present(0));
    let how = if scene.chance.one_in(3) { Stop::Kill } else { Stop::PowerFailure };
    let stopped = Stopped::by(scene, id, how).await;
    scene.count(Event::Failover, 0);
    join_all(scene.groups().into_iter().map(|group| judge(scene, group, id))).await;
    let running = &scene.present(0) - &[id].into();
    if 2 * running.len() > scene.holders(0).len() {
        backups::beside_a_failed_node(scene, scene.pick(running).expect("a majority runs")).await;
    }
    try_to_remove_needed(scene, id).await;
    drop(stopped);
    let mut book = scene.book();
    (book.is_calm, book.is_quiet) = (false, false);
}

/// The operator slips, and removes a node without which a group would have no majority, now that one has `failed`.
async fn try_to_remove_needed(scene: &Scene, failed: u64) {
    let is_at_risk =
        |group: &u64| scene.holders(*group).contains(&failed) && scene.holders(*group).len() == 3;
    let Some(group) = scene.pick(scene.groups().into_iter().skip(1).filter(is_at_risk)) else { return };
    let running = &scene.present(0) - &[failed].into();
    let (Some(needed), Some(asked)) =
        (scene.pick(&running & &scene.holders(group)), scene.pick(running.clone()))
    else {
        return;
    };
    // The group 0 must be able to make the change.
    if 2 * (running.len() - 1) < scene.holders(0).len() || 2 * running.len() <= scene.holders(0).len() {
        return;
    }
    let remove = async move |node: Node<Ledger>| match node.remove_member(needed).await {
        Err(WriteError::Refused { reason }) if reason.contains("group") => Ok(false),
        other => other.map(|()| true),
    };
    match scene.until(format!("removing node {needed}"), || ask(&scene.cluster, asked, remove)).await {
        true => scene
            .fail(format!("node {needed} is removed, although the group {group} has no majority without it")),
        false => scene.count(Event::RefusedRemoval, group),
    }
}

/// A group with a majority takes a write. Of one without, the nodes say so.
async fn judge(scene: &Scene, group: u64, failed: u64) {
    let mut running = scene.present(group);
    running.remove(&failed);
    let Some(id) = scene.pick(running.clone()) else { return };
    if 2 * running.len() > scene.holders(group).len() {
        let write = scene.until(format!("writing to the group {group}"), || scene.write(id, group));
        if Env::tokio().timeout(FAILOVER, write).await.is_err() {
            let cause = scene.obstacle.lock().clone();
            scene.fail(format!(
                "the group {group} has a majority, and takes no write for {FAILOVER:?}; {cause}"
            ));
        }
        return;
    }
    let seems_healthy = async move |node: Node<Ledger>| match group {
        0 => node.raft_node().check_ready().await,
        _ if node.raft_node().groups_health(SECOND).await.leaderless.contains(&group) => Err(String::new()),
        _ => Ok(()),
    };
    if ask(&scene.cluster, id, seems_healthy).await.is_ok() {
        scene.fail(format!("node {id} calls the group {group} healthy, which has no majority"));
    }
}
