//! Purges that the driver requests because the log that all groups share has outgrown its part of the disk.

use std::time::Duration;

use super::Engine;
use super::state::Role;
use crate::{Node, NodeId, Timestamp};

/// A snapshot transfer counts as advancing for this long after its last progress, which includes the writes and
/// syncs of the installation.
const ADVANCING_FOR: Duration = Duration::from_secs(30);

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Purges the entries before index `end` that the snapshot covers, overriding `snapshot_keep_*` and
    /// `purge_pin_*`.
    ///
    /// With `spares_transfers`, a leader still retains what follows a snapshot that it is sending, or the
    /// follower would immediately need another. Returns whether it retained entries for that reason.
    pub fn purge_for_space(&mut self, now: Timestamp, end: u64, spares_transfers: bool) -> bool {
        self.enter("purge_for_space");
        let covered = self.covered();
        let wanted = end.min(covered.end);
        let needed = if spares_transfers { self.needed_after_transfers(now) } else { None };
        let end = needed.map_or(wanted, |needed| needed.min(wanted));
        if end > covered.start {
            self.purge_before(end);
        }
        end.max(covered.start) < wanted
    }

    /// The first entry that a follower needs whose snapshot transfer is advancing.
    fn needed_after_transfers(&self, now: Timestamp) -> Option<u64> {
        let Role::Leader(leader) = &self.state.role else { return None };
        let advancing =
            self.timing.leader.transferred_at.iter().filter(|(_, at)| now.since(**at) < ADVANCING_FOR);
        advancing.filter_map(|(id, _)| Some(leader.followers.get(id)?.needed)).min()
    }
}
