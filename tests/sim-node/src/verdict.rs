//! The checks after the faults have ended.

use openraft_node::{Node, Verdict};
use openraft_simulation::history;

use crate::ask::{ask, confirmed_state};
use crate::excuses::Waiver;
use crate::groups::{settle, without_strays};
use crate::ledger::Ledger;
use crate::planned::placement::current_holder;
use crate::scene::{SECOND, Scene};

/// Waits until a replica serves, and checks its state.
pub(crate) async fn serves(scene: &Scene, id: u64, group: u64) {
    scene
        .until(format!("writing to the group {group}"), || {
            scene.write(current_holder(scene, id, group), group)
        })
        .await;
    let due = scene.acknowledged(group);
    let read = || confirmed_state(&scene.cluster, current_holder(scene, id, group), group);
    let state = scene.until(format!("reading the group {group}"), read).await;
    scene.check(format_args!("node {}", current_holder(scene, id, group)), group, &state, &due);
}

/// The same for every sound replica that is not away.
pub(crate) async fn all_serve(scene: &Scene) {
    for group in scene.groups() {
        for id in scene.present(group) {
            serves(scene, id, group).await;
        }
    }
}

/// Waits until each node has exactly the replicas that it should, all have the version that the operator was
/// promised, and the nodes call the cluster healthy.
pub(crate) async fn all_in_order(scene: &Scene) {
    let promised = scene.book().version;
    for group in scene.groups() {
        settle(scene, group).await;
        let has_version = async || {
            let metrics = scene.metrics(scene.any_present(group), group);
            let version = metrics.map(|metrics| metrics.membership.membership.version());
            if version >= promised { Ok(()) } else { Err(format!("it has {version:?}")) }
        };
        scene.until(format!("raising the version of the group {group}"), has_version).await;
    }
    for id in scene.members() {
        without_strays(scene, id).await;
        let has_limit = scene.settings.features.has_limit;
        let health = async move |node: Node<Ledger>| {
            node.raft_node().check_ready().await?;
            let health = node.raft_node().groups_health(2 * SECOND).await;
            // The writes of the clients may have left a state at its limit.
            let is_at_limit = |fault: &String| has_limit && fault.contains("has reached its limit");
            let expected = if health.faults().is_empty() { Verdict::Healthy } else { Verdict::Degraded };
            let is_healthy = health.faults().iter().all(is_at_limit)
                && health.too_few_replicas.is_empty()
                && health.verdict == Some(expected);
            if is_healthy { Ok(expected) } else { Err(format!("{}: {:?}", health.summary, health.faults())) }
        };
        let status = scene.until("asking for the health", || ask(&scene.cluster, id, health)).await;
        if status == Verdict::Degraded {
            scene.waive(Waiver::DegradedAtLimit);
        }
    }
}

/// Checks that the operations of the clients are linearizable.
pub(crate) fn history(scene: &Scene) {
    let checked = history::check(&scene.book().history);
    match checked {
        Ok(summary) if summary.is_decided() => {}
        Ok(summary) => scene.fail(format!("whether the history is linearizable is not decided: {summary}")),
        Err(violation) => scene.fail(format!("the history is not linearizable: {violation}")),
    }
}
