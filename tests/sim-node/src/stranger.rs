//! A node of another cluster that has got the address of a member. It has the same id, the same name for its
//! cluster, and groups with the same numbers.
//!
//! It admits nobody, because a new node that reaches only this one cannot tell two clusters of one name apart.

use std::time::Duration;

use openraft_adapters::simulation::sleep;
use openraft_node::Node;

use crate::application::Application;
use crate::ask::ask;
use crate::faults::heal_lines;
use crate::ledger::Ledger;
use crate::meetings::During;
use crate::proxy::divert;
use crate::scene::Scene;

/// Lets the other nodes find a stranger where node `id` was.
pub(crate) async fn take_address<A: Application>(scene: &Scene<A>, number: u64, id: u64, duration: Duration) {
    let stranger = scene.stranger(id);
    let groups: Vec<_> =
        scene.groups().into_iter().skip(1).map(|group| (group, scene.chance.one_in(2))).collect();
    let prepare = async move |node: Node<Ledger>| {
        node.ready().await.map_err(|error| error.to_string())?;
        for (group, is_destroyed) in groups {
            node.groups().lead(group).await.map_err(|error| error.to_string())?;
            if is_destroyed {
                node.groups().destroy(group).await.map_err(|error| error.to_string())?;
            }
        }
        Ok::<_, String>(())
    };
    let started = stranger.restart(id).await.map_err(|down| down.to_string());
    if let Err(cause) = started.and(ask(&stranger, id, prepare).await) {
        return scene.fail(format!("a cluster of one sound node does not work: {cause}"));
    }
    scene
        .tell(format_args!("{number}: another cluster's node has the address of node {id} for {duration:?}"));
    scene.lasts(During::Stranger, duration);
    divert(scene, id, stranger.address(id));
    sleep(duration).await;
    heal_lines(scene);
}
