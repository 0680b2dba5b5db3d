//! The operator slips, and calls `lead` on a node that has no replica of a group which exists. If the node
//! does not find out, it creates a twin: a second group with this number.

use openraft_adapters::simulation::sleep;
use openraft_node::{GroupError, Node};

use crate::application::Application;
use crate::ask::{ask, ask_group};
use crate::backups;
use crate::faults::heal_lines;
use crate::meetings::Event;
use crate::scene::Scene;

/// Calls `lead` once on node `id`, and writes to the twin if there is one then.
pub(crate) async fn create(scene: &Scene, group: u64, id: u64) {
    if scene.book().twin.is_some() {
        return;
    }
    let is_cut_off = !scene.chance.one_in(4);
    scene.tell(format_args!("node {id} is told to lead the group {group}; cut off: {is_cut_off}"));
    scene.book().twin = Some((group, id));
    scene.book().groups.entry(group).or_default().had_twin.insert(id);
    if is_cut_off {
        scene.cluster.partition(&[id]);
    }
    let created = ask(&scene.cluster, id, async move |node| node.groups().lead(group).await.map(drop)).await;
    if is_cut_off {
        heal_lines(scene);
    }
    scene.tell(format_args!("a twin of the group {group}: {created:?}"));
    if created.is_err() {
        // It may be there all the same, if the node has ended before it answered.
        return;
    }
    scene.count(Event::Twin, group);
    // Its log may become longer than that of the first group.
    for _ in 0..scene.below(2 * scene.acknowledged(group).len() as u64 + 20) {
        let write = scene.new_write();
        scene.book().groups.entry(group).or_default().refused.insert(write.name);
        if ask_group(&scene.cluster, (id, group), async |twin| twin.write(write).await).await.is_err() {
            break;
        }
    }
    if scene.chance.one_in(2) {
        // It cannot know which of the two groups to save.
        backups::take(scene, scene.any_present(0)).await;
    }
    if scene.chance.one_in(3) {
        destroy(scene).await;
    }
}

/// Tries once to destroy the twin, if there may be one.
pub(crate) async fn try_to_destroy<A: Application>(scene: &Scene<A>) -> Result<(), String> {
    let Some((group, id)) = scene.book().twin else { return Ok(()) };
    let destroy = async move |node: Node<A>| match node.groups().destroy(group).await {
        Err(GroupError::Destroyed { .. } | GroupError::NoReplica { .. }) => Ok(()),
        result => result,
    };
    ask(&scene.cluster, id, destroy).await?;
    scene.tell(format_args!("node {id} has no twin of the group {group} any more"));
    scene.book().twin = None;
    Ok(())
}

/// Destroys the twin after a while, if there may be one.
pub(crate) async fn destroy(scene: &Scene) {
    if scene.book().twin.is_some() {
        sleep(scene.millis(0, 4_000)).await;
        scene.until("destroying a twin", || try_to_destroy(scene)).await;
    }
}
