//! Idle groups whose logs keep old parts of the store in use.

use tokio::time::sleep;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// Whether the replica has purged its whole log.
fn is_purged(raft: &Raft<Types>) -> bool {
    let metrics = raft.metrics().borrow().clone();
    metrics.purged == metrics.last_log
}

fn has_snapshot(raft: &Raft<Types>) -> bool {
    raft.metrics().borrow().snapshot.is_some()
}

#[tokio::test(start_paused = true)]
async fn an_idle_group_with_an_old_log_purges_it_and_has_its_state_after_a_restart() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let (old, other) = (seven(&nodes).await, nodes[0].lead(8).await.unwrap());
    assert_eq!((write(&old[0], 5).await, write(&other, 1).await), (5, 1));
    cluster.disks.values().for_each(|disk| disk.mark_old(7, 1 << 20));
    sleep(2 * MINUTE).await;
    assert!(old.iter().all(is_purged));
    assert!(!has_snapshot(&other), "its log is not old");

    drop((old, other));
    for (id, node) in (1..).zip(nodes) {
        cluster.stop(id, node).await;
    }
    let nodes = cluster.start_three().await;
    assert_eq!(write(&leader(&nodes.each_ref(), 7).await, 2).await, 7);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_is_in_use_keeps_its_old_log() {
    let mut cluster = Cluster::default();
    let node = cluster.start(1).await;
    let raft = node.lead(7).await.unwrap();
    cluster.disks[&1].mark_old(7, 1 << 20);
    for _ in 0..30 {
        write(&raft, 1).await;
        sleep(MINUTE / 3).await;
    }
    assert!(!has_snapshot(&raft));
}

#[tokio::test(start_paused = true)]
async fn a_quarantined_replica_keeps_its_old_log() {
    let mut cluster = Cluster::default();
    let node = cluster.start(1).await;
    let raft = node.lead(7).await.unwrap();
    write(&raft, 1).await;
    cluster.disks[&1].set_back();
    raft.client_write(1).await.unwrap_err();
    assert!(raft.metrics().borrow().misfit.is_some());

    cluster.disks[&1].mark_old(7, 1 << 20);
    sleep(2 * MINUTE).await;
    assert!(!has_snapshot(&raft));
    assert_eq!(raft.metrics().borrow().purged, None);
}

#[tokio::test(start_paused = true)]
async fn no_snapshot_is_built_that_is_larger_than_the_log_but_what_the_last_one_covers_is_purged() {
    let mut cluster = Cluster::default();
    let node = cluster.start(1).await;
    let raft = node.lead(7).await.unwrap();
    write(&raft, 1 << 60).await;
    assert_eq!(raft.trigger().snapshot().await, Ok(true));
    let covered = raft.wait(Some(MINUTE)).metrics(|m| m.snapshot.is_some(), "it").await.unwrap().snapshot;
    write(&raft, 1).await;
    cluster.disks[&1].mark_old(7, 1);
    sleep(2 * MINUTE).await;
    let metrics = raft.metrics().borrow().clone();
    assert_eq!((metrics.snapshot, metrics.purged), (covered, covered));
}

#[tokio::test(start_paused = true)]
async fn entries_that_an_absent_follower_needs_are_purged_only_later() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [leader, ..] = seven(&nodes).await;
    let [_first, _second, third] = nodes;
    cluster.stop(3, third).await;
    write(&leader, 5).await;
    cluster.disks[&1].mark_old(7, 1 << 20);
    sleep(5 * MINUTE).await;
    assert!(has_snapshot(&leader) && !is_purged(&leader));
    sleep(60 * MINUTE).await;
    assert!(is_purged(&leader));

    let third = cluster.start(3).await;
    let last = leader.metrics().borrow().last_log;
    third.group(7).unwrap().wait(Some(MINUTE)).metrics(|m| m.applied >= last, "the snapshot").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn all_of_many_idle_groups_get_their_turn_unless_the_application_takes_no_snapshots() {
    for keeps_logs in [false, true] {
        let mut cluster = Cluster { keeps_logs, ..Cluster::default() };
        let node = cluster.start(1).await;
        let mut groups = Vec::new();
        for group in 100..150 {
            groups.push(node.lead(group).await.unwrap());
            cluster.disks[&1].mark_old(group, 1 << 20);
        }
        sleep(2 * MINUTE).await;
        assert!(groups.iter().all(|raft| is_purged(raft) != keeps_logs), "keeps its logs: {keeps_logs}");
    }
}
