//! Transfers the leadership of this node's groups when its disk is stuck. An idle leader writes nothing, so
//! it would notice only at its next write, which would then wait for the whole stall timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::RaftTypeConfig;
use openraft_engine::Timestamp;

use crate::concurrent::{MAX_CONCURRENCY, any_succeeds};
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::lifecycle::replicas::Replicas;
use crate::upkeep::round::UpkeepRound;
use crate::upkeep::survey::SurveyCache;

/// Spawns the task, which ends when the groups shut down. It is separate from the main task, which may itself
/// be waiting for the disk.
pub(super) fn spawn<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    surveys: Arc<SurveyCache<C>>,
    is_stuck: Arc<AtomicBool>,
) {
    let weak = Arc::downgrade(replicas);
    let env = replicas.parts.env.clone();
    replicas.parts.env.spawn("group-disk", async move {
        let mut watch = DiskWatch { write: None, since: env.now(), is_stuck };
        while let Some(UpkeepRound { replicas, .. }) = &UpkeepRound::next(&weak, &env).await {
            // After a shutdown there is no next round.
            let _ = replicas.changes.until_stopped(watch.check(replicas, &surveys)).await;
        }
    });
}

/// The write that the store had not finished at the last check, and when it was first seen.
struct DiskWatch {
    write: Option<u64>,
    since: Timestamp,
    /// Whether that write has taken longer than the stall timeout.
    is_stuck: Arc<AtomicBool>,
}

impl DiskWatch {
    /// Checks the store, and hands over all groups once if a write has taken longer than the stall timeout.
    async fn check<C: RaftTypeConfig>(&mut self, replicas: &Replicas<C>, surveys: &SurveyCache<C>) {
        let write = replicas.parts.store.unfinished_write();
        let now = replicas.parts.env.now();
        if write.is_none() || write != self.write {
            self.write = write;
            self.since = now;
        }
        let limit = replicas.parts.config.stall_timeout_ms.map(Duration::from_millis);
        let stuck = limit.is_some_and(|limit| now.since(self.since) > limit);
        let was_stuck = self.is_stuck.swap(stuck, Ordering::Relaxed);
        if was_stuck || !stuck {
            return;
        }
        let led: Vec<u64> = surveys.current(replicas).led.iter().map(|(group, _)| *group).collect();
        let mut led = replicas.running_of(&led);
        led.retain(|running| others_are_a_quorum(&running.raft.metrics().borrow()));
        tracing::warn!(
            groups = led.len(),
            "a disk write is stuck; transferring leadership of the groups that this node leads"
        );
        for batch in led.chunks(MAX_CONCURRENCY) {
            let attempts = batch.iter().map(|running| hand_over(replicas, &*running.raft).boxed()).collect();
            let has_moved = any_succeeds(attempts).await;
            // If no group has moved, the other disks may be stuck too. Then the remaining leaders can at
            // least serve reads.
            if !has_moved || replicas.parts.store.unfinished_write() != write {
                break;
            }
        }
    }
}

/// Whether the followers that answer can elect a leader without this node, which cannot store a vote.
fn others_are_a_quorum<C: RaftTypeConfig>(metrics: &Metrics<C>) -> bool {
    metrics.membership.membership.voters().iter().all(|voters| {
        let reachable =
            voters.iter().filter(|id| metrics.followers.get(*id).is_some_and(|follower| follower.reachable));
        2 * reachable.count() > voters.len()
    })
}

/// Returns whether another node leads now, or this replica has ended.
async fn hand_over<C: RaftTypeConfig>(replicas: &Replicas<C>, raft: &dyn AnyRaft<C>) -> bool {
    // The result is ignored: only the appearance of a new leader shows that it has worked.
    let _ = raft.transfer_leader(None).await;
    let followed =
        raft.wait_for_event(&|metrics| metrics.current_leader.is_some_and(|leader| leader != metrics.id));
    let timeout = Duration::from_millis(replicas.parts.config.election_timeout_max_ms);
    replicas.parts.env.timeout(timeout, followed).await.is_ok()
}
