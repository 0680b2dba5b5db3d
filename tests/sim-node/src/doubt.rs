//! The operator gives up a `member replace` for a node that is down, while a disk or a line is slow or the asked
//! node is paused. The node comes back, and the operator repeats the command. What that says must hold.
//! Or the operator gives up an order that a cut line holds up. That must not be begun when the line is repaired.

use std::time::Duration;

use hyper::Method;
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::engine::{Replica, StoreId};
use openraft_node::exchange::Request;
use openraft_node::{Node, ReplacedNode, Replacement, serde_json};
use tokio::sync::oneshot;

use crate::absence::Absence;
use crate::ask::{ask, confirmed_state};
use crate::excuses::Waiver;
use crate::faults::{heal_lines, leader};
use crate::groups::{remove_member, without_strays};
use crate::ledger::Ledger;
use crate::machines::replace_store;
use crate::meetings::{During, Event};
use crate::scene::{SECOND, Scene};
use crate::service;

/// An id and a simulated address that no machine of a run has.
const NO_NODE: u64 = 99;
const NOWHERE: &str = "198.18.9.9:7000";

pub(crate) async fn replace_twice(scene: &Scene) {
    let id = scene.any_present(0);
    let own = async |node: Node<Ledger>| Ok::<_, String>(node.raft().replica());
    let old = scene.until(format!("asking node {id} for its store"), || ask(&scene.cluster, id, own)).await;
    scene.tell(format_args!("node {id} goes down, and is to be replaced"));
    scene.book().damaged.insert(id);
    scene.book().away = Some((id, Absence::Down));
    // A machine that runs refuses connections, so the command does not spend its time on waiting for it.
    if scene.chance.one_in(2) {
        scene.cluster.crash(id)
    } else {
        scene.cluster.machine(id).kill()
    }
    sleep(scene.millis(0, 3_000)).await;

    let (asked, patience) = (scene.any_present(0), scene.millis(500, 3_000));
    let lasts = patience + scene.millis(2_000, 9_000);
    let end = scene.now() + lasts;
    if !scene.book().is_calm {
        let hindrance = scene.begin(hinder(scene.clone(), asked, lasts));
        scene.lasting.lock().push(hindrance);
    }
    sleep(scene.millis(0, 60)).await;
    scene.book().given_up.insert(id);
    let first = command(scene, asked, id, patience).await;
    scene.tell(format_args!("node {asked} was asked to replace node {id}: {first:?}; node {id} is back"));
    scene.book().away = None;
    sleep(scene.millis(500, 2_500)).await;

    let repeat = async || {
        let asked = scene.any_present(0);
        let done = command(scene, asked, id, 3 * SECOND).await?;
        Ok((done, store_named_by(scene, asked, id)))
    };
    let (done, named) = scene.until(format!("repeating the replacement of node {id}"), repeat).await;
    scene.tell(format_args!("the replacement of node {id} was repeated: {done:?}"));
    if first.is_err() {
        scene.count(Event::RepeatedReplacement, 0);
    }
    if let (ReplacedNode::TakesPart, Some(store_id)) = (done, named) {
        sleep(end.saturating_sub(scene.now()) + 3 * SECOND).await;
        check_that_it_stays(scene, Replica { node_id: id, store_id }).await;
    }
    if (done, named) != (ReplacedNode::TakesPart, Some(old.store_id)) {
        replace_store(scene, id, &old.store_id.to_string()).await;
        scene.book().copies.remove(&id);
    }
    scene.book().note_sound(id);
    without_strays(scene, id).await;
}

/// While no other fault acts, the operator adds a learner through a node that does not reach its leader.
pub(crate) async fn give_up_order(scene: &Scene) {
    service::until_calm(scene).await;
    let Some(leader) = leader(scene, 0) else { return service::let_faults_begin(scene) };
    let asked =
        scene.pick(scene.present(0).into_iter().filter(|id| *id != leader)).expect("there are others");
    // This opens the connection on which the order will wait.
    ask(&scene.cluster, asked, async move |node| node.transfer_leader(Some(leader)).await).await.ok();
    scene.lines().cut(scene.cluster.address(asked).ip(), scene.cluster.address(leader).ip());
    let path = format!("/node/v1/members/{NO_NODE}?address={NOWHERE}&store_id={}&learner=true", StoreId(7));
    let answer = send(scene, asked, Request::new(Method::PUT, path), scene.millis(200, 900)).await;
    scene.tell(format_args!(
        "node {asked} does not reach node {leader}, and was told to add a learner: {answer:?}"
    ));
    let is_added = || scene.members().into_iter().any(|id| store_named_by(scene, id, NO_NODE).is_some());
    sleep(scene.millis(0, 300) + Duration::from_millis(scene.settings.config.metrics_interval_ms)).await;
    // The end of the faults may have repaired the line early, or another leader may have got the order in time.
    let was_added = is_added();
    let before = [leader, asked].map(|id| scene.metrics(id, 0).map(|it| it.current_leader));
    heal_lines(scene);
    sleep(2 * SECOND).await;
    if !was_added && before[0] == Some(Some(leader)) && before[1].flatten().is_none_or(|id| id == leader) {
        scene.count(Event::HeldUpOrder, 0);
        is_added().then(|| scene.fail("an order was begun after its caller had given up".to_owned()));
    } else if is_added() {
        scene.waive(Waiver::AbandonedRequestRan);
        remove_member(scene, 0, NO_NODE).await;
    }
    service::let_faults_begin(scene);
}

/// Holds up an order that node `asked` is about to get, for `lasts`.
async fn hinder(scene: Scene, asked: u64, lasts: Duration) {
    let address = |id| scene.cluster.address(id).ip();
    match (scene.below(4), leader(&scene, 0)) {
        (0 | 1, Some(leader)) => {
            scene.tell(format_args!("the disks of the followers of node {leader} stand still for {lasts:?}"));
            scene.lasts(During::StalledDisk, lasts);
            for id in scene.present(0).into_iter().filter(|id| *id != leader) {
                scene.cluster.machine(id).disk().stall(lasts);
            }
        }
        (2, Some(leader)) if leader != asked => {
            sleep(scene.millis(0, 1_200)).await;
            scene.tell(format_args!("the line between the nodes {asked} and {leader} is cut for {lasts:?}"));
            scene.lasts(During::Partition, lasts);
            scene.lines().cut(address(asked), address(leader));
            sleep(lasts).await;
            heal_lines(&scene);
        }
        _ => {
            // Before it reads the request, or while it waits for the node that is down.
            sleep(scene.millis(0, 500)).await;
            scene.tell(format_args!("node {asked} is paused for {lasts:?}"));
            let Some(program) = scene.program(asked) else { return };
            program.pause();
            sleep(lasts).await;
            program.resume();
        }
    }
}

/// Sends `member replace` for node `id` to node `asked` as `raftctl` does, and gives up after `within`.
async fn command(scene: &Scene, asked: u64, id: u64, within: Duration) -> Result<ReplacedNode, String> {
    let path = format!("/node/v1/members/{id}/replace?address={}", scene.cluster.address(id));
    let body = send(scene, asked, Request::new(Method::POST, path), within).await?;
    let done = serde_json::from_str::<Replacement>(&body);
    done.map(|done| done.node).map_err(|_| format!("node {asked}: {body}"))
}

/// Sends an order to node `asked` as `raftctl` does. Returns the body of the answer.
async fn send(scene: &Scene, asked: u64, request: Request, within: Duration) -> Result<String, String> {
    let (target, (tell, told)) = (scene.cluster.address(asked).to_string(), oneshot::channel());
    scene.cluster.as_client(|| {
        let exchange = scene.settings.credentials.exchange();
        Env::tokio().spawn("command", async move {
            drop(tell.send(exchange.order(&target, request, within, Duration::ZERO).await));
        })
    });
    let answer = told.await.map_err(|_| "the command has ended".to_owned())?;
    let body = answer.map_err(|error| format!("node {asked} {error}"))?.body;
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// The store of node `id` in the membership that node `asked` has.
fn store_named_by(scene: &Scene, asked: u64, id: u64) -> Option<StoreId> {
    Some(scene.metrics(asked, 0)?.membership.membership.nodes().get(&id)?.store_id)
}

async fn check_that_it_stays(scene: &Scene, promised: Replica<u64>) {
    let look = async || {
        let asked = scene.any_present(0);
        confirmed_state(&scene.cluster, asked, 0).await?;
        let membership = scene.metrics(asked, 0).ok_or("it has ended")?.membership;
        match membership.membership.is_joint() {
            true => Err("the members change".to_owned()),
            false => Ok(membership.membership.knows(&promised)),
        }
    };
    if !scene.until("looking at the members", look).await {
        scene.fail(format!(
            "`member replace` has said that {promised} takes part and stays, and it was removed"
        ));
    }
}
