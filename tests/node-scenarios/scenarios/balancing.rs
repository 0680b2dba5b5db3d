//! The plan evens out the bytes of the nodes, and the requests to their leaders.

use futures::future::join_all;
use openraft_adapters::simulation::sleep;
use openraft_node::{App, Consistency, GroupPlan, Node, PlanStatus};
use openraft_node_simulation::{Ledger, Write};

use crate::plans::{check, fill, groups_on, settled};
use crate::{Cluster, SECOND};

/// A group reports the value of this key as its size, so that no test must store gigabytes.
const SIZE: u8 = 1;

async fn start(nodes: u64, groups: u16) -> Cluster {
    let plan = GroupPlan::new(groups, 3);
    let cluster = Cluster::start_with(nodes, 1, move |_, builder| {
        let size = |ledger: &Ledger| ledger.query(SIZE).unwrap_or(0);
        // The stories last for minutes, and heartbeats are most of their work.
        builder.serve_clients().plan(plan).state_size(size).config(|config| {
            config.heartbeat_interval_ms = 500;
            (config.election_timeout_min_ms, config.election_timeout_max_ms) = (2_000, 4_000);
        })
    })
    .await;
    let share = usize::from(groups) * 3 / nodes as usize;
    settled(&cluster, 1, |plan| (1..=nodes).all(|id| groups_on(plan, id).len() == share)).await;
    fill(&cluster.client(), 1..=groups.into()).await;
    cluster
}

/// Watches the plan while the driver looks three times.
async fn assert_stays(cluster: &Cluster, plan: &PlanStatus) {
    for _ in 0..190 {
        sleep(SECOND).await;
        assert_eq!(cluster.look(1, |node| node.raft_node().plan()).unwrap().as_ref(), Some(plan));
    }
}

fn leader_of(cluster: &Cluster, group: u64) -> Option<u64> {
    let leader = |node: &Node<Ledger>| node.group(group)?.raft().metrics().borrow().current_leader;
    cluster.look(1, leader).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_large_replica_changes_places_once_its_target_has_room_although_the_driver_fails_meanwhile() {
    let cluster = start(4, 8).await;
    let before = settled(&cluster, 1, |_| true).await;
    let large: Vec<u64> = (1..=8).filter(|group| !groups_on(&before, 4).contains(group)).collect();
    cluster.machine(4).disk().tell_room(Some(2 << 30));
    for group in &large {
        cluster.client().group(*group).write(Write::filling(1 << 30, SIZE, 0)).await.unwrap();
    }
    assert_stays(&cluster, &before).await;

    cluster.machine(4).disk().tell_room(None);
    let driver = cluster.look(1, |node| node.status().leader).unwrap().unwrap();
    let has_decided = |node: &Node<Ledger>| node.raft_node().plan().as_ref() != Some(&before);
    let mut left = 300 * SECOND;
    while !cluster.look(driver, has_decided).unwrap() {
        left = left.checked_sub(SECOND / 100).expect("the plan moves a large replica");
        sleep(SECOND / 100).await;
    }
    cluster.crash(driver);
    sleep(5 * SECOND).await;
    cluster.restart(driver).await.unwrap();

    let large_on = |plan: &PlanStatus, id| groups_on(plan, id).iter().filter(|it| large.contains(it)).count();
    let is_even =
        |plan: &PlanStatus| (1..=4).all(|id| groups_on(plan, id).len() == 6 && large_on(plan, id) > 0);
    let after = settled(&cluster, 1, is_even).await;
    assert_stays(&cluster, &after).await;
    check(&cluster.client(), 1..=8).await;
}

#[tokio::test(start_paused = true)]
async fn two_busy_groups_of_one_leader_get_a_leader_each() {
    let (cluster, busy) = (start(3, 4).await, [1, 4]);
    let leaders = || busy.map(|group| leader_of(&cluster, group).unwrap());
    let [first, second] = leaders();
    assert_eq!(first, second);
    // Each group gets 120 reads in a second, until the plan has looked at least twice.
    for _ in 0..20 {
        for group in busy {
            let read = async move |node: Node<Ledger>| {
                let replica = node.group(group).unwrap();
                join_all((0..1_200).map(|_| replica.read(0, Consistency::Linearizable))).await
            };
            assert!(cluster.on(first, read).await.unwrap().into_iter().all(|it| it == Ok(Some(group))));
        }
        sleep(10 * SECOND).await;
    }
    // A node hands over a group after five minutes.
    sleep(360 * SECOND).await;
    assert_eq!(leaders().iter().filter(|leader| **leader == first).count(), 1);
    check(&cluster.client(), 1..=4).await;
}
