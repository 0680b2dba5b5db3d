//! `Placement`: what an inventory and a removal must know of the plan of groups, which is built on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::inventory::{Inventory, Planned};
use crate::host::Host;
use crate::host::replica::Replica;

/// Where a method takes `own`, that is this node's replica of the group 0.
pub(crate) trait Placement: Send + Sync {
    /// Whether this node's replica of `group` has applied that the group may take data.
    fn is_open(&self, group: u64) -> bool;

    /// How many groups the plan had that has made `group`.
    fn size_known_by(&self, group: u64) -> Option<u16>;

    /// Whether the program has asked for a plan, and this node has applied none yet.
    fn is_awaited(&self, own: &Replica) -> bool;

    /// The groups that the plan has.
    fn planned_groups(&self, own: &Replica) -> BTreeMap<u64, Planned>;

    /// Whether this node's replica of `group` refuses its slots, until it is reconciled with the plan.
    fn awaits_slots(&self, group: u64) -> bool;

    /// Whether a member may have groups outside the plan.
    fn may_have_own_groups(&self, own: &Replica) -> bool;

    /// Whether the application has keys.
    fn has_keys(&self) -> bool;

    /// Refuses to remove nodes that run and may still have replicas of the plan.
    fn check_drained(
        &self,
        own: &Replica,
        inventory: &Inventory,
        leaving: &BTreeSet<u64>,
    ) -> Result<(), String>;
}

/// `None` if the node cannot follow a plan.
pub(super) fn on(host: &Host) -> Option<&dyn Placement> {
    host.features.get::<Option<Arc<dyn Placement>>>().as_deref()
}
