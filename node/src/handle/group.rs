//! `Group`: writes to one group and reads from it, through this node's replica. [`Node`](crate::Node) uses it
//! for group 0.

use std::fmt;

use openraft_adapters::{ClientSession, HistoryCut};
use openraft_client::{App, Consistency, Protocol, ReadError, WriteError};
use openraft_core::{Fatal, Raft, WriteReply};

use super::raft_node::RaftNode;
use crate::base::error::ReadyError;
use crate::base::status::NodeStatus;
use crate::base::types::NodeTypes;
use crate::records::calls::record_read;
use crate::records::record::StageGuard;
use crate::records::stages::Stage;
use crate::state::SharedState;
use crate::state::keyed::{describe_query, write_in, write_once_in};
use crate::state::memory::shared;
use crate::state::watching::await_applied;

/// A handle to this node's replica of a group. It is cheap to clone, and does not prevent the replica from
/// being removed.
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

    /// Returns the group's id.
    pub fn id(&self) -> u64 {
        self.node.replica.group().unwrap_or(0)
    }

    /// Writes a command. As with [`Node::write`](crate::Node::write), any member accepts it and forwards it
    /// to the leader. A command whose [key](Protocol::keys) belongs to another group is refused.
    ///
    /// # Errors
    /// The [`WriteError`] tells you whether nothing was written or the outcome is unknown.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        self.submit(None, command).await.map(|written| written.reply)
    }

    /// Like [`Node::write_once`](crate::Node::write_once), in this group.
    ///
    /// # Errors
    /// The same as for that method.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write_once(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        Box::pin(write_once_in::<A>(&self.node.replica, command)).await
    }

    /// Like [`write`](Self::write), but also waits until this replica has applied the command, so that even a
    /// local [`Consistency::Stale`] read sees it.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write). Returns [`WriteError::OutcomeUnknown`] if the command took
    /// effect but this replica did not catch up within the read timeout.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write_and_apply(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        self.await_local_apply(self.submit(None, command).await?).await
    }

    /// Like [`write_and_apply`](Self::write_and_apply), but in a client session. See
    /// [`RaftNode::write_in_session`].
    ///
    /// # Errors
    /// Returns the errors of both of those methods.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect, but not after the session's next write.
    pub async fn write_and_apply_in_session(
        &self,
        session: ClientSession,
        command: A::Command,
    ) -> Result<A::Reply, WriteError> {
        self.await_local_apply(self.submit(Some(session), command).await?).await
    }

    async fn submit(
        &self,
        session: Option<ClientSession>,
        command: A::Command,
    ) -> Result<WriteReply<NodeTypes<A>>, WriteError> {
        write_in::<A>(&self.node.replica, session, command).await
    }

    async fn await_local_apply(&self, written: WriteReply<NodeTypes<A>>) -> Result<A::Reply, WriteError> {
        let _stage = StageGuard::enter(Stage::Apply);
        tokio::select! {
            biased;
            _ = self.state.gauges().wait_until_applied(written.log_id.index) => {}
            // A read makes the leader send its commit index to this follower immediately.
            confirmed = self.confirm(Consistency::Linearizable) => confirmed.map_err(|error| {
                WriteError::OutcomeUnknown {
                    reason: format!("the write took effect, but this node has not applied it yet: {error}"),
                }
            })?,
        }
        Ok(written.reply)
    }

    /// Waits until this replica's state satisfies `consistency`, then answers a query from it.
    ///
    /// # Errors
    /// The same as for [`Node::read`](crate::Node::read).
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read(&self, query: A::Query, consistency: Consistency) -> Result<A::Answer, ReadError> {
        let operation = describe_query::<A>(&query);
        record_read(&self.node.replica.host.recorder, operation, self.confirm_and_query(query, consistency))
            .await
    }

    async fn confirm_and_query(
        &self,
        query: A::Query,
        consistency: Consistency,
    ) -> Result<A::Answer, ReadError> {
        self.confirm(consistency).await?;
        self.state.clone().query(query).await
    }

    pub(crate) async fn confirm(&self, consistency: Consistency) -> Result<(), ReadError> {
        self.state.check()?;
        self.node.confirm_read(consistency).await?;
        if A::keys().is_some() {
            self.state.gauges().check_slot(None)?;
        }
        Ok(())
    }

    /// Waits until this replica has applied an entry after `index`, and returns the last applied index. Every
    /// later read on this replica sees that entry, even with [`Consistency::Stale`].
    ///
    /// To implement a watch, keep the events in your state and read the new ones after each call. The log is
    /// not suitable for this: it gets purged, and it contains duplicate and refused commands.
    ///
    /// # Errors
    /// Fails if the node is shutting down, finds no leader or cannot connect to it within the read timeout, or
    /// has stopped applying committed entries; send the watcher to another node in those cases. An idle group
    /// is no reason to fail. Returns [`ReadError::HistoryCut`] if a restore or a recovery may have lost
    /// the entry at `index`. Start over from 0 then, rather than from a version stored in the state, which may
    /// be in the same gap.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn applied_beyond(&self, index: u64) -> Result<u64, ReadError> {
        self.state.check()?;
        await_applied(&self.node.replica, self.state.gauges(), index.saturating_add(1)).await
    }

    /// Returns the points where restores and recoveries have cut this group's history, oldest first, as far
    /// as this replica has applied it. The list is empty if the cluster version is too old for client
    /// sessions.
    pub fn history_cuts(&self) -> Vec<HistoryCut> {
        self.state.gauges().cuts()
    }

    /// Opens a client session in this group. See [`RaftNode::open_session`]. A group supports sessions if its
    /// cluster does.
    ///
    /// # Errors
    /// The same as for [`RaftNode::open_session`].
    pub async fn open_session(&self) -> Result<ClientSession, WriteError> {
        self.node.open_session().await
    }

    /// Writes a command in a client session of this group. See [`RaftNode::write_in_session`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::write_in_session`].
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
    /// Fails if the replica can never become ready.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn ready(&self) -> Result<(), ReadyError> {
        self.node.ready().await
    }

    /// Waits until this replica has stopped and returns the reason, such as a panic in the application.
    /// Returns [`Fatal::Stopped`] if the replica was removed or the node was shut down.
    pub async fn stopped(&self) -> Fatal {
        self.node.stopped().await
    }

    /// Waits until this replica's node starts to shut down. See [`RaftNode::closing`].
    pub async fn closing(&self) {
        self.node.closing().await;
    }

    /// Returns this replica's view of itself and its group.
    pub fn status(&self) -> NodeStatus {
        self.node.status()
    }

    /// Removes the replica on node `id` from the group. That node then deletes the replica's data.
    ///
    /// # Errors
    /// The same as for [`RaftNode::remove_member`].
    ///
    /// # Cancellation
    /// If the future is dropped, the member may still be removed.
    pub async fn remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.node.remove_member(id).await
    }

    /// Removes the replica on node `id` even if the remaining voters are unreachable. See
    /// [`RaftNode::force_remove_member`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::force_remove_member`].
    ///
    /// # Cancellation
    /// If the future is dropped, the member may still be removed.
    pub async fn force_remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.node.force_remove_member(id).await
    }

    /// Asks the group's leader to transfer leadership to voter `to`. See [`RaftNode::transfer_leader`].
    ///
    /// # Errors
    /// The same as for [`RaftNode::transfer_leader`].
    ///
    /// # Cancellation
    /// If the future is dropped, the transfer may still take place.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, WriteError> {
        self.node.transfer_leader(to).await
    }

    /// Returns the underlying Raft handle, for example for metrics.
    pub fn raft(&self) -> &Raft<NodeTypes<A>> {
        self.node.raft()
    }
}

impl<A: App> Group<A> {
    /// Calls `inspect` with this replica's current state, which may be stale. Like
    /// [`Node::peek`](crate::Node::peek), this blocks the thread while commands are being applied.
    pub fn peek<T>(&self, inspect: impl FnOnce(&A) -> T) -> T {
        inspect(&shared::read(&self.state))
    }
}
