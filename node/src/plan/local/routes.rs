//! What routing needs from the plan: the group of a slot, the replicas of a group, and the group of an id.
//!
//! All of it comes from the plan that this node has applied, which may be stale. The replica that receives a request has
//! the last word: it checks the group's id, and the slot.

use std::collections::BTreeMap;

use openraft_adapters::PlanTable;
#[cfg(feature = "routes")]
use openraft_client::SlotMap;
#[cfg(feature = "routes")]
use openraft_client::api::{Code, ErrorBody};
use openraft_engine::ClusterId;
use parking_lot::Mutex;

use super::Planning;
use crate::host::replica::Replica;
use crate::plan::stored::rows::{self, GROUP, GroupRow, generation};
use crate::plan::stored::view::PlanView;
use crate::routing::replicas::Failures;
use crate::routing::{Directory, Route, Target};

/// The group of each slot. If this node has no plan, returns the error response for the client.
#[cfg(feature = "routes")]
pub(crate) fn slot_map(node: &Replica) -> Result<SlotMap, ErrorBody> {
    if let Some(planning) = Planning::on(&node.host) {
        if let Some(layout) = planning.layout() {
            return Ok(layout.slots);
        }
        if planning.settings.configured_plan.is_some() {
            return Err(ErrorBody::new(Code::NotReady, "this node has no group plan yet"));
        }
    }
    Err(ErrorBody::new(Code::Refused, "keys cannot be routed to groups: the nodes were built without a plan"))
}

impl PlanView {
    /// The replicas of `group`, in the order in which to try them.
    pub(crate) fn route(&self, group: u64) -> Route {
        let row = self.group(group).unwrap_or_default();
        let mut targets = Vec::new();
        for node in self.holders_by_preference(group, &row) {
            if let Some(address) = self.address_of(node) {
                targets.push(Target { node, address: address.to_owned() });
            }
        }
        Route {
            group,
            id: if row.is_complete() { row.id() } else { None },
            targets,
            may_predate_calls: self.layout.moves.is_none(),
        }
    }
}

/// The group number of each id that a client has sent and the plan knows. An id never changes its group, so entries never
/// go stale.
#[derive(Default)]
pub(crate) struct GroupByIdCache(Mutex<BTreeMap<ClusterId, u64>>);

impl Planning {
    /// `None` if this node has no plan.
    #[cfg(feature = "routes")]
    pub(crate) fn route(&self, node: &Replica, group: u64) -> Option<Route> {
        Some(self.applied_view(node)?.route(group))
    }

    fn group_of_id(&self, id: ClusterId) -> Option<u64> {
        if let Some(group) = self.group_by_id.0.lock().get(&id) {
            return Some(*group);
        }
        let group = find_group_with_id(&self.tables.table(0), id)?;
        self.group_by_id.0.lock().insert(id, group);
        Some(group)
    }
}

/// Searches the plan for the group that has `id`, or still records it as an earlier id.
fn find_group_with_id(table: &PlanTable, id: ClusterId) -> Option<u64> {
    for plan_row in table.rows() {
        if let (GROUP, group) = plan_row.key
            && let Some(row) = rows::read::<GroupRow>(table, plan_row.key)
            && row.ids().any(|recorded| recorded == id)
        {
            return Some(group);
        }
    }
    None
}

impl Directory for Planning {
    fn route_to_slot(&self, node: &Replica, slot: u16) -> Option<Route> {
        let view = self.applied_view(node)?;
        Some(view.route(view.layout.slots.group_of(slot)))
    }

    fn may_replace(&self, known: ClusterId, group: u64, serving: ClusterId) -> bool {
        if generation(known) <= generation(serving) {
            return false;
        }
        match self.group_of_id(known) {
            Some(group_of_known) => group_of_known == group,
            // This node has missed a recovery. An id does not reveal its group, so it may have been that of `group`.
            None => true,
        }
    }

    fn failures(&self) -> &Failures {
        &self.failures
    }
}
