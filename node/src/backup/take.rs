//! A backup from a running node: a snapshot that is new enough, as a stream.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use openraft_adapters::{Snapshot, StorageError};
use openraft_client::Consistency;
use openraft_engine::LogIdOptionExt;

use super::BackupError;
use super::format::{Head, encoded};
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

/// How long to wait before looking again whether a snapshot is done.
const PAUSE: Duration = Duration::from_millis(100);
/// How often a snapshot is ordered before its failure is reported: the first may have been begun too early.
const TRIES: u32 = 3;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// The state of the application as a backup, in pieces. By default it has every write that was acknowledged before the call;
    /// with [`Consistency::Stale`], what this node has. The node takes a snapshot for it if the one that it has is older.
    ///
    /// A backup holds only the group 0. So it is refused if this node has other groups, or any member that answers.
    ///
    /// [`Backup`](super::Backup) reads and restores what these bytes are when they are written to a file.
    ///
    /// # Errors
    /// See [`BackupError`]. If the stream returns an error, the backup is incomplete, and a restore refuses it.
    pub async fn backup(
        &self,
        consistency: Consistency,
    ) -> Result<BoxStream<'static, Result<Bytes, StorageError>>, BackupError> {
        if let Some(reason) = self.why_no_backup().await {
            return Err(BackupError::HasGroups { reason });
        }
        let end = match self.confirmed(consistency).await? {
            Some(confirmed) => confirmed.index + 1,
            None => self.end_of_stale_backup().await?,
        };
        let snapshot = self.snapshot_up_to(end).await?;
        let Some((snapshot, last_log_id)) =
            snapshot.and_then(|found| found.meta.last_log_id.map(|last| (found, last)))
        else {
            return Err(BackupError::NoSnapshot { reason: "nothing was written yet".to_owned() });
        };
        let head = Head {
            cluster: self.host().cluster_name.clone(),
            // The content has the form of this version.
            cluster_version: snapshot.meta.membership.membership.version().0,
            requires_token: snapshot.meta.membership.membership.requires_token(),
            last_log_id,
            bytes: snapshot.source.len(),
        };
        Ok(encoded(&head, snapshot.source.into()))
    }

    /// The index before which a stale backup has every entry. Orders a snapshot of what is applied now.
    async fn end_of_stale_backup(&self) -> Result<u64, BackupError> {
        let raft = self.raft();
        let before = end_of(raft.current_snapshot().await?.as_ref());
        let ordered = raft.trigger().snapshot().await?;
        // The order is refused while an earlier snapshot is built. The metrics may lag, but are a lower bound then.
        let shown = raft.metrics().borrow().applied.next_index();
        Ok(shown.max(before + u64::from(ordered)))
    }

    /// Waits for a snapshot that covers the entries before `end`, which are applied.
    async fn snapshot_up_to(&self, end: u64) -> Result<Option<Snapshot<C>>, BackupError> {
        let raft = self.raft();
        let (mut metrics, mut tries) = (raft.metrics(), 0);
        loop {
            let snapshot = raft.current_snapshot().await?;
            if end_of(snapshot.as_ref()) >= end {
                return Ok(snapshot);
            }
            drop(snapshot);
            tries += u32::from(raft.trigger().snapshot().await?);
            if tries > TRIES {
                let reason = "it could not write one; its log says why".to_owned();
                return Err(BackupError::NoSnapshot { reason });
            }
            // New metrics only shorten the pause. If the node has ended, the next order reports it.
            let shown = metrics.borrow().snapshot;
            let changed = metrics.wait_for(|metrics| metrics.snapshot != shown);
            let _ = self.host().env.timeout(PAUSE, changed).await;
        }
    }
}

/// The index after the last entry that `snapshot` covers.
fn end_of<C: NodeTypeConfig>(snapshot: Option<&Snapshot<C>>) -> u64 {
    snapshot.and_then(|snapshot| snapshot.meta.last_log_id).next_index()
}
