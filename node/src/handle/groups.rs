//! The groups of a node: partitions of the application's data, each with its own log, leader and members.

use std::fmt;

use openraft_client::Protocol;
use openraft_engine::BasicNode;
use openraft_multi::{GroupError, MultiRaft};

use super::group::Group;
use super::raft_node::RaftNode;
use crate::base::check;
use crate::base::types::NodeTypes;
use crate::budget::files::too_many_replicas;
use crate::host::group_info::GroupInfo;
use crate::host::replica::Replica;
use crate::plan::local::guards::{check_may_create, check_not_planned};
use crate::plan::local::own_groups::record_own_groups;
use crate::state::groups::GroupStates;

/// Manages a node's groups other than group 0, which every node belongs to.
///
/// Each group runs the same application with its own state, such as one partition of the data. It has its own
/// log and leader, and its members are only the nodes that joined it. All groups share the node's port,
/// connections and directory, and they resume automatically after a restart.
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
/// A node must have bootstrapped or joined its cluster before other nodes can join its groups, and groups
/// admit only members of the cluster. With a [plan](crate::NodeBuilder::plan), the library creates and moves
/// the groups, and these methods refuse the ids of planned groups.
///
/// A node records in group 0 that it has groups, so that a backup fails rather than omits them while the node
/// is unreachable. After each start, the first `lead` or `join` waits up to two seconds for this record. If
/// it has not been written by then, the node logs a warning and writes it as soon as it can.
pub struct Groups<A: Protocol> {
    node: RaftNode<NodeTypes<A>>,
    states: GroupStates<A>,
}

impl<A: Protocol> fmt::Debug for Groups<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Groups").field(&self.node.groups()).finish()
    }
}

impl<A: Protocol> Groups<A> {
    pub(crate) fn of(node: RaftNode<NodeTypes<A>>, states: GroupStates<A>) -> Self {
        Self { node, states }
    }

    fn multi(&self) -> Result<MultiRaft<NodeTypes<A>>, GroupError> {
        self.node.groups().ok_or(GroupError::Stopped)
    }

    fn check_may_add(&self, group: u64) -> Result<(), GroupError> {
        if self.get(group).is_some() {
            return Ok(());
        }
        check_may_create(&self.node.replica, group)?;
        let Replica { host, raft, .. } = &*self.node.replica;
        let Some(limit) = host.budget.files.replica_limit() else { return Ok(()) };
        let replicas = host.replica_count();
        // The limit does not apply to a replica that already exists.
        if replicas < limit || host.group_statuses().iter().any(|(known, _)| *known == group) {
            return Ok(());
        }
        Err(GroupError::Refused {
            group,
            reason: too_many_replicas(raft.replica().node_id, replicas + 1, limit),
        })
    }

    async fn register_and_get(&self, group: u64) -> Result<Group<A>, GroupError> {
        record_own_groups(&self.node.replica).await;
        self.get_or_explain(group)
    }

    /// Creates a group with this node as its only member.
    ///
    /// If this node already has a replica of the group, that replica is returned, so you can call this on
    /// every start. If the replica has lost its snapshot, this waits until another member sends one.
    ///
    /// The node first asks the other members of the cluster whether they have a group with this id, waiting
    /// up to one second for them. If only unreachable members have the group, this creates a split-brain
    /// duplicate; see [`MultiRaft::lead`].
    ///
    /// # Errors
    /// Returns [`GroupError::Exists`] if another member has the group or this node has left it; use
    /// [`join`](Self::join) instead. See [`GroupError`] for other errors.
    ///
    /// # Cancellation
    /// If the future is dropped, the group is created anyway.
    pub async fn lead(&self, group: u64) -> Result<Group<A>, GroupError> {
        self.check_may_add(group)?;
        self.multi()?.lead(group).await?;
        self.register_and_get(group).await
    }

    /// Joins a group, or returns this node's replica if it already has one.
    ///
    /// `members` are `"host:port"` addresses of nodes, of which only one needs to have a replica. If it is
    /// empty, all nodes of the cluster are asked. The new replica is promoted to voter automatically once it
    /// has caught up.
    ///
    /// This can wait indefinitely, for example while no member is running, so apply your own timeout.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the replica keeps trying to join, even after a restart. Call
    /// [`leave`](Self::leave) to stop it.
    pub async fn join<S: Into<String>>(
        &self,
        group: u64,
        members: impl IntoIterator<Item = S>,
    ) -> Result<Group<A>, GroupError> {
        self.check_may_add(group)?;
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
        self.register_and_get(group).await
    }

    /// Removes this node from a group and deletes all of its replica's data. The node can join again later.
    /// The last voter cannot leave; [`destroy`](Self::destroy) the group instead.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the node leaves anyway.
    pub async fn leave(&self, group: u64) -> Result<(), GroupError> {
        check_not_planned(&self.node.replica, group)?;
        self.multi()?.leave(group).await
    }

    /// Destroys a group and deletes its data on all nodes. Its id cannot be used again.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the group may still be destroyed.
    pub async fn destroy(&self, group: u64) -> Result<(), GroupError> {
        check_not_planned(&self.node.replica, group)?;
        self.multi()?.destroy(group).await
    }

    /// Returns this node's replica of a group. A replica of a planned group is returned only once it is
    /// allowed to accept data.
    pub fn get(&self, group: u64) -> Option<Group<A>> {
        let node = self.node.of_group(group)?;
        Some(Group::of(node, self.states.get(group)?))
    }

    fn get_or_explain(&self, group: u64) -> Result<Group<A>, GroupError> {
        if let Some(cause) = self.multi()?.replica(group).and_then(|replica| replica.failure()) {
            return Err(GroupError::Failed { group, reason: cause.to_string() });
        }
        self.get(group).ok_or(GroupError::NoReplica { group })
    }

    /// Lists all groups that have a replica on this node.
    pub fn list(&self) -> Vec<GroupInfo> {
        self.node.group_list()
    }

    /// Returns a number that changes whenever this node's groups, their leaders or their members change. See
    /// [`MultiRaft::revision`].
    pub fn revision(&self) -> u64 {
        self.node.groups().map_or(0, |groups| groups.revision())
    }
}
