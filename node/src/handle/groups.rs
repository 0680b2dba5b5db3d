//! The groups of a node: partitions of the application's data, each with a log, a leader and members of its
//! own.

use std::fmt;

use openraft_client::Protocol;
use openraft_engine::BasicNode;
use openraft_multi::{GroupError, MultiRaft};

use super::group::Group;
use super::raft_node::RaftNode;
use crate::base::check;
use crate::base::types::NodeTypes;
use crate::host::group_info::GroupInfo;
use crate::plan::guards::{check_may_create, check_not_planned};
use crate::plan::own_groups::record_own_groups;
use crate::state::groups::GroupStates;

/// The groups of a node, besides the one that every node has. A group has the same application, with a state
/// of its own: a partition of the data, for example. It has its own log and leader, and only the nodes that
/// joined it are members. All groups share the node's port, its connections and its directory. After a
/// restart, they come back by themselves.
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
/// A node must have formed or joined its cluster before other nodes can join its groups, and they admit only members
/// of the cluster. With a [plan](crate::NodeBuilder::plan), the library creates and moves the groups, and these calls
/// refuse their numbers.
///
/// A node records in the group 0 that it has groups, and from then on no backup succeeds without them while it is silent. After
/// each start, the first `lead` or `join` waits for the record, for two seconds at most. If it is not made by then, the node warns
/// in its log, and makes it as soon as it can.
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

    fn check_may_have(&self, group: u64) -> Result<(), GroupError> {
        if self.get(group).is_some() { Ok(()) } else { check_may_create(&self.node.replica, group) }
    }

    async fn obtained(&self, group: u64) -> Result<Group<A>, GroupError> {
        record_own_groups(&self.node.replica).await;
        self.found(group)
    }

    /// Creates a group with this node as its only member. If this node has a replica of the group already,
    /// returns that one. So a program may call this at every start. If the replica has lost its snapshot,
    /// this waits until another member sends one.
    ///
    /// The node first asks the other members of the cluster whether they have a group with this number. It
    /// waits at most a second for those that do not answer. If only they have the group, this creates a duplicate:
    /// see [`MultiRaft::lead`].
    ///
    /// # Errors
    /// [`GroupError::Exists`] if another member has the group, or this node has left it: [`join`](Self::join)
    /// it then. For the others, see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the group is created anyway.
    pub async fn lead(&self, group: u64) -> Result<Group<A>, GroupError> {
        self.check_may_have(group)?;
        self.multi()?.lead(group).await?;
        self.obtained(group).await
    }

    /// Joins a group. `members` are addresses of nodes, `"host:port"`, of which one that has a replica is
    /// enough; if there are none, all nodes of the cluster are asked. The replica becomes a voter by itself
    /// as soon as it has caught up. This may take any time, for example while no member runs: use a timeout
    /// of your own. If this node has a replica of the group already, returns that one.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the replica continues to ask, also after a restart. [`leave`](Self::leave)
    /// ends this.
    pub async fn join<S: Into<String>>(
        &self,
        group: u64,
        members: impl IntoIterator<Item = S>,
    ) -> Result<Group<A>, GroupError> {
        self.check_may_have(group)?;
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
        self.obtained(group).await
    }

    /// Removes this node from a group, with all data of its replica. It may join again. The last voter cannot
    /// leave: [`destroy`](Self::destroy) the group instead.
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

    /// Ends a group and removes its data on all nodes. Its number is refused from then on.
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

    /// This node's replica of a group. That of a planned group is returned once it may take data.
    pub fn get(&self, group: u64) -> Option<Group<A>> {
        let node = self.node.of_group(group)?;
        Some(Group::of(node, self.states.get(group)?))
    }

    fn found(&self, group: u64) -> Result<Group<A>, GroupError> {
        if let Some(cause) = self.multi()?.replica(group).and_then(|replica| replica.failure()) {
            return Err(GroupError::Failed { group, reason: cause.to_string() });
        }
        self.get(group).ok_or(GroupError::NoReplica { group })
    }

    /// All groups of which this node has a replica.
    pub fn list(&self) -> Vec<GroupInfo> {
        self.node.group_list()
    }

    /// A number that changes when the groups of this node, their leaders or their members do: see
    /// [`MultiRaft::revision`].
    pub fn revision(&self) -> u64 {
        self.node.groups().map_or(0, |groups| groups.revision())
    }
}
