//! Groups of three nodes in memory, on virtual time. This file has the cluster that all tests use.

#![allow(clippy::disallowed_methods)] // The time is virtual.

mod destroying;
mod disks;
mod idle;
mod idle_logs;
mod leaders;
mod members;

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

    fn old_logs(&self) -> BTreeMap<u64, u64> {
        self.0.old_logs()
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
    /// Whether the nodes take no snapshots by themselves.
    keeps_logs: bool,
    /// Whether a node loses its snapshots when it stops.
    loses_snapshots: bool,
    own_disk: MemDisk<Types>,
}

impl Cluster {
    async fn start(&mut self, id: u64) -> Node {
        let disk = Arc::new(self.disks.entry(id).or_insert_with(|| MemGroups::new(id)).clone());
        self.opened.insert(id, Arc::downgrade(&disk));
        let network = Arc::new(self.router.factory(id, Env::tokio()));
        let kept = (!self.loses_snapshots).then(|| self.disks[&id].clone());
        let snapshots = move |group| kept.as_ref().map(|disk| disk.mem_snapshots(group)).unwrap_or_default();
        let mut parts = MultiParts::new(
            id,
            address(id),
            Arc::new(Slow(disk, self.own_disk.clone(), id == 1)),
            network,
            self.router.mailboxes(id, address(id)),
            Box::new(move |group, _| Box::new(MemStateMachine::<Types, Sum>::open(snapshots(group)))),
        );
        parts.spread_leaders = self.spread_leaders;
        // After a snapshot, the log still has the last membership.
        parts.config.snapshot_keep_entries = 3;
        if self.keeps_logs {
            (parts.config.snapshot_every_entries, parts.config.snapshot_every_bytes) = (None, None);
        }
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
