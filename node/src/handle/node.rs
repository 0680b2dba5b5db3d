//! `Node`: a running node for an application, with its state in memory or on disk.

use openraft_adapters::ClientSession;
use openraft_client::{App, Consistency, Listing, Page, Protocol, ReadError, WriteError};
use openraft_core::{Fatal, Raft};

use super::group::Group;
use super::groups::Groups;
use super::raft_node::RaftNode;
use crate::base::error::ReadyError;
use crate::base::message::LeaderRequest;
use crate::base::status::NodeStatus;
use crate::base::types::NodeTypes;
use crate::host::replica::Replica;
use crate::plan::slots::calls;
use crate::plan::slots::keyed::routes_by_key;
use crate::request::submit;
use crate::state::SharedState;
use crate::state::groups::GroupStates;
use crate::state::keyed::{read_by_key, write_by_key};

/// A handle to a running node. It is cheap to clone. When the last handle is dropped, the node stops, and
/// does not wait for unfinished requests; [`shutdown`](Node::shutdown) does.
///
/// It consists of a [`RaftNode`] and the application's state.
pub struct Node<A: Protocol> {
    /// The group 0.
    own: Group<A>,
    states: GroupStates<A>,
}

impl<A: Protocol> Clone for Node<A> {
    fn clone(&self) -> Self {
        Self { own: self.own.clone(), states: self.states.clone() }
    }
}

impl<A: Protocol> std::fmt::Debug for Node<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.raft_node().fmt(f)
    }
}

impl<A: App> Node<A> {
    /// Calls `look` with the present state of this node, and returns its result. No commands are applied
    /// meanwhile. The state may be old: call [`confirm_read`](Self::confirm_read) before, if that matters.
    ///
    /// This blocks the calling thread while commands are applied. If `apply` or `look` can be slow, use
    /// [`read`](Self::read), or call this in `spawn_blocking`.
    pub fn peek<T>(&self, look: impl FnOnce(&A) -> T) -> T {
        self.own.peek(look)
    }
}

impl<A: Protocol> Node<A> {
    pub(crate) fn of(node: RaftNode<NodeTypes<A>>, state: SharedState<A>, states: GroupStates<A>) -> Self {
        Self { own: Group::of(node, state), states }
    }

    #[cfg(feature = "sled")]
    pub(crate) fn own(&self) -> &Group<A> {
        &self.own
    }

    /// This node's replica of a group, if it runs. Unlike [`Groups::get`], it also returns the group 0, so
    /// that the same code can serve all groups.
    pub fn group(&self, group: u64) -> Option<Group<A>> {
        if group == 0 { Some(self.own.clone()) } else { self.groups().get(group) }
    }

    /// The other groups of this node: partitions with a state, a leader and members of their own.
    pub fn groups(&self) -> Groups<A> {
        Groups::of(self.raft_node().clone(), self.states.clone())
    }

    /// The part of the node that does not depend on the application. It has a few rare calls that `Node` lacks. Its writes
    /// go to the group 0. So with a plan, it refuses a command that has a [key](Protocol::keys).
    pub fn raft_node(&self) -> &RaftNode<NodeTypes<A>> {
        self.own.raft_node()
    }

    /// The handle to Raft itself, for example for metrics, membership changes, leader transfers and
    /// snapshots. What you write through it goes into the log of the group 0. So with a plan, it refuses a command that has a
    /// [key](Protocol::keys).
    pub fn raft(&self) -> &Raft<NodeTypes<A>> {
        self.own.raft()
    }

    /// The address at which the other nodes reach this one, as `host:port`.
    pub fn address(&self) -> &str {
        self.raft_node().address()
    }

    /// Writes a command. When this returns, the command is durable on a quorum, and the leader has applied
    /// it.
    ///
    /// Every node accepts writes and sends them to the leader. If there is no leader, it waits for one. The
    /// time limit is `write_timeout_ms`. Until then, the node tries again if the command was certainly not
    /// proposed, but never if it may have been.
    ///
    /// With [keys](Protocol::keys) and a plan, the command goes to the group of its key, wherever that is. One without a key is
    /// refused: give it to a [`group`](Self::group).
    ///
    /// # Errors
    /// See [`WriteError`]: it says whether nothing was written, or the outcome is unknown.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        match self.by_key() {
            Some(node) => Box::pin(write_by_key::<A>(node, None, command)).await.map(|(_, reply)| reply),
            None => self.own.write(command).await,
        }
    }

    /// The replica of the group 0, if requests go to the groups of their keys.
    fn by_key(&self) -> Option<&Replica> {
        Some(&*self.raft_node().replica).filter(|node| A::keys().is_some() && routes_by_key(node))
    }

    /// The group 0, for a call that only this one takes.
    fn unless_by_key(&self) -> Result<&Group<A>, WriteError> {
        let reason = "with keys and a plan, call this method on the replica that `Node::group` returns, or use a \
             `Client`";
        self.by_key().map_or(Ok(&self.own), |_| Err(WriteError::Refused { reason: reason.to_owned() }))
    }

    /// Like [`write`](Self::write), and also waits until this node has applied the command; see
    /// [`Group::write_and_apply`].
    ///
    /// # Errors
    /// Like [`Group::write_and_apply`].
    pub async fn write_and_apply(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        self.unless_by_key()?.write_and_apply(command).await
    }

    /// [`write_and_apply`](Self::write_and_apply) in a client session; see [`Group::write_and_apply_in_session`].
    ///
    /// # Errors
    /// Like [`Group::write_and_apply_in_session`].
    pub async fn write_and_apply_in_session(
        &self,
        session: ClientSession,
        command: A::Command,
    ) -> Result<A::Reply, WriteError> {
        self.unless_by_key()?.write_and_apply_in_session(session, command).await
    }

    /// Answers a query from the state of this node, as soon as the state is as new as `consistency` requires.
    /// Every node can do this. With [keys](Protocol::keys) and a plan, a replica of the key's group answers.
    ///
    /// # Errors
    /// If no leader confirms the read within `read_timeout_ms`, or if `consistency` is a lease and leases are
    /// off.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read(&self, query: A::Query, consistency: Consistency) -> Result<A::Answer, ReadError> {
        match self.by_key() {
            Some(node) => {
                Box::pin(read_by_key::<A>(node, None, query, consistency)).await.map(|(_, answer)| answer)
            }
            None => self.own.read(query, consistency).await,
        }
    }

    /// One page of the rows of any slotted table, over all groups; see [`Client::list`](crate::Client::list). The pages are
    /// [no single instant](Page).
    ///
    /// # Errors
    /// Like [`read`](Self::read). It is refused without keys, a plan or tables.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn list(&self, listing: &Listing) -> Result<Page, ReadError> {
        calls::list(&self.raft_node().replica, listing.clone()).await
    }

    /// Waits until this node has applied an entry after `index`; see [`Group::applied_beyond`].
    ///
    /// # Errors
    /// Like [`Group::applied_beyond`].
    #[doc(alias = "watch")]
    pub async fn applied_beyond(&self, index: u64) -> Result<u64, ReadError> {
        self.own.applied_beyond(index).await
    }

    /// Where restores and recoveries have cut the history; see [`Group::history_cuts`].
    pub fn history_cuts(&self) -> Vec<crate::HistoryCut> {
        self.own.history_cuts()
    }

    /// Opens a client session, in which a write takes effect once even if it is repeated; see
    /// [`RaftNode::open_session`].
    ///
    /// # Errors
    /// Like [`RaftNode::open_session`].
    pub async fn open_session(&self) -> Result<ClientSession, WriteError> {
        self.own.open_session().await
    }

    /// Writes a command in a client session; see [`RaftNode::write_in_session`].
    ///
    /// # Errors
    /// Like [`RaftNode::write_in_session`].
    pub async fn write_in_session(
        &self,
        session: ClientSession,
        command: A::Command,
    ) -> Result<A::Reply, WriteError> {
        self.unless_by_key()?.write_in_session(session, command).await
    }

    /// Removes the node `id` from the cluster; see [`RaftNode::remove_member`].
    ///
    /// # Errors
    /// Like [`RaftNode::remove_member`].
    pub async fn remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.own.remove_member(id).await
    }

    /// Removes the node `id`, even if the remaining voters do not answer; see
    /// [`RaftNode::force_remove_member`].
    ///
    /// # Errors
    /// Like [`RaftNode::force_remove_member`].
    pub async fn force_remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.own.force_remove_member(id).await
    }

    /// Asks the leader to hand over to the voter `to`; see [`RaftNode::transfer_leader`].
    ///
    /// # Errors
    /// Like [`RaftNode::transfer_leader`].
    ///
    /// # Cancellation
    /// If the future is dropped, the transfer may still take place.
    #[doc(alias = "failover", alias = "move-leader")]
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, WriteError> {
        self.own.transfer_leader(to).await
    }

    /// Raises the [version of the application](crate::NodeBuilder::app_version) to `to`, or with `None` to the one
    /// that the leader's program knows. Returns the version that the cluster has then: it never falls. Every node
    /// accepts this. The leaders of other groups follow as soon as their nodes learn of it.
    ///
    /// # Errors
    /// Like [`write`](Self::write). It is refused unless every member answers and knows the version, also the
    /// learners, and the cluster has [`ClusterVersion::APP_VERSION`](crate::ClusterVersion::APP_VERSION).
    ///
    /// # Cancellation
    /// If the future is dropped, the version may still be raised.
    pub async fn raise_app_version(&self, to: Option<u16>) -> Result<u16, WriteError> {
        submit::request(&self.raft_node().replica, LeaderRequest::RaiseAppVersion(to)).await
    }

    /// The state of this node, and of its cluster as far as this node knows.
    pub fn status(&self) -> NodeStatus {
        self.own.status()
    }

    /// Waits until this node has formed or joined its cluster, and knows a leader. This may take any time,
    /// for example if other nodes are never started: use a timeout of your own.
    ///
    /// # Errors
    /// If this can no longer happen: the node has stopped, was removed, or was permanently refused.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn ready(&self) -> Result<(), ReadyError> {
        self.own.ready().await
    }

    /// Waits until the node has stopped, and returns the reason, for example that its storage failed or that
    /// the application panicked. After [`Fatal::Replaced`], shut it down and start it again.
    pub async fn stopped(&self) -> Fatal {
        self.own.stopped().await
    }

    /// Waits until [`shutdown`](Self::shutdown) was called. A route that answers late on purpose should wait
    /// for this too; see [`RaftNode::closing`].
    pub async fn closing(&self) {
        self.own.closing().await;
    }

    /// Stops the node: it hands over every group that it leads, then accepts no new connections, and finishes
    /// the present requests. When this returns, the directory may be opened again.
    ///
    /// # Errors
    /// If the node had already stopped for another reason.
    ///
    /// # Cancellation
    /// If the future is dropped, the node may be stopped only in part. Call this again, or drop all handles.
    pub async fn shutdown(&self) -> Result<(), Fatal> {
        self.raft_node().shutdown().await
    }
}
