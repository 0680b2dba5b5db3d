//! Tests of groups with nothing to do: they have no task, and anything wakes them.

#![allow(clippy::disallowed_methods)] // The test's own time, which is virtual.

use std::time::Duration;

use openraft_adapters::Env;
use openraft_adapters::memory::{Fate, MemDisk, MessageKind, Transit};
use openraft_core::{Config, ReadPolicy, ServerState, Sleepers};
use openraft_tests::cluster::{Cluster, initial, lone_group};

const REST: Duration = Duration::from_secs(40);

async fn start() -> Cluster {
    let rest_ms = Some(REST.as_millis() as u64);
    Cluster::start(3, Config { rest_ms, snapshot_every_entries: None, ..Config::default() }).await
}

/// Waits until no node has a task but the one that wakes its groups.
async fn all_asleep(cluster: &Cluster) {
    let asleep = async {
        while cluster.nodes.values().any(|node| node.tasks.running() != ["sleepers"]) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let slept = tokio::time::timeout(Duration::from_secs(20), asleep).await;
    let tasks: Vec<_> = cluster.nodes.values().map(|node| node.tasks.running()).collect();
    assert!(slept.is_ok(), "they do not sleep: {tasks:?}");
    assert!(cluster.nodes.values().all(|node| node.sleepers.count() == 1));
}

#[tokio::test(start_paused = true)]
async fn a_group_stays_asleep_while_its_states_are_hashed() {
    let cluster = start().await;
    let index = cluster.raft(cluster.leader().await).client_write("x".into()).await.unwrap().log_id.index;
    all_asleep(&cluster).await;
    let mut found = Vec::new();
    for id in 1..=3 {
        found.push(cluster.raft(id).hash_state().await.unwrap().hashes);
        assert!(cluster.nodes.values().all(|node| node.sleepers.count() == 1));
    }
    assert_eq!(found[0].iter().map(|hash| hash.index).collect::<Vec<_>>(), [index]);
    assert!(found[0] == found[1] && found[1] == found[2], "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn an_idle_group_has_no_task_and_is_still_led_by_the_same_node_when_somebody_calls() {
    let cluster = start().await;
    let leader = cluster.leader().await;
    let vote = cluster.raft(leader).metrics().borrow().vote;
    for round in 0..3 {
        all_asleep(&cluster).await;
        // Long enough for several of the rare heartbeats of a group at rest.
        tokio::time::sleep(5 * REST).await;
        all_asleep(&cluster).await;
        let written = cluster.raft(leader).client_write(format!("x{round}")).await.unwrap();
        for id in 1..=3 {
            cluster.applied(id, written.log_id.index).await;
            assert_eq!(cluster.names(id).len(), round + 1);
        }
        all_asleep(&cluster).await;
        let read = cluster.raft(cluster.others(leader)[0]).ensure_linearizable(ReadPolicy::Follower).await;
        assert_eq!(read.unwrap(), written.log_id);
    }
    assert_eq!(cluster.raft(leader).metrics().borrow().vote, vote);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_is_written_to_again_and_again_does_not_rest() {
    let cluster = start().await;
    let leader = cluster.leader().await;
    for _ in 0..300 {
        cluster.raft(leader).client_write("x".into()).await.unwrap();
        tokio::time::sleep(Duration::from_millis(73)).await;
        assert_ne!(cluster.nodes[&leader].tasks.running(), ["sleepers"]);
    }
}

#[tokio::test(start_paused = true)]
async fn followers_that_sleep_elect_another_leader_when_they_are_told_or_when_their_rest_is_over() {
    for told in [true, false] {
        let mut cluster = start().await;
        let leader = cluster.leader().await;
        all_asleep(&cluster).await;
        // The node dies without notice: its tasks end, and it is removed from the network.
        cluster.router.unregister(leader);
        cluster.nodes.remove(&leader);
        let others: Vec<u64> = cluster.nodes.keys().copied().collect();
        if told {
            for id in &others {
                assert!(cluster.raft(*id).trigger().doubt_leader().await.unwrap());
            }
        }
        let begun = tokio::time::Instant::now();
        let next = cluster.leader_among(&others).await;
        assert!(
            begun.elapsed() < if told { Duration::from_secs(10) } else { 2 * REST },
            "{:?}",
            begun.elapsed()
        );
        cluster.raft(next).client_write("x".into()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_was_away_gets_what_it_lacks_and_then_all_sleep_again() {
    let mut cluster = start().await;
    let leader = cluster.leader().await;
    let away = cluster.others(leader)[0];
    all_asleep(&cluster).await;
    cluster.stop(away).await;
    let written = cluster.raft(leader).client_write("x".into()).await.unwrap();
    cluster.restart(away).await;
    cluster.applied(away, written.log_id.index).await;
    all_asleep(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_sleeps_after_its_damaged_entries_are_repaired() {
    let mut cluster = start().await;
    let leader = cluster.leader().await;
    let damaged = cluster.others(leader)[0];
    let written = cluster.raft(leader).client_write("x".into()).await.unwrap();
    cluster.applied(damaged, written.log_id.index).await;
    cluster.stop(damaged).await;
    assert!(cluster.nodes[&damaged].disk.rot(written.log_id.index));
    cluster.restart(damaged).await;
    cluster.applied(damaged, written.log_id.index).await;
    all_asleep(&cluster).await;
    assert_eq!(cluster.raft(damaged).metrics().borrow().repaired_entries, 1);
    let written = cluster.raft(leader).client_write("y".into()).await.unwrap();
    cluster.applied(damaged, written.log_id.index).await;
    let metrics = cluster.raft(damaged).metrics().borrow().clone();
    assert_eq!((metrics.repaired_entries, metrics.damaged), (1, None));
}

#[tokio::test(start_paused = true)]
async fn a_sleeping_node_ends_when_it_is_told_to_and_when_its_last_handle_goes() {
    let mut cluster = start().await;
    all_asleep(&cluster).await;
    tokio::time::timeout(Duration::from_secs(5), cluster.raft(1).shutdown()).await.unwrap().unwrap();
    cluster.router.unregister(2);
    let node = cluster.nodes.remove(&2).unwrap();
    drop(node.raft);
    let ended = async {
        while !node.tasks.running().is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(5), ended).await.expect("nothing keeps the node");
    assert_eq!(node.sleepers.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_writes_never_end_keeps_no_other_group_from_campaigning() {
    let sleepers = Sleepers::with_campaigns(Env::tokio(), 1);
    let disk = MemDisk::held();
    let busy = lone_group(&disk, &sleepers).await;
    let pause = || tokio::time::sleep(Duration::from_millis(1));
    let forming = busy.clone();
    let formed = tokio::spawn(async move { forming.initialize(initial(1)).await });
    while busy.metrics().borrow().state != ServerState::Leader {
        disk.flush(1);
        pause().await;
    }
    formed.await.unwrap().unwrap();
    // From its first entry on, there is always another one that is not durable.
    let mut writes = Vec::new();
    for _ in 0..500 {
        let busy = busy.clone();
        writes.push(tokio::spawn(async move { busy.client_write("x".into()).await }));
        pause().await;
        disk.flush(disk.unflushed().saturating_sub(1));
    }
    assert!(disk.unflushed() > 0 && busy.metrics().borrow().committed.is_some_and(|last| last.index > 100));

    let other = lone_group(&MemDisk::new(), &sleepers).await;
    other.initialize(initial(1)).await.unwrap();
    let led = other
        .wait(Some(Duration::from_secs(5)))
        .metrics(|m| m.state == ServerState::Leader, "a leader")
        .await;
    assert!(led.is_ok(), "{led:?}");
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_leader_has_failed_campaigns_in_its_turn_if_many_others_on_its_node_do_so_too() {
    let mut cluster = start().await;
    let leader = cluster.leader().await;
    all_asleep(&cluster).await;
    // On the other nodes, as many groups campaign as may do so at a time. None of them wins, because their
    // disks stand still.
    let mut campaigning = Vec::new();
    for other in cluster.others(leader) {
        for _ in 0..64 {
            let group = lone_group(&MemDisk::held(), &cluster.nodes[&other].sleepers).await;
            campaigning.push(tokio::spawn(async move { group.initialize(initial(1)).await.map(|()| group) }));
        }
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.router.unregister(leader);
    cluster.nodes.remove(&leader);
    let others: Vec<u64> = cluster.nodes.keys().copied().collect();
    for id in &others {
        assert!(cluster.raft(*id).trigger().doubt_leader().await.unwrap());
    }
    let elected = tokio::time::timeout(Duration::from_secs(10), cluster.leader_among(&others)).await;
    assert!(elected.is_ok(), "it never gets its turn");
    assert!(campaigning.iter().all(|group| !group.is_finished()));
}

#[tokio::test(start_paused = true)]
async fn a_leader_sleeps_while_a_follower_is_away_and_finds_it_again_on_a_slow_line() {
    let cluster = start().await;
    let leader = cluster.leader().await;
    let away = cluster.others(leader)[0];
    all_asleep(&cluster).await;
    cluster.router.isolate(away);
    let written = cluster.raft(leader).client_write("x".into()).await.unwrap();
    all_asleep(&cluster).await;
    assert!(cluster.raft(leader).metrics().borrow().unreachable().eq([away]));

    // The other follower agrees to rest long before this one answers. Its own campaigns do not wake the
    // leader.
    cluster.router.heal();
    cluster.router.set_faults(move |message: &Transit<u64>| match message.kind {
        MessageKind::Vote => Fate::Drop,
        _ if message.to == away => Fate::Delay(Duration::from_millis(400)),
        _ => Fate::Deliver,
    });
    cluster.raft(away).wait(Some(REST)).applied(written.log_id.index).await.unwrap();
    all_asleep(&cluster).await;
    assert_eq!(cluster.raft(leader).metrics().borrow().unreachable().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_group_sleeps_while_it_waits_for_its_turn_to_campaign() {
    let sleepers = Sleepers::with_campaigns(Env::tokio(), 1);
    let disk = MemDisk::held();
    let slow = lone_group(&disk, &sleepers).await;
    let forming = slow.clone();
    tokio::spawn(async move { forming.initialize(initial(1)).await });
    // It keeps the only ticket until its first entry is durable.
    while slow.metrics().borrow().state != ServerState::Leader {
        disk.flush(1);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let waiting = lone_group(&MemDisk::new(), &sleepers).await;
    waiting.initialize(initial(1)).await.unwrap();
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!((sleepers.count(), waiting.metrics().borrow().current_leader), (1, None));
    disk.flush_all();
    waiting.wait(Some(Duration::from_millis(100))).leader().await.unwrap();
}
