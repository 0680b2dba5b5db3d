//! What the routes for clients need of the plan: the group of a slot, and the nodes that have a group.

use openraft_client::SlotMap;
use openraft_client::api::{Code, ErrorBody};

use super::Planning;

use crate::host::replica::Replica;

/// The group of each slot, or the answer for a client if this node has no plan.
pub(crate) fn slot_map(node: &Replica) -> Result<SlotMap, ErrorBody> {
    let planning = Planning::on(&node.host);
    match planning.and_then(|planning| planning.layout()) {
        Some(layout) => Ok(layout.slots),
        None if planning.is_some_and(|planning| planning.settings.wish.is_some()) => {
            Err(ErrorBody::new(Code::NotReady, "this node has no group plan yet"))
        }
        None => Err(ErrorBody::new(
            Code::Refused,
            "keys cannot be routed to groups: the nodes were built without a plan",
        )),
    }
}

/// The addresses of the other nodes that have a replica of a planned group. Voters come first.
pub(crate) fn holders_of(replica: &Replica, group: u64) -> Vec<String> {
    let view = Planning::on(&replica.host).and_then(|planning| planning.present_view(replica));
    let Some((row, view)) = view.and_then(|view| Some((view.group(group)?, view))) else {
        return Vec::new();
    };
    let mut holders = view.holders_in_order(group, &row);
    holders.retain(|node| *node != replica.raft.replica().node_id);
    holders.into_iter().filter_map(|node| view.address_of(node).map(str::to_owned)).collect()
}
