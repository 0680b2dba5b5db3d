//! Nodes whose disks have damaged entries of the log.

use std::sync::Arc;
use std::time::Duration;

use maplit::btreemap;
use openraft_adapters::memory::{MemDisk, MemSnapshots, MemStateMachine};
use openraft_adapters::{Env, IoFlushed, RaftLogStorage, RaftStateMachine, Snapshot, flushed};
use openraft_core::{Config, Fatal};
use openraft_engine::{BasicNode, Replica, StoreId};
use openraft_tests::cluster::{Cluster, List, Names, replica};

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
    // The snapshot of node 3 covers more entries than the one that will replace it.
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
async fn a_node_whose_damaged_snapshot_was_its_only_copy_of_entries_takes_no_older_one() {
    let mut cluster = Cluster::start(3, Config::default()).await;
    write(&cluster, 0..20).await;
    build_snapshots(&cluster, &[1, 2]).await;
    let last = write(&cluster, 20..25).await;
    build_snapshots(&cluster, &[3]).await;
    cluster.stop(3).await;
    // As after a crash during an installation: the log is dropped, and the purge is not durable.
    let log = cluster.nodes[&3].disk.open();
    flushed(|io| log.truncate(0, io)).await.unwrap();
    drop(log);
    assert!(cluster.nodes[&3].snapshots.rot());
    cluster.restart(3).await;
    let taken = cluster.raft(3).metrics().borrow().snapshot;
    assert!(taken.is_some_and(|taken| taken.index >= last), "{taken:?} lacks entries up to {last}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_dropped_its_log_for_a_snapshot_that_is_lost_does_not_go_on_from_an_older_one() {
    let config = Config { snapshot_keep_entries: 0, purge_pin_bytes: 0, ..Config::default() };
    let mut cluster = Cluster::start(3, config).await;
    let leader = cluster.leader().await;
    let [other, behind] = cluster.others(leader)[..] else { panic!("there are three") };
    write(&cluster, 0..10).await;
    build_snapshots(&cluster, &[other, behind]).await;
    let acknowledged = write(&cluster, 10..20).await;
    cluster.stop(behind).await;
    let last = cluster.raft(leader).client_write("20".to_owned()).await.unwrap().log_id;
    cluster.raft(leader).client_write("21".to_owned()).await.unwrap();
    Env::tokio().sleep(Duration::from_secs(5)).await;
    build_snapshots(&cluster, &[leader]).await;
    let wait = cluster.raft(leader).wait(Some(Duration::from_secs(60)));
    wait.metrics(|metrics| metrics.purged > Some(last), "a purge").await.unwrap();

    let older = copy_of(&cluster.nodes[&behind].snapshots).await;
    let disk = held_copy(&cluster.nodes[&behind].disk).await;
    cluster.nodes.get_mut(&behind).unwrap().disk = disk.clone();
    cluster.restart(behind).await;
    while cluster.raft(behind).metrics().borrow().snapshot < Some(last) {
        disk.flush_all();
        Env::tokio().sleep(Duration::from_millis(10)).await;
    }
    // The truncation becomes durable, and the purge does not.
    disk.crash(disk.unflushed() - 1);
    cluster.router.unregister(behind);
    cluster.raft(behind).shutdown().await.expect_err("its disk is gone");
    let state = disk.open().log_state().await.unwrap();
    assert!(state.last_log_id == state.purged && state.purged.is_some_and(|id| id.index < acknowledged));

    cluster.stop(leader).await;
    // The description of the new snapshot cannot be read, and the one before it is still there.
    cluster.nodes.get_mut(&behind).unwrap().snapshots = older;
    cluster.restart(behind).await;
    let taken = cluster.raft(behind).metrics().borrow().snapshot;
    assert!(
        taken.is_some_and(|taken| taken.index >= acknowledged),
        "{taken:?} lacks entries up to {acknowledged}"
    );
}

async fn copy_of(snapshots: &MemSnapshots<Names>) -> MemSnapshots<Names> {
    let mut from = MemStateMachine::<Names, List>::open(snapshots.clone()).keeping_sessions();
    let Snapshot { meta, source } = from.current_snapshot().await.unwrap().unwrap();
    let copy = MemSnapshots::new();
    let mut to = MemStateMachine::<Names, List>::open(copy.clone()).keeping_sessions();
    let mut sink = to.snapshot_sink(&meta).await.unwrap();
    sink.write_at(0, source.read_at(0, source.len() as usize).await.unwrap()).await.unwrap();
    sink.finish().await.unwrap();
    to.install_snapshot(&meta).await.unwrap();
    copy
}

/// A disk with the log of `disk`, on which writes wait to be flushed.
async fn held_copy(disk: &MemDisk<Names>) -> MemDisk<Names> {
    let (from, held) = (disk.open(), MemDisk::held());
    let (state, to) = (from.log_state().await.unwrap(), held.open());
    let (purged, last) = (state.purged.unwrap(), state.last_log_id.unwrap());
    let entries = from.reader().read(purged.index + 1..last.index + 1, u64::MAX).await.unwrap();
    let ignored = || IoFlushed::new(drop);
    to.purge(purged, ignored());
    to.append(entries, ignored());
    to.save_vote(state.vote, ignored());
    held.flush_all();
    held
}

#[tokio::test(start_paused = true)]
async fn a_node_stays_up_while_the_only_member_with_its_entry_cannot_read() {
    let mut cluster = Cluster::start(2, Config::default()).await;
    let last = write(&cluster, 0..20).await;
    let leader = cluster.leader().await;
    let damaged = cluster.others(leader)[0];
    cluster.stop(damaged).await;
    assert!(cluster.nodes[&damaged].disk.rot(9));
    cluster.nodes[&leader].disk.fail_reads("the disk is busy");
    cluster.restart(damaged).await;
    Env::tokio().sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.raft(damaged).metrics().borrow().fatal, None);
    cluster.nodes[&leader].disk.mend_reads();
    cluster.applied(damaged, last).await;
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

/// The leader has purged the entry and sends its snapshot; the other follower sends the entry. Both arrive
/// while the state machine is busy with the entries before it.
#[tokio::test(start_paused = true)]
async fn a_snapshot_for_an_entry_that_was_repaired_meanwhile_does_not_take_the_state_back() {
    let mut cluster = Cluster::start(3, Config { snapshot_keep_entries: 0, ..Config::default() }).await;
    let leader = cluster.leader().await;
    let [damaged, other] = cluster.others(leader)[..] else { unreachable!() };
    for number in 0..20 {
        write(&cluster, number..number + 1).await;
        if number == 9 {
            build_snapshots(&cluster, &[leader]).await;
        }
    }
    cluster.stop(damaged).await;
    assert!(cluster.nodes[&damaged].disk.rot(5));
    cluster.router.partition(&[damaged], &[other]);
    cluster.restart(damaged).await;
    cluster.nodes[&damaged].brake.pull();
    Env::tokio().sleep(Duration::from_secs(2)).await;
    cluster.router.heal();
    let wait = cluster.raft(damaged).wait(Some(Duration::from_secs(60)));
    wait.metrics(|metrics| metrics.repaired_entries == 1, "the repair").await.unwrap();
    cluster.nodes[&damaged].brake.release();
    write(&cluster, 20..22).await;
    assert_eq!(cluster.names(damaged), names(0..22));
    let metrics = cluster.raft(damaged).metrics().borrow().clone();
    assert_eq!((metrics.snapshot, metrics.purged), (None, None), "a refused snapshot causes no purge");
}

#[tokio::test(start_paused = true)]
async fn a_lone_leader_with_damage_in_what_it_has_applied_gives_its_state_to_a_new_node() {
    let mut cluster = Cluster::start(1, Config::default()).await;
    let last = write(&cluster, 0..20).await;
    // A restart empties the tail, so that a follower is served from the log store.
    restart_with_damage(&mut cluster, &[]).await;
    cluster.leader().await;
    cluster.applied(1, last).await;
    for index in [5, 6, 11] {
        assert!(cluster.nodes[&1].disk.rot(index));
    }
    cluster.start_empty(replica(2)).await;
    cluster.raft(1).add_learner(2, replica(2).store_id, BasicNode::new("node 2"), false).await.unwrap();
    cluster.applied(2, last).await;
    assert_eq!(cluster.names(2), names(0..20));
}

#[tokio::test(start_paused = true)]
async fn a_majority_elects_a_leader_if_the_longer_log_has_damage_that_the_other_has_purged() {
    let mut cluster = Cluster::start(3, Config { snapshot_keep_entries: 0, ..Config::default() }).await;
    let leader = cluster.leader().await;
    let [longer, shorter] = cluster.others(leader)[..] else { unreachable!() };
    write(&cluster, 0..20).await;
    build_snapshots(&cluster, &[shorter]).await;
    cluster.stop(shorter).await;
    cluster.raft(leader).client_write("20".to_owned()).await.unwrap();
    cluster.router.partition(&[leader], &[longer, shorter]);
    cluster.stop(longer).await;
    assert!(cluster.nodes[&longer].disk.rot(5));
    cluster.restart(longer).await;
    cluster.restart(shorter).await;
    assert_eq!(cluster.leader_among(&[longer, shorter]).await, longer);
    let last = cluster.raft(longer).client_write("21".to_owned()).await.unwrap().log_id.index;
    cluster.applied(shorter, last).await;
    assert_eq!([cluster.names(longer), cluster.names(shorter)], [names(0..22), names(0..22)]);
}

/// The other group was created by the same node, so its entries have the same log ids.
#[tokio::test(start_paused = true)]
async fn no_entry_and_no_snapshot_is_taken_from_another_group_at_a_members_address() {
    let config = Config { snapshot_keep_entries: 0, ..Config::default() };
    for purges in [false, true] {
        let mut cluster = Cluster::start(3, config.clone()).await;
        let leader = cluster.leader().await;
        let [damaged, other] = cluster.others(leader)[..] else { unreachable!() };
        write(&cluster, 0..20).await;
        let last = write(&cluster, 20..21).await;
        let twin = twin_of(leader, last, purges).await;
        for id in [damaged, other, leader] {
            cluster.stop(id).await;
        }
        cluster.router.register(leader, Arc::new(twin.raft(leader).clone()));
        assert!(cluster.nodes[&damaged].disk.rot(5));
        cluster.restart(damaged).await;
        Env::tokio().sleep(Duration::from_secs(30)).await;
        assert_eq!(cluster.names(damaged), names(0..3), "it waits before the damaged entry");
        cluster.restart(other).await;
        cluster.applied(damaged, last).await;
        assert_eq!(cluster.names(damaged), names(0..21));
    }
}

/// A group whose only member is the node `id` on another store, with entries up to `last`.
async fn twin_of(id: u64, last: u64, purges: bool) -> Cluster {
    let mut twin = Cluster::start(1, Config { snapshot_keep_entries: 0, ..Config::default() }).await;
    let store_id = StoreId(99);
    twin.start_empty(Replica { node_id: id, store_id }).await;
    let raft = twin.raft(id);
    raft.initialize(btreemap! {id => (store_id, BasicNode::default())}).await.unwrap();
    twin.leader_among(&[id]).await;
    while raft.client_write("foreign".to_owned()).await.unwrap().log_id.index < last {}
    if purges {
        build_snapshots(&twin, &[id]).await;
    }
    twin
}
