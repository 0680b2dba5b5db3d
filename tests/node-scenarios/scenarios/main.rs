//! Stories of whole nodes on virtual time, and a few seeds of the simulation.

mod adopted_groups;
mod balancing;
mod differing_states;
mod evidence;
mod fencing_tokens;
mod full_disks;
mod group_backups;
mod identity;
mod lagging_voters;
mod lost_groups;
mod lost_states;
mod missing_hashes;
mod moments;
mod older_programs;
mod on_disk;
mod orders;
mod plans;
mod recovered_moves;
mod recovered_plans;
mod repairs;
mod rolled_back_volumes;
mod services;
mod skips;
mod slots;
mod tools;
mod upgrade_tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

use openraft_adapters::simulation::{Conditions, World, sleep};
use openraft_node::{Consistency, Node, TestCluster};
use openraft_node_simulation::{Ledger, Write, run, run_on_disk};
use openraft_simulation::sim::Options;

type Cluster = TestCluster<Ledger>;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn the_same_seed_gives_the_same_run_and_another_seed_another() {
    let [first, again, other] = [1, 1, 2].map(|seed| run(&Options::new(seed, 3_000)).unwrap());
    assert_eq!(first, again);
    assert_ne!(first.report.digest, other.report.digest);
    assert!(first.report.commits > 0);
    let [on_disk, again] = [1, 1].map(|seed| run_on_disk(&Options::new(seed, 3_000)).unwrap());
    assert!(on_disk == again && on_disk.report.digest != first.report.digest);
}

async fn value_on(cluster: &Cluster, id: u64) -> Option<u64> {
    cluster.on(id, async |node| node.read(0, Consistency::Linearizable).await).await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_acknowledged_write_survives_a_power_failure_of_all_nodes() {
    let cluster = Cluster::start(3, 1).await;
    cluster.client().write(Write::named(7)).await.unwrap();
    (1..=3).for_each(|id| cluster.crash(id));
    assert!(cluster.look(1, |_| ()).is_err());
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    assert_eq!(value_on(&cluster, 2).await, Some(7));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_serves_no_read_and_catches_up_afterwards() {
    let cluster = Cluster::start(3, 2).await;
    let old = cluster.leader().await;
    cluster.partition(&[old]);
    cluster.client().write(Write::named(7)).await.unwrap();
    assert_ne!(cluster.leader().await, old);
    assert!(
        cluster.on(old, async |node| node.read(0, Consistency::Linearizable).await).await.unwrap().is_err()
    );
    cluster.heal();
    assert_eq!(value_on(&cluster, old).await, Some(7));
}

#[tokio::test(start_paused = true)]
async fn a_new_node_joins_and_gets_the_state() {
    let cluster = Cluster::start(1, 3).await;
    cluster.client().write(Write::named(7)).await.unwrap();
    cluster.join(2).await.unwrap();
    cluster.on(2, async |node| node.ready().await).await.unwrap().unwrap();
    assert_eq!(value_on(&cluster, 2).await, Some(7));
}

#[tokio::test(start_paused = true)]
async fn nodes_that_wait_long_for_the_last_founder_still_bootstrap_with_it() {
    let world = World::new(5, Conditions::default());
    let cluster = Cluster::new(world, 1..=3, |_, builder| builder.serve_clients());
    cluster.launch(1);
    cluster.launch(2);
    sleep(10 * SECOND).await;
    cluster.launch(3);
    sleep(10 * SECOND).await;

    cluster.client().write(Write::named(7)).await.unwrap();
    for id in 1..=3 {
        assert_eq!(value_on(&cluster, id).await, Some(7));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_start_says_why() {
    let cluster = Cluster::start(1, 4).await;
    cluster.shutdown(1).await;
    cluster.machine(1).disk().cut(&file("db"), 0);
    let down = cluster.restart(1).await.unwrap_err();
    assert!(down.to_string().contains("the file db is empty or missing"), "{down}");
}

#[tokio::test]
#[should_panic(expected = "a simulation needs virtual time")]
async fn a_cluster_refuses_a_clock_that_runs() {
    Cluster::start(1, 5).await;
}

#[tokio::test(start_paused = true)]
async fn leadership_moves_to_a_node_that_the_leader_has_not_tried_again_since_it_is_back() {
    for seed in 0..5 {
        let cluster = Cluster::start(3, seed).await;
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        cluster.shutdown(follower).await;
        sleep(5 * SECOND).await;
        let transfer = async move |node: Node<Ledger>| node.transfer_leader(Some(follower)).await;
        let refusal = cluster.on(leader, transfer).await.unwrap().unwrap_err();
        assert!(refusal.to_string().contains("is not responding to the leader"), "{refusal}");
        cluster.restart(follower).await.unwrap();
        assert_eq!(cluster.on(leader, transfer).await, Ok(Ok(leader)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_shuts_down_leaves_no_client_waiting() {
    for seed in 0..10 {
        let cluster = Cluster::start(3, seed).await;
        let (leader, world) = (cluster.leader().await, cluster.world());
        let read = async |client: openraft_node::Client<Ledger>, until: Duration| {
            let mut longest = Duration::ZERO;
            while world.age() < until {
                let begun = world.age();
                client.read(0, Consistency::Linearizable).await.unwrap();
                longest = longest.max(world.age() - begun);
            }
            longest
        };
        let stopping = async {
            sleep(SECOND / 20).await;
            cluster.shutdown(leader).await;
        };
        let ids = [leader, leader % 3 + 1];
        let readers = (0..3).map(|_| read(cluster.client_of(ids), world.age() + SECOND / 4));
        let (longest, ()) = futures::join!(futures::future::join_all(readers), stopping);
        assert!(longest.iter().all(|longest| *longest < SECOND), "seed {seed}: {longest:?}");
    }
}

/// Four nodes, each with a replica of the group 1, which node 4 leads. Their calls end before a connection to a
/// node that hangs is given up.
async fn with_a_group(seed: u64) -> Cluster {
    let cluster =
        Cluster::start_with(4, seed, |_, node| node.config(|config| config.write_timeout_ms = 900)).await;
    cluster.on(4, async |node| node.groups().lead(1).await.map(drop)).await.unwrap().unwrap();
    for id in 1..=3 {
        let members = [cluster.address(4).to_string()];
        cluster.on(id, async |node| node.groups().join(1, members).await.map(drop)).await.unwrap().unwrap();
    }
    sleep(3 * SECOND).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_node_leaves_a_group_although_the_first_member_hangs() {
    let cluster = with_a_group(1).await;
    cluster.machine(1).program().unwrap().pause();
    cluster.on(2, async |node| node.groups().leave(1).await).await.unwrap().unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
#[allow(clippy::disallowed_methods, clippy::disallowed_types)] // This is the clock that is tested.
async fn a_simulated_program_cannot_read_real_time() {
    let program = Cluster::start(1, 1).await.machine(1).program().unwrap();
    let (outside, inside) = (std::time::Instant::now(), program.call(std::time::Instant::now));
    std::thread::sleep(Duration::from_millis(1));
    assert_eq!(program.call(std::time::Instant::now), inside);
    assert!(std::time::Instant::now() > outside);
}

fn file(name: &str) -> PathBuf {
    Path::new(Cluster::DIRECTORY).join(name)
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_has_lost_its_marker_is_called_damaged() {
    let cluster = Cluster::start(1, 4).await;
    cluster.shutdown(1).await;
    cluster.machine(1).disk().remove(&file("openraft-store"));
    let down = cluster.restart(1).await.unwrap_err();
    assert!(down.to_string().contains("it is corrupt, because the file openraft-store is missing"), "{down}");
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_has_lost_its_whole_log_asks_to_be_replaced() {
    let cluster = Cluster::start(3, 1).await;
    cluster.client().write(Write::named(7)).await.unwrap();
    cluster.shutdown(3).await;
    // Without node 2, it cannot form the cluster again.
    cluster.shutdown(2).await;
    cluster.machine(3).disk().remove(&file("log/00000001.segment"));
    cluster.restart(3).await.unwrap();
    sleep(3 * SECOND).await;
    let status = cluster.look(3, |node| node.status()).unwrap();
    assert!(status.waiting_for.concat().contains("member replace 3"), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_replaced_waits_until_its_old_store_is_closed() {
    let cluster = Cluster::start(3, 1).await;
    cluster.on(1, async |node| node.raft_node().remove_member(3).await).await.unwrap().unwrap();
    let (address, old) = (cluster.address(3).to_string(), cluster.look(3, |node| node.status().store_id));
    cluster.on(3, async |node| node.raft().trigger().snapshot().await).await.unwrap().unwrap();
    sleep(SECOND).await;
    // It keeps the store open, as a thread does that waits for the disk.
    let reader = cluster.on(3, async |node| {
        let snapshot = node.raft().current_snapshot().await.unwrap().unwrap();
        drop(node);
        sleep(5 * SECOND).await;
        drop(snapshot);
    });
    let replace = async move |node: Node<Ledger>| node.raft_node().replace_member(3, Some(&address)).await;
    let (read, _) = futures::join!(reader, cluster.on(1, replace));
    read.unwrap();
    sleep(3 * SECOND).await;
    assert_ne!(cluster.look(3, |node| node.status().store_id).unwrap(), old.unwrap());
}
