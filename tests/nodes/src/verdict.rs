//! The checks after the faults have ended.

use openraft_node::Node;
use openraft_simulation::history;

use crate::ledger::Ledger;
use crate::operator::{settle, without_replica};
use crate::scene::{SECOND, Scene, ask, confirmed_state, group_of};

/// Waits until every sound replica serves, and checks its state.
pub(crate) async fn all_serve(scene: &Scene) {
    for group in scene.groups() {
        for id in scene.sound_holders(group) {
            let write = || {
                let write = scene.new_write();
                ask(&scene.cluster, id, async move |node| match group {
                    0 => node.write(write).await.map_err(|error| error.to_string()),
                    _ => group_of(&node, group)?.write(write).await.map_err(|error| error.to_string()),
                })
            };
            scene.until(format!("writing to the group {group}"), write).await;
            let due = scene.acknowledged(group);
            let read = || confirmed_state(&scene.cluster, id, group);
            let state = scene.until(format!("reading the group {group}"), read).await;
            scene.check(format_args!("node {id}"), group, &state, &due);
        }
    }
}

/// Waits until each node has exactly the replicas that it should, and the nodes call the cluster healthy.
pub(crate) async fn all_in_order(scene: &Scene) {
    let destroyed = scene.book().destroyed.clone();
    for group in scene.groups() {
        settle(scene, group).await;
    }
    for id in scene.members() {
        let others = scene.groups().into_iter().filter(|group| !scene.holders(*group).contains(&id));
        for group in others.chain(destroyed.clone()) {
            without_replica(scene, group, id).await;
        }
        let health = async |node: Node<Ledger>| {
            node.raft_node().check_ready().await?;
            let faults = node.raft_node().groups_health(2 * SECOND).await.faults();
            if faults.is_empty() { Ok(()) } else { Err(faults.join("; ")) }
        };
        scene.until("asking for the health", || ask(&scene.cluster, id, health)).await;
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
