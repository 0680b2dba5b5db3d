//! Nodes whose disks have damaged entries of the log.

use std::time::Duration;

use openraft_core::{Config, Fatal};
use openraft_tests::cluster::Cluster;

/// Writes these numbers. Returns the index of the last one when all nodes have applied it.
async fn write(cluster: &Cluster, numbers: std::ops::Range<u64>) -> u64 {
    let leader = cluster.leader().await;
    let mut last = 0;
    for number in numbers {
        last = cluster.raft(leader).client_write(number.to_string()).await.unwrap().log_id.index;
    }
    for id in cluster.nodes.keys() {
        cluster.applied(*id, last).await;
    }
    last
}

fn names(numbers: std::ops::Range<u64>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

/// Stops all nodes, damages these entries, and starts the nodes again.
async fn restart_with_damage(cluster: &mut Cluster, damage: &[(u64, u64)]) {
    let ids: Vec<u64> = cluster.nodes.keys().copied().collect();
    for id in &ids {
        cluster.stop(*id).await;
    }
    for (id, index) in damage {
        assert!(cluster.nodes[id].disk.rot(*index));
    }
    for id in ids {
        cluster.restart(id).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_gets_its_damaged_entries_from_the_others() {
    let mut cluster = Cluster::start(3, Config::default()).await;
    let last = write(&cluster, 0..20).await;
    let damaged = cluster.others(cluster.leader().await)[0];
    cluster.stop(damaged).await;
    for index in [3, 4, 9, last] {
        assert!(cluster.nodes[&damaged].disk.rot(index));
    }
    cluster.restart(damaged).await;
    cluster.applied(damaged, last).await;
    assert_eq!(cluster.names(damaged), names(0..20));
    assert_eq!(cluster.nodes[&damaged].disk.rotten(), [0; 0]);
    let wait = cluster.raft(damaged).wait(Some(Duration::from_secs(1)));
    wait.metrics(|metrics| metrics.damaged.is_none(), "no damage").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn three_nodes_with_damage_at_different_places_repair_one_another() {
    let mut cluster = Cluster::start(3, Config::default()).await;
    let last = write(&cluster, 0..20).await;
    let damage = [(1, 2), (1, last), (2, 3), (2, last - 1), (3, 4), (3, last - 2)];
    restart_with_damage(&mut cluster, &damage).await;
    let last = write(&cluster, 20..25).await;
    for id in 1..=3 {
        assert_eq!(cluster.names(id), names(0..25), "node {id} has applied up to {last}");
        assert_eq!(cluster.nodes[&id].disk.rotten(), [0; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn in_place_of_an_entry_that_the_others_have_purged_comes_a_snapshot() {
    let config = Config { snapshot_keep_entries: 0, ..Config::default() };
    let mut cluster = Cluster::start(3, config).await;
    let last = write(&cluster, 0..20).await;
    let damaged = cluster.others(cluster.leader().await)[0];
    cluster.stop(damaged).await;
    for id in cluster.others(damaged) {
        assert!(cluster.raft(id).trigger().snapshot().await.unwrap());
        let wait = cluster.raft(id).wait(Some(Duration::from_secs(60)));
        wait.metrics(|metrics| metrics.purged.is_some_and(|id| id.index > 9), "a purge").await.unwrap();
    }
    assert!(cluster.nodes[&damaged].disk.rot(9));
    cluster.restart(damaged).await;
    cluster.applied(damaged, last).await;
    assert_eq!(cluster.names(damaged), names(0..20));
    assert!(cluster.raft(damaged).metrics().borrow().snapshot.is_some());
}

#[tokio::test(start_paused = true)]
async fn nodes_that_all_lack_an_entry_stay_up_and_say_so() {
    let mut cluster = Cluster::start(3, Config::default()).await;
    write(&cluster, 0..20).await;
    // With this append, each node stores that the entries before it are committed.
    write(&cluster, 20..21).await;
    restart_with_damage(&mut cluster, &[(1, 9), (2, 9), (3, 9)]).await;
    for id in 1..=3 {
        let wait = cluster.raft(id).wait(Some(Duration::from_secs(60)));
        wait.metrics(|metrics| metrics.damaged == Some(9), "the damage").await.unwrap();
    }
    tokio::time::advance(Duration::from_secs(60)).await;
    for id in 1..=3 {
        let metrics = cluster.raft(id).metrics().borrow().clone();
        assert_eq!((metrics.fatal, metrics.applied.map(|id| id.index)), (None, Some(8)), "node {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_can_ask_nobody_stops_and_names_the_damaged_entry() {
    let mut cluster = Cluster::start(1, Config::default()).await;
    write(&cluster, 0..5).await;
    restart_with_damage(&mut cluster, &[(1, 3)]).await;
    let stopped = cluster.raft(1).wait(Some(Duration::from_secs(60)));
    let metrics = stopped.metrics(|metrics| metrics.fatal.is_some(), "an end").await.unwrap();
    let Some(Fatal::Storage(error)) = metrics.fatal else { panic!("{:?}", metrics.fatal) };
    assert!(error.to_string().contains("index 3"), "{error}");
}

/// Builds a snapshot on each of these nodes, and waits until it is there.
async fn build_snapshots(cluster: &Cluster, ids: &[u64]) {
    for id in ids {
        assert!(cluster.raft(*id).trigger().snapshot().await.unwrap());
        let wait = cluster.raft(*id).wait(Some(Duration::from_secs(60)));
        wait.metrics(|metrics| metrics.snapshot.is_some(), "a snapshot").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_whose_snapshots_are_damaged_take_over_that_of_another() {
    let config = Config { snapshot_keep_entries: 10, ..Config::default() };
    let mut cluster = Cluster::start(3, config).await;
    write(&cluster, 0..20).await;
    build_snapshots(&cluster, &[1, 2]).await;
    write(&cluster, 20..25).await;
    // That of node 3 covers more than the one that it will take over.
    build_snapshots(&cluster, &[3]).await;
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    for id in [2, 3] {
        assert!(cluster.nodes[&id].snapshots.rot());
    }
    cluster.restart(1).await;
    cluster.restart(2).await;
    cluster.restart(3).await;
    write(&cluster, 25..30).await;
    for id in 1..=3 {
        assert_eq!(cluster.names(id), names(0..30), "node {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_replaces_a_damaged_snapshot_that_a_follower_needs() {
    let config = Config { snapshot_keep_entries: 0, purge_pin_bytes: 0, ..Config::default() };
    let mut cluster = Cluster::start(3, config).await;
    let behind = cluster.others(cluster.leader().await)[0];
    cluster.stop(behind).await;
    let others = cluster.others(behind);
    let leader = cluster.leader_among(&others).await;
    let mut last = 0;
    for number in 0..20 {
        last = cluster.raft(leader).client_write(number.to_string()).await.unwrap().log_id.index;
    }
    for id in &others {
        cluster.applied(*id, last).await;
    }
    build_snapshots(&cluster, &others).await;
    for id in &others {
        let wait = cluster.raft(*id).wait(Some(Duration::from_secs(60)));
        wait.metrics(|metrics| metrics.purged.is_some(), "a purge").await.unwrap();
        assert!(cluster.nodes[id].snapshots.rot());
    }
    cluster.restart(behind).await;
    cluster.applied(behind, last).await;
    assert_eq!(cluster.names(behind), names(0..20));
}

#[tokio::test(start_paused = true)]
async fn entries_behind_a_snapshot_are_applied_if_the_damage_was_repaired_while_it_was_installed() {
    let mut cluster = Cluster::start(3, Config { snapshot_keep_entries: 0, ..Config::default() }).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    write(&cluster, 0..10).await;
    build_snapshots(&cluster, &[leader]).await;
    let last = write(&cluster, 10..20).await;
    for id in &others {
        cluster.stop(*id).await;
    }
    let damaged = &others[0];
    assert!(cluster.nodes[damaged].disk.rot(5));
    cluster.restart(*damaged).await;
    let brake = cluster.nodes[damaged].brake.clone();
    brake.hold_installation();
    // The leader has purged the entry, and sends its snapshot.
    for _ in 0..1_000 {
        tokio::time::advance(Duration::from_millis(10)).await;
        if brake.holds() {
            break;
        }
    }
    assert!(brake.holds());
    // This node still has the entry.
    cluster.restart(others[1]).await;
    let wait = cluster.raft(*damaged).wait(Some(Duration::from_secs(60)));
    wait.metrics(|metrics| metrics.repaired_entries == 1, "the repair").await.unwrap();
    brake.release();
    cluster.applied(*damaged, last).await;
    assert_eq!(cluster.names(*damaged), names(0..20));
}
