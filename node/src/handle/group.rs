//! `Group`: writes to one group and reads from it, through this node's replica. [`Node`](crate::Node) uses it
//! for the group 0.

use std::fmt;

use openraft_adapters::{ClientSession, HistoryCut};
use openraft_client::{App, Consistency, Protocol, ReadError, WriteError};
use openraft_core::{Fatal, Raft, WriteReply};

use super::raft_node::RaftNode;
use crate::base::error::ReadyError;
use crate::base::status::NodeStatus;
use crate::base::types::NodeTypes;
use crate::state::SharedState;
use crate::state::keyed::write_in;
use crate::state::memory::shared;
use crate::state::watching::await_applied;

/// This node's replica of a group. The handle is cheap to clone. It does not keep the replica from being
/// removed.
#[doc(alias = "shard", alias = "partition", alias = "region")]
pub struct Group<A: Protocol> {
    node: RaftNode<NodeTypes<A>>,
    state: SharedState<A>,
}

impl<A: Protocol> Clone for Group<A> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), state: self.state.clone() }
    }
}

impl<A: Protocol> fmt::Debug for Group<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Group({} on {})", self.id(), self.node.replica())
    }
}

impl<A: Protocol> Group<A> {
    pub(crate) fn of(node: RaftNode<NodeTypes<A>>, state: SharedState<A>) -> Self {
        Self { node, state }
    }

    pub(crate) fn raft_node(&self) -> &RaftNode<NodeTypes<A>> {
        &self.node
    }

    #[cfg(feature = "sled")]
    pub(crate) fn state(&self) -> &SharedState<A> {
        &self.state
    }

    /// The number of the group.
    pub fn id(&self) -> u64 {
        self.node.replica.group().unwrap_or(0)
    }

    /// Writes a command, like [`Node::write`](crate::Node::write): every member accepts it and sends it to
    /// the leader. A command whose [key](Protocol::keys) belongs to another group is refused.
    ///
    /// # Errors
    /// See [`WriteError`]: it says whether nothing was written, or the outcome is unknown.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        self.submit(None, command).await.map(|written| written.reply)
    }

    /// Like [`write`](Self::write), and also waits until this replica has applied the command. So a read with
    /// [`Consistency::Stale`] sees it here.
    ///
    /// # Errors
    /// Like [`write`](Self::write). If the command has taken effect and this replica does not catch up in the time
    /// of a read, it is [`WriteError::OutcomeUnknown`].
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write_and_apply(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        self.applied_here(self.submit(None, command).await?).await
    }

    /// [`write_and_apply`](Self::write_and_apply) in a client session; see [`RaftNode::write_in_session`].
    ///
    /// # Errors
    /// Those of both.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect until the next one of the session does.
    pub async fn write_and_apply_in_session(
        &self,
        session: ClientSession,
        command: A::Command,
    ) -> Result<A::Reply, WriteError> {
        self.applied_here(self.submit(Some(session), command).await?).await
    }

    async fn submit(
        &self,
        session: Option<ClientSession>,
        command: A::Command,
    ) -> Result<WriteReply<NodeTypes<A>>, WriteError> {
        write_in::<A>(&self.node.replica, session, command).await
    }

    async fn applied_here(&self, written: WriteReply<NodeTypes<A>>) -> Result<A::Reply, WriteError> {
        tokio::select! {
            biased;
            _ = self.state.gauges().reaches(written.log_id.index) => {}
            // A leader tells a follower that reads at once what is committed.
            confirmed = self.confirm(Consistency::Linearizable) => confirmed.map_err(|error| {
                WriteError::OutcomeUnknown { reason: format!("the write took effect, but this node has not applied it yet: {error}") }
            })?,
        }
        Ok(written.reply)
    }

    /// Answers a query from this replica's state, as soon as it is as new as `consistency` requires.
    ///
    /// # Errors
    /// Like [`Node::read`](crate::Node::read).
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read(&self, query: A::Query, consistency: Consistency) -> Result<A::Answer, ReadError> {
        self.confirm(consistency).await?;
        self.state.clone().query(query).await
    }

    pub(crate) async fn confirm(&self, consistency: Consistency) -> Result<(), ReadError> {
        self.state.check()?;
        self.node.confirm_read(consistency).await?;
        A::keys().map_or(Ok(()), |_| self.state.gauges().check_slot(None))
    }

    /// Waits until this replica has applied an entry after `index`, and returns the index of the last one. Every
    /// later read here sees it, also one with [`Consistency::Stale`].
    ///
    /// For a watch, keep the events in the state, and read the new ones after each call. The log cannot serve for
    /// that: it is purged, and has commands that were repeated or refused.
    ///
    /// # Errors
    /// If the node shuts down, or finds no leader in the time of a read. Send the watcher to another node then.
    /// It is [`ReadError::HistoryCut`] if a restore or a recovery has lost the entry at `index`.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn applied_beyond(&self, index: u64) -> Result<u64, ReadError> {
        self.state.check()?;
        await_applied(&self.node.replica, self.state.gauges(), index.saturating_add(1)).await
    }

    /// Where restores and recoveries have cut the history of this group, the oldest first, as far as this replica has
    /// applied it. Empty in a cluster whose version is too old for client sessions.
    pub fn history_cuts(&self) -> Vec<HistoryCut> {
        self.state.gauges().cuts()
    }

    /// Opens a client session of this group; see [`RaftNode::open_session`]. A group has sessions if its
    /// cluster has.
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
        self.submit(Some(session), command).await.map(|written| written.reply)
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

    /// Waits until this replica has stopped, and returns the reason, for example that the application
    /// panicked. It is [`Fatal::Stopped`] if the replica was removed, or the node was shut down.
    pub async fn stopped(&self) -> Fatal {
        self.node.stopped().await
    }

    /// Waits until the node of this replica begins to shut down; see [`RaftNode::closing`].
    pub async fn closing(&self) {
        self.node.closing().await;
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

    /// Removes the replica of the node `id`, even if the remaining voters do not answer; see
    /// [`RaftNode::force_remove_member`].
    ///
    /// # Errors
    /// Like [`RaftNode::force_remove_member`].
    ///
    /// # Cancellation
    /// If the future is dropped, the member may still be removed.
    pub async fn force_remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.node.force_remove_member(id).await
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

impl<A: App> Group<A> {
    /// Calls `look` with the present state of this replica. The state may be old. Like
    /// [`Node::peek`](crate::Node::peek), this blocks the thread while commands are applied.
    pub fn peek<T>(&self, look: impl FnOnce(&A) -> T) -> T {
        look(&shared::read(&self.state))
    }
}
