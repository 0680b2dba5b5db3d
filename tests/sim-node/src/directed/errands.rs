//! Tasks of the operator and the clients that only scripts use. They need the ledger as their application.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::multi::preferred_leader;
use openraft_node::{Group, GroupMove, PlannedGroup, WriteError};

use crate::absence::Absence;
use crate::ask::{ask, ask_group};
use crate::clients::KEYS;
use crate::faults::{heal_lines, leader};
use crate::ledger::{Ballast, Ledger, Write};
use crate::meetings::Event;
use crate::operator::changing;
use crate::planned::checks::{come_to_rest, forget_holders, until_final};
use crate::planned::tasks::{self, Task};
use crate::planned::{placement, until_plan};
use crate::run::get_into_order;
use crate::scene::{SECOND, Scene};
use crate::{absence, backups, clients, features, groups, tools, verdict};

/// Far more than the clients write to a group.
const HEAVY_BYTES: usize = 100_000;

/// A fourth replica joins group 1, and leaves when the group is quiescent.
pub(super) async fn leave_at_rest(scene: &Scene) {
    let Some(id) = groups::any_vacant(scene, 1) else { return };
    groups::join(scene, 1, id).await;
    scene.let_rest().await;
    // A call that was under way may have woken the group.
    sleep(2 * SECOND).await;
    groups::take_away(scene, 1, id, None).await;
}

/// A backup cannot know which groups a silent node has.
pub(super) async fn back_up_beside_silent_node(scene: &Scene) {
    let Some(id) = leader(scene, 0) else { return };
    let Some(silent) = scene.pick(scene.members().into_iter().filter(|other| *other != id)) else { return };
    scene.cluster.partition(&[silent]);
    backups::take(scene, id).await;
    heal_lines(scene);
}

pub(super) async fn restore_and_grow(scene: &Scene) {
    settle_down(scene).await;
    backups::without_faults(scene).await;
    release_groups(scene);
}

/// Stops the clients, and waits until the cluster is healthy.
async fn settle_down(scene: &Scene) {
    scene.book().is_quiet = true;
    get_into_order(scene).await;
}

/// A new group is created without the node that would bootstrap it. That node then joins, and is cut off at first.
pub(super) async fn create_blindly(scene: &Scene) {
    let group = scene.book().last_group + 1;
    let mut nodes: BTreeSet<u64> = scene.members().into_iter().take(4).collect();
    let Some(id) = preferred_leader(group, &nodes) else { return };
    nodes.remove(&id);
    groups::create_on(scene, &nodes).await;
    groups::join(scene, group, id).await;
}

/// The node is one of the group's first replicas, and is down while another joins and the group is destroyed.
pub(super) async fn create_and_destroy_without_a_node(scene: &Scene) {
    let group = groups::create(scene, 1, 3).await[0];
    absence::begin(scene, scene.any_present(group), Absence::Down);
    if let Some(id) = groups::any_vacant(scene, group) {
        groups::join(scene, group, id).await;
    }
    groups::destroy_one(scene, group).await;
    absence::end(scene).await;
}

pub(super) async fn write_through_clients(scene: &Scene) {
    let nodes = Vec::from_iter(scene.members());
    let _ = Env::tokio().timeout(2 * SECOND, clients::keep_writing(scene, &nodes)).await;
}

/// Writes more than the open segments of a log can hold.
pub(super) async fn grow_logs(scene: &Scene) {
    for _ in 0..10 {
        fill(scene, 0).await;
    }
}

async fn fill(scene: &Scene, group: u64) {
    let attempt = || {
        let ballast = Ballast("x".repeat(HEAVY_BYTES));
        scene.send(scene.any_present(group), group, Write { key: KEYS as u8, ballast, ..scene.new_write() })
    };
    scene.until(format!("filling group {group}"), attempt).await;
}

/// A caller gives up waiting for a write, and newer sessions displace its own. Its retry must not be applied.
pub(super) async fn end_session_in_doubt(scene: &Scene) {
    let id = scene.any_present(0);
    let open = async |replica: Group<Ledger>| replica.open_session().await;
    let open_session = || ask_group(&scene.cluster, (id, 0), open);
    let mut session = scene.until("opening a session", open_session).await;
    session.sequence += 1;
    let write = scene.new_write();

    let first = write.clone();
    let give_up = async move |replica: Group<Ledger>| {
        Env::tokio()
            .timeout(Duration::from_micros(1), replica.write_in_session(session, first))
            .await
            .map(drop)
    };
    ask_group(&scene.cluster, (id, 0), give_up).await.ok();
    sleep(SECOND).await;
    for _ in 0..scene.settings.conditions.client_sessions.expect("the script limits the sessions") {
        scene.until("opening another session", open_session).await;
    }

    let retry =
        async move |replica: Group<Ledger>| Ok::<_, String>(replica.write_in_session(session, write).await);
    match ask_group(&scene.cluster, (id, 0), retry).await {
        Ok(Err(WriteError::SessionOver { .. })) => scene.count(Event::SessionEndsInDoubt, 0),
        Ok(Ok(written)) => scene.fail(format!("a session that was displaced has still written {written:?}")),
        Ok(Err(_)) | Err(_) => {}
    }
}

pub(super) async fn move_replica(scene: &Scene) {
    changing(scene, groups::move_replica(scene, 1, None)).await;
}

/// A node with a replica of group 1 dies.
pub(super) async fn lose_a_busy_node(scene: &Scene) {
    let voters = until_final(scene, &scene.members()).await.groups.swap_remove(0).voters;
    tasks::perform(scene, 0, Task::Death, voters[0]).await;
}

pub(super) async fn use_features(scene: &Scene) {
    tools::raise_version(scene, scene.any_present(0)).await;
    features::finish_upgrade(scene).await;
    settle_down(scene).await;
    features::raise_app_version(scene, scene.any_present(0)).await;
    features::check(scene).await;
}

fn release_groups(scene: &Scene) {
    if scene.settings.planned.is_some() {
        forget_holders(scene);
    }
}

async fn move_group(scene: &Scene, group: u64, request: GroupMove) {
    let attempt =
        || ask(&scene.cluster, scene.any_present(0), async move |node| node.move_group(group, request).await);
    scene.until(format!("moving group {group}"), attempt).await;
}

/// A disk is lost while a new replica of group 1 waits for its own disk.
pub(super) async fn lose_disk_in_a_move(scene: &Scene) {
    let voters = until_final(scene, &scene.members()).await.groups.swap_remove(0).voters;
    let Some(to) = scene.members().into_iter().find(|id| !voters.contains(id)) else { return };
    scene.cluster.machine(to).disk().stall(2 * SECOND);
    let moving = move_group(scene, 1, GroupMove::Replica { from: voters[0], to });
    let losing = async {
        until_plan(scene, "group 1 is moving", |plan| plan.groups[0].wanted.contains(&to)).await;
        tasks::perform(scene, 0, Task::LostDisk, voters[1]).await;
    };
    futures::join!(moving, losing);
    move_group(scene, 1, GroupMove::Release).await;
}

/// The two groups with the most nodes in common grow after the cluster has come to rest. The checks must follow the swap.
pub(super) async fn unbalance(scene: &Scene) {
    come_to_rest(scene).await;
    let mut rows = until_plan(scene, "the plan can be read", |_| true).await.groups;
    let first = rows.swap_remove(0);
    rows.sort_by_key(|row| Reverse(common_voters(&first, row)));
    for group in [first.group, rows[0].group] {
        fill(scene, group).await;
    }
    let swap = async {
        while !placement::is_swapping(scene) {
            sleep(SECOND / 20).await;
        }
    };
    let _ = Env::tokio().timeout(20 * SECOND, swap).await;
    verdict::all_serve(scene).await;
    verdict::all_in_order(scene).await;
    release_groups(scene);
}

fn common_voters(first: &PlannedGroup, second: &PlannedGroup) -> usize {
    first.voters.iter().filter(|id| second.voters.contains(id)).count()
}
