//! An operator's order is true, and is not begun when its caller has given up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hyper::Method;
use openraft_adapters::Env;
use openraft_adapters::simulation::{World, sleep};
use openraft_node::engine::StoreId;
use openraft_node::exchange::{Answer, Connections, Dialer, Exchange, NoAnswer, Request, env_of_caller};
use openraft_node::{GroupPlan, GroupRecovery, LostState, Node, Removal, ReplacedNode, WriteError};
use openraft_node_simulation::Ledger;
use tokio::sync::oneshot;

use crate::plans::settled;
use crate::{Cluster, SECOND};

/// A cluster that has formed. Node 1 leads.
async fn led_by_1(nodes: u64, seed: u64) -> Cluster {
    let cluster = Cluster::start(nodes, seed).await;
    sleep(2 * SECOND).await;
    cluster.on(1, async |node| node.transfer_leader(Some(1)).await).await.unwrap().unwrap();
    sleep(SECOND).await;
    cluster
}

/// Sends an order to node `id` as `raftctl` does, and gives up after three seconds. The connection stays open for
/// another second, as it may behind a proxy.
async fn command(cluster: &Cluster, id: u64, method: Method, path: &str) -> Result<Answer, NoAnswer> {
    let (target, (tell, told)) = (cluster.address(id).to_string(), oneshot::channel());
    let request = Request::new(method, format!("/node/v1/{path}"));
    cluster.as_client(|| {
        let exchange =
            Exchange::new(env_of_caller(), Arc::new(Dialer::new(None, SECOND)), Connections::Fresh);
        let ordering = async move { exchange.order(&target, request, 3 * SECOND, SECOND).await };
        Env::tokio().spawn("command", async move { drop(tell.send(ordering.await)) })
    });
    told.await.unwrap()
}

async fn replace(cluster: &Cluster, asked: u64, id: u64) -> Result<ReplacedNode, WriteError> {
    let replace = async move |node: Node<Ledger>| node.raft_node().replace_member(id, None).await;
    cluster.on(asked, replace).await.unwrap().map(|done| done.node)
}

/// The entry that states the members on node `id`, and those members.
fn members(cluster: &Cluster, id: u64) -> (Option<u64>, Vec<u64>) {
    let stored = cluster.look(id, |node| node.raft().metrics().borrow().membership.clone()).unwrap();
    (stored.log_id.map(|stated| stated.index), stored.membership.nodes().keys().copied().collect())
}

#[tokio::test(start_paused = true)]
async fn a_transfer_to_a_member_that_has_just_come_back_does_not_wait_for_the_backoff() {
    // The member returns at different points of the leader's pauses, which last up to a second together.
    for seed in 0..6 {
        let cluster = led_by_1(3, seed).await;
        cluster.shutdown(3).await;
        sleep(5 * SECOND + Duration::from_millis(170 * seed)).await;
        cluster.restart(3).await.unwrap();
        let begun = cluster.world().age();
        cluster.on(1, async |node| node.transfer_leader(Some(3)).await).await.unwrap().unwrap();
        let took = cluster.world().age() - begun;
        assert!(took < Duration::from_millis(300), "seed {seed}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_removal_waits_for_a_slow_disk_is_not_said_to_take_part() {
    let cluster = led_by_1(3, 1).await;
    cluster.shutdown(3).await;
    cluster.machine(2).disk().stall(Duration::from_secs(9));
    let first = command(&cluster, 1, Method::POST, "members/3/replace").await;
    assert!(!first.is_ok_and(|answer| answer.status.is_success()));
    cluster.restart(3).await.unwrap();
    sleep(SECOND).await;
    assert!(cluster.look(1, |node| node.raft().metrics().borrow().membership.membership.is_joint()).unwrap());
    assert_ne!(replace(&cluster, 1, 3).await, Ok(ReplacedNode::TakesPart));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_paused_during_its_census_removes_nobody_by_it() {
    for is_by_command in [true, false] {
        let cluster = led_by_1(5, 2).await;
        let (before, asked) = (members(&cluster, 1), cluster.machine(2).program().unwrap());
        cluster.crash(3);
        let first = async {
            match is_by_command {
                true => drop(command(&cluster, 2, Method::POST, "members/3/replace").await),
                false => drop(replace(&cluster, 2, 3).await),
            }
        };
        let meanwhile = async {
            sleep(SECOND / 2).await;
            asked.pause();
            sleep(4 * SECOND).await;
            cluster.restart(3).await.unwrap();
            sleep(3 * SECOND).await;
            assert_eq!(replace(&cluster, 1, 3).await, Ok(ReplacedNode::TakesPart));
            asked.resume();
        };
        futures::join!(first, meanwhile);
        sleep(10 * SECOND).await;
        assert_eq!(members(&cluster, 1), before, "by a command: {is_by_command}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_that_a_paused_node_reads_after_its_caller_has_given_up_is_not_begun() {
    let add = format!("members/2?address=198.18.0.99:7000&store_id={}&learner=true", StoreId(7));
    let mut added = Vec::new();
    // The node is paused before the first request, between the two, or after the second one.
    for pause_ms in 0..12 {
        let cluster = Cluster::start(1, 5).await;
        sleep(SECOND).await;
        let asked = cluster.machine(1).program().unwrap();
        let pausing = async {
            sleep(Duration::from_millis(pause_ms)).await;
            asked.pause();
            sleep(Duration::from_millis(3_300)).await;
            let before = members(&cluster, 1);
            asked.resume();
            before
        };
        let (before, _) = futures::join!(pausing, command(&cluster, 1, Method::PUT, &add));
        sleep(SECOND).await;
        assert_eq!(members(&cluster, 1), before, "paused after {pause_ms} ms");
        added.push(before.1.contains(&2));
    }
    assert!(added.contains(&true) && added.contains(&false), "{added:?}");
}

#[tokio::test(start_paused = true)]
async fn an_order_that_a_line_holds_up_on_its_way_to_the_leader_is_not_begun() {
    let cluster =
        Cluster::start_with(3, 3, |_, node| node.config(|config| config.write_timeout_ms = 300)).await;
    sleep(2 * SECOND).await;
    let leader = cluster.leader().await;
    let [asked, other] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    // This opens the connection for orders.
    cluster.on(asked, async move |node| node.transfer_leader(Some(leader)).await).await.unwrap().unwrap();
    let (before, address) = (members(&cluster, leader), |id| cluster.address(id).ip());
    cluster.world().lines().cut(address(asked), address(leader));
    let mut how = Removal::of(other);
    how.despite_groups = true;
    let removed = cluster.on(asked, async move |node| node.raft_node().remove(how).await).await.unwrap();
    assert!(matches!(removed, Err(WriteError::OutcomeUnknown { .. })), "{removed:?}");
    cluster.heal();
    sleep(5 * SECOND).await;
    assert_eq!(members(&cluster, leader), before);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_does_not_say_that_it_leads_already() {
    let cluster = led_by_1(3, 4).await;
    cluster.partition(&[1]);
    let answer = cluster.on(1, async |node| node.transfer_leader(Some(1)).await).await.unwrap();
    assert!(answer.is_err(), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn no_group_is_recovered_while_a_removed_node_answers_whose_id_has_joined_again() {
    // The sixth machine runs a node with this id.
    let reused = Arc::new(AtomicU64::new(0));
    let id_of_6 = reused.clone();
    let create = move |id| {
        Node::builder(if id == 6 { id_of_6.load(Ordering::Relaxed) } else { id }, Cluster::DIRECTORY)
    };
    let world = World::new(1, Default::default());
    let cluster = Cluster::of_builders(world, 1..=5, create, |_, node| node.plan(GroupPlan::new(1, 3)));
    (1..=5).for_each(|id| cluster.launch(id));
    cluster.leader().await;
    let voters = settled(&cluster, 1, |plan| plan.groups[0].voters.len() == 3).await.groups.remove(0).voters;
    let [survivor, lost, gone] = voters[..] else { panic!("{voters:?}") };
    sleep(SECOND).await;
    [lost, gone].into_iter().for_each(|id| cluster.crash(id));
    sleep(3 * SECOND).await;
    for id in [lost, gone] {
        cluster.on(survivor, async move |node| node.remove_member(id).await).await.unwrap().unwrap();
    }
    reused.store(lost, Ordering::Relaxed);
    cluster.join(6).await.unwrap();
    sleep(15 * SECOND).await;
    assert!(members(&cluster, survivor).1.contains(&lost));
    let look = async |node: Node<Ledger>| node.raft_node().recover_groups(GroupRecovery::of([1])).await;
    assert_eq!(cluster.on(survivor, look).await.unwrap().unwrap()[0].state, LostState::Recoverable);

    // It does not reach the survivor, so the group still has no majority.
    cluster.world().lines().cut(cluster.address(lost).ip(), cluster.address(survivor).ip());
    cluster.restart(lost).await.unwrap();
    let asked = (1..=5).find(|id| !voters.contains(id)).unwrap();
    let found = cluster.on(asked, look).await.unwrap().unwrap().remove(0);
    let words = format!("still answers at {}", cluster.address(lost));
    assert!(found.state == LostState::Refused && found.detail.contains(&words), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_replacement_is_not_finished_while_silent_nodes_may_have_a_group_with_the_old_replica() {
    let cluster = led_by_1(5, 1).await;
    let join = async |id| {
        let members = [cluster.address(4).to_string()];
        cluster.on(id, async |node| node.groups().join(1, members).await.map(drop)).await.unwrap()
    };
    cluster.on(4, async |node| node.groups().lead(1).await.map(drop)).await.unwrap().unwrap();
    for id in [3, 5] {
        join(id).await.unwrap();
    }
    sleep(3 * SECOND).await;
    // An interrupted replacement gets this far.
    cluster.crash(3);
    cluster.machine(3).disk().remove(Cluster::DIRECTORY.as_ref());
    cluster.on(1, async |node| node.remove_member(3).await).await.unwrap().unwrap();
    cluster.join(3).await.unwrap();
    sleep(3 * SECOND).await;

    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    let replaced = replace(&cluster, 1, 3).await;
    let Err(WriteError::OutcomeUnknown { reason }) = replaced else { panic!("{replaced:?}") };
    assert!(reason.contains("nodes 4") && reason.contains("old replica"), "{reason}");

    for id in [4, 5] {
        cluster.restart(id).await.unwrap();
    }
    sleep(10 * SECOND).await;
    assert_eq!(replace(&cluster, 1, 3).await, Ok(ReplacedNode::TakesPart));
    join(3).await.unwrap();
}
