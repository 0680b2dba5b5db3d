//! Whether a replica should be sent requests.

use std::time::Duration;

use openraft_adapters::engine::LogIdOptionExt;
use openraft_core::{ReadIndexError, ReadPolicy};

use super::report::DiskStatus;
use crate::host::Phase;
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

/// How many committed entries may wait to be applied on a node that calls itself ready.
const READY_LAG_ENTRIES: u64 = 1_000;

/// The time limit of the readiness check, in which the node must reach the leader and apply the committed entries.
const READY_WITHIN: Duration = Duration::from_secs(1);

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Why the node should be sent no requests, if it should not.
    pub fn why_not_ready(&self) -> Option<String> {
        let metrics = self.raft().metrics().borrow().clone();
        if let Some(fatal) = &metrics.fatal {
            return Some(self.host().why_stopped(fatal.clone()).to_string());
        }
        if *self.host().phase.borrow() >= Phase::Closing {
            return Some("the node is shutting down".to_owned());
        }
        if let Some(reason) = self.why_no_member().or_else(|| self.misfit(&metrics)) {
            return Some(reason);
        }
        if metrics.current_leader.is_none() {
            return Some(self.why_no_leader());
        }
        if let Some(reason) = self.why_cut_off(&metrics) {
            return Some(reason);
        }
        let (committed, applied) = (metrics.committed.next_index(), metrics.applied.next_index());
        (committed > applied + READY_LAG_ENTRIES).then(|| {
            format!("the node has {} committed entries to apply before it is up to date", committed - applied)
        })
    }

    /// As [`why_not_ready`](Self::why_not_ready), but asks the leader: a node is ready if it has, within a second, everything that
    /// was committed when this was called.
    ///
    /// # Errors
    /// Why it is not, in words for an operator.
    pub async fn check_ready(&self) -> Result<(), String> {
        if let Some(reason) = self.why_not_ready() {
            return Err(reason);
        }
        let read = self.raft().ensure_linearizable(ReadPolicy::Follower);
        match self.host().env.timeout(READY_WITHIN, read).await {
            // An overloaded node counts as ready: it tells its clients to wait.
            Ok(Ok(_) | Err(ReadIndexError::Overloaded)) => Ok(()),
            Ok(Err(error)) => Err(self.with_the_missing(format!("the leader is not reached: {error}"))),
            Err(_) => Err(self.why_not_ready().unwrap_or_else(|| {
                let disk = (self.host().disk)();
                let metrics = self.raft().metrics();
                let metrics = metrics.borrow();
                why_behind(disk.as_ref(), metrics.flushed < metrics.last_log)
            })),
        }
    }
}

/// Why a node with a leader has not caught up in time. `is_writing` says whether some of its entries are not durable yet.
fn why_behind(disk: Option<&DiskStatus>, is_writing: bool) -> String {
    let cause = match disk.and_then(DiskStatus::shortage) {
        Some(shortage) => format!("it waits {shortage}"),
        None if is_writing => "its disk has not written all its entries, and may be slow or stuck".to_owned(),
        None => "it is catching up, or has lost its leader".to_owned(),
    };
    format!("the node did not have everything that is committed within a second: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_behind_names_its_disk_if_that_is_full_or_has_not_written() {
        let disk = |free_bytes| DiskStatus { free_bytes, needed_bytes: 100, ..DiskStatus::default() };
        for (free, is_writing, words) in [
            (0, true, "0 MiB are left (or no inodes)"),
            (99, false, "for room on its disk"),
            (100, true, "slow or stuck"),
            (100, false, "catching up"),
        ] {
            let said = why_behind(Some(&disk(free)), is_writing);
            assert!(said.contains(words), "{said}");
        }
    }
}
