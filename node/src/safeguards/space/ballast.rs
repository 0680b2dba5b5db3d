//! Decides when the store's ballast file is created and released.
//!
//! To delete a replica, a node must apply the plan and write a record. If another program has filled the disk, the ballast
//! provides the space for both. Nothing else may use it, so the budget does not count a released ballast as free space.

use super::Capacity;
use crate::budget::disk::{Disk, Purpose};
use crate::host::Host;

/// Keeps a ballast file on a node that has replicas besides that of group 0.
#[derive(Default)]
pub(super) struct BallastKeeper {
    was_created: bool,
}

impl BallastKeeper {
    /// Call this regularly.
    pub(super) async fn check(&mut self, host: &Host, disk: &Disk) {
        let probe = host.budget.probe();
        if probe.released_ballast() > 0 {
            // The budget has never counted that space, so taking it back takes nothing from other work.
            if disk.allowance(Purpose::Deletion) > 0 {
                probe.create_ballast().await;
            }
        } else if disk.allowance(Purpose::NewData) > disk.unit {
            if !self.was_created && host.replica_count() > 0 {
                self.was_created = probe.create_ballast().await;
            }
        } else if disk.allowance(Purpose::Checkpoint) == 0 && host.replica_count() == 0 {
            // Its replicas may have been too small to make space, and a drain is not over until group 0 has recorded that.
            release_for_group_0(host).await;
        }
    }
}

/// Releases the ballast if group 0 cannot apply entries without it.
pub(crate) async fn release_for_group_0(host: &Host) {
    let is_waiting = Capacity::on(host).states.as_ref().is_some_and(|states| states.waiting().contains(&0));
    if is_waiting {
        host.budget.probe().release_ballast().await;
    }
}
