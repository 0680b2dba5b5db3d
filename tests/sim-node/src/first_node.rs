//! A cluster begins on one node with a bootstrap, an import or a restore, and grows.
//! Later that node starts without its directory, and with its old list, which names
//! only itself. Clients that have used the cluster live through this, and keep its address.
//!
//! If the others reach the node, it must form no cluster. If they do not, it forms a twin, which must serve none of these
//! clients, and must stop for good when the lines are repaired. When it is replaced, it must join no other cluster.

use std::collections::BTreeSet;

use futures::future::join_all;
use openraft_adapters::simulation::sleep;
use openraft_node::api::Effect;
use openraft_node::{App, Backup, Client, Consistency, Node, NodeStatus, ReplacedNode};
use parking_lot::Mutex;

use crate::ask::{ask, confirmed_state};
use crate::backups;
use crate::book::Group;
use crate::branches::Branch;
use crate::excuses::Waiver;
use crate::ledger::{Ledger, Write};
use crate::meetings::Event;
use crate::scene::{Cluster, SECOND, Scene, directory};

pub(crate) const FIRST: u64 = 1;
/// An import or a restore chooses the id in the directory. Without that, the node may derive this one from its settings.
pub(crate) const OTHER_ID: u64 = 9;
const NODES: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Bootstrap,
    Import,
    Restore,
}

/// The run's own cluster is not used, and should be switched off.
pub(crate) async fn lose_directory(scene: &Scene) -> Result<(), String> {
    let origin = [Origin::Bootstrap, Origin::Import, Origin::Restore][scene.below(3) as usize];
    lose_directory_after(scene, origin).await
}

pub(crate) async fn lose_directory_after(scene: &Scene, origin: Origin) -> Result<(), String> {
    scene.tell(format_args!("another cluster grows from one node, after a {origin:?}"));
    let cluster = scene.other_cluster(FIRST);
    let first_write = begin(scene, &cluster, origin).await?;
    for id in 2..=NODES {
        cluster.join(id).await.map_err(|down| down.to_string())?;
    }
    until_all_vote(scene, &cluster).await?;
    if scene.settings.planned.is_some_and(|planned| !planned.adopts) {
        until_groups_have(scene, &cluster, NODES).await;
    }
    let connect = |number| {
        // The others have left the first node by the time that it is back.
        let client = if number == 0 { cluster.client_of([FIRST]) } else { cluster.client() };
        cluster.as_client(|| scene.settings.credentials.give_to_client(client))
    };
    let clients: Vec<_> = (0..scene.settings.clients).map(connect).collect();
    for client in &clients {
        let read =
            async || client.read(0, Consistency::Linearizable).await.map_err(|error| error.to_string());
        scene.until("a first read", read).await;
    }
    let acknowledged = Mutex::new([first_write].into());
    let work = (0..).zip(&clients).map(|(key, client)| use_key(scene, client, key, &acknowledged));
    let done = tokio::select! {
        biased;
        done = Box::pin(lose_and_replace(scene, &cluster, origin)) => done,
        _ = join_all(work) => unreachable!("clients work for ever"),
    };
    cluster.as_client(|| drop(clients));
    done?;
    let state = scene.until("reading on the first node", || confirmed_state(&cluster, FIRST, 0)).await;
    let checked = Group::default().check(&state, &acknowledged.into_inner());
    checked.map_err(|what| format!("after its replacement, the first node has {what}"))
}

/// Starts the first node. Returns the name of a write that it has.
async fn begin(scene: &Scene, cluster: &Cluster, origin: Origin) -> Result<u64, String> {
    cluster.restart(FIRST).await.map_err(|down| down.to_string())?;
    let attempt = || {
        let write = scene.new_write();
        let name = write.name;
        ask(cluster, FIRST, async move |node| node.write(write).await.map(|_| name))
    };
    let name = scene.until("a first write", attempt).await;
    let backup = match origin {
        Origin::Bootstrap => return Ok(name),
        Origin::Import => {
            let (state, mut backup) = (confirmed_state(cluster, FIRST, 0).await?, Vec::new());
            let export =
                || Backup::write_state(&mut backup, "openraft", 0, |out| Ok(App::snapshot(&state, out)?));
            cluster.as_client(export).map_err(|error| error.to_string())?;
            backup
        }
        Origin::Restore => {
            if scene.settings.planned.is_some_and(|planned| !planned.adopts) {
                until_groups_have(scene, cluster, 1).await;
            }
            scene.until("a first backup", || backups::attempt(scene, cluster, FIRST, || {})).await
        }
    };
    cluster.crash(FIRST);
    cluster.machine(FIRST).disk().remove(directory());
    backups::restore(scene, cluster, FIRST, backup).await?;
    Ok(name)
}

/// In the joint membership before that, the others could elect nobody without the first node.
async fn until_all_vote(scene: &Scene, cluster: &Cluster) -> Result<(), String> {
    let look = async || {
        let stored = cluster.look(NODES, |node| node.raft().metrics().borrow().membership.clone());
        let membership = &stored.map_err(|down| down.to_string())?.membership;
        let is_whole = membership.voter_ids().len() as u64 == NODES && !membership.is_joint();
        if is_whole { Ok(()) } else { Err(format!("{membership:?}")) }
    };
    scene.within(90 * SECOND, "waiting until all nodes vote", look).await
}

/// The plan creates its groups on the first node. If that has their only copy, `member replace` rightly refuses.
async fn until_groups_have(scene: &Scene, cluster: &Cluster, voters: u64) {
    let look = async || {
        let plan = cluster.look(voters, |node| node.raft_node().plan()).map_err(|down| down.to_string())?;
        let groups = plan.ok_or("there is no plan")?.groups;
        let is_grown = groups.iter().all(|group| group.is_complete && group.voters.len() as u64 == voters);
        if is_grown { Ok(()) } else { Err(format!("{groups:?}")) }
    };
    scene.until("waiting until all nodes vote in all groups", look).await;
}

/// Writes and reads a key that no other client uses. A read must find the last acknowledged write, or one whose
/// outcome is unknown.
async fn use_key(scene: &Scene, client: &Client<Ledger>, key: u8, acknowledged: &Mutex<BTreeSet<u64>>) {
    let (mut last, mut in_doubt) = (None, BTreeSet::new());
    loop {
        sleep(scene.millis(50, 800)).await;
        let write = Write { key, ..scene.new_write() };
        let name = write.name;
        match client.write(write).await.map_err(|error| error.code().effect()) {
            Ok(_) | Err(Effect::Done) => {
                acknowledged.lock().insert(name);
                last = Some(name);
            }
            Err(Effect::Unknown) => _ = in_doubt.insert(name),
            Err(_) => {}
        }
        if let Ok(found) = client.read(key, Consistency::Linearizable).await
            && found != last
            && found.is_none_or(|found| !in_doubt.contains(&found))
        {
            scene.fail(format!("a client of the grown cluster has written {last:?}, and reads {found:?}"));
        }
    }
}

async fn lose_and_replace(scene: &Scene, cluster: &Cluster, origin: Origin) -> Result<(), String> {
    sleep(scene.millis(0, 2_000)).await;
    let is_cut_off = scene.takes(Branch::CutOffFirstNode, 2);
    let pause = if scene.takes(Branch::QuickFirstNode, 3) {
        scene.millis(0, 3_000)
    } else {
        scene.millis(3_000, 5_000)
    };
    scene.tell(format_args!("its first node loses its directory for {pause:?}; it is cut off: {is_cut_off}"));
    cluster.crash(FIRST);
    cluster.machine(FIRST).disk().remove(directory());
    let is_renamed = origin != Origin::Bootstrap && !scene.takes(Branch::KeepFirstId, 3);
    scene.book().renamed = is_renamed.then(|| cluster.address(FIRST).to_string());
    let remedy = if is_renamed { "member remove 1" } else { "member replace 1" };
    sleep(pause).await;
    if is_cut_off {
        cluster.partition(&[FIRST]);
    }
    let start = async || cluster.restart(FIRST).await.map_err(|down| down.to_string());
    let waits = |status: &NodeStatus| status.waiting_for.concat().contains(remedy);
    let status = || cluster.look(FIRST, Node::status).map_err(|down| down.to_string());
    start().await?;
    // During an election, or while packets are lost, the calls of the others may come too late.
    let is_called = !is_cut_off && pause > 3 * SECOND && scene.settings.conditions.lose_one_in == 0;
    if !is_cut_off && !is_called && status().is_ok_and(|status| !waits(&status)) {
        scene.waive(Waiver::FirstNodeNotCalled);
    }
    if is_called && !waits(&status()?) {
        return Err(format!("the others call the first node, and it does not wait: {:?}", status()?));
    }
    if is_cut_off {
        let write = scene.new_write();
        scene
            .until("writing to the twin", || {
                ask(cluster, FIRST, {
                    let write = write.clone();
                    async |node| node.write(write).await
                })
            })
            .await;
        sleep(scene.millis(0, 6_000)).await;
        cluster.heal();
        if scene.chance.one_in(2) {
            sleep(scene.millis(0, 2_000)).await;
            cluster.crash(FIRST);
            start().await?;
        }
    }
    let is_confirmed =
        |status: &NodeStatus| waits(status) && status.waiting_for.concat().contains("on a new directory");
    until_status(scene, cluster, FIRST, "a leader has told the first node to wait", is_confirmed).await?;
    scene.count(if is_cut_off { Event::StoppedTwin } else { Event::WaitingFirstNode }, 0);

    // The leader logs its claim only once the answer has arrived.
    sleep(SECOND / 2).await;
    scene.tell("the first node loses power, and starts where nobody reaches it");
    cluster.crash(FIRST);
    cluster.partition(&[FIRST]);
    start().await?;
    sleep(3 * SECOND).await;
    if !waits(&status()?) || status()?.cluster_id.is_some() {
        return Err(format!("the first node no longer waits after a restart: {:?}", status()?));
    }
    cluster.heal();
    if is_renamed {
        scene.count(
            if origin == Origin::Import { Event::LostImportedNode } else { Event::LostRestoredNode },
            0,
        );
        return remove_and_join(scene, cluster).await;
    }
    if scene.takes(Branch::StrangerAtRejoin, 2) {
        replace_beside_stranger(scene, cluster).await?;
    }
    scene.until("replacing the first node", || replace(cluster, &[ReplacedNode::TakesPart])).await;
    Ok(())
}

/// The remedy for a first node that runs under another id.
async fn remove_and_join(scene: &Scene, cluster: &Cluster) -> Result<(), String> {
    cluster.crash(FIRST);
    scene.book().renamed = None;
    scene
        .until("removing the first node", || ask(cluster, 2, async |node| node.remove_member(FIRST).await))
        .await;
    cluster.machine(FIRST).disk().remove(directory());
    cluster.join(FIRST).await.map_err(|down| down.to_string())
}

/// Gives node 2 the order to replace the first node. Any answer but the `wanted` ones is an error.
async fn replace(cluster: &Cluster, wanted: &[ReplacedNode]) -> Result<(), String> {
    let address = cluster.address(FIRST).to_string();
    let replace =
        async move |node: Node<Ledger>| node.raft_node().replace_member(FIRST, Some(&address)).await;
    let answer = ask(cluster, 2, replace).await?.node;
    if wanted.contains(&answer) { Ok(()) } else { Err(format!("the answer was {answer:?}")) }
}

/// The first node finds another cluster at the address of node 3. Once it is told to join, it reaches only that one.
async fn replace_beside_stranger(scene: &Scene, cluster: &Cluster) -> Result<(), String> {
    scene.tell("another cluster's node has the address of node 3");
    let stranger = scene.other_cluster(3);
    stranger.restart(3).await.map_err(|down| down.to_string())?;
    ask(&stranger, 3, async |node| node.ready().await).await?;
    let (lines, first) = (scene.lines(), cluster.address(FIRST).ip());
    lines.redirect(first, cluster.address(3), stranger.address(3));
    lines.reset(first, cluster.address(3).ip());
    let is_told = [ReplacedNode::Joins, ReplacedNode::Restarts, ReplacedNode::TakesPart];
    scene.until("telling the first node to join", || replace(cluster, &is_told)).await;
    lines.cut(first, cluster.address(2).ip());
    sleep(8 * SECOND).await;
    let members = stranger.look(3, |node| node.status().members.len()).map_err(|down| down.to_string())?;
    if members > 1 {
        return Err(
            "the first node was told to join its cluster again, and has joined another one".to_owned()
        );
    }
    scene.count(Event::StrangerAtRejoin, 0);
    cluster.heal();
    Ok(())
}

async fn until_status(
    scene: &Scene,
    cluster: &Cluster,
    id: u64,
    what: &str,
    is_right: impl Fn(&NodeStatus) -> bool,
) -> Result<(), String> {
    let look = async || {
        let status = cluster.look(id, Node::status).map_err(|down| down.to_string())?;
        if is_right(&status) {
            Ok(())
        } else {
            Err(format!("it is {} and waits {:?}", status.role, status.waiting_for))
        }
    };
    scene.within(90 * SECOND, format!("waiting until {what}"), look).await
}
