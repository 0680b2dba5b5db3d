//! Keeps the log of all groups within its share of the disk, and keeps the budget's reserve up to date.
//!
//! When the log's files exceed the share, the groups in the oldest segments take a snapshot and purge, until half of the share
//! is left. The newer half stays, so followers that keep up never need a snapshot. A snapshot transfer that is advancing keeps
//! its entries, and writes are slowed instead, for as long as the disk has space for checkpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_engine::{LogIdOptionExt, Timestamp};

use super::Capacity;
use crate::budget::disk::{Disk, Purpose, write_delay};
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;
use crate::host::{Host, Phase};

/// The pause between two checks while the log is written to and it or the disk is near its limit, and otherwise.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
const PAUSE: Duration = Duration::from_secs(1);
/// A log that has had hardly any writes for this long returns its unused space.
const IDLE_AFTER: Duration = Duration::from_secs(30);
const SIZES_SETTLE_IN: Duration = Duration::from_secs(10);
/// How many groups may start a snapshot at once.
const SNAPSHOTS_AT_ONCE: u64 = 16;
/// After this time, a snapshot that is slow or has failed no longer holds up the others.
const SNAPSHOT_COUNTS_FOR: Duration = Duration::from_secs(2);
/// And after this time, it is ordered again.
const RETRY_AFTER: Duration = Duration::from_secs(10);

pub(crate) fn start_bounding_log(node: &Arc<Replica>) {
    if node.host.budget.disk().is_none() {
        return;
    }
    let (weak, env, closing) =
        (Arc::downgrade(node), node.host.env.clone(), node.host.reached(Phase::Closing));
    let now = env.now();
    let mut bound = LogBound {
        written: 0,
        written_at: now,
        idle_since: (now, 0),
        shrunk_at: now,
        keeps_spares: false,
        ordered: BTreeMap::new(),
    };
    let rounds = async move {
        // The task must not keep the node running.
        while let Some((host, own)) = weak.upgrade().map(|node| (node.host.clone(), node.raft.clone())) {
            let Some(disk) = host.budget.disk() else { return };
            let pause = bound.round(&host, &own, &disk).await;
            drop((host, own));
            env.sleep(pause).await;
        }
    };
    node.host.env.spawn("log-bound", async move {
        tokio::select! {
            biased;
            () = closing => {}
            () = rounds => {}
        }
    });
}

struct LogBound {
    /// How many bytes the log had written at the last check.
    written: u64,
    written_at: Timestamp,
    /// Since when it has hardly written, and its count then.
    idle_since: (Timestamp, u64),
    shrunk_at: Timestamp,
    keeps_spares: bool,
    /// The snapshots that were ordered and are not finished: when, and the end of the snapshot before.
    ordered: BTreeMap<u64, (Timestamp, u64)>,
}

impl LogBound {
    /// Returns the pause before the next round.
    async fn round(&mut self, host: &Host, own: &Arc<dyn AnyRaft>, disk: &Disk) -> Duration {
        let (budget, now) = (&host.budget, host.env.now());
        let (share, written) = (budget.log_share(disk), budget.probe().status().map_or(0, |it| it.bytes));
        let is_busy = std::mem::replace(&mut self.written, written) != written;
        if written.saturating_sub(self.idle_since.1) > disk.unit / 16 {
            self.idle_since = (now, written);
        }
        let is_idle = now.since(self.idle_since.0) >= IDLE_AFTER;
        if is_busy {
            self.written_at = now;
        }
        // A node may have thousands of states, and their sizes settle soon after the last write.
        if let Some(states) = &Capacity::on(host).states
            && (is_idle || now.since(self.written_at) < SIZES_SETTLE_IN)
        {
            budget.note_state_sizes(disk, &states.footprints());
            budget.note_unused_pages(states.unused_bytes());
        }
        // A log that cannot be purged gets larger segments as it grows, or it would consist of very many files.
        let spares = disk.log_spares(host.config.snapshot_every_bytes);
        budget.probe().fit_log_into(share.max(disk.log.min(disk.free.saturating_mul(2))), spares);
        let drops_spares = std::mem::replace(&mut self.keeps_spares, spares > 0) && spares == 0;

        let is_over = disk.log > share;
        let is_held = is_over && takes_snapshots(host) && self.purge_oldest(host, own, disk, share).await;
        let awaits_snapshots = is_over && !self.ordered.is_empty();
        // Writes must not outrun slow checkpoints when the excess is a good part of the free space.
        let is_outrun = awaits_snapshots && disk.log - share > disk.allowance(Purpose::NewData) / 4;
        budget.delay_writes(if is_held || is_outrun { write_delay(disk.log, share) } else { Duration::ZERO });
        if is_idle {
            self.idle_since = (now, written);
            checkpoint_group_0(host, own, disk).await;
        }
        if (is_over && now.since(self.shrunk_at) >= PAUSE)
            || (is_idle && disk.log > disk.unit)
            || drops_spares
        {
            self.shrunk_at = now;
            budget.probe().shrink_log(disk.log_copy_limit());
        }
        let is_near_a_limit = disk.log > share / 2 || disk.allowance(Purpose::Move) == 0;
        if (is_busy && is_near_a_limit) || awaits_snapshots { BUSY_PAUSE } else { PAUSE }
    }

    /// Returns whether a snapshot transfer keeps some of the oldest entries.
    async fn purge_oldest(&mut self, host: &Host, own: &Arc<dyn AnyRaft>, disk: &Disk, share: u64) -> bool {
        let (now, groups, mut is_held) = (host.env.now(), host.groups(), false);
        let raft_of = |group: u64| match group {
            0 => Some(own.clone()),
            _ => Some(groups.as_ref()?.replica(group)?.raft),
        };
        self.ordered.retain(|group, (at, before)| {
            let is_unfinished = |raft: Arc<dyn AnyRaft>| raft.metrics().snapshot.next_index() <= *before;
            now.since(*at) < RETRY_AFTER && raft_of(*group).is_some_and(is_unfinished)
        });
        let at_once = host.budget.snapshots_that_fit(disk).min(SNAPSHOTS_AT_ONCE);
        // If memory or disk space sets the limit, slow snapshots count too.
        let counts_for = if at_once < SNAPSHOTS_AT_ONCE { RETRY_AFTER } else { SNAPSHOT_COUNTS_FOR };
        let mut building = self.ordered.values().filter(|(at, _)| now.since(*at) < counts_for).count() as u64;
        for (group, end) in host.budget.probe().oldest_entries(share / 2) {
            let Some(raft) = raft_of(group) else { continue };
            let metrics = raft.metrics();
            // Such a log may be the last copy of its entries.
            if metrics.misfit.is_some() || raft.state_loss().is_some() {
                continue;
            }
            let covered = metrics.snapshot.next_index();
            let is_due =
                covered < end.min(metrics.applied.next_index()) && !self.ordered.contains_key(&group);
            if is_due && building < at_once && raft.trigger_snapshot().await == Ok(true) {
                self.ordered.insert(group, (now, covered));
                building += 1;
            }
            if covered > metrics.purged.next_index() {
                is_held |= raft.purge_for_space(end, disk.allowance(Purpose::PeerView) > 0).await == Ok(true);
            }
        }
        is_held
    }
}

/// Without any of these triggers, the application wants to keep its logs.
fn takes_snapshots(Host { config, .. }: &Host) -> bool {
    config.snapshot_every_entries.or(config.snapshot_every_bytes).or(config.snapshot_interval_ms).is_some()
}

/// The other idle groups are purged by `openraft-multi`. A snapshot of an in-memory state may cost more than it frees.
async fn checkpoint_group_0(host: &Host, own: &Arc<dyn AnyRaft>, disk: &Disk) {
    let is_old = || host.budget.probe().oldest_entries(disk.unit).iter().any(|(group, _)| *group == 0);
    if disk.log > disk.unit
        && own.has_state_on_disk()
        && takes_snapshots(host)
        && own.metrics().misfit.is_none()
        && is_old()
    {
        // A replica that has stopped has nothing to purge.
        let _ = own.trigger_snapshot().await;
    }
}
