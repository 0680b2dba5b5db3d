//! Groups of three nodes in memory, on virtual time.

#![allow(clippy::disallowed_methods)] // The time is virtual.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft_adapters::memory::{
    Fate, Faults, MemApp, MemDisk, MemGroups, MemRouter, MemStateMachine, MessageKind, Transit,
};
use openraft_adapters::{
    Env, GroupRecord, GroupStore, LogIdOf, RaftLogStorage, SnapshotStore, StorageError, declare_raft_types,
};
use openraft_engine::{BasicNode, MembershipChange, StoreId};
use openraft_multi::{GroupError, GroupStatus, MultiParts, MultiRaft, Raft, Standing};

declare_raft_types!(Types: D = u64, R = u64);

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Sum(u64);

impl MemApp<Types> for Sum {
    fn apply(&mut self, _: LogIdOf<Types>, add: &u64) -> u64 {
        self.0 += add;
        self.0
    }
}

type Node = MultiRaft<Types>;

fn address(id: u64) -> BasicNode {
    BasicNode::new(format!("node {id}"))
}

/// Stores that take a second to remove the data of the group 7. The log of the group 99 is on a disk of its own, which writes
/// only when it is told to. Only node 1 has that disk: see the last field.
struct Slow(Arc<MemGroups<Types>>, MemDisk<Types>, bool);

#[async_trait::async_trait]
impl GroupStore<Types> for Slow {
    fn records(&self) -> Result<BTreeMap<u64, GroupRecord<BasicNode>>, StorageError> {
        self.0.records()
    }

    async fn record(&self, group: u64, record: Option<GroupRecord<BasicNode>>) -> Result<(), StorageError> {
        self.0.record(group, record).await
    }

    fn draw(&self) -> Result<u128, StorageError> {
        self.0.draw()
    }

    fn log(&self, group: u64) -> Arc<dyn RaftLogStorage<Types>> {
        if group == 99 && self.2 { self.1.open() } else { self.0.log(group) }
    }

    fn snapshots(&self, group: u64) -> Arc<dyn SnapshotStore<Types>> {
        self.0.snapshots(group)
    }

    async fn clear(&self, group: u64) -> Result<(), StorageError> {
        if group == 7 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        self.0.clear(group).await
    }

    fn unfinished_write(&self) -> Option<u64> {
        (self.2 && self.1.unflushed() > 0).then_some(1)
    }
}

/// The network and the disks of all nodes.
#[derive(Default)]
struct Cluster {
    router: MemRouter<Types>,
    disks: BTreeMap<u64, MemGroups<Types>>,
    /// The stores that were opened last.
    opened: BTreeMap<u64, Weak<MemGroups<Types>>>,
    spread_leaders: bool,
    own_disk: MemDisk<Types>,
}

impl Cluster {
    async fn start(&mut self, id: u64) -> Node {
        let disk = Arc::new(self.disks.entry(id).or_insert_with(|| MemGroups::new(id)).clone());
        self.opened.insert(id, Arc::downgrade(&disk));
        let network = Arc::new(self.router.factory(id, Env::tokio()));
        let mut parts = MultiParts::new(
            id,
            address(id),
            Arc::new(Slow(disk, self.own_disk.clone(), id == 1)),
            network,
            self.router.mailboxes(id, address(id)),
            Box::new(|_, _| Box::new(MemStateMachine::<Types, Sum>::new())),
        );
        parts.spread_leaders = self.spread_leaders;
        // After a snapshot, the log still has the last membership.
        parts.config.snapshot_keep_entries = 3;
        Node::start(parts).await.unwrap()
    }

    async fn start_three(&mut self) -> [Node; 3] {
        [self.start(1).await, self.start(2).await, self.start(3).await]
    }

    async fn stop(&self, id: u64, node: Node) {
        node.shutdown().await;
        drop(node);
        self.router.unregister(id);
    }
}

/// Group 7 with all nodes as voters. Node 1 has created it.
async fn seven(nodes: &[Node; 3]) -> [Raft<Types>; 3] {
    let first = nodes[0].lead(7).await.unwrap();
    let second = nodes[1].join(7, vec![address(1)]).await.unwrap();
    let third = nodes[2].join(7, vec![address(2), address(1)]).await.unwrap();
    first
        .wait(Some(Duration::from_secs(10)))
        .metrics(|m| m.membership.membership.voter_ids().len() == 3, "three voters")
        .await
        .unwrap();
    [first, second, third]
}

async fn write(raft: &Raft<Types>, add: u64) -> u64 {
    for _ in 0..100 {
        match raft.client_write(add).await {
            Ok(written) => return written.reply,
            Err(error) => assert!(matches!(error, openraft_core::WriteError::NotLeader(_)), "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("it never leads");
}

/// The replica that leads the group.
async fn leader(nodes: &[&Node], group: u64) -> Raft<Types> {
    for _ in 0..200 {
        for node in nodes {
            if let Some(raft) = node.group(group)
                && raft.metrics().borrow().current_leader == Some(raft.replica().node_id)
            {
                return raft;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("nobody leads the group {group}");
}

#[tokio::test(start_paused = true)]
async fn groups_have_members_and_logs_of_their_own() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, _, third] = seven(&nodes).await;
    let eight = nodes[1].lead(8).await.unwrap();
    assert_eq!(write(&first, 5).await, 5);
    assert_eq!(write(&eight, 1).await, 1);
    assert_eq!(write(&first, 5).await, 10);
    third
        .wait(Some(Duration::from_secs(5)))
        .metrics(|m| m.applied >= first.metrics().borrow().applied, "it follows")
        .await
        .unwrap();
    assert!(nodes[0].group(8).is_none());
    assert_eq!(nodes[0].lead(7).await.unwrap().replica(), first.replica(), "a second call finds the replica");
    assert_eq!(nodes[0].lead(0).await.unwrap_err(), GroupError::Reserved);
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_all_groups_come_back() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, ..] = seven(&nodes).await;
    let eight = nodes[2].lead(8).await.unwrap();
    write(&first, 5).await;
    write(&eight, 3).await;
    drop((first, eight));
    for (id, node) in (1..).zip(nodes) {
        cluster.stop(id, node).await;
    }
    let nodes = cluster.start_three().await;
    assert_eq!(write(&leader(&[&nodes[0], &nodes[1], &nodes[2]], 7).await, 1).await, 6);
    assert_eq!(write(&leader(&[&nodes[2]], 8).await, 1).await, 4);
}

#[tokio::test(start_paused = true)]
async fn a_node_leaves_with_its_data_and_joins_again_as_a_new_replica() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, second, _] = seven(&nodes).await;
    write(&first, 5).await;
    let before = second.replica().store_id;
    // A follower, and then the leader.
    nodes[1].leave(7).await.unwrap();
    assert_eq!(cluster.disks[&2].records().unwrap(), BTreeMap::new());
    assert!(cluster.disks[&2].log(7).log_state().await.unwrap().last_log_id.is_none());
    assert_eq!(nodes[1].leave(7).await.unwrap_err(), GroupError::NoReplica { group: 7 });
    nodes[0].leave(7).await.unwrap();
    let third = leader(&[&nodes[2]], 7).await;
    assert_eq!(write(&third, 5).await, 10);
    let second = nodes[1].join(7, vec![address(1), address(3)]).await.unwrap();
    assert_ne!(second.replica().store_id, before);
    let members: Vec<u64> = third.metrics().borrow().membership.membership.nodes().keys().copied().collect();
    assert_eq!(members, [2, 3]);
}

#[tokio::test(start_paused = true)]
async fn the_last_voter_cannot_leave() {
    let mut cluster = Cluster::default();
    let node = cluster.start(1).await;
    node.lead(7).await.unwrap();
    let error = node.leave(7).await.unwrap_err().to_string();
    assert!(error.contains("destroy the group"), "{error}");
    assert!(node.group(7).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_removed_by_others_is_removed_with_its_data() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, ..] = seven(&nodes).await;
    first.change_membership(MembershipChange::RemoveNodes(BTreeSet::from([3]))).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(nodes[2].group(7).is_none());
    assert_eq!(cluster.disks[&3].records().unwrap(), BTreeMap::new());
    nodes[2].join(7, vec![address(1)]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_replaced_while_others_were_removed_keeps_its_data() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, _, third] = &nodes;
    for group in [7, 8] {
        let led = first.lead(group).await.unwrap();
        third.join(group, vec![address(1)]).await.unwrap();
        led.change_membership(MembershipChange::RemoveNodes(BTreeSet::from([3]))).await.unwrap();
    }
    // The node finds both removed, and begins with the group 7.
    while third.group(7).is_some() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let before = third.group(8).unwrap().replica();
    third.leave(8).await.unwrap();
    let again = third.join(8, vec![address(1)]).await.unwrap().replica();
    assert_ne!(before, again);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(third.group(8).unwrap().replica(), again);
    assert!(cluster.disks[&3].log(8).log_state().await.unwrap().last_log_id.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_destroyed_group_ends_on_all_nodes_also_on_one_that_comes_back_later() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    let [first, second, third] = nodes;
    cluster.stop(3, third).await;
    // A follower passes it on to the leader.
    let asked =
        if first.group(7).unwrap().metrics().borrow().current_leader == Some(2) { &first } else { &second };
    asked.destroy(7).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let third = cluster.start(3).await;
    assert!(third.group(7).is_some(), "it does not know yet");
    tokio::time::sleep(Duration::from_secs(10)).await;
    for node in [&first, &second, &third] {
        assert!(matches!(node.groups()[&7], GroupStatus::Destroyed), "{node:?}: {:?}", node.groups());
        assert_eq!(node.lead(7).await.unwrap_err(), GroupError::Destroyed { group: 7 });
    }
    // Also after a restart.
    for (id, node) in [(1, first), (3, third)] {
        cluster.stop(id, node).await;
        let node = cluster.start(id).await;
        assert_eq!(node.lead(7).await.unwrap_err(), GroupError::Destroyed { group: 7 }, "node {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_group_removed_it_and_was_destroyed_while_it_was_down_is_removed() {
    let mut cluster = Cluster::default();
    let [first, second, third] = cluster.start_three().await;
    seven(&[first.clone(), second.clone(), third.clone()]).await;
    cluster.stop(3, third).await;
    let leader = leader(&[&first, &second], 7).await;
    leader.change_membership(MembershipChange::RemoveNodes(BTreeSet::from([3]))).await.unwrap();
    first.destroy(7).await.unwrap();
    let third = cluster.start(3).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(matches!(third.groups()[&7], GroupStatus::Destroyed), "{:?}", third.groups());
}

#[tokio::test(start_paused = true)]
async fn two_groups_of_one_number_refuse_each_other() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    nodes[0].lead(7).await.unwrap();
    let other = nodes[1].lead(7).await.unwrap();
    write(&other, 4).await;
    // What is left of a member of one group asks the other.
    let store = cluster.disks[&2].clone();
    let record = store.records().unwrap()[&7].clone();
    let members = vec![address(1)];
    let stage = openraft_adapters::GroupStage::Joined { members, promote: true };
    let record = openraft_adapters::GroupRecord { store_id: StoreId(99), stage, ..record };
    cluster.disks.entry(3).or_default().record(7, Some(record)).await.unwrap();
    let [_, _, third] = nodes;
    cluster.stop(3, third).await;
    let third = cluster.start(3).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let standing = third.replica(7).unwrap().standing.borrow().clone();
    assert!(
        matches!(&standing, Standing::Excluded(reason) if reason.contains("two groups 7")),
        "{standing:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn joining_waits_for_a_member_and_may_be_given_up() {
    let mut cluster = Cluster::default();
    let (first, second) = (cluster.start(1).await, cluster.start(2).await);
    let joined = tokio::time::timeout(Duration::from_secs(1), first.join(7, vec![address(2)])).await;
    assert!(joined.is_err(), "there is no group yet");
    let replica = first.replica(7).unwrap();
    assert_eq!(*replica.standing.borrow(), Standing::Arriving);
    let waiting = replica.waiting.borrow().clone();
    assert!(waiting.contains("node 2 has no replica of the group 7"), "{waiting}");
    // It goes on by itself.
    second.lead(7).await.unwrap();
    first.join(7, vec![address(2)]).await.unwrap();
    // One that nobody has admitted leaves without asking anyone for long.
    let third = cluster.start(3).await;
    let _ = tokio::time::timeout(Duration::from_secs(1), third.join(9, vec![address(2)])).await;
    third.leave(9).await.unwrap();
    assert!(third.groups().is_empty());
    assert!(matches!(third.join(9, Vec::new()).await, Err(GroupError::Refused { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_request_to_join_that_arrives_late_does_not_bring_back_a_replica_that_has_left() {
    let mut cluster = Cluster::default();
    let (first, second) = (cluster.start(1).await, cluster.start(2).await);
    let group = first.lead(7).await.unwrap();
    let mut asked = 0;
    cluster.router.set_faults(move |message: &Transit<u64>| {
        if (message.from, message.kind) != (2, MessageKind::ReadIndex) {
            return Fate::Deliver;
        }
        asked += 1;
        if asked == 1 { Fate::Delay(Duration::from_secs(3)) } else { Fate::Deliver }
    });
    let joined = tokio::time::timeout(Duration::from_secs(1), second.join(7, vec![address(1)])).await;
    assert!(joined.is_err(), "the request is under way");
    second.leave(7).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(second.groups().is_empty());
    assert_eq!(group.metrics().borrow().membership.membership.nodes().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_leads_before_it_knows_that_it_was_admitted_learns_it_and_may_destroy_the_group() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, second, third] = &nodes;
    let group = first.lead(7).await.unwrap();
    third.join(7, vec![address(1)]).await.unwrap();
    // Node 2 gets the log, and no answer.
    cluster.router.set_faults(|message: &Transit<u64>| {
        let lost = message.to == 2 && message.kind == MessageKind::ReadIndex && message.reply;
        if lost { Fate::Drop } else { Fate::Deliver }
    });
    let joined = tokio::time::timeout(Duration::from_secs(10), second.join(7, vec![address(1)])).await;
    assert!(joined.is_err());
    group.transfer_leader(Some(2)).await.unwrap();
    let early = second.destroy(7).await.unwrap_err();
    assert!(early.to_string().contains("this replica is still joining the group"), "{early}");
    cluster.router.set_faults(|_: &Transit<u64>| Fate::Deliver);
    second.join(7, vec![address(1)]).await.unwrap();
    second.destroy(7).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    for node in &nodes {
        assert!(matches!(node.groups()[&7], GroupStatus::Destroyed), "{:?}", node.groups());
    }
}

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

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_groups_that_are_being_created_and_for_nobody_who_does_not_answer() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    // The others do not answer a node that wants to leave.
    [1, 3].iter().for_each(|id| cluster.router.isolate(*id));
    let creating: Vec<_> = (10..30)
        .map(|group| {
            let node = nodes[1].clone();
            tokio::spawn(async move { node.lead(group).await })
        })
        .collect();
    let leaving = tokio::spawn({
        let node = nodes[1].clone();
        async move { node.leave(7).await }
    });
    tokio::task::yield_now().await;
    let begin = tokio::time::Instant::now();
    nodes[1].shutdown().await;
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
    let left = nodes[1].groups();
    assert!(!left.values().any(|group| matches!(group, GroupStatus::Running(_))), "{left:?}");
    assert_eq!(leaving.await.unwrap(), Err(GroupError::Stopped));
    for led in creating {
        let led = led.await.unwrap();
        assert!(led.is_err() || led.is_ok_and(|raft| raft.metrics().borrow().fatal.is_some()));
    }
    assert_eq!(nodes[1].lead(8).await.unwrap_err(), GroupError::Stopped);
    // Nothing holds the store any more.
    let [first, second, third] = nodes;
    drop(second);
    assert_eq!(cluster.opened[&2].strong_count(), 0);
    drop((first, third));
}

/// How many of the groups each node leads.
async fn led(nodes: &[Node; 3]) -> Vec<usize> {
    let mut counts = vec![0; 3];
    for group in 1..=12 {
        let leader = leader(&[&nodes[0], &nodes[1], &nodes[2]], group).await;
        counts[leader.replica().node_id as usize - 1] += 1;
    }
    counts
}

#[tokio::test(start_paused = true)]
async fn leaders_are_spread_on_demand_and_by_themselves_once_a_node_is_back_for_a_while() {
    let mut cluster = Cluster { spread_leaders: true, ..Cluster::default() };
    let [first, second, third] = cluster.start_three().await;
    for group in 1..=12 {
        first.lead(group).await.unwrap();
        second.join(group, vec![address(1)]).await.unwrap();
        third.join(group, vec![address(1)]).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(first.spread_leaders().await, 8);
    let nodes = [first, second, third];
    assert_eq!(led(&nodes).await, [4, 4, 4]);
    assert_eq!(nodes[0].spread_leaders().await, 0);

    let [first, second, third] = nodes;
    cluster.stop(3, third).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let nodes = [first, second, cluster.start(3).await];
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(led(&nodes).await[2], 0, "it may fail again soon");
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(led(&nodes).await, [4, 4, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_waits_for_a_destroyed_group_is_removed_and_its_number_refused() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, second, third] = &nodes;
    first.lead(7).await.unwrap();
    cluster.router.isolate(3);
    let joined = tokio::time::timeout(Duration::from_secs(1), third.join(7, vec![address(1)])).await;
    assert!(joined.is_err(), "nobody answers");
    // Perhaps the group has admitted it, and the answer was lost.
    let left = third.leave(7).await;
    assert!(matches!(left, Err(GroupError::Timeout { .. })), "{left:?}");
    first.destroy(7).await.unwrap();
    cluster.router.heal();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(matches!(third.groups()[&7], GroupStatus::Destroyed), "{:?}", third.groups());
    assert_eq!(third.lead(7).await.unwrap_err(), GroupError::Destroyed { group: 7 });
    assert!(second.groups().is_empty());
}

/// Counts the messages between replicas.
#[derive(Clone, Default)]
struct Count(Arc<std::sync::atomic::AtomicU64>);

impl Faults<u64> for Count {
    fn fate(&mut self, message: &Transit<u64>) -> Fate {
        // Of this kind are also the questions with which the nodes watch each other.
        if message.kind != MessageKind::ReadIndex {
            self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        }
        Fate::Deliver
    }
}

#[tokio::test(start_paused = true)]
async fn idle_groups_exchange_next_to_nothing_and_get_another_leader_soon_if_theirs_fails() {
    let (mut cluster, count) = (Cluster::default(), Count::default());
    cluster.router.set_faults(count.clone());
    let nodes = cluster.start_three().await;
    let [first, ..] = seven(&nodes).await;
    write(&first, 1).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let before = count.0.swap(0, std::sync::atomic::Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(600)).await;
    let messages = count.0.load(std::sync::atomic::Ordering::Relaxed);
    assert!(messages < 100, "{messages} messages in ten minutes, and {before} in ten seconds before");
    // It is there at once.
    let begin = tokio::time::Instant::now();
    let leader_of_seven = leader(&[&nodes[0], &nodes[1], &nodes[2]], 7).await;
    assert_eq!(write(&leader_of_seven, 1).await, 2);
    assert!(begin.elapsed() < Duration::from_millis(1), "{:?}", begin.elapsed());
    tokio::time::sleep(Duration::from_secs(100)).await;

    // The process of the leader ends without a word.
    let id = leader_of_seven.replica().node_id;
    drop((leader_of_seven, first));
    let mut left: Vec<Node> = nodes.into_iter().collect();
    let dead = left.remove(id as usize - 1);
    cluster.router.isolate(id);
    let begin = tokio::time::Instant::now();
    let next = loop {
        let found = left.iter().find_map(|node| {
            let raft = node.group(7)?;
            let leads = raft.metrics().borrow().current_leader == Some(raft.replica().node_id);
            leads.then_some(raft)
        });
        match found {
            Some(raft) => break raft,
            None => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    assert!(begin.elapsed() < Duration::from_secs(8), "{:?}", begin.elapsed());
    assert_eq!(write(&next, 1).await, 3);
    drop(dead);
}

/// Counts the messages between the replicas of node 3 and the others, and loses all messages of this node.
struct ThirdIsDown(Count);

impl Faults<u64> for ThirdIsDown {
    fn fate(&mut self, message: &Transit<u64>) -> Fate {
        if message.to != 3 && message.from != 3 {
            return Fate::Deliver;
        }
        self.0.fate(message);
        Fate::Drop
    }
}

/// Loses the requests to node 3. Its own requests are answered.
struct NoRequestReachesThird;

impl Faults<u64> for NoRequestReachesThird {
    fn fate(&mut self, message: &Transit<u64>) -> Fate {
        if message.to == 3 && !message.reply { Fate::Drop } else { Fate::Deliver }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_gets_few_messages_and_its_learner_catches_up_as_soon_as_it_is_back() {
    let (mut cluster, count) = (Cluster::default(), Count::default());
    let nodes = cluster.start_three().await;
    let first = nodes[0].lead(7).await.unwrap();
    nodes[1].join(7, vec![address(1)]).await.unwrap();
    // It never campaigns, so it cannot wake its leader.
    let learner = nodes[2].join_as_learner(7, vec![address(1)]).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    cluster.router.set_faults(ThirdIsDown(count.clone()));
    let written = first.client_write(1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(20)).await;
    count.0.store(0, std::sync::atomic::Ordering::Relaxed);
    let revision = nodes[0].revision();
    tokio::time::sleep(Duration::from_secs(600)).await;
    let messages = count.0.load(std::sync::atomic::Ordering::Relaxed);
    assert!(messages < 50, "{messages} messages in ten minutes");
    assert_eq!(nodes[0].revision(), revision, "the learner has counted as unreachable all the time");
    cluster.router.clear_faults();
    learner.wait(Some(Duration::from_secs(5))).applied(written.log_id.index).await.unwrap();

    // This time the learner notices nothing, so it asks no question that would wake its leader.
    cluster.router.set_faults(NoRequestReachesThird);
    let written = first.client_write(1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(45)).await;
    cluster.router.clear_faults();
    learner.wait(Some(Duration::from_secs(5))).applied(written.log_id.index).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_revision_grows_with_leaders_and_replicas_and_not_with_writes_or_time() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, ..] = seven(&nodes).await;
    let revision = async || {
        tokio::time::sleep(Duration::from_secs(300)).await;
        nodes[2].revision()
    };
    let formed = revision().await;
    write(&first, 1).await;
    assert_eq!(revision().await, formed);
    first.transfer_leader(Some(2)).await.unwrap();
    let transferred = revision().await;
    assert!(transferred > formed);
    nodes[2].leave(7).await.unwrap();
    assert!(revision().await > transferred);
}

#[tokio::test(start_paused = true)]
async fn writes_to_many_groups_send_few_notices_of_commits_and_followers_still_learn_of_them() {
    let (mut cluster, count) = (Cluster::default(), Count::default());
    cluster.router.set_faults(count.clone());
    let [first, second, _] = cluster.start_three().await;
    let mut groups = Vec::new();
    for group in 1..=100 {
        groups.push((first.lead(group).await.unwrap(), second.join(group, vec![address(1)]).await.unwrap()));
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    count.0.store(0, std::sync::atomic::Ordering::Relaxed);
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(5)).await;
        for (leader, _) in &groups {
            write(leader, 1).await;
        }
    }
    // The appends and their answers are 4,000 messages. A notice for each write would make as many again.
    let messages = count.0.load(std::sync::atomic::Ordering::Relaxed);
    assert!((4_000..5_500).contains(&messages), "{messages} messages");
    let begin = tokio::time::Instant::now();
    let read = groups[99].1.ensure_linearizable(openraft_core::ReadPolicy::Follower).await.unwrap();
    assert_eq!(begin.elapsed(), Duration::ZERO, "a read does not wait for the next heartbeat");
    tokio::time::sleep(Duration::from_millis(110)).await;
    for (_, follower) in &groups {
        assert_eq!(follower.metrics().borrow().applied, Some(read));
    }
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

/// Node 3, started again while the others are down. It has lost its snapshot of the group 7, and leads the group 8 alone.
async fn alone_without_a_snapshot() -> (Cluster, Node) {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, _, third] = seven(&nodes).await;
    nodes[2].lead(8).await.unwrap();
    write(&first, 5).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    // These state machines keep their snapshots only in memory.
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
    assert!(status.contains("waits for the snapshot of another member"), "{status}");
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

#[tokio::test(start_paused = true)]
async fn groups_rest_soon_after_a_write_only_while_many_are_awake() {
    let (mut cluster, count) = (Cluster::default(), Count::default());
    cluster.router.set_faults(count.clone());
    let [first, second, _] = cluster.start_three().await;
    let mut leaders = Vec::new();
    for group in 100..700 {
        leaders.push(first.lead(group).await.unwrap());
        second.join(group, vec![address(1)]).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    let requests_for_a_write = async |leaders: &[Raft<Types>]| {
        count.0.store(0, std::sync::atomic::Ordering::Relaxed);
        for leader in leaders {
            write(leader, 1).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        count.0.load(std::sync::atomic::Ordering::Relaxed) / 2 / leaders.len() as u64
    };
    let (many, few) = (requests_for_a_write(&leaders).await, requests_for_a_write(&leaders[..10]).await);
    assert!(many <= 10 && few >= 30, "{many} with many groups, and {few} with few");
}
