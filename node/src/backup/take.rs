//! The backup of one replica: a snapshot that is new enough, as a stream.

use std::time::Duration;

use futures::future::BoxFuture;
use openraft_engine::{LogId, LogIdOptionExt};

use super::yielding::yielding;
use crate::base::requirements::GROUP;
use crate::erased::raft::AnySnapshot;
use crate::host::replica::Replica;
use crate::offline::backup::BackupError;
use crate::offline::backup::bundle::Pieces;
use crate::offline::backup::format::{Head, encoded};

/// How long to wait before looking again whether a snapshot is done.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a snapshot is ordered before its failure is reported: the first may have been begun too early.
const MAX_ATTEMPTS: u32 = 3;

/// The backup of this replica, with all entries up to `confirmed`. Without that, it has what is applied now.
/// `taken_at` is a time before the confirmation.
pub(super) fn backup_up_to(
    node: &Replica,
    confirmed: Option<LogId<u64>>,
    taken_at: u64,
) -> BoxFuture<'_, Result<Pieces, BackupError>> {
    Box::pin(async move {
        let end = match confirmed {
            Some(confirmed) => confirmed.index + 1,
            // Its snapshots are made when they are asked for.
            None if node.raft.has_state_on_disk() => 0,
            None => end_of_stale_backup(node).await?,
        };
        let snapshot = snapshot_up_to(node, end).await?;
        let Some((snapshot, last_log_id)) =
            snapshot.and_then(|found| found.meta.last_log_id.map(|last| (found, last)))
        else {
            return Err(BackupError::NoSnapshot { reason: "nothing has been written yet".to_owned() });
        };
        let head = Head {
            cluster: node.host.cluster_name.clone(),
            cluster_ids: if node.group().is_none() { node.host.cluster_ids() } else { Vec::new() },
            group: node.group().unwrap_or(GROUP),
            // The content has the form of this version.
            cluster_version: snapshot.meta.membership.membership.version().0,
            requires_token: snapshot.meta.membership.membership.requires_token(),
            app_version: snapshot.meta.membership.membership.app_version(),
            taken_at: Some(taken_at),
            is_stale: confirmed.is_none(),
            last_log_id,
            bytes: snapshot.source.len(),
        };
        let source = snapshot.source.into();
        Ok(encoded(&head, if node.raft.has_state_on_disk() { yielding(node, source) } else { source }))
    })
}

/// The index before which a stale backup has every entry. Orders a snapshot of what is applied now.
async fn end_of_stale_backup(node: &Replica) -> Result<u64, BackupError> {
    let raft = &*node.raft;
    let before = end_of(raft.current_snapshot().await?.as_ref());
    let ordered = raft.trigger_snapshot().await?;
    // The order is refused while an earlier snapshot is built. The metrics may lag, but are a lower bound
    // then.
    let shown = raft.metrics().applied.next_index();
    Ok(shown.max(before + u64::from(ordered)))
}

/// Waits for a snapshot that covers the entries before `end`, which are applied.
async fn snapshot_up_to(node: &Replica, end: u64) -> Result<Option<AnySnapshot>, BackupError> {
    let raft = &*node.raft;
    let mut attempts = 0;
    loop {
        let snapshot = raft.current_snapshot().await?;
        if end_of(snapshot.as_ref()) >= end {
            return Ok(snapshot);
        }
        drop(snapshot);
        attempts += u32::from(raft.trigger_snapshot().await?);
        if attempts > MAX_ATTEMPTS {
            let reason = "it failed to write one; see its log for the cause".to_owned();
            return Err(BackupError::NoSnapshot { reason });
        }
        // New metrics only shorten the pause. If the node has ended, the next order reports it.
        let shown = raft.metrics().snapshot;
        let changed = raft.wait_for(|metrics| metrics.snapshot != shown);
        let _ = node.host.env.timeout(POLL_INTERVAL, changed).await;
    }
}

/// The index after the last entry that `snapshot` covers.
fn end_of(snapshot: Option<&AnySnapshot>) -> u64 {
    snapshot.and_then(|snapshot| snapshot.meta.last_log_id).next_index()
}
