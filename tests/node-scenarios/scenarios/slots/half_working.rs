//! One node half works for good, or some clients stop reading. A majority is healthy, so clients must get service again.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use futures::future::join_all;
use hyper::Method;
use hyper::body::Body;
use openraft_node::Listing;
use openraft_node::api::APP_PATH;
use openraft_node::exchange::{Connections, Dialer, Exchange, Request, env_of_caller};

use super::feeds::{follow, start_with, timed, write};
use super::large::{listed, put_rows};
use super::*;

/// How long clients may be without service after a fault has begun.
const RECOVERY: Duration = Duration::from_secs(45);
/// Too much for a line that loses large packets.
const PADDING_BYTES: usize = 2_000;

#[derive(Clone, Copy, Debug)]
enum Fault {
    LosesLargePackets,
    DiskHangs,
    Starved,
}

fn padded(set: Set) -> Set {
    Set { padding: "x".repeat(PADDING_BYTES), ..set }
}

/// Afflicts node `id`. This never returns.
async fn afflict(cluster: &Cluster, id: u64, fault: Fault) {
    let machine = cluster.machine(id);
    match fault {
        Fault::LosesLargePackets => {
            for other in cluster.ids().into_iter().filter(|other| *other != id) {
                lose_large_packets(cluster, id, other);
            }
        }
        Fault::DiskHangs => machine.disk().stall(100_000 * SECOND),
        Fault::Starved => loop {
            let program = machine.program().unwrap();
            program.pause();
            sleep(2 * SECOND).await;
            program.resume();
            sleep(SECOND / 50).await;
        },
    }
    std::future::pending().await
}

fn lose_large_packets(cluster: &Cluster, one: u64, other: u64) {
    cluster.world().lines().lose_large_packets(cluster.address(one).ip(), cluster.address(other).ip());
}

/// Runs `story` while node `id` has the fault.
async fn with_fault<T>(cluster: &Cluster, id: u64, fault: Fault, story: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        () = afflict(cluster, id, fault) => unreachable!("the fault lasts"),
        result = story => result,
    }
}

/// Writes and reads `key` through a client that knows all nodes. After the recovery time, every call must succeed.
async fn demand_service(cluster: &Cluster, key: String, what: &str) {
    let client = cluster.client();
    let recovered_at = cluster.world().age() + RECOVERY;
    for name in 1.. {
        let started_at = cluster.world().age();
        if started_at > recovered_at + 15 * SECOND {
            return;
        }
        let written = client.write(padded(Set::of(&key, name))).await;
        let read = client.read(Some(key.clone()), Consistency::Linearizable).await;
        if started_at >= recovered_at {
            written.unwrap_or_else(|error| panic!("{what}: writing {key}: {error}"));
            let last = read.unwrap_or_else(|error| panic!("{what}: reading {key}: {error}")).writes.pop();
            assert_eq!(last.map(|(name, _)| name), Some(name), "{what}: {key}");
        }
        sleep(2 * SECOND).await;
    }
}

async fn clients_get_service_again(fault: Fault) {
    // With three groups, the node leads one of them, and follows in the others.
    for is_leader_of_group_0 in [true, false] {
        let cluster = start(3, GroupPlan::new(3, 3)).await;
        let leader = cluster.leader().await;
        let id = if is_leader_of_group_0 { leader } else { leader % 3 + 1 };
        let what = format!("{fault:?} on node {id}, while node {leader} led group 0");
        let keys = [0, SLOTS / 2, SLOTS - 100].map(|first| key_in(&SlotSet::from(first..=first + 99)));
        let clients = join_all(keys.map(|key| demand_service(&cluster, key, &what)));
        with_fault(&cluster, id, fault, clients).await;
    }
}

#[tokio::test(start_paused = true)]
async fn clients_get_service_beside_a_node_that_loses_large_packets() {
    clients_get_service_again(Fault::LosesLargePackets).await;
}

#[tokio::test(start_paused = true)]
async fn clients_get_service_beside_a_node_whose_disk_hangs() {
    clients_get_service_again(Fault::DiskHangs).await;
}

#[tokio::test(start_paused = true)]
async fn clients_get_service_beside_a_node_that_is_starved() {
    clients_get_service_again(Fault::Starved).await;
}

/// Requests a page of about 1 MB from node `id`, and reads none of it until `resume_at`. Returns whether it then gets the rest.
async fn read_after_stall(cluster: &Cluster, id: u64, resume_at: Duration) -> bool {
    let target = cluster.address(id).to_string();
    let world = cluster.world().clone();
    let reading = async move {
        let exchange =
            Exchange::new(env_of_caller(), Arc::new(Dialer::new(None, SECOND)), Connections::Fresh);
        let listing = serde_json::to_vec(&Listing::of("bulk")).unwrap();
        let request = Request::new(Method::POST, format!("{APP_PATH}list")).body(listing);
        let response = exchange.open(&target, request).await.unwrap();
        assert!(response.status().is_success(), "{response:?}");
        sleep(resume_at.saturating_sub(world.age())).await;
        let mut body = pin!(response.into_body());
        while let Some(frame) = poll_fn(|context| body.as_mut().poll_frame(context)).await {
            if frame.is_err() {
                return false;
            }
        }
        true
    };
    cluster.world().machine().start().run(reading).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn clients_get_service_beside_readers_that_stall_and_those_beyond_the_budget_are_dropped() {
    // Unsent responses may take 4 MiB.
    let cluster = Cluster::start_on_disk(3, 1, Registers::open, |_, builder| {
        builder.serve_clients().plan(GroupPlan::new(1, 3)).memory_limit(32 << 20)
    })
    .await;
    until_keys_are_checked(&cluster).await;
    cluster.client().write(put_rows(0, 1_000)).await.unwrap();
    let leader = cluster.leader().await;
    let resume_at = cluster.world().age() + RECOVERY + 20 * SECOND;

    let readers = join_all((0..12).map(|_| read_after_stall(&cluster, leader, resume_at)));
    let client = async {
        demand_service(&cluster, key(1), "stalled readers").await;
        listed(&cluster, "bulk").await.len()
    };
    let (are_complete, rows) = tokio::join!(biased; readers, client);
    assert_eq!(rows, 1_000);
    let kept = are_complete.iter().filter(|is_complete| **is_complete).count();
    assert!((1..=4).contains(&kept), "{are_complete:?}");
}

#[tokio::test(start_paused = true)]
async fn an_idle_leader_that_loses_large_packets_is_replaced_and_the_status_names_the_mtu() {
    let cluster = start_with(3, None).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    let story = async {
        let waiting = async || cluster.look(follower, |node| node.status().waiting_for.join("; ")).unwrap();
        eventually(waiting, |waiting| waiting.contains("check the MTU")).await;
        sleep(20 * SECOND).await;
        assert_ne!(cluster.leader().await, leader);
    };
    with_fault(&cluster, leader, Fault::LosesLargePackets, story).await;
}

#[tokio::test(start_paused = true)]
async fn leadership_stays_if_every_line_loses_large_packets() {
    let cluster = start_with(3, None).await;
    let leader = cluster.leader().await;
    let term = || cluster.look(leader, |node| node.status().term).unwrap();
    let term_before = term();
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        lose_large_packets(&cluster, one, other);
    }
    sleep(180 * SECOND).await;
    assert_eq!(term(), term_before);
    write(&cluster, leader % 3 + 1, timed(1, None)).await;
}

#[tokio::test(start_paused = true)]
async fn a_feed_ends_on_a_follower_that_falls_behind_but_not_while_its_group_is_idle() {
    for fault in [Fault::DiskHangs, Fault::LosesLargePackets] {
        let cluster = start_with(3, None).await;
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        let position = write(&cluster, leader, timed(1, None)).await;
        sleep(5 * SECOND).await;
        let written_at = cluster.world().age() + 60 * SECOND;
        let consumer = async { (follow(&cluster, follower, position, 1).await, cluster.world().age()) };
        let writer = async {
            sleep(60 * SECOND).await;
            // The network sometimes divides a write into two packets. One of them must still be too large.
            write(&cluster, leader, Set { padding: "x".repeat(2 * PADDING_BYTES), ..timed(2, None) }).await;
        };
        let story = async { tokio::join!(biased; consumer, writer).0 };
        let (seen, ended_at) = with_fault(&cluster, follower, fault, story).await;
        assert!(matches!(seen[..], [Err(_)]), "{fault:?}: {seen:?}");
        assert!((written_at..written_at + 30 * SECOND).contains(&ended_at), "{fault:?}: {ended_at:?}");
    }
}
