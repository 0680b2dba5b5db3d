//! A client lives through the recovery of groups. Then the lost nodes come back, and for a while it reaches only these.
//! They are a majority of the old groups, and must not go on with them.

use std::collections::BTreeSet;

use futures::future::join_all;
use openraft_adapters::simulation::sleep;
use openraft_node::Consistency;

use super::until_plan;
use crate::branches::Branch;
use crate::clients::Connected;
use crate::faults::heal_lines;
use crate::ledger::POSITION;
use crate::meetings::Event;
use crate::scene::{SECOND, Scene};

/// A client that knows the ids which the groups have now, and the addresses of the nodes that will be lost.
pub(super) async fn connect(scene: &Scene) -> Connected {
    let client = Connected::new(scene);
    for group in scene.groups().into_iter().skip(1) {
        write(scene, &client, group).await;
    }
    client
}

async fn write(scene: &Scene, client: &Connected, group: u64) {
    let attempt = async || {
        let write = scene.new_write();
        let (name, written) = (write.name, client.get().group(group).write(write).await);
        scene.acknowledge(group, name, Some(written.map_err(|error| error.to_string())?));
        Ok(())
    };
    scene.until(format!("a client's write to the group {group}"), attempt).await;
}

pub(super) async fn come_back(scene: &Scene, client: &Connected, lost: [u64; 2], recovered: &BTreeSet<u64>) {
    for group in recovered {
        write(scene, client, *group).await;
    }
    let is_apart = !recovered.is_empty() && scene.takes(Branch::ComeBackApart, 2);
    if is_apart {
        scene.tell(format_args!("the nodes {lost:?} come back, and reach only each other and a client"));
        scene.cluster.partition(&lost);
        for other in scene.members().into_iter().map(|id| scene.cluster.address(id).ip()) {
            scene.lines().cut(scene.cluster.address_of_clients(), other);
        }
    }
    lost.into_iter().for_each(|id| scene.cluster.launch(id));
    if is_apart {
        sleep(5 * SECOND).await;
        join_all(recovered.iter().map(|group| ask_old_group(scene, client, *group))).await;
        heal_lines(scene);
    }
    for id in lost {
        until_stopped(scene, id, recovered).await;
    }
    // One that was still joining a group may have become its voter now. Then it must get a successor first.
    until_plan(scene, "all groups are settled", |plan| plan.groups.iter().all(|group| group.is_settled))
        .await;
    lost.into_iter().for_each(|id| scene.cluster.crash(id));
}

/// No node of the new group can answer.
async fn ask_old_group(scene: &Scene, client: &Connected, group: u64) {
    let client = client.get().group(group).within(15 * SECOND);
    if let Ok(index) = client.read(POSITION, Consistency::Stale).await {
        scene.fail(format!(
            "a client has used the recovered group {group}, and the old one answers it with {index:?}"
        ));
    }
    scene.count(Event::ClientOfRecoveredGroup, group);
}

async fn until_stopped(scene: &Scene, id: u64, recovered: &BTreeSet<u64>) {
    let have_stopped = async || {
        let list = scene.cluster.look(id, |node| node.groups().list()).map_err(|down| down.to_string())?;
        let replaced = list.iter().filter(|info| recovered.contains(&info.group));
        match replaced.clone().find(|info| info.role != "failed") {
            Some(info) => Err(format!("node {id} has {info:?}")),
            None => Ok(replaced.count()),
        }
    };
    if scene.until("waiting until the replaced replicas have stopped", have_stopped).await > 0 {
        scene.count(Event::ReplacedReplica, 0);
    }
}
