//! Keeps the log, which all groups share, within its share of the disk. Also keeps the budget's reserve and the ballast
//! file up to date.
//!
//! When the log's files exceed the share, the groups in the oldest segments take a snapshot and purge, until the log is down
//! to half of the share. The newer half stays, so followers that keep up never need a snapshot.
//!
//! - A snapshot transfer that is advancing keeps its entries for as long as the disk has space for checkpoints. Writes are
//!   slowed down instead.
//! - A replica that is quarantined or has lost its state is not purged for space, because its log may be the last copy.
//! - An idle node purges the groups in which it is left behind. Their leaders decide by its free space whether it can catch up,
//!   and no new entries would push the old ones out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft_adapters::Env;
use openraft_engine::{LogIdOptionExt, Timestamp};

use super::Capacity;
use super::ballast::BallastKeeper;
use crate::budget::Budget;
use crate::budget::disk::{Disk, Purpose, write_delay};
use crate::erased::groups::AnyGroups;
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;
use crate::host::{Host, Phase};

/// The usual pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause while snapshots are pending, or while the log is being written to and it or the disk is near its limit.
const URGENT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often a log that exceeds its share is shrunk.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);
/// A log that has had hardly any writes for this long returns its unused space.
const IDLE_AFTER: Duration = Duration::from_secs(30);
/// The sizes of the states are assumed to be stable this long after the last write.
const SIZES_SETTLE_AFTER: Duration = Duration::from_secs(10);
/// How many groups may build a snapshot at the same time.
const MAX_CONCURRENT_SNAPSHOTS: u64 = 16;
/// After this time, a slow or failed snapshot no longer counts towards [`MAX_CONCURRENT_SNAPSHOTS`].
const SLOW_SNAPSHOT_AFTER: Duration = Duration::from_secs(2);
/// After this time, an unfinished snapshot is triggered again.
const SNAPSHOT_RETRY_AFTER: Duration = Duration::from_secs(10);

/// Starts the task, unless the store cannot measure its disk. It ends when the node begins to close.
pub(crate) fn start_bounding_log(node: &Arc<Replica>) {
    if node.host.budget.disk().is_none() {
        return;
    }
    let env = &node.host.env;
    let closing = node.host.reached(Phase::Closing);
    let rounds = LogBound::new(env.now()).run(Arc::downgrade(node), env.clone());
    env.spawn("log-bound", async move {
        tokio::select! {
            biased;
            () = closing => {}
            () = rounds => {}
        }
    });
}

/// The state of the task.
struct LogBound {
    writes: WriteTracker,
    shrunk_at: Timestamp,
    /// Whether the last round allowed the log to keep purged segments for reuse.
    keeps_spares: bool,
    /// Whether the last round purged groups in which this node is left behind. The next one returns their space.
    has_purged_while_behind: bool,
    /// The snapshots that this task has triggered and that have not finished, by group.
    pending_snapshots: BTreeMap<u64, PendingSnapshot>,
    ballast: BallastKeeper,
}

struct PendingSnapshot {
    triggered_at: Timestamp,
    /// The index after the previous snapshot. The new one has finished when the group's snapshot ends later.
    previous_end: u64,
}

impl LogBound {
    fn new(now: Timestamp) -> Self {
        Self {
            writes: WriteTracker::new(now),
            shrunk_at: now,
            keeps_spares: false,
            has_purged_while_behind: false,
            pending_snapshots: BTreeMap::new(),
            ballast: BallastKeeper::default(),
        }
    }

    /// Runs until the node is gone or its disk can no longer be measured. The task must not keep the node running, so it
    /// never holds the `Replica` across an await, and holds none of its parts while it sleeps.
    async fn run(mut self, weak_node: Weak<Replica>, env: Env) {
        loop {
            let Some(node) = weak_node.upgrade() else { return };
            let host = node.host.clone();
            let group_0 = node.raft.clone();
            drop(node);

            let Some(disk) = host.budget.disk() else { return };
            self.ballast.check(&host, &disk).await;
            let pause = self.round(&host, &group_0, &disk).await;
            drop(host);
            drop(group_0);
            env.sleep(pause).await;
        }
    }

    /// Checks the log once, and returns the pause before the next round.
    async fn round(&mut self, host: &Host, group_0: &Arc<dyn AnyRaft>, disk: &Disk) -> Duration {
        let budget = &host.budget;
        let now = host.env.now();
        let share = budget.log_share(disk);
        let written_bytes = budget.probe().status().map_or(0, |status| status.bytes);
        let activity = self.writes.observe(now, written_bytes, disk.unit);

        // A node may have thousands of states, so they are rarely measured once their sizes have settled.
        // On a full disk they also shrink without writes, when a replica is deleted or a file is rewritten.
        if activity.is_recently_written || activity.is_idle || disk.allowance(Purpose::NewData) == 0 {
            update_reserve(host, disk);
        }
        let must_drop_spares = self.fit_segments(host, disk, share);

        let exceeds_share = disk.log > share;
        let replicas = LocalReplicas { group_0, other_groups: host.groups() };
        let mut is_held_by_transfer = false;
        if exceeds_share && takes_snapshots(host) {
            let purge_ends = budget.probe().oldest_entries(share / 2);
            is_held_by_transfer = self.purge(host, &replicas, disk, purge_ends).await;
        } else if activity.has_been_idle && takes_snapshots(host) {
            self.purge_where_left_behind(host, &replicas, disk).await;
        }
        let awaits_snapshots = exceeds_share && !self.pending_snapshots.is_empty();
        // Writes must not outrun slow checkpoints once the excess is a good part of the free space.
        let is_outrun = awaits_snapshots && disk.log - share > disk.allowance(Purpose::NewData) / 4;
        let delay =
            if is_held_by_transfer || is_outrun { write_delay(disk.log, share) } else { Duration::ZERO };
        budget.delay_writes(delay);

        if activity.is_idle {
            checkpoint_idle_group_0(host, group_0, disk).await;
        }

        let is_shrink_due = exceeds_share && now.since(self.shrunk_at) >= SHRINK_INTERVAL;
        // The store skips a shrink that it cannot make at once, so this is repeated in each idle period.
        let is_idle_shrink_due =
            activity.is_idle && (disk.log > disk.unit || !replicas.left_behind(host).is_empty());
        if is_shrink_due || is_idle_shrink_due || must_drop_spares {
            self.shrunk_at = now;
            budget.probe().shrink_log(disk.log_copy_limit());
        }

        let is_near_a_limit = disk.log > share / 2 || disk.allowance(Purpose::Move) <= disk.unflushed;
        if awaits_snapshots || (activity.is_busy && is_near_a_limit) {
            URGENT_CHECK_INTERVAL
        } else {
            CHECK_INTERVAL
        }
    }

    /// Tells the log how to size its segments, and how many purged ones to keep. Returns whether it has just lost the
    /// permission to keep any.
    fn fit_segments(&mut self, host: &Host, disk: &Disk, share: u64) -> bool {
        // A log that cannot be purged gets larger segments as it grows, or it would consist of very many files.
        let expected_log_bytes = share.max(disk.log.min(disk.free.saturating_mul(2)));
        let spare_bytes = disk.log_spares(host.config.snapshot_every_bytes);
        host.budget.probe().fit_log_into(expected_log_bytes, spare_bytes);

        let kept_spares = self.keeps_spares;
        self.keeps_spares = spare_bytes > 0;
        kept_spares && !self.keeps_spares
    }

    /// Purges all applied entries of the groups in which this node is left behind, and returns their space.
    ///
    /// In-memory states are left alone, because their snapshot may cost more than it frees.
    async fn purge_where_left_behind(&mut self, host: &Host, replicas: &LocalReplicas<'_>, disk: &Disk) {
        if self.has_purged_while_behind {
            host.budget.probe().shrink_log(disk.log_copy_limit());
        }

        let mut purge_ends = Vec::new();
        for group in replicas.left_behind(host) {
            let Some(raft) = replicas.get(group) else { continue };
            let metrics = raft.metrics();
            if raft.has_state_on_disk() && !may_have_last_copy(&*raft) && metrics.purged < metrics.applied {
                purge_ends.push((group, metrics.applied.next_index()));
            }
        }

        self.has_purged_while_behind = !purge_ends.is_empty();
        if self.has_purged_while_behind {
            self.purge(host, replicas, disk, purge_ends).await;
        }
    }

    /// Purges each group's entries before its index in `purge_ends`, as far as its snapshot covers them, and triggers a snapshot
    /// for the rest. Returns whether a snapshot transfer has kept some of those entries.
    async fn purge(
        &mut self,
        host: &Host,
        replicas: &LocalReplicas<'_>,
        disk: &Disk,
        purge_ends: Vec<(u64, u64)>,
    ) -> bool {
        let now = host.env.now();
        self.forget_finished_snapshots(now, replicas);
        let mut snapshots_allowed = self.snapshots_allowed(now, &host.budget, disk);

        let mut is_held_by_transfer = false;
        for (group, purge_end) in purge_ends {
            let Some(raft) = replicas.get(group) else { continue };
            if may_have_last_copy(&*raft) {
                continue;
            }

            let metrics = raft.metrics();
            let snapshot_end = metrics.snapshot.next_index();
            let needs_snapshot = snapshot_end < purge_end.min(metrics.applied.next_index());
            if needs_snapshot
                && !self.pending_snapshots.contains_key(&group)
                && snapshots_allowed > 0
                && raft.trigger_snapshot().await == Ok(true)
            {
                self.pending_snapshots
                    .insert(group, PendingSnapshot { triggered_at: now, previous_end: snapshot_end });
                snapshots_allowed -= 1;
            }

            if snapshot_end > metrics.purged.next_index() {
                let spares_transfers = disk.allowance(Purpose::PeerView) > 0;
                if raft.purge_for_space(purge_end, spares_transfers).await == Ok(true) {
                    is_held_by_transfer = true;
                }
            }
        }
        is_held_by_transfer
    }

    /// Also forgets the snapshots that are due for a retry, and those of replicas that are gone.
    fn forget_finished_snapshots(&mut self, now: Timestamp, replicas: &LocalReplicas<'_>) {
        self.pending_snapshots.retain(|group, pending| {
            if now.since(pending.triggered_at) >= SNAPSHOT_RETRY_AFTER {
                return false;
            }
            replicas
                .get(*group)
                .is_some_and(|raft| raft.metrics().snapshot.next_index() <= pending.previous_end)
        });
    }

    /// How many more snapshots may be triggered now.
    fn snapshots_allowed(&self, now: Timestamp, budget: &Budget, disk: &Disk) -> u64 {
        let limit = budget.snapshots_that_fit(disk).min(MAX_CONCURRENT_SNAPSHOTS);
        // If the budget sets the limit, slow snapshots keep counting, because they still use their space.
        let counts_for =
            if limit < MAX_CONCURRENT_SNAPSHOTS { SNAPSHOT_RETRY_AFTER } else { SLOW_SNAPSHOT_AFTER };
        let building =
            self.pending_snapshots.values().filter(|pending| now.since(pending.triggered_at) < counts_for);
        limit.saturating_sub(building.count() as u64)
    }
}

/// Looks up this node's running replicas by group.
struct LocalReplicas<'a> {
    group_0: &'a Arc<dyn AnyRaft>,
    other_groups: Option<Arc<dyn AnyGroups>>,
}

impl LocalReplicas<'_> {
    fn get(&self, group: u64) -> Option<Arc<dyn AnyRaft>> {
        if group == 0 {
            return Some(self.group_0.clone());
        }
        Some(self.other_groups.as_ref()?.replica(group)?.raft)
    }

    /// The groups in which this node is left behind.
    fn left_behind(&self, host: &Host) -> BTreeSet<u64> {
        Capacity::on(host).left_behind.groups_of(self.group_0.replica().node_id)
    }
}

/// Derives how active the log is from the total number of bytes that it has written.
struct WriteTracker {
    /// The total at the last check.
    written_bytes: u64,
    /// When the total last changed.
    written_at: Timestamp,
    /// The start of the current period with hardly any writes, and the total at that time.
    quiet_since: Timestamp,
    written_bytes_before_quiet: u64,
    /// See [`Activity::has_been_idle`].
    has_been_idle: bool,
}

/// How active the log is at one check.
#[derive(Debug, PartialEq, Eq)]
struct Activity {
    /// It has been written to since the last check.
    is_busy: bool,
    /// It has been written to within [`SIZES_SETTLE_AFTER`].
    is_recently_written: bool,
    /// It has just completed a period of [`IDLE_AFTER`] with hardly any writes. This holds for one check per period.
    is_idle: bool,
    /// It has completed such a period, and has had hardly any writes since.
    has_been_idle: bool,
}

impl WriteTracker {
    fn new(now: Timestamp) -> Self {
        Self {
            written_bytes: 0,
            written_at: now,
            quiet_since: now,
            written_bytes_before_quiet: 0,
            has_been_idle: false,
        }
    }

    /// Takes the current total. Up to a sixteenth of the disk's `unit` in one period counts as hardly any writes.
    fn observe(&mut self, now: Timestamp, written_bytes: u64, unit: u64) -> Activity {
        let is_busy = written_bytes != self.written_bytes;
        if is_busy {
            self.written_bytes = written_bytes;
            self.written_at = now;
        }

        let is_quiet = written_bytes.saturating_sub(self.written_bytes_before_quiet) <= unit / 16;
        let is_idle = is_quiet && now.since(self.quiet_since) >= IDLE_AFTER;
        if !is_quiet || is_idle {
            self.quiet_since = now;
            self.written_bytes_before_quiet = written_bytes;
            self.has_been_idle = is_idle;
        }
        let is_recently_written = now.since(self.written_at) < SIZES_SETTLE_AFTER;
        Activity { is_busy, is_recently_written, is_idle, has_been_idle: self.has_been_idle }
    }
}

/// Passes the current sizes of the states to the budget.
fn update_reserve(host: &Host, disk: &Disk) {
    if let Some(states) = &Capacity::on(host).states {
        host.budget.record_state_sizes(disk, &states.footprints());
        host.budget.record_unused_pages(states.unused_bytes());
    }
}

/// The log of a replica that is quarantined or has lost its state may be the last copy of its entries.
fn may_have_last_copy(raft: &dyn AnyRaft) -> bool {
    raft.metrics().quarantine.is_some() || raft.state_loss().is_some()
}

/// Whether any snapshot trigger is configured. Without one, the application wants to keep its logs.
fn takes_snapshots(host: &Host) -> bool {
    let config = &host.config;
    config.snapshot_every_entries.is_some()
        || config.snapshot_every_bytes.is_some()
        || config.snapshot_interval_ms.is_some()
}

/// Triggers a checkpoint if group 0 keeps old segments of an idle log in use. `openraft-multi` purges the other idle groups.
///
/// In-memory states are left alone, because their snapshot may cost more than it frees.
async fn checkpoint_idle_group_0(host: &Host, group_0: &Arc<dyn AnyRaft>, disk: &Disk) {
    if disk.log > disk.unit
        && group_0.has_state_on_disk()
        && takes_snapshots(host)
        && !may_have_last_copy(&**group_0)
        && host.budget.probe().oldest_entries(disk.unit).iter().any(|(group, _)| *group == 0)
    {
        // This fails only if the replica has stopped, and then there is nothing to purge.
        let _ = group_0.trigger_snapshot().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_idle_once_in_each_period_with_hardly_any_writes() {
        const UNIT: u64 = 160;
        let mut writes = WriteTracker::new(Timestamp::ZERO);
        let table = [
            // second, written_bytes, is_busy, is_recently_written, is_idle, has_been_idle
            (1, 11, true, true, false, false),
            (10, 11, false, true, false, false),
            (11, 11, false, false, false, false),
            (30, 21, true, true, false, false),
            (31, 21, false, true, true, true),
            (32, 21, false, true, false, true),
            (61, 21, false, false, true, true),
            (91, 32, true, true, false, false),
        ];
        for (second, written_bytes, is_busy, is_recently_written, is_idle, has_been_idle) in table {
            let now = Timestamp::ZERO + Duration::from_secs(second);
            let expected = Activity { is_busy, is_recently_written, is_idle, has_been_idle };
            assert_eq!(writes.observe(now, written_bytes, UNIT), expected, "second {second}");
        }
    }
}
