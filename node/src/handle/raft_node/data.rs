//! The methods of `RaftNode` for writes, reads and backups.

use bytes::Bytes;
use futures::stream::BoxStream;
use openraft_adapters::{ClientSession, StorageError};
use openraft_client::{Consistency, ReadError, WriteError};
use openraft_core::WriteReply;

use super::RaftNode;
use crate::backup::gather;
use crate::base::requirements::NodeTypeConfig;
use crate::offline::backup::BackupError;
use crate::plan::local::keyed::{check_key, key_of};
use crate::records::calls::record_write;
use crate::request::submit;
use crate::state::check_fence;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Writes a proposal. When this succeeds, the proposal is durable on a quorum and the leader has applied
    /// it.
    ///
    /// Any node accepts writes and forwards them to the leader, waiting for one to be elected if necessary.
    /// Until `write_timeout_ms` expires, the node retries a proposal that was definitely not accepted, but
    /// never one that may have been. It starts no retry in the last second (or the last quarter, for a short
    /// timeout), because an attempt that timed out would leave the outcome unknown.
    ///
    /// # Errors
    /// The [`WriteError`] tells you whether nothing was written or the outcome is unknown.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write(&self, data: C::D) -> Result<WriteReply<C>, WriteError> {
        self.submit(None, data).await
    }

    async fn submit(&self, session: Option<ClientSession>, data: C::D) -> Result<WriteReply<C>, WriteError> {
        let recorder = &self.replica.host.recorder;
        let operation = (recorder.describe_command)(&data);
        record_write(recorder, operation, self.check_and_submit(session, data)).await
    }

    async fn check_and_submit(
        &self,
        session: Option<ClientSession>,
        data: C::D,
    ) -> Result<WriteReply<C>, WriteError> {
        if let Some(key) = key_of(&self.replica, &data) {
            Box::pin(check_key(&self.replica, key)).await?;
        }
        submit::write(&self.replica, session, data).await
    }

    /// Opens a client session, in which a write takes effect only once even if it is retried. You can call
    /// this on any node.
    ///
    /// The returned session has sequence number 0; increment it before each new write. A session supports one
    /// write at a time, and expires an hour after its last write.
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
    /// The same as for [`write`](Self::write). Returns [`WriteError::NoSessions`] if the cluster version does
    /// not support sessions.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn open_session(&self) -> Result<ClientSession, WriteError> {
        submit::open_session(&self.replica).await
    }

    /// Like [`write`](Self::write), but in a client session, where a write takes effect only once.
    ///
    /// The node therefore also retries attempts whose outcome is unknown, until `write_timeout_ms` expires.
    /// If the outcome is still unknown, call this again on any node with the same session, sequence number
    /// and proposal.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write), plus [`WriteError::SessionOver`] and
    /// [`WriteError::ReplyDropped`]. An error saying that nothing was written applies only to this call, not
    /// to an earlier one with the same sequence number.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect, but not after the session's next write.
    pub async fn write_in_session(
        &self,
        session: ClientSession,
        data: C::D,
    ) -> Result<WriteReply<C>, WriteError> {
        self.submit(Some(session), data).await
    }

    /// Waits until this node's state satisfies `consistency`. You can call this on any node.
    ///
    /// Except with [`Consistency::Stale`], success means that this node has applied everything that was
    /// committed when you made the call.
    ///
    /// # Errors
    /// Fails if no leader confirms the read within `read_timeout_ms`, if `consistency` asks for a lease read
    /// and leases are disabled, or while the state is [fenced](crate::NodeBuilder::fence_differing_states).
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn confirm_read(&self, consistency: Consistency) -> Result<(), ReadError> {
        let fence = self.raft().state_fence();
        check_fence(fence.as_ref())?;
        self.replica.confirmed(consistency).await?;
        check_fence(fence.as_ref())
    }

    /// Streams a backup of the application's state. Write the bytes to a file, which
    /// [`Backup`](crate::Backup) can then read and restore.
    ///
    /// By default, the backup includes every write that was acknowledged before the call. With
    /// [`Consistency::Stale`], it includes whatever this node has. The node takes a new snapshot if its
    /// current one is too old.
    ///
    /// The backup covers all groups in the cluster. Each comes from a node that has a replica of it, and each
    /// is captured at a different moment. The backup is refused if a group has had no leader for ten seconds.
    /// If there are groups outside a plan, all members must be reachable, unless you ask for a stale backup.
    ///
    /// # Errors
    /// See [`BackupError`]. If the stream returns an error, the backup is incomplete and cannot be restored.
    pub async fn backup(
        &self,
        consistency: Consistency,
    ) -> Result<BoxStream<'static, Result<Bytes, StorageError>>, BackupError> {
        self.backup_leaving_out(consistency, []).await
    }

    /// Like [`backup`](Self::backup), but leaves out `groups`, so that a stopped group does not keep you from saving the
    /// others. They are left out even if they are running.
    ///
    /// Unless `groups` is empty, the result is a partial backup. It [lists](crate::Backup::missing_groups) the missing
    /// groups and their slots, is restored only with `Restore::accept_missing_groups`, and does not count as the last backup
    /// in the metrics. Releases up to 0.5.0 refuse the file.
    ///
    /// # Errors
    /// The same as for [`backup`](Self::backup). Also fails for group 0, and for a group that the cluster does not have.
    pub async fn backup_leaving_out(
        &self,
        consistency: Consistency,
        groups: impl IntoIterator<Item = u64>,
    ) -> Result<BoxStream<'static, Result<Bytes, StorageError>>, BackupError> {
        gather::backup(&self.replica, consistency, groups.into_iter().collect()).await
    }
}
