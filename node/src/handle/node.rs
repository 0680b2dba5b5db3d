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
use crate::plan::local::calls;
use crate::plan::local::keyed::routes_by_key;
use crate::request::submit;
use crate::routing::Known;
use crate::state::SharedState;
use crate::state::groups::GroupStates;
use crate::state::keyed::{read_by_key, write_by_key, write_once_by_key};

/// A handle to a running node, which combines a [`RaftNode`] with the application's state.
///
/// The handle is cheap to clone. Dropping the last one stops the node without waiting for requests in
/// progress; call [`shutdown`](Node::shutdown) to stop it gracefully.
pub struct Node<A: Protocol> {
    group_0: Group<A>,
    states: GroupStates<A>,
}

impl<A: Protocol> Clone for Node<A> {
    fn clone(&self) -> Self {
        Self { group_0: self.group_0.clone(), states: self.states.clone() }
    }
}

impl<A: Protocol> std::fmt::Debug for Node<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.raft_node().fmt(f)
    }
}

impl<A: App> Node<A> {
    /// Calls `inspect` with this node's current state and returns its result. No commands are applied meanwhile.
    /// The state may be stale; if that matters, call [`confirm_read`](Self::confirm_read) first.
    ///
    /// This blocks the calling thread while commands are being applied. If `apply` or `inspect` can be slow, use
    /// [`read`](Self::read) or call this inside `spawn_blocking`.
    ///
    /// This is always the state of group 0. With a plan, use [`read`](Self::read) or [`Group::peek`].
    pub fn peek<T>(&self, inspect: impl FnOnce(&A) -> T) -> T {
        self.group_0.peek(inspect)
    }
}

impl<A: Protocol> Node<A> {
    pub(crate) fn of(node: RaftNode<NodeTypes<A>>, state: SharedState<A>, states: GroupStates<A>) -> Self {
        Self { group_0: Group::of(node, state), states }
    }

    #[cfg(feature = "sled")]
    pub(crate) fn group_0(&self) -> &Group<A> {
        &self.group_0
    }

    /// Returns this node's replica of a group, if it is running. Unlike [`Groups::get`], this also returns
    /// group 0, so the same code can handle all groups.
    pub fn group(&self, group: u64) -> Option<Group<A>> {
        if group == 0 { Some(self.group_0.clone()) } else { self.groups().get(group) }
    }

    /// Returns a handle to this node's other groups: shards with their own state, leader and members.
    pub fn groups(&self) -> Groups<A> {
        Groups::of(self.raft_node().clone(), self.states.clone())
    }

    /// Returns the application-independent part of the node, which has a few rarely needed methods that
    /// `Node` lacks. Its writes go to group 0, so with a plan it refuses commands that have a
    /// [key](Protocol::keys).
    pub fn raft_node(&self) -> &RaftNode<NodeTypes<A>> {
        self.group_0.raft_node()
    }

    /// Returns the underlying Raft handle, for example for metrics, membership changes, leader transfers and
    /// snapshots. Its writes go to group 0, so with a plan it refuses commands that have a
    /// [key](Protocol::keys).
    pub fn raft(&self) -> &Raft<NodeTypes<A>> {
        self.group_0.raft()
    }

    /// Returns the `host:port` address at which other nodes reach this one.
    pub fn address(&self) -> &str {
        self.raft_node().address()
    }

    /// Writes a command. When this succeeds, the command is durable on a quorum and the leader has applied
    /// it.
    ///
    /// Any node accepts writes and forwards them to the leader, waiting for one to be elected if necessary.
    /// Until `write_timeout_ms` expires, the node retries a command that was definitely not proposed, but
    /// never one that may have been.
    ///
    /// With [keys](Protocol::keys) and a plan, the command is routed to the group that owns its key, on
    /// whichever node that is. A command without a key is refused; write it to a specific
    /// [`group`](Self::group) instead.
    ///
    /// # Errors
    /// The [`WriteError`] tells you whether nothing was written or the outcome is unknown.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        match self.by_key() {
            Some(node) => Box::pin(write_by_key::<A>(node, None, &Known::default(), command))
                .await
                .map(|answered| answered.value),
            None => self.group_0.write(command).await,
        }
    }

    /// Like [`write`](Self::write), but also retries a command that may have been proposed, for example when
    /// the leader dies. The command still takes effect only once. Call this from any number of handlers at
    /// the same time.
    ///
    /// The node keeps a pool of client sessions for this, as a [`Client`](crate::Client) does. Each call is a
    /// new write, so if *your* caller retries, the command is applied again.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write). The outcome can still be unknown, mainly if no leader answers
    /// within `write_timeout_ms` or this node stops. A reply that is too large for a session to keep may be
    /// [dropped](WriteError::ReplyDropped).
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    #[doc(alias("exactly once", "idempotent"))]
    pub async fn write_once(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        match self.by_key() {
            Some(node) => Box::pin(write_once_by_key::<A>(node, command)).await,
            None => self.group_0.write_once(command).await,
        }
    }

    /// The replica of group 0, if requests are routed by key.
    pub(super) fn by_key(&self) -> Option<&Replica> {
        let replica = &*self.raft_node().replica;
        (A::keys().is_some() && routes_by_key(replica)).then_some(replica)
    }

    /// Returns group 0, for reads that have no key. Fails if requests are routed by key, because group 0 then has
    /// none of the rows that the caller expects.
    pub(super) fn group_0_for_read(&self) -> Result<&Group<A>, ReadError> {
        if self.by_key().is_some() {
            let reason = "with keys and a plan, this method cannot tell which group to read: use `Node::read` \
                          or `Node::follow`, or name the group with `Node::group`";
            return Err(ReadError::Refused { reason: reason.to_owned() });
        }
        Ok(&self.group_0)
    }

    /// Returns group 0, for writes that cannot route by key. Fails if requests are routed by key.
    fn unless_by_key(&self) -> Result<&Group<A>, WriteError> {
        if self.by_key().is_some() {
            let reason = "with keys and a plan, call this method on the replica that `Node::group` returns, \
                          or use `write_once` or `write_in_group_session`";
            return Err(WriteError::Refused { reason: reason.to_owned() });
        }
        Ok(&self.group_0)
    }

    /// Like [`write`](Self::write), but also waits until this node has applied the command. See
    /// [`Group::write_and_apply`].
    ///
    /// # Errors
    /// The same as for [`Group::write_and_apply`].
    pub async fn write_and_apply(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        self.unless_by_key()?.write_and_apply(command).await
    }

    /// Like [`write_and_apply`](Self::write_and_apply), but in a client session. See
    /// [`Group::write_and_apply_in_session`].
    ///
    /// # Errors
    /// The same as for [`Group::write_and_apply_in_session`].
    pub async fn write_and_apply_in_session(
        &self,
        session: ClientSession,
        command: A::Command,
    ) -> Result<A::Reply, WriteError> {
        self.unless_by_key()?.write_and_apply_in_session(session, command).await
    }

    /// Waits until this node's state satisfies `consistency`, then answers a query from it. You can call this
    /// on any node. With [keys](Protocol::keys) and a plan, a replica of the key's group answers the query.
    ///
    /// # Errors
    /// Fails if no leader confirms the read within `read_timeout_ms`, or if `consistency` asks for a lease
    /// read and leases are disabled.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read(&self, query: A::Query, consistency: Consistency) -> Result<A::Answer, ReadError> {
        match self.by_key() {
            Some(node) => Box::pin(read_by_key::<A>(node, None, &Known::default(), query, consistency))
                .await
                .map(|answered| answered.value),
            None => self.group_0.read(query, consistency).await,
        }
    }

    /// Returns one page of the rows of a slotted table, across all groups. See
    /// [`Client::list`](crate::Client::list). The pages are [not a point-in-time snapshot](Page).
    ///
    /// # Errors
    /// The same as for [`read`](Self::read). The request is refused unless the application has keys, a plan
    /// and tables.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn list(&self, listing: &Listing) -> Result<Page, ReadError> {
        calls::list(&self.raft_node().replica, listing.clone(), &Known::default())
            .await
            .map(|answered| answered.value)
    }

    /// Waits until this node has applied an entry after `index`. See [`Group::applied_beyond`].
    ///
    /// # Errors
    /// The same as for [`Group::applied_beyond`]. With [keys](Protocol::keys) and a plan, the call is refused,
    /// because each [`group`](Self::group) has its own log.
    #[doc(alias = "watch")]
    pub async fn applied_beyond(&self, index: u64) -> Result<u64, ReadError> {
        self.group_0_for_read()?.applied_beyond(index).await
    }

    /// Returns the points where restores and recoveries have cut the history. See [`Group::history_cuts`].
    pub fn history_cuts(&self) -> Vec<crate::HistoryCut> {
        self.group_0.history_cuts()
    }

    /// Opens a client session, in which a write takes effect only once even if it is retried. See
    /// [`RaftNode::open_session`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::open_session`].
    pub async fn open_session(&self) -> Result<ClientSession, WriteError> {
        self.group_0.open_session().await
    }

    /// Writes a command in a client session. See [`RaftNode::write_in_session`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::write_in_session`].
    pub async fn write_in_session(
        &self,
        session: ClientSession,
        command: A::Command,
    ) -> Result<A::Reply, WriteError> {
        self.unless_by_key()?.write_in_session(session, command).await
    }

    /// Removes node `id` from the cluster. See [`RaftNode::remove_member`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::remove_member`].
    pub async fn remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.group_0.remove_member(id).await
    }

    /// Removes node `id` even if the remaining voters are unreachable. See [`RaftNode::force_remove_member`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::force_remove_member`].
    pub async fn force_remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.group_0.force_remove_member(id).await
    }

    /// Asks the leader to transfer leadership to voter `to`. See [`RaftNode::transfer_leader`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::transfer_leader`].
    ///
    /// # Cancellation
    /// If the future is dropped, the transfer may still take place.
    #[doc(alias = "failover", alias = "move-leader")]
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, WriteError> {
        self.group_0.transfer_leader(to).await
    }

    /// Raises the [application version](crate::NodeBuilder::app_version) to `to`, or with `None` to the
    /// highest version that the nodes support. Returns the resulting version, which never decreases.
    ///
    /// You can call this on any node. The leaders of other groups follow as soon as their nodes learn of the
    /// change.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write). The request is refused unless every member, including
    /// learners, is reachable and supports the version, and the cluster has reached
    /// [`ClusterVersion::APP_VERSION`](crate::ClusterVersion::APP_VERSION).
    ///
    /// # Cancellation
    /// If the future is dropped, the version may still be raised.
    pub async fn raise_app_version(&self, to: Option<u16>) -> Result<u16, WriteError> {
        submit::request(&self.raft_node().replica, LeaderRequest::RaiseAppVersion(to)).await
    }

    /// Returns this node's view of itself and its cluster.
    pub fn status(&self) -> NodeStatus {
        self.group_0.status()
    }

    /// Waits until this node has bootstrapped or joined its cluster and knows a leader. This can wait
    /// indefinitely, for example if the other nodes never start, so apply your own timeout.
    ///
    /// # Errors
    /// Fails if the node can never become ready because it has stopped, was removed, or was permanently
    /// refused.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn ready(&self) -> Result<(), ReadyError> {
        self.group_0.ready().await
    }

    /// Waits until the node has stopped and returns the reason, such as a storage failure or a panic in the
    /// application. After [`Fatal::Replaced`], shut the node down and start it again.
    pub async fn stopped(&self) -> Fatal {
        self.group_0.stopped().await
    }

    /// Waits until [`shutdown`](Self::shutdown) is called. Routes that deliberately delay their response
    /// should also wait for this. See [`RaftNode::closing`].
    pub async fn closing(&self) {
        self.group_0.closing().await;
    }

    /// Shuts the node down gracefully. It transfers the leadership of every group it leads, stops accepting
    /// connections, and finishes the requests in progress. When this returns, the directory can be opened
    /// again.
    ///
    /// # Errors
    /// Fails if the node had already stopped for another reason.
    ///
    /// # Cancellation
    /// If the future is dropped, the node may be only partly stopped. Call this again, or drop all handles.
    pub async fn shutdown(&self) -> Result<(), Fatal> {
        self.raft_node().shutdown().await
    }
}
