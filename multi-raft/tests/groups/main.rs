//! Groups of three nodes in memory, on virtual time. This file has the cluster that all tests use.

#![allow(clippy::disallowed_methods)] // The time is virtual.

mod destroying;
mod disks;
mod founding;
mod idle;
mod idle_logs;
mod leaders;
mod logs;
mod members;
mod memory;
mod records;
mod releases;
mod troubles;
mod twins;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use maplit::btreeset;
use openraft_adapters::memory::{
    Fate, Faults, MemApp, MemDisk, MemGroups, MemRouter, MemStateMachine, MemStateReader, MessageKind,
    Transit,
};
use openraft_adapters::{
    Env, GroupNetwork, GroupQuestion, GroupRecord, GroupReply, GroupRequest, GroupServer, GroupStage,
    GroupStore, LogIdOf, MailboxMap, RaftLogStorage, RaftServer, SnapshotStore, Spawn, StorageError,
    declare_raft_types,
};
use openraft_engine::{BasicNode, MembershipChange, StoreId};
use openraft_multi::{GroupError, GroupStatus, MultiParts, MultiRaft, Raft, Standing};
use parking_lot::Mutex;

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
type States = BTreeMap<(u64, u64), MemStateReader<Types, Sum>>;

fn address(id: u64) -> BasicNode {
    BasicNode::new(format!("node {id}"))
}

/// Stores that take a second to remove the data of the group 7. The log of the group 99 is on a disk of its
/// own, which writes only when it is told to.
struct SlowStore {
    groups: Arc<MemGroups<Types>>,
    /// The disk of the group 99. Only node 1 has it.
    own_disk: Option<MemDisk<Types>>,
}

#[async_trait::async_trait]
impl GroupStore<Types> for SlowStore {
    fn records(&self) -> Result<BTreeMap<u64, GroupRecord<BasicNode>>, StorageError> {
        self.groups.records()
    }

    async fn record(&self, group: u64, record: Option<GroupRecord<BasicNode>>) -> Result<(), StorageError> {
        self.groups.record(group, record).await
    }

    fn draw(&self) -> Result<u128, StorageError> {
        self.groups.draw()
    }

    fn log(&self, group: u64) -> Arc<dyn RaftLogStorage<Types>> {
        match &self.own_disk {
            Some(disk) if group == 99 => disk.open(),
            _ => self.groups.log(group),
        }
    }

    fn snapshots(&self, group: u64) -> Arc<dyn SnapshotStore<Types>> {
        self.groups.snapshots(group)
    }

    async fn clear(&self, group: u64) -> Result<(), StorageError> {
        if group == 7 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        self.groups.clear(group).await
    }

    fn old_logs(&self) -> BTreeMap<u64, u64> {
        self.groups.old_logs()
    }

    fn logged_groups(&self) -> Result<Vec<u64>, StorageError> {
        self.groups.logged_groups()
    }

    fn is_set_back(&self) -> bool {
        self.groups.is_set_back()
    }

    fn unfinished_write(&self) -> Option<u64> {
        self.own_disk.as_ref().is_some_and(|disk| disk.unflushed() > 0).then_some(1)
    }
}

type Request = GroupRequest<u64, BasicNode>;
type Reply = GroupReply<BasicNode>;
/// Gets a question about a group and a node's answer, and returns what is sent in its place.
type Rewrite = Arc<dyn Fn(&Request, Reply) -> Reply + Send + Sync>;

/// Mailboxes, or the server in them, whose answers are rewritten.
struct Rewritten<T: ?Sized>(Arc<T>, Rewrite);

impl MailboxMap<Types> for Rewritten<dyn MailboxMap<Types>> {
    fn open(&self, group: u64, replica: Arc<dyn RaftServer<Types>>) {
        self.0.open(group, replica);
    }

    fn close(&self, group: u64) {
        self.0.close(group);
    }

    fn answer_by(&self, server: Arc<dyn GroupServer<Types>>) {
        self.0.answer_by(Arc::new(Rewritten(server, self.1.clone())));
    }
}

#[async_trait::async_trait]
impl GroupServer<Types> for Rewritten<dyn GroupServer<Types>> {
    async fn answer(&self, request: Request) -> Reply {
        (self.1)(&request, self.0.answer(request.clone()).await)
    }
}

/// The answers of release 0.2.0: it gives the id of a group only to a replica that it has admitted.
fn as_release_0_2() -> Rewrite {
    Arc::new(|request, reply| match reply {
        Reply::Done { .. } if request.from.store_id == StoreId(0) && request.group_id.is_none() => {
            Reply::NoMember
        }
        reply => reply.for_release_0_2(),
    })
}

/// Loses the answers to node 2's questions about groups, except the first. With that one it asks which group
/// a member has.
fn losing_answers_to_joins() -> impl Faults<u64> {
    let mut answers = 0;
    move |message: &Transit<u64>| {
        let is_answer = message.to == 2 && message.kind == MessageKind::ReadIndex && message.reply;
        answers += u32::from(is_answer);
        if is_answer && answers > 1 { Fate::Drop } else { Fate::Deliver }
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
    undialled: Arc<Mutex<BTreeSet<u64>>>,
    /// Whether the nodes take no snapshots by themselves.
    keeps_logs: bool,
    /// Whether a node loses its snapshots when it stops.
    loses_snapshots: bool,
    own_disk: MemDisk<Types>,
    /// The nodes that are asked before a group is created.
    members: Vec<u64>,
    /// Starts the tasks of the nodes, from their next start on.
    spawner: Option<Arc<dyn Spawn>>,
    /// The nodes whose answers are rewritten, from their next start on.
    rewrites: BTreeMap<u64, Rewrite>,
    /// The states that were opened last, by node and group.
    states: Arc<Mutex<States>>,
}

impl Cluster {
    async fn start(&mut self, id: u64) -> Node {
        let disk = Arc::new(self.disks.entry(id).or_insert_with(|| MemGroups::new(id)).clone());
        self.opened.insert(id, Arc::downgrade(&disk));
        let network = Arc::new(self.router.factory(id, Env::tokio()));
        let kept = (!self.loses_snapshots).then(|| self.disks[&id].clone());
        let snapshots = move |group| kept.as_ref().map(|disk| disk.mem_snapshots(group)).unwrap_or_default();
        let (mut mailboxes, states) = (self.router.mailboxes(id, address(id)), self.states.clone());
        if let Some(rewrite) = self.rewrites.get(&id) {
            mailboxes = Arc::new(Rewritten(mailboxes, rewrite.clone()));
        }
        let mut parts = MultiParts::new(
            id,
            address(id),
            Arc::new(SlowStore { groups: disk, own_disk: (id == 1).then(|| self.own_disk.clone()) }),
            network,
            mailboxes,
            Box::new(move |group, _| {
                let machine = MemStateMachine::<Types, Sum>::open(snapshots(group));
                states.lock().insert((id, group), machine.reader());
                Box::new(machine)
            }),
        );
        let members = self.members.clone();
        parts.members = Arc::new(move || Some(members.iter().map(|id| (*id, address(*id))).collect()));
        parts.spread_leaders = self.spread_leaders;
        if let Some(spawner) = &self.spawner {
            parts.env.spawner = spawner.clone();
        }
        let undialled = self.undialled.clone();
        parts.undialled = Arc::new(move || undialled.lock().clone());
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

    /// Ends the node without a hand-over.
    async fn crash(&self, id: u64, node: Node) {
        self.router.isolate(id);
        self.stop(id, node).await;
        self.router.heal();
    }

    /// Sends a request to the node `id`.
    async fn ask(&self, id: u64, request: Request) -> Reply {
        let network = self.router.factory(request.from.node_id, Env::tokio());
        network.ask_about_group(&address(id), request).await.unwrap()
    }

    /// The state of the group 7 on this node.
    fn sum(&self, id: u64) -> u64 {
        self.states.lock()[&(id, 7)].get().0
    }

    /// The stage in this node's record of the group 7.
    fn stage(&self, id: u64) -> Option<GroupStage<BasicNode>> {
        self.disks[&id].records().unwrap().remove(&7).map(|record| record.stage)
    }

    /// Whether the node has entries of the group 7.
    fn has_log(&self, id: u64) -> bool {
        self.disks[&id].logged_groups().unwrap().contains(&7)
    }
}

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

fn voters(raft: &Raft<Types>) -> Vec<u64> {
    raft.metrics().borrow().membership.membership.voter_ids().into_iter().collect()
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
