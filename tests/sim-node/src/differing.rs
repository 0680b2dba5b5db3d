//! One replica applies a write in another way than the others. It must be fenced, also over a power failure, and all
//! replicas must have one state in the end.
//!
//! The nodes compare their states in the whole run. So `watch` notices if any other fault gets a sound replica fenced.

use std::collections::BTreeSet;

use openraft_adapters::simulation::sleep;
use openraft_node::{App, Consistency, Node};

use crate::ask::{ask, confirmed_state};
use crate::branches::Branch;
use crate::excuses::Waiver;
use crate::ledger::{FLAWS, Ledger, spoil_next_write};
use crate::meetings::Event;
use crate::planned::checks::{come_to_rest, forget_holders};
use crate::scene::{SECOND, Scene};
use crate::verdict;

/// The cluster must be in order.
pub(crate) async fn spoil_a_state(scene: &Scene) {
    let id = scene.any_present(0);
    let groups = scene.groups_of(id);
    // The node may pass its state on before it is fenced. With an even number of voters, that can leave no majority.
    let has_odd_voters = |group: &u64| {
        let voters = scene.metrics(id, *group).map(|metrics| metrics.membership.membership.voter_ids().len());
        voters.is_some_and(|voters| voters >= 3 && voters % 2 == 1)
    };
    if !groups.iter().all(has_odd_voters) || scene.cluster.look(id, |_| spoil_next_write()).is_err() {
        return;
    }
    scene.tell(format_args!("node {id} spoils its next write"));
    let was_quiet = {
        let mut book = scene.book();
        book.has_spoilt_state = true;
        std::mem::replace(&mut book.is_quiet, scene.chance.one_in(2))
    };
    verdict::serves(scene, id, groups[scene.below(groups.len() as u64) as usize]).await;
    let end = scene.now() + 30 * SECOND;
    let mut was_fenced = false;
    while scene.now() < end {
        if let Some(group) = groups.iter().find(|group| is_fenced(scene, id, **group)) {
            scene.tell(format_args!("the state of the group {group} on node {id} is fenced"));
            scene.count(Event::Fence, *group);
            was_fenced = true;
            check_refusal(scene, id, *group).await;
            if scene.takes(Branch::RestartFencedNode, 2) {
                sleep(scene.millis(0, 1_000)).await;
                lose_power(scene, id).await;
            }
            break;
        }
        sleep(SECOND / 50).await;
    }
    if !was_fenced {
        scene.waive(Waiver::NoFence);
    }
    scene.book().is_quiet = true;
    for group in groups {
        let is_one = async || {
            let mut flaws = BTreeSet::new();
            for id in scene.present(group) {
                flaws.insert(App::query(&confirmed_state(&scene.cluster, id, group).await?, FLAWS));
            }
            if flaws.len() == 1 { Ok(()) } else { Err(format!("they have the flaws {flaws:?}")) }
        };
        scene.until(format!("giving the replicas of the group {group} one state"), is_one).await;
    }
    verdict::all_in_order(scene).await;
    scene.book().is_quiet = was_quiet;
}

/// A plan may move the node's replicas before it is back.
async fn lose_power(scene: &Scene, id: u64) {
    scene.tell(format_args!("node {id} loses its power"));
    scene.cluster.crash(id);
    if scene.settings.planned.is_some() {
        forget_holders(scene);
        let runs = async || scene.cluster.look(id, |_| ()).map_err(|down| down.to_string());
        scene.until(format!("waiting for node {id}"), runs).await;
        come_to_rest(scene).await;
    }
}

fn is_fenced(scene: &Scene, id: u64, group: u64) -> bool {
    let is_raised = |node: &Node<Ledger>| Some(node.group(group)?.raft().state_fence()?.is_raised());
    scene.cluster.look(id, is_raised) == Ok(Some(true))
}

async fn check_refusal(scene: &Scene, id: u64, group: u64) {
    let read = async move |node: Node<Ledger>| {
        let replica = node.group(group).ok_or("it has no replica")?;
        let was_fenced = replica.raft().state_fence().is_some_and(|fence| fence.is_raised());
        Ok::<_, String>(replica.read(FLAWS, Consistency::Stale).await.is_ok() && was_fenced)
    };
    if ask(&scene.cluster, id, read).await == Ok(true) {
        scene.fail(format!("node {id} answers from its fenced state of the group {group}"));
    }
}
