//! What the plan must do all along, and where it must end.
//!
//! - No group drops below its three or four voters, unless a disk is lost.
//! - A drained node has no replica and creates none.
//! - After each death, all groups become complete again without the operator. No partition moves a replica.
//! - In the end, groups are spread over all zones and evenly within each, and group 0 has five voters.

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::simulation::sleep;
use openraft_node::{LogId, PlanStatus, ServerState};

use super::placement::Placement;
use super::{Planned, replicas, until_plan};
use crate::application::Application;
use crate::excuses::Waiver;
use crate::meetings::Event;
use crate::moves::HAND_MADE;
use crate::scene::{SECOND, Scene};

/// Checks the members of all groups, several times a second.
pub(crate) async fn watch<A: Application>(scene: Scene<A>) {
    let mut ids = BTreeMap::new();
    let mut newest = BTreeMap::<u64, (Option<LogId<u64>>, BTreeSet<u64>)>::new();
    loop {
        sleep(SECOND / 20).await;
        for (id, group) in
            scene.members().into_iter().flat_map(|id| scene.groups().into_iter().map(move |it| (id, it)))
        {
            let Some(metrics) = scene.metrics(id, group).filter(|_| group > 0 && group != HAND_MADE) else {
                continue;
            };
            let (stated, voters) = (metrics.membership.log_id, metrics.membership.membership.voter_ids());
            let (known, before) = newest.entry(group).or_default();
            if metrics.state != ServerState::Leader || stated > metrics.committed || stated <= *known {
                continue;
            }
            // A resize may remove a group, and later create another one with its number.
            let group_id = scene.cluster.look(id, |node| node.group(group)?.status().cluster_id).ok();
            if scene.settings.moves().is_some() && ids.insert(group, group_id.clone()) != Some(group_id) {
                before.clear();
            }
            if voters.len() < replicas(&scene).min(before.len()) {
                let has_lost_disks = scene.book().has_void_replicas;
                let what = format!("the group {group} has gone from the voters {before:?} to {voters:?}");
                scene.fail_or_waive(has_lost_disks, Waiver::VotersLost, what);
            }
            if known.is_some() && !voters.is_subset(before) {
                scene.count(Event::Join, group);
            }
            if !before.is_subset(&voters) {
                scene.count(Event::Leave, group);
            }
            (*known, *before) = (stated, voters);
        }
    }
}

/// Whether nothing is left to do for a cluster of these nodes.
fn is_final(plan: &PlanStatus, planned: Planned, nodes: &BTreeSet<u64>) -> bool {
    let zones = |nodes: &mut dyn Iterator<Item = &u64>| {
        nodes.map(|id| planned.zone_of(*id)).collect::<BTreeSet<_>>().len()
    };
    let is_spread = plan.groups.iter().all(|group| {
        group.is_settled
            && group.voters.len() == planned.replicas
            && group.voters.iter().all(|id| nodes.contains(id))
            && zones(&mut group.voters.iter()) == zones(&mut nodes.iter()).min(planned.replicas)
    });
    let load = |id: &u64| plan.groups.iter().filter(|group| group.voters.contains(id)).count();
    let may_exchange =
        |one: u64, other: u64| planned.zones == 0 || planned.zone_of(one) == planned.zone_of(other);
    let is_even = nodes
        .iter()
        .all(|one| nodes.iter().all(|other| !may_exchange(*one, *other) || load(one) <= load(other) + 1));
    is_spread && is_even
}

/// Waits until the groups are spread evenly over `nodes`, and no longer move.
pub(crate) async fn until_final<A: Application>(scene: &Scene<A>, nodes: &BTreeSet<u64>) -> PlanStatus {
    let planned = scene.settings.planned.expect("the run has a plan");
    let mut before = None;
    loop {
        let what = format!("the groups are spread over {nodes:?}");
        let plan = until_plan(scene, &what, |plan| is_final(plan, planned, nodes)).await;
        if before.replace(plan.clone()).as_ref() == Some(&plan) {
            return plan;
        }
        sleep(3 * SECOND).await;
    }
}

/// Waits until five of `nodes` vote in the group 0, or all, and returns the voters. If there are fewer than five, the
/// `dead` ones may keep their votes.
pub(crate) async fn until_voters<A: Application>(
    scene: &Scene<A>,
    nodes: &BTreeSet<u64>,
    dead: &BTreeSet<u64>,
) -> BTreeSet<u64> {
    let attempt = async || {
        let metrics = scene.metrics(scene.any_present(0), 0).ok_or("the node does not run")?;
        let voters = metrics.membership.membership.voter_ids();
        let is_right = (&voters & nodes).len() == nodes.len().min(5)
            && voters.len() <= 5
            && (&voters - nodes).is_subset(dead);
        if is_right { Ok(voters) } else { Err(format!("they are {voters:?}")) }
    };
    scene.until(format!("waiting for voters among {nodes:?}"), attempt).await
}

/// Notes which nodes have which group now, for the checks that all runs share.
pub(crate) fn note_holders<A: Application>(scene: &Scene<A>) {
    forget_holders(scene);
    for id in scene.members() {
        let groups = || scene.groups().into_iter();
        let held =
            scene.cluster.look(id, |node| groups().filter(|group| node.group(*group).is_some()).collect());
        let held = held.unwrap_or_else(|_| scene.reader.groups(scene.cluster.machine(id).disk()));
        for (_, known) in scene.book().groups.iter_mut().skip(1).filter(|(group, _)| held.contains(group)) {
            known.holders.insert(id);
        }
    }
}

/// From now on, the plan may move the groups again.
pub(crate) fn forget_holders<A: Application>(scene: &Scene<A>) {
    let mut book = scene.book();
    book.placement = None;
    book.groups.values_mut().skip(1).for_each(|known| known.holders.clear());
}

/// Waits until the plan has nothing left to do, and notes where the groups must be from now on. Only the balancer
/// may change that.
pub(crate) async fn come_to_rest<A: Application>(scene: &Scene<A>) {
    let nodes = scene.members();
    // A node that was dead may lose its vote just as it comes back.
    let plan = until_final(scene, &nodes).await;
    let voters = until_voters(scene, &nodes, &BTreeSet::new()).await;
    let mut book = scene.book();
    book.groups.entry(0).or_default().holders = voters;
    if scene.settings.planned.is_some_and(|planned| planned.balances) {
        book.placement = Some(Placement::of(scene, &plan));
    }
    for group in plan.groups {
        book.groups.entry(group.group).or_default().holders = group.voters.into_iter().collect();
    }
}
