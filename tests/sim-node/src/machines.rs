//! What the operator does with the members of the cluster: replaces a machine, or the store on it.

use openraft_node::{Node, ReplacedNode};

use crate::application::Application;
use crate::ask::ask;
use crate::groups::{join, move_replica, remove_member, settle};
use crate::meetings::Event;
use crate::scene::{Scene, directory};
use crate::{absence, twin};

/// More machines would only make a run slower.
pub(crate) const LAST_NODE: u64 = 9;

/// Adds a node on a new machine. Then moves the replicas of some node, perhaps the new one, and removes that.
pub(crate) async fn replace_machine(scene: &Scene) {
    let new = scene.cluster.ids().last().map_or(1, |last| last + 1);
    let Some(old) = scene.pick(scene.members().into_iter().chain([new])).filter(|_| new <= LAST_NODE) else {
        return;
    };
    let replacing = async {
        scene.tell(format_args!("node {new} takes the place of node {old}"));
        scene.cluster.set_joins(new, true);
        scene.book().members.insert(new);
        scene.book().groups.entry(0).or_default().holders.insert(new);
        settle(scene, 0).await;
        for group in scene.groups_of(old).into_iter().skip(1) {
            move_replica(scene, group, Some(old)).await;
        }
        twin::destroy(scene).await;
        scene.book().groups.entry(0).or_default().holders.remove(&old);
        remove_member(scene, 0, old).await;
        settle(scene, 0).await;
        scene.tell(format_args!("node {old} is removed, and switched off"));
        scene.book().members.remove(&old);
        scene.cluster.crash(old);
    };
    absence::perhaps_during(scene, 0, 2, replacing).await;
}

/// Gives node `id` a new store by `member replace`, and lets it join its groups again. `old_store` is the one
/// that it had.
pub(crate) async fn replace_store(scene: &Scene, id: u64, old_store: &str) {
    give_new_store(scene, id, old_store).await;
    for group in scene.groups_of(id).into_iter().skip(1) {
        join(scene, group, id).await;
    }
    settle(scene, 0).await;
}

/// Repeats `member replace` until node `id` takes part with another store than `old_store`.
pub(crate) async fn give_new_store<A: Application>(scene: &Scene<A>, id: u64, old_store: &str) {
    scene.tell(format_args!("node {id} is replaced"));
    scene.count(Event::Replacement, 0);
    scene.book().given_up.insert(id);
    let attempt = async || {
        // A node with the only copy of a group is not replaced.
        if scene.chance.one_in(3) {
            twin::try_to_destroy(scene).await.unwrap_or_default();
        }
        let address = scene.cluster.address(id).to_string();
        let replace = async move |node: Node<A>| node.raft_node().replace_member(id, Some(&address)).await;
        let done = ask(&scene.cluster, scene.any_present(0), replace).await?.node;
        let store = scene.cluster.look(id, |node| node.status().store_id);
        match (done, store) {
            (ReplacedNode::TakesPart, Ok(store)) if store != old_store => return Ok(()),
            // The manual says to stop a node that the others take for sound, and to give it a new directory.
            (ReplacedNode::TakesPart, Ok(_)) => wipe(scene, id),
            (ReplacedNode::Removed, Err(down)) if down.cause.is_some() || scene.chance.one_in(4) => {
                wipe(scene, id)
            }
            _ => {}
        }
        Err(format!("the answer was {done:?}"))
    };
    scene.until(format!("replacing node {id}"), attempt).await;
}

/// Gives node `id` an empty directory. Now and then, the operator forgets to give it `--join`.
pub(crate) fn wipe<A: Application>(scene: &Scene<A>, id: u64) {
    let joins = id > scene.settings.nodes || scene.chance.one_in(2);
    scene.tell(format_args!("node {id} gets an empty directory; it is told to join: {joins}"));
    scene.book().given_up.insert(id);
    scene.cluster.machine(id).kill();
    scene.cluster.machine(id).disk().remove(directory());
    scene.cluster.set_joins(id, joins);
}
