//! A leader whose disk hangs or is full transfers its leadership. The others can commit without it, but it can
//! neither apply entries nor answer clients, and the watchdog would only react after the whole stall timeout.
//!
//! So the leader hands over when its disk has lagged behind a quorum of the other nodes for two election
//! timeouts. If all disks are slow, there is no such quorum, and the leader stays. A node with a slow disk
//! campaigns after all others.

use std::time::Duration;

use super::Engine;
use super::state::Role;
use crate::{Node, NodeId, Timestamp};

/// A disk counts as healthy again after this many of the longest election timeouts without being slow.
const HEALTHY_AFTER_TIMEOUTS: u32 = 30;

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Whether this leader's disk lagged behind a quorum of the other nodes at the last heartbeat. If so, the
    /// next deadline may start a transfer, for which the engine should know whom to
    /// [avoid](Self::avoid_as_leaders).
    pub fn is_behind_its_quorum(&self) -> bool {
        self.timing.leader.behind_quorum.is_some()
    }

    /// How long a write may take on a healthy disk.
    fn slow_disk_timeout(&self) -> Duration {
        self.extended(self.config.election_timeout_min.saturating_mul(2))
    }

    fn mark_disk_slow(&mut self, now: Timestamp) {
        self.timing.slow_disk_until =
            now + self.config.election_timeout_max.saturating_mul(HEALTHY_AFTER_TIMEOUTS);
    }

    /// Called on every node when the watchdog was updated.
    pub(super) fn check_disk(&mut self, now: Timestamp) {
        if self.timing.flush_watch.is_stalled_for(now, self.slow_disk_timeout()) {
            self.mark_disk_slow(now);
        }
    }

    /// Called when a heartbeat is due.
    pub(super) fn transfer_if_disk_lags(&mut self, now: Timestamp) {
        let Role::Leader(leader) = &self.state.role else { return };
        let own_end = self.state.lane.durable();
        let others_end = self.end_on_quorum(leader, 0).unwrap_or(0);
        let is_transferring = leader.transfer.is_some();
        let behind = &mut self.timing.leader.behind_quorum;
        // Restart the clock during a transfer, so that after a failed one the leader accepts proposals for a
        // whole timeout before it tries again.
        behind.take_if(|(end, _)| own_end >= *end || is_transferring);
        if own_end >= others_end || is_transferring {
            return;
        }
        let (_, since) = *behind.get_or_insert((others_end, now));
        if now.since(since) >= self.slow_disk_timeout()
            && let Some(to) = self.transfer_target(None)
        {
            self.mark_disk_slow(now);
            self.begin_transfer(now, None, to);
        }
    }
}
