//! One node misses all that the operator does in a task, and comes back with what it knew before.

use std::collections::BTreeSet;

use openraft_adapters::simulation::sleep;

use crate::faults::{heal_lines, leader};
use crate::groups::without_strays;
use crate::scene::{SECOND, Scene};
use crate::service;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    Down,
    Paused,
    /// It runs, and reaches all nodes but these.
    CutOff(Vec<u64>),
}

/// Runs `task`. Mostly, a node with a replica of `group` is away meanwhile. That group must have
/// three voters.
pub(crate) async fn perhaps_during(
    scene: &Scene,
    group: u64,
    cut_off_one_in: u32,
    task: impl Future<Output = ()>,
) {
    if scene.spares(4) {
        return task.await;
    }
    if !scene.spares(3) {
        scene.let_rest().await;
    }
    let holders = scene.holders(group);
    let id = leader(scene, group).filter(|id| holders.contains(id) && !scene.chance.one_in(4));
    let id = id.or_else(|| scene.pick(holders.clone())).expect("a group has replicas");
    let absence = match scene.below(3) {
        _ if scene.chance.one_in(cut_off_one_in) => {
            Absence::CutOff(holders.into_iter().filter(|other| *other != id).collect())
        }
        0 => Absence::Down,
        _ => Absence::Paused,
    };
    scene.tell(format_args!("node {id} is away: {absence:?}"));
    begin(scene, id, absence.clone());
    sleep(scene.millis(0, 7_000)).await;
    task.await;
    if !matches!(absence, Absence::CutOff(_)) && !scene.spares(4) {
        service::lose_a_node(scene).await;
    }
    scene.book().is_quiet = false;
    sleep(scene.below(3) as u32 * SECOND).await;
    end(scene).await;
}

/// Cuts node `id` off from `others` until it is brought back. No fault heals these lines.
pub(crate) fn cut_off(scene: &Scene, id: u64, others: BTreeSet<u64>) {
    begin(scene, id, Absence::CutOff(others.into_iter().filter(|other| *other != id).collect()));
}

pub(crate) fn begin(scene: &Scene, id: u64, absence: Absence) {
    scene.book().away = Some((id, absence.clone()));
    match absence {
        Absence::Down => scene.cluster.crash(id),
        Absence::Paused => scene.program(id).iter().for_each(|program| program.pause()),
        Absence::CutOff(_) => heal_lines(scene),
    }
}

/// Lets the node come back that is away, if there is one.
pub(crate) fn bring_back(scene: &Scene) -> Option<u64> {
    let (id, _) = scene.book().away.take()?;
    scene.tell(format_args!("node {id} is back"));
    scene.program(id).inspect(|program| program.resume());
    heal_lines(scene);
    Some(id)
}

/// The same, and waits until it has dropped the replicas that it should not have.
pub(crate) async fn end(scene: &Scene) {
    let Some(id) = bring_back(scene) else { return };
    if scene.members().contains(&id) && !scene.is_damaged(id) {
        without_strays(scene, id).await;
    }
}
