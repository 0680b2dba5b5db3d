//! A leader whose disk hangs or is full gives way. The others commit without it, but it can apply nothing and answer
//! nobody, and the watchdog waits for the whole stall timeout.
//!
//! So it hands over when a quorum without it has had entries for two election timeouts that its own disk has not. If all
//! disks are slow, there is no such quorum, and the leader stays. A node with such a disk campaigns after all others.

use std::time::Duration;

use super::Engine;
use super::state::Role;
use crate::{Node, NodeId, Timestamp};

/// A disk counts as sound again when it has not been slow for so many of the longest election timeouts.
const HEALTHY_AFTER_TIMEOUTS: u32 = 30;

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Whether a quorum without this leader had entries at the last heartbeat that its own disk had not. Then the next
    /// deadline may begin a transfer, for which the engine should know whom to [avoid](Self::avoid_as_leaders).
    pub fn is_behind_its_quorum(&self) -> bool {
        self.timing.leader.behind_quorum.is_some()
    }

    /// How long a write may take on a sound disk.
    fn slow_disk_timeout(&self) -> Duration {
        self.config.election_timeout_min.saturating_mul(2)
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
        let (own, others) = (self.state.lane.durable(), self.end_on_quorum(leader, 0).unwrap_or(0));
        let is_transferring = leader.transfer.is_some();
        let behind = &mut self.timing.leader.behind_quorum;
        // After a transfer that has failed, the leader takes proposals for as long as it had waited.
        behind.take_if(|(end, _)| own >= *end || is_transferring);
        if own >= others || is_transferring {
            return;
        }
        let (_, since) = *behind.get_or_insert((others, now));
        if now.since(since) >= self.slow_disk_timeout()
            && let Some(to) = self.transfer_target(None)
        {
            self.mark_disk_slow(now);
            self.begin_transfer(now, None, to);
        }
    }
}
