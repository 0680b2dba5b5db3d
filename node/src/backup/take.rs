//! Backs up one replica by streaming a snapshot that is recent enough.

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

/// How often to check whether a snapshot is done.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many snapshots are triggered before a failure is reported. The first one may have started too early.
const MAX_ATTEMPTS: u32 = 3;

/// Backs up this replica with all entries up to `confirmed`, or else with those that are applied now. `taken_at`
/// is a time before the confirmation.
pub(super) fn backup_up_to(
    node: &Replica,
    confirmed: Option<LogId<u64>>,
    taken_at: u64,
) -> BoxFuture<'_, Result<Pieces, BackupError>> {
    Box::pin(async move {
        let end = match confirmed {
            Some(confirmed) => confirmed.index + 1,
            // An on-disk state creates its snapshots on demand.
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
            // This version determines the format of the content.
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

/// Triggers a snapshot of what is applied now. Returns the index before which a stale backup has every entry.
async fn end_of_stale_backup(node: &Replica) -> Result<u64, BackupError> {
    let raft = &*node.raft;
    let before = end_of(raft.current_snapshot().await?.as_ref());
    let is_triggered = raft.trigger_snapshot().await?;
    let min_end = if is_triggered { before + 1 } else { before };
    // The trigger is refused while an earlier snapshot is being built. The metrics may lag, but are a lower bound.
    let applied_end = raft.metrics().applied.next_index();
    Ok(applied_end.max(min_end))
}

/// Waits for a snapshot that covers the entries before `end`, which must already be applied.
async fn snapshot_up_to(node: &Replica, end: u64) -> Result<Option<AnySnapshot>, BackupError> {
    let raft = &*node.raft;
    let mut attempts = 0;
    loop {
        let snapshot = raft.current_snapshot().await?;
        if end_of(snapshot.as_ref()) >= end {
            return Ok(snapshot);
        }
        drop(snapshot);
        if raft.trigger_snapshot().await? {
            attempts += 1;
        }
        if attempts > MAX_ATTEMPTS {
            let reason = "it failed to write one; see its log for the cause".to_owned();
            return Err(BackupError::NoSnapshot { reason });
        }
        // A change in the metrics only shortens the wait. If the node has stopped, the next trigger reports it.
        let last_snapshot = raft.metrics().snapshot;
        let changed = raft.wait_for(|metrics| metrics.snapshot != last_snapshot);
        let _ = node.host.env.timeout(POLL_INTERVAL, changed).await;
    }
}

/// The index after the last entry that `snapshot` covers.
fn end_of(snapshot: Option<&AnySnapshot>) -> u64 {
    snapshot.and_then(|snapshot| snapshot.meta.last_log_id).next_index()
}
