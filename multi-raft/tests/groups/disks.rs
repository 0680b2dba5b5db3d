//! Disks get stuck, fail or lose data.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_group_whose_disk_is_stuck_delays_no_other() {
    let mut cluster = Cluster { own_disk: MemDisk::held(), ..Cluster::default() };
    let node = cluster.start(1).await;
    let (disk, other) = (cluster.own_disk.clone(), node.lead(7).await.unwrap());
    let flushes = tokio::spawn(async move {
        loop {
            disk.submitted().await;
            disk.flush_all();
        }
    });
    let stuck = node.lead(99).await.unwrap();
    assert_eq!(write(&stuck, 1).await, 1);
    flushes.abort();
    let waiting = tokio::spawn(async move { stuck.client_write(1).await });
    for written in 1..=100 {
        let begin = tokio::time::Instant::now();
        assert_eq!(write(&other, 1).await, written);
        assert!(begin.elapsed() < Duration::from_millis(1), "{:?}", begin.elapsed());
    }
    assert!(!waiting.is_finished());
    cluster.own_disk.flush_all();
    assert_eq!(waiting.await.unwrap().unwrap().reply, 2);
}

/// Group 99 with all nodes as voters, at rest. Node 1 leads it, and its disk completes no further write.
async fn on_a_disk_that_gets_stuck() -> (Cluster, [Node; 3]) {
    let mut cluster = Cluster { own_disk: MemDisk::held(), ..Cluster::default() };
    let nodes = cluster.start_three().await;
    let flushes = async {
        loop {
            cluster.own_disk.submitted().await;
            cluster.own_disk.flush_all();
        }
    };
    let creating = async {
        futures::future::try_join_all(nodes.iter().map(|node| node.create(99, list()))).await.unwrap();
        tokio::time::sleep(Duration::from_secs(10)).await;
    };
    tokio::select! { () = flushes => {}, () = creating => {} }
    assert_eq!(known_leader(&nodes[1], 99), Some(1));
    (cluster, nodes)
}

fn list() -> BTreeMap<u64, BasicNode> {
    (1..=3).map(|id| (id, address(id))).collect()
}

fn known_leader(node: &Node, group: u64) -> Option<u64> {
    node.group(group).unwrap().metrics().borrow().current_leader
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_disk_is_stuck_hands_over_idle_groups_before_anybody_writes_to_them() {
    let (_cluster, nodes) = on_a_disk_that_gets_stuck().await;
    seven(&nodes).await;
    nodes[0].lead(8).await.unwrap();
    nodes[1].join(8, vec![address(1)]).await.unwrap();
    let stuck = nodes[0].group(99).unwrap();
    tokio::spawn(async move { stuck.client_write(1).await });
    tokio::time::sleep(Duration::from_secs(9)).await;
    assert_eq!(known_leader(&nodes[1], 7), Some(1), "the disk may only be slow");
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(matches!(known_leader(&nodes[1], 7), Some(2 | 3)));
    assert_eq!(known_leader(&nodes[1], 8), Some(1), "its other voter could not win alone");
}

#[tokio::test(start_paused = true)]
async fn a_group_gets_another_leader_if_its_core_has_failed_while_the_node_answers() {
    let (cluster, nodes) = on_a_disk_that_gets_stuck().await;
    cluster.own_disk.fail("broken");
    nodes[0].group(99).unwrap().client_write(1).await.unwrap_err();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(matches!(known_leader(&nodes[1], 99), Some(2 | 3)));
}

#[tokio::test(start_paused = true)]
async fn nodes_create_a_group_from_one_list_and_one_that_lost_its_disk_creates_no_second() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let unlisted = nodes[0].create(6, [(2, address(2))].into()).await.unwrap_err();
    assert!(unlisted.to_string().contains("node 1 is not in the list"), "{unlisted}");
    let created = futures::future::try_join_all(nodes.iter().rev().map(|node| node.create(6, list())));
    let created = created.await.unwrap();
    assert!(created.iter().all(|raft| raft.metrics().borrow().membership.membership.voter_ids().len() == 3));
    assert_eq!(write(&created[2], 5).await, 5);
    assert_eq!(nodes[0].create(6, list()).await.unwrap().replica(), created[2].replica());

    let [first, second, third] = nodes;
    cluster.stop(1, first).await;
    cluster.disks.insert(1, MemGroups::new(11));
    let wiped = cluster.start(1).await;
    cluster.router.isolate(1);
    tokio::time::timeout(Duration::from_secs(30), wiped.create(6, list())).await.unwrap_err();
    assert!(wiped.groups().is_empty(), "the others may have the group");
    cluster.router.heal();
    let refused = wiped.create(6, list()).await;
    assert!(matches!(refused, Err(GroupError::Refused { .. })), "its old replica is a member: {refused:?}");
    assert_eq!(write(&leader(&[&second, &third], 6).await, 1).await, 6);
}

/// Node 3, started again while the others are down. It has lost its snapshot of the group 7, and leads the
/// group 8 alone.
pub(crate) async fn alone_without_a_snapshot() -> (Cluster, Node) {
    let mut cluster = Cluster { loses_snapshots: true, ..Cluster::default() };
    let nodes = cluster.start_three().await;
    let [first, _, third] = seven(&nodes).await;
    nodes[2].lead(8).await.unwrap();
    write(&first, 5).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    third.trigger().snapshot().await.unwrap();
    third.wait(Some(Duration::from_secs(5))).metrics(|m| m.purged.is_some(), "a purge").await.unwrap();
    for (id, node) in (1..).zip(nodes) {
        cluster.stop(id, node).await;
    }
    let started = tokio::time::timeout(Duration::from_secs(30), cluster.start(3)).await;
    (cluster, started.expect("the start does not wait for other nodes"))
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_lost_its_snapshot_delays_no_other_and_starts_when_a_member_sends_one() {
    let (mut cluster, third) = alone_without_a_snapshot().await;
    assert_eq!(write(&leader(&[&third], 8).await, 1).await, 1);
    let status = format!("{:?}", third.groups()[&7]);
    assert!(status.contains("waiting for a snapshot from another member"), "{status}");
    let join = || tokio::time::timeout(Duration::from_secs(600), third.join(7, vec![address(1)]));
    assert!(join().await.is_err(), "a program that joins at every start waits, and gets no error");

    let (first, second) = (cluster.start(1).await, cluster.start(2).await);
    let restored = join().await.unwrap().unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    leader(&[&first, &second, &third], 7).await.transfer_leader(Some(3)).await.unwrap();
    assert_eq!(write(&restored, 1).await, 6);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_lost_its_snapshot_does_not_start_after_its_group_was_destroyed() {
    let (mut cluster, third) = alone_without_a_snapshot().await;
    cluster.router.isolate(3);
    let (first, _second) = (cluster.start(1).await, cluster.start(2).await);
    tokio::time::sleep(Duration::from_secs(10)).await;
    first.destroy(7).await.unwrap();
    cluster.router.heal();
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(matches!(third.groups()[&7], GroupStatus::Destroyed), "{:?}", third.groups());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_the_wait_for_a_snapshot() {
    let (cluster, third) = alone_without_a_snapshot().await;
    let (led, ()) = tokio::join!(biased; third.lead(7), third.shutdown());
    assert_eq!(led.unwrap_err(), GroupError::Stopped);
    drop(third);
    assert!(cluster.opened[&3].upgrade().is_none(), "the store is closed");
}
