//! Lets idle groups take a snapshot and purge their logs, if these keep old parts of the node's store in use.
//! A group that gets no more writes never reaches its own limits for a snapshot. With thousands of such
//! groups, their entries would fill the disk, and every start would apply them again.

use std::collections::BTreeMap;
use std::time::Duration;

use litemap::LiteMap;
use openraft_adapters::{LogIdOf, RaftTypeConfig};

use crate::erased::raft::Action;
use crate::lifecycle::replicas::Replicas;
use crate::running::replica::Running;

/// How often the store is checked for old logs, in upkeep rounds. A group is idle if it has had no new entry
/// since the previous check.
const CHECK_EVERY: u64 = 30;
/// After how many checks a group is tried again if its log is still old: a follower may have needed the log,
/// or the snapshot may have failed.
const RETRY_AFTER: u64 = 120;
/// How many groups build such a snapshot at the same time.
const MAX_CONCURRENT_SNAPSHOTS: usize = 16;
/// How many rounds to wait for a snapshot.
const SNAPSHOT_TIMEOUT_ROUNDS: u64 = 60;
/// How long a state machine may take to return its current snapshot. Other upkeep work waits meanwhile.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(50);

/// The groups with old logs, and what is done about them.
pub(super) struct IdleLogs<C: RaftTypeConfig> {
    /// Each group's last entry at the latest check, and for how many earlier checks it has been unchanged.
    seen: LiteMap<u64, (LogIdOf<C>, u64)>,
    /// The idle ones that wait for their turn, with the bytes of their logs.
    waiting: BTreeMap<u64, u64>,
    building: Vec<Building<C>>,
}

/// A group whose log is purged once its snapshot covers the entry `covers`, or in `last_round` at the latest.
struct Building<C: RaftTypeConfig> {
    group: u64,
    covers: Option<LogIdOf<C>>,
    last_round: u64,
}

impl<C: RaftTypeConfig> IdleLogs<C> {
    pub(super) fn new() -> Self {
        Self { seen: LiteMap::new(), waiting: BTreeMap::new(), building: Vec::new() }
    }

    /// Called in each round of upkeep. It does not wait for the disk.
    pub(super) async fn compact(&mut self, replicas: &Replicas<C>, round: u64) {
        let config = &replicas.parts.config;
        // Without any of these limits, the application wants to keep its logs.
        if config
            .snapshot_every_entries
            .or(config.snapshot_every_bytes)
            .or(config.snapshot_interval_ms)
            .is_none()
        {
            return;
        }
        if round.is_multiple_of(CHECK_EVERY) {
            self.find_idle(replicas);
        }
        self.purge(replicas, round).await;
        self.begin_snapshots(replicas, round).await;
    }

    fn find_idle(&mut self, replicas: &Replicas<C>) {
        let before = std::mem::take(&mut self.seen);
        for (group, bytes) in replicas.parts.store.old_logs() {
            let last = replicas.running(group).and_then(|running| running.raft.metrics().borrow().last_log);
            let Some(last) = last else { continue };
            let unchanged = before.get(&group).filter(|(seen, _)| *seen == last);
            let checks = unchanged.map_or(0, |(_, checks)| checks + 1);
            self.seen.insert(group, (last, checks));
            if checks % RETRY_AFTER == 1 {
                self.waiting.insert(group, bytes);
            }
        }
        self.waiting.retain(|group, _| self.seen.get(group).is_some_and(|(_, checks)| *checks > 0));
    }

    async fn begin_snapshots(&mut self, replicas: &Replicas<C>, round: u64) {
        while self.building.len() < MAX_CONCURRENT_SNAPSHOTS
            && let Some((group, log_bytes)) = self.waiting.pop_first()
        {
            let Some(running) = replicas.running(group) else { continue };
            // A snapshot would purge the log too.
            if may_have_last_copy(&running) {
                continue;
            }
            let applied = running.raft.metrics().borrow().applied;
            let is_building = snapshot_pays_off(replicas, &running, log_bytes).await
                && running.raft.trigger(Action::Snapshot).await == Ok(true);
            // Without a new snapshot, only what the current one covers is purged.
            let covers = if is_building { applied } else { None };
            self.building.push(Building { group, covers, last_round: round + SNAPSHOT_TIMEOUT_ROUNDS });
        }
    }

    async fn purge(&mut self, replicas: &Replicas<C>, round: u64) {
        for building in std::mem::take(&mut self.building) {
            let Some(running) = replicas.running(building.group) else { continue };
            if may_have_last_copy(&running) {
                continue;
            }
            if running.raft.metrics().borrow().snapshot < building.covers && round < building.last_round {
                self.building.push(building);
            } else if running.raft.trigger(Action::Purge).await == Ok(true) {
                tracing::debug!(group = building.group, "the log of an idle group is purged");
            }
        }
    }
}

/// The log of a replica that is quarantined or has lost its state may be the last copy of its entries.
fn may_have_last_copy<C: RaftTypeConfig>(running: &Running<C>) -> bool {
    running.raft.metrics().borrow().misfit.is_some() || running.raft.state_loss().is_some()
}

/// Whether a new snapshot is worth building. One that is larger than the log costs more than it frees (thesis
/// 5.1.3).
async fn snapshot_pays_off<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
    log_bytes: u64,
) -> bool {
    if running.raft.has_state_on_disk() {
        return true;
    }
    match replicas.parts.env.timeout(ANSWER_TIMEOUT, running.raft.current_snapshot()).await {
        Ok(Ok(current)) => current.is_none_or(|snapshot| snapshot.source.len() <= log_bytes),
        _ => false,
    }
}
