//! Whether a replica should be sent requests.

use std::sync::Weak;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft_adapters::engine::LogIdOptionExt;
use openraft_core::{Fatal, ReadPolicy};
use tokio::sync::{Mutex, watch};

use crate::base::error::ReadyError;
use crate::base::sets::named;
use crate::base::status::DiskStatus;
use crate::cluster::inventory::lag::take_with_lag;
use crate::erased::error::{CallError, TooManyReads};
use crate::erased::metrics::Metrics;
use crate::host::Phase;
use crate::host::reasons::waits_for_state;
use crate::host::replica::Replica;
use crate::safeguards::dials::report::why_cut_off;

/// How many committed entries may be unapplied on a node that reports itself as ready.
const READY_LAG_ENTRIES: u64 = 1_000;

/// The time limit of the readiness check, in which the node must reach the leader and apply the committed
/// entries.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the other members may take to report their groups. Many probes time out after a second.
const GROUPS_TIMEOUT: Duration = Duration::from_millis(500);
/// For how long after the start a leader that does not report in time keeps the node unready. This is limited,
/// because the leader may always be that slow.
const SILENT_LEADER_GRACE: Duration = Duration::from_secs(60);

/// How often a node checks whether it should start or stop taking clients.
const GATE_INTERVAL: Duration = Duration::from_millis(100);

/// Whether [`ready`] can stop waiting.
fn is_decided(metrics: &Metrics) -> bool {
    metrics.fatal.is_some() || metrics.removed || metrics.current_leader.is_some()
}

/// See [`RaftNode::ready`](crate::RaftNode::ready).
pub(crate) async fn ready(node: &Replica) -> Result<(), ReadyError> {
    let mut standing = node.standing.clone();
    loop {
        standing.borrow_and_update();
        let metrics = node.raft.metrics();
        if let Some(fatal) = &metrics.fatal {
            return Err(ReadyError::Stopped(node.host.why_stopped(fatal.clone())));
        }
        if let Some(reason) = node.why_no_member_given(&metrics) {
            return Err(ReadyError::NoMember { reason });
        }
        if metrics.current_leader.is_some() {
            return Ok(());
        }
        tokio::select! {
            biased;
            decided = node.raft.wait_for(is_decided) => if decided.is_none() {
                return Err(ReadyError::Stopped(stopped(node).await));
            },
            // If the sender was dropped, this branch is disabled, and the last value stays valid.
            Ok(()) = standing.changed() => {}
        }
    }
}

/// See [`RaftNode::stopped`](crate::RaftNode::stopped).
pub(crate) async fn stopped(node: &Replica) -> Fatal {
    let ended = node.raft.wait_for_event(|_| false).await;
    node.host.why_stopped(ended.err().unwrap_or(Fatal::Stopped))
}

/// See [`RaftNode::why_not_ready`](crate::RaftNode::why_not_ready).
pub(crate) fn why_not_ready(node: &Replica) -> Option<String> {
    let metrics = node.raft.metrics();
    if let Some(fatal) = &metrics.fatal {
        return Some(node.host.why_stopped(fatal.clone()).to_string());
    }
    if *node.host.phase.borrow() >= Phase::Closing {
        return Some("the node is shutting down".to_owned());
    }
    if let Some(reason) = node.why_no_member().or_else(|| node.quarantine_advice(&metrics)) {
        return Some(reason);
    }
    if let Some(awaited) = waits_for_state(&*node.raft) {
        return Some(format!("the node is waiting {awaited}"));
    }
    if metrics.current_leader.is_none() {
        return Some(node.why_no_leader());
    }
    if let Some(reason) = why_cut_off(node, &metrics) {
        return Some(reason);
    }
    let committed = metrics.committed.next_index();
    let applied = metrics.applied.next_index();
    (committed > applied + READY_LAG_ENTRIES).then(|| {
        format!("the node has {} committed entries to apply before it is up to date", committed - applied)
    })
}

/// See [`RaftNode::check_ready`](crate::RaftNode::check_ready).
pub(crate) fn check_ready(node: &Replica) -> BoxFuture<'_, Result<(), String>> {
    Box::pin(async move {
        if let Some(reason) = why_not_ready(node) {
            return Err(reason);
        }
        let read = node.raft.ensure_linearizable(ReadPolicy::Follower);
        match node.host.env.timeout(READY_TIMEOUT, read).await {
            // An overloaded node counts as ready: it tells its clients to wait.
            Ok(Ok(_) | Err(CallError::Refused(TooManyReads { .. }))) => check_groups(node).await,
            Ok(Err(error)) => Err(node.with_unreachable_members(format!("cannot reach the leader: {error}"))),
            Err(_) => Err(why_not_ready(node).unwrap_or_else(|| {
                let disk = node.host.budget.probe().status();
                let metrics = node.raft.metrics();
                why_behind(disk.as_ref(), metrics.flushed < metrics.last_log)
            })),
        }
    })
}

/// Keeps `takes_clients` up to date until the node shuts down. It becomes true once the node is ready, and false again only if
/// the node loses its state or its membership. A node that is merely cut off can still serve stale reads.
pub(crate) async fn gate_clients(node: Weak<Replica>, takes_clients: watch::Sender<bool>) {
    // Only a borrowed handle is kept, so that dropping the node stops it immediately.
    while let Some(node) = node.upgrade().map(|node| node.borrowed()) {
        if *node.host.phase.borrow() >= Phase::Closing {
            return;
        }
        let took_clients = *takes_clients.borrow();
        let can_serve = if took_clients {
            node.raft.state_loss().is_none() && node.why_no_member().is_none()
        } else {
            check_ready(&node).await.is_ok()
        };
        takes_clients.send_replace(can_serve);

        let env = node.host.env.clone();
        drop(node);
        env.sleep(GATE_INTERVAL).await;
    }
}

/// Whether this node's replicas of the other groups have caught up since it started. They are not checked
/// again after that, so that a burst of writes cannot make a serving node unready.
#[derive(Default)]
pub(crate) struct HasCaughtUp(Mutex<bool>);

/// Fails while a replica that runs and has a leader is catching up after the start. A rolling restart that
/// stopped the next node now would leave its group without a working majority.
async fn check_groups(node: &Replica) -> Result<(), String> {
    if node.group().is_some() {
        return Ok(());
    }
    let mut has_caught_up = node.host.features.get::<HasCaughtUp>().0.lock().await;
    if !*has_caught_up && node.host.running_groups().next().is_some() {
        let inventory = take_with_lag(node, GROUPS_TIMEOUT).await;
        let is_early = node.host.env.now().since(node.host.started) < SILENT_LEADER_GRACE;
        let behind = inventory.awaited_by(node.raft.replica().node_id, is_early);
        if !behind.is_empty() {
            return Err(format!(
                "the node has just started, and is catching up in {}",
                named("group", &behind)
            ));
        }
    }
    *has_caught_up = true;
    Ok(())
}

/// Why a node with a leader has not caught up in time. `is_writing` says whether some of its entries are not
/// durable yet.
fn why_behind(disk: Option<&DiskStatus>, is_writing: bool) -> String {
    let cause = match disk.and_then(DiskStatus::shortage) {
        Some(shortage) => format!("it is waiting {shortage}"),
        None if is_writing => {
            "its disk has not finished writing its entries, and may be slow or stuck".to_owned()
        }
        None => "it is catching up, or has lost its leader".to_owned(),
    };
    format!("the node did not catch up with the committed entries within a second: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_behind_names_its_disk_if_that_is_full_or_has_not_written() {
        let disk = |free_bytes| DiskStatus { free_bytes, needed_bytes: 100, ..DiskStatus::default() };
        for (free, is_writing, words) in [
            (0, true, "0 MiB are left (or no inodes)"),
            (99, false, "for free space on its disk"),
            (100, true, "slow or stuck"),
            (100, false, "catching up"),
        ] {
            let said = why_behind(Some(&disk(free)), is_writing);
            assert!(said.contains(words), "{said}");
        }
    }
}
