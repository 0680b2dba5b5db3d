//! The calls of `RaftNode` that write and read.

use bytes::Bytes;
use futures::stream::BoxStream;
use openraft_adapters::{ClientSession, StorageError};
use openraft_client::{Consistency, ReadError, WriteError};
use openraft_core::WriteReply;

use super::RaftNode;
use crate::backup::gather;
use crate::base::requirements::NodeTypeConfig;
use crate::offline::backup::BackupError;
use crate::plan::slots::keyed::{check_key, key_of};
use crate::request::submit;
use crate::state::check_fence;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Writes a proposal. When this returns, the proposal is durable on a quorum, and the leader has applied
    /// it.
    ///
    /// Every node accepts writes and sends them to the leader. If there is no leader, it waits for one. The
    /// time limit is `write_timeout_ms`. Until then, the node tries again if the proposal was certainly not
    /// accepted, but never if it may have been. It begins no further attempt in the last second, or the last
    /// quarter of a shorter time: if that attempt timed out, the outcome would be unknown.
    ///
    /// # Errors
    /// See [`WriteError`]: it says whether nothing was written, or the outcome is unknown.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write(&self, data: C::D) -> Result<WriteReply<C>, WriteError> {
        self.submit(None, data).await
    }

    async fn submit(&self, session: Option<ClientSession>, data: C::D) -> Result<WriteReply<C>, WriteError> {
        if let Some(key) = key_of(&self.replica, &data) {
            Box::pin(check_key(&self.replica, key)).await?;
        }
        submit::write(&self.replica, session, data).await
    }

    /// Opens a client session, in which a write takes effect once even if it is repeated. Every node can do
    /// this. The session that this returns has the number 0: before each write, add 1.
    ///
    /// A session is for one write at a time. It expires an hour after its last write.
    ///
    /// ```no_run
    /// # use openraft_node::{NodeTypeConfig, RaftNode, WriteError};
    /// # async fn run<C: NodeTypeConfig<D = u64>>(node: RaftNode<C>) -> Result<(), WriteError> {
    /// let mut session = node.open_session().await?;
    /// for amount in [5, 7] {
    ///     session.sequence += 1;
    ///     node.write_in_session(session, amount).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Like [`write`](Self::write), and [`WriteError::NoSessions`] if the cluster has a version without
    /// sessions.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn open_session(&self) -> Result<ClientSession, WriteError> {
        submit::open_session(&self.replica).await
    }

    /// Like [`write`](Self::write), in a client session. If the outcome of an attempt is unknown, the node
    /// repeats the write until `write_timeout_ms` is over, because in a session it takes effect only once. If
    /// the outcome is unknown even then, call this again with the same session, number and proposal, on any
    /// node.
    ///
    /// # Errors
    /// Like [`write`](Self::write), [`WriteError::SessionOver`] and [`WriteError::ReplyDropped`]. An error that
    /// says that nothing was written speaks only of this call, not of an earlier one with the same number.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect until the next one of the session does.
    pub async fn write_in_session(
        &self,
        session: ClientSession,
        data: C::D,
    ) -> Result<WriteReply<C>, WriteError> {
        self.submit(Some(session), data).await
    }

    /// Makes sure that a read of this node's state is as new as `consistency` requires. When this returns,
    /// this node has applied everything that was committed when the call was made, except with
    /// [`Consistency::Stale`]. Every node can do this.
    ///
    /// # Errors
    /// If no leader confirms the read within `read_timeout_ms`, or if `consistency` is a lease and leases are
    /// off. Also while the state is [fenced](crate::NodeBuilder::fence_differing_states).
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn confirm_read(&self, consistency: Consistency) -> Result<(), ReadError> {
        let fence = self.raft().state_fence();
        check_fence(fence.as_ref())?;
        self.replica.confirmed(consistency).await?;
        check_fence(fence.as_ref())
    }

    /// The state of the application as a backup, in pieces. By default it has every write that was
    /// acknowledged before the call; with [`Consistency::Stale`], what this node has. The node takes a
    /// snapshot for it if the one that it has is older.
    ///
    /// It has all groups of the cluster, each from a node that has it, and each from a moment of its own. It is
    /// refused if a group has had no leader for ten seconds. With groups outside a plan, all members must answer,
    /// unless the backup is stale.
    ///
    /// [`Backup`](crate::Backup) reads and restores what these bytes are when they are written to a file.
    ///
    /// # Errors
    /// See [`BackupError`]. If the stream returns an error, the backup is incomplete, and a restore refuses
    /// it.
    pub async fn backup(
        &self,
        consistency: Consistency,
    ) -> Result<BoxStream<'static, Result<Bytes, StorageError>>, BackupError> {
        gather::backup(&self.replica, consistency).await
    }
}
