//! `Placement`: what inventories and removals need to know about the plan, which is built on top of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::inventory::{Inventory, Planned};
use crate::host::Host;
use crate::host::replica::Replica;

/// The `node` argument is always this node's replica of group 0.
pub(crate) trait Placement: Send + Sync {
    /// Whether this node's replica of `group` has applied the entry that opens the group for data.
    fn is_open(&self, group: u64) -> bool;

    /// The number of groups in the plan that created `group`.
    fn size_known_by(&self, group: u64) -> Option<u16>;

    /// Whether the application has asked for a plan, and this node has not applied one yet.
    fn is_awaited(&self, node: &Replica) -> bool;

    /// The groups that the plan has.
    fn planned_groups(&self, node: &Replica) -> BTreeMap<u64, Planned>;

    /// Whether this node's replica of `group` refuses its slots, until it is reconciled with the plan.
    fn awaits_slots(&self, group: u64) -> bool;

    /// Whether a member may have groups outside the plan.
    fn may_have_own_groups(&self, node: &Replica) -> bool;

    /// Whether the application has keys.
    fn has_keys(&self) -> bool;

    /// Refuses to remove running nodes that may still have planned replicas.
    fn check_drained(
        &self,
        node: &Replica,
        inventory: &Inventory,
        leaving: &BTreeSet<u64>,
    ) -> Result<(), String>;
}

/// `None` if the node cannot follow a plan.
pub(super) fn on(host: &Host) -> Option<&dyn Placement> {
    host.features.get::<Option<Arc<dyn Placement>>>().as_deref()
}
