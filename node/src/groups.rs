//! The groups of a node: partitions of the application's data, each with a log, a leader and members of its own.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use litemap::LiteMap;
use openraft_adapters::ClientSession;
use openraft_core::Raft;
use openraft_engine::{BasicNode, ClusterId};
use openraft_multi::{GroupError, GroupReplica, GroupStatus, MultiRaft, Standing, StateMachines};
use serde::{Deserialize, Serialize};
use serde_json::Map;

use crate::arrival::Waiting;
use crate::machine::{AppMachine, SharedApp, WeakShared};
use crate::raft_node::{Inner, OfGroup};
use crate::{
    App, Consistency, NodeStatus, NodeTypeConfig, NodeTypes, RaftNode, ReadError, ReadyError, WriteError,
    check,
};

/// The states of the groups, as long as their replicas run.
pub(crate) struct States<A: App>(Arc<Mutex<LiteMap<u64, WeakShared<A>>>>);

impl<A: App> Clone for States<A> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<A: App> States<A> {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    fn lock(&self) -> MutexGuard<'_, LiteMap<u64, WeakShared<A>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the state machine of each group, and keeps its state here.
    pub(crate) fn machines(&self) -> StateMachines<NodeTypes<A>> {
        let states = self.clone();
        Box::new(move |group, snapshots| {
            let state = SharedApp::new();
            let mut all = states.lock();
            // Clean up only now and then, because there may be thousands of groups.
            if all.len().is_power_of_two() {
                all.retain(|_, state| state.upgrade().is_some());
            }
            all.insert(group, state.downgrade());
            Box::new(AppMachine::new(state, snapshots))
        })
    }
}

/// The groups of a node, besides the one that every node has. A group has the same application, with a state of its own: a
/// partition of the data, for example. It has its own log and leader, and only the nodes that joined it are members. All groups
/// share the node's port, its connections and its directory. After a restart, they come back by themselves.
///
/// ```no_run
/// # use openraft_node::{App, Consistency, Node};
/// # async fn run<A: App<Command = u64>>(first: Node<A>, second: Node<A>) -> Result<(), Box<dyn std::error::Error>> {
/// // On one node:
/// let seven = first.groups().lead(7).await?;
/// seven.write(5).await?;
/// // On another one:
/// let seven = second.groups().join(7, [first.address()]).await?;
/// seven.write(5).await?;
/// # Ok(())
/// # }
/// ```
///
/// A node must have formed or joined its cluster before other nodes can join its groups.
pub struct Groups<A: App> {
    node: RaftNode<NodeTypes<A>>,
    states: States<A>,
}

impl<A: App> fmt::Debug for Groups<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Groups").field(&self.node.groups()).finish()
    }
}

impl<A: App> Groups<A> {
    pub(crate) fn of(node: RaftNode<NodeTypes<A>>, states: States<A>) -> Self {
        Self { node, states }
    }

    fn multi(&self) -> Result<MultiRaft<NodeTypes<A>>, GroupError> {
        self.node.groups().ok_or(GroupError::Stopped)
    }

    /// Creates a group with this node as its only member. If this node has a replica of the group already, returns that one.
    /// So a program may call this at every start. If the replica has lost its snapshot, this waits until another member sends one.
    ///
    /// The node first asks the other members of the cluster whether they have a group with this number. It waits at most a second
    /// for those that do not answer. If only they have the group, this creates a twin: see [`MultiRaft::lead`].
    ///
    /// # Errors
    /// [`GroupError::Exists`] if another member has the group, or this node has left it: [`join`](Self::join) it then. For the
    /// others, see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the group is created anyway.
    pub async fn lead(&self, group: u64) -> Result<Group<A>, GroupError> {
        self.multi()?.lead(group).await?;
        self.found(group)
    }

    /// Joins a group. `members` are addresses of nodes, `"host:port"`, of which one that has a replica is enough; if there are
    /// none, all nodes of the cluster are asked. The replica becomes a voter by itself as soon as it has caught up. This may
    /// take any time, for example while no member runs: use a timeout of your own. If this node has a replica of the group
    /// already, returns that one.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the replica continues to ask, also after a restart. [`leave`](Self::leave) ends this.
    pub async fn join<S: Into<String>>(
        &self,
        group: u64,
        members: impl IntoIterator<Item = S>,
    ) -> Result<Group<A>, GroupError> {
        let mut members: Vec<BasicNode> = members.into_iter().map(BasicNode::new).collect();
        for member in &members {
            check::reachable("a member", &member.addr)
                .map_err(|error| GroupError::Refused { group, reason: error.to_string() })?;
        }
        if members.is_empty() {
            let metrics = self.node.raft().metrics();
            let metrics = metrics.borrow();
            let nodes = metrics.membership.membership.nodes().iter();
            members = nodes.filter(|(id, _)| **id != metrics.id).map(|(_, node)| node.node.clone()).collect();
        }
        self.multi()?.join(group, members).await?;
        self.found(group)
    }

    /// Removes this node from a group, with all data of its replica. It may join again. The last voter cannot leave:
    /// [`destroy`](Self::destroy) the group instead.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the node leaves anyway.
    pub async fn leave(&self, group: u64) -> Result<(), GroupError> {
        self.multi()?.leave(group).await
    }

    /// Ends a group and removes its data on all nodes. Its number is refused from then on.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the group may still be destroyed.
    pub async fn destroy(&self, group: u64) -> Result<(), GroupError> {
        self.multi()?.destroy(group).await
    }

    /// This node's replica of a group.
    pub fn get(&self, group: u64) -> Option<Group<A>> {
        let node = self.node.of_group(group)?;
        let state = self.states.lock().get(&group)?.upgrade()?;
        Some(Group { group, node, state })
    }

    fn found(&self, group: u64) -> Result<Group<A>, GroupError> {
        self.get(group).ok_or(GroupError::NoReplica { group })
    }

    /// All groups of which this node has a replica.
    pub fn list(&self) -> Vec<GroupInfo> {
        self.node.group_list()
    }

    /// A number that changes when the groups of this node, their leaders or their members do: see [`MultiRaft::revision`].
    pub fn revision(&self) -> u64 {
        self.node.groups().map_or(0, |groups| groups.revision())
    }
}

/// This node's replica of a group. The handle is cheap to clone. It does not keep the replica from being removed.
pub struct Group<A: App> {
    group: u64,
    node: RaftNode<NodeTypes<A>>,
    state: SharedApp<A>,
}

impl<A: App> Clone for Group<A> {
    fn clone(&self) -> Self {
        Self { group: self.group, node: self.node.clone(), state: self.state.clone() }
    }
}

impl<A: App> fmt::Debug for Group<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Group({} on {})", self.group, self.node.replica())
    }
}

impl<A: App> Group<A> {
    /// The number of the group.
    pub fn id(&self) -> u64 {
        self.group
    }

    /// Writes a command, like [`Node::write`](crate::Node::write): every member accepts it and sends it to the leader.
    ///
    /// # Errors
    /// See [`WriteError`]: it says whether nothing was written, or the outcome is unknown.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        self.node.write(command).await.map(|written| written.reply)
    }

    /// Opens a client session of this group; see [`RaftNode::open_session`]. A new group has sessions after some seconds, if
    /// its cluster has a version with them.
    ///
    /// # Errors
    /// Like [`RaftNode::open_session`].
    pub async fn open_session(&self) -> Result<ClientSession, WriteError> {
        self.node.open_session().await
    }

    /// Writes a command in a client session of this group; see [`RaftNode::write_in_session`].
    ///
    /// # Errors
    /// Like [`RaftNode::write_in_session`].
    pub async fn write_in_session(
        &self,
        session: ClientSession,
        command: A::Command,
    ) -> Result<A::Reply, WriteError> {
        self.node.write_in_session(session, command).await.map(|written| written.reply)
    }

    /// Answers a query from this replica's state, as soon as it is as new as `consistency` requires.
    ///
    /// # Errors
    /// Like [`Node::read`](crate::Node::read).
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read(&self, query: A::Query, consistency: Consistency) -> Result<A::Answer, ReadError> {
        self.node.confirm_read(consistency).await?;
        Ok(self.peek(|app| app.query(query)))
    }

    /// Calls `look` with the present state of this replica. No commands are applied meanwhile. The state may be old.
    pub fn peek<T>(&self, look: impl FnOnce(&A) -> T) -> T {
        look(&self.state.read())
    }

    /// Waits until this replica is a member and knows a leader.
    ///
    /// # Errors
    /// If this can no longer happen.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn ready(&self) -> Result<(), ReadyError> {
        self.node.ready().await
    }

    /// The state of this replica, and of its group as far as it knows.
    pub fn status(&self) -> NodeStatus {
        self.node.status()
    }

    /// Removes the replica of the node `id` from the group. That node then removes its data.
    ///
    /// # Errors
    /// Like [`RaftNode::remove_member`].
    ///
    /// # Cancellation
    /// If the future is dropped, the member may still be removed.
    pub async fn remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.node.remove_member(id).await
    }

    /// Asks the leader of the group to hand over to the voter `to`; see [`RaftNode::transfer_leader`].
    ///
    /// # Errors
    /// Like [`RaftNode::transfer_leader`].
    ///
    /// # Cancellation
    /// If the future is dropped, the transfer may still take place.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, WriteError> {
        self.node.transfer_leader(to).await
    }

    /// The handle to Raft itself, for example for metrics.
    pub fn raft(&self) -> &Raft<NodeTypes<A>> {
        self.node.raft()
    }
}

/// The status of a node's replica of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupInfo {
    /// The number of the group.
    pub group: u64,
    /// As [`NodeStatus::role`]; also `joining`, `failed`, and `destroyed` if the group has ended.
    pub role: String,
    /// The term of the replica's current vote.
    pub term: u64,
    /// The node that leads, as far as this replica knows.
    pub leader: Option<u64>,
    /// The nodes with a vote.
    pub voters: Vec<u64>,
    /// The nodes without a vote.
    pub learners: Vec<u64>,
    /// The last entry that this replica has applied.
    pub applied_index: Option<u64>,
    /// What the replica waits for, or why it does not run.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub waiting_for: String,
}

impl<C: NodeTypeConfig> RaftNode<C> {
    /// The groups of this node, besides its own. `None` if the node was shut down, or cannot have any: it needs a store for groups
    /// and the network over HTTP/2.
    pub fn groups(&self) -> Option<MultiRaft<C>> {
        self.inner.groups()
    }

    /// The status of each of this node's groups.
    pub fn group_list(&self) -> Vec<GroupInfo> {
        let groups = self.groups().map(|groups| groups.groups()).unwrap_or_default();
        groups.into_iter().map(|(group, status)| info(group, status)).collect()
    }

    /// This node's replica of `group`, as a node that does not listen itself.
    pub(crate) fn of_group(&self, group: u64) -> Option<Self> {
        let inner = &self.inner;
        let GroupReplica { raft, standing, waiting, .. } = self.groups()?.replica(group)?;
        Some(Self {
            inner: Arc::new(Inner {
                raft,
                env: inner.env.clone(),
                config: inner.config.clone(),
                address: inner.address.clone(),
                cluster_name: inner.cluster_name.clone(),
                listed: BTreeMap::new(),
                started: inner.started,
                standing,
                waiting: Waiting::Joining(waiting),
                troubles: inner.troubles.clone(),
                traffic: inner.traffic.clone(),
                counters: inner.counters.clone(),
                transfers: inner.transfers.clone(),
                disk: inner.disk.clone(),
                details: Arc::new(Map::new),
                forwarder: inner.forwarder.clone(),
                rejoining: inner.rejoining.clone(),
                removing: tokio::sync::Mutex::new(()),
                stop: inner.stop.clone(),
                open: Mutex::new(None),
                group: Some(OfGroup { number: group, node: self.downgrade() }),
            }),
        })
    }
}

impl<C: NodeTypeConfig> OfGroup<C> {
    /// The random id of the group, once this replica was admitted.
    pub(crate) fn id(&self) -> Option<ClusterId> {
        self.node.upgrade()?.groups()?.replica(self.number)?.group_id
    }
}

pub(crate) fn info<C: NodeTypeConfig>(group: u64, status: GroupStatus<C>) -> GroupInfo {
    let of_role = |role: &str, waiting_for: String| GroupInfo {
        group,
        role: role.to_owned(),
        waiting_for,
        ..GroupInfo::default()
    };
    let GroupReplica { raft, standing, waiting, .. } = match status {
        GroupStatus::Running(replica) => replica,
        GroupStatus::Failed { reason } => return of_role("failed", reason),
        _ => return of_role("destroyed", String::new()),
    };
    let standing = standing.borrow().clone();
    match standing {
        Standing::Arriving => return of_role("joining", waiting.borrow().clone()),
        Standing::Excluded(reason) => return of_role("excluded", reason),
        Standing::Member => {}
    }
    let metrics = raft.metrics();
    let metrics = metrics.borrow();
    let membership = &metrics.membership.membership;
    let voters = membership.voter_ids();
    GroupInfo {
        term: metrics.vote.term,
        leader: metrics.current_leader,
        learners: membership.nodes().keys().filter(|id| !voters.contains(id)).copied().collect(),
        voters: voters.into_iter().collect(),
        applied_index: metrics.applied.map(|log_id| log_id.index),
        ..of_role(
            crate::status::role_of(&metrics),
            crate::misfit::advice(&metrics, Some(group)).unwrap_or_default(),
        )
    }
}
