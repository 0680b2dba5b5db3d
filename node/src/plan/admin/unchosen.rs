//! Saves rows that a recovery would lose by choosing one survivor over the others.
//!
//! The recovery source is the most up-to-date survivor. It may have deleted the rows of slots that moved away, while a
//! lagging survivor still has them. If the new owner of those slots has lost them too, that is the last copy. So each such
//! survivor writes them to a file before the recovery is recorded.

use std::fmt::Write as _;
use std::time::Duration;

use openraft_client::SlotSet;

use crate::cluster::inventory::Inventory;
use crate::cluster::node_inventory::HeldReplica;
use crate::host::replica::Replica;
use crate::plan::decide::recovery::findings::best;
use crate::plan::decide::recovery::lost::{LostGroup, LostState};
use crate::plan::local::calls::ask_along;
use crate::plan::stored::messages::Call;
use crate::plan::stored::view::PlanView;
use crate::routing::{Route, Target};

/// How long a request waits for a file. After that, the survivor keeps writing it, and the next request finds it.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The rows that one survivor has and the recovery source lacks.
pub(super) struct UnchosenRows {
    node: u64,
    /// Leads only to the survivor's replica.
    route: Route,
    slots: SlotSet,
}

/// A survivor has not saved its rows, so the recovery must not start.
#[derive(Debug, thiserror::Error)]
#[error("node {node} must first set aside its rows of slots {slots}, but {cause}. Then rerun this command")]
pub(super) struct Unsaved {
    node: u64,
    slots: SlotSet,
    cause: UnsavedCause,
}

#[derive(Debug, thiserror::Error)]
enum UnsavedCause {
    /// The survivor reported that it cannot write the file.
    #[error("{0}")]
    CannotWrite(String),
    /// The call failed or timed out. The survivor may still be writing.
    #[error("it has not finished yet ({0})")]
    NoAnswer(String),
}

impl Unsaved {
    /// Whether simply retrying may succeed.
    pub(super) fn is_pending(&self) -> bool {
        matches!(self.cause, UnsavedCause::NoAnswer(_))
    }
}

/// Finds the rows that must be saved before `lost` is recovered, and describes them in its `detail`.
pub(super) fn announce(view: &PlanView, inventory: &Inventory, lost: &mut LostGroup) -> Vec<UnchosenRows> {
    let may_have_moved_slots = view.layout.epoch() > 0;
    if lost.state != LostState::Recoverable || !may_have_moved_slots {
        return Vec::new();
    }
    let Some((source, _)) = best(&lost.survivors) else { return Vec::new() };
    let group = lost.group;
    // If the source does not report its slots, assume that it has just those that the plan gives it and is not moving.
    let source_slots = match replica_on(inventory, source, group).and_then(slots_with_rows) {
        Some(slots) => slots.clone(),
        None => view.layout.stationary_slots_of(group),
    };

    let mut unchosen = Vec::new();
    for node in view.node_ids().filter(|node| *node != source) {
        let Some(rows) = unchosen_rows_on(view, inventory, node, group, &source_slots) else { continue };
        let slots = &rows.slots;
        // Writing to a string cannot fail.
        let _ = write!(
            lost.detail,
            ". Node {node} has older rows of slots {slots}, which node {source} lacks. It first writes them to \
             set-aside-rows-group-{group}-*.jsonl"
        );
        unchosen.push(rows);
    }
    unchosen
}

/// The rows that the replica of `group` on `node` has outside `source_slots`, if any. That includes deleted rows, which the
/// recovery source may have released already.
fn unchosen_rows_on(
    view: &PlanView,
    inventory: &Inventory,
    node: u64,
    group: u64,
    source_slots: &SlotSet,
) -> Option<UnchosenRows> {
    let replica = replica_on(inventory, node, group)?;
    if !replica.is_active_member() {
        return None;
    }
    let slots = &(slots_with_rows(replica)? - source_slots) | &replica.readable()?.deleted_slots;
    if slots.is_empty() {
        return None;
    }
    // The group may have removed this replica, in which case the plan's route does not include it.
    let target = Target { node, address: view.address_of(node)?.to_owned() };
    let route = Route { id: replica.group_id, targets: vec![target], ..view.route(group) };
    Some(UnchosenRows { node, route, slots })
}

fn replica_on(inventory: &Inventory, node: u64, group: u64) -> Option<&HeldReplica> {
    inventory.answers.get(&node)?.groups.iter().find(|replica| replica.info.group == group)
}

/// The slots whose rows `replica` has. `None` if it was not read, or did not report them.
fn slots_with_rows(replica: &HeldReplica) -> Option<&SlotSet> {
    replica.readable()?.copies.as_ref()
}

/// Asks each survivor in turn to write its rows to a file. Stops at the first one that does not.
pub(super) async fn save(sender: &Replica, unchosen: Vec<UnchosenRows>) -> Result<(), Unsaved> {
    for UnchosenRows { node, route, slots } in unchosen {
        let call = Call::SetAsideStale(slots.clone());
        let cause = match ask_along::<Option<String>>(sender, route, &call, SAVE_TIMEOUT).await {
            Ok(None) => continue,
            Ok(Some(reason)) => UnsavedCause::CannotWrite(reason),
            Err(reason) => UnsavedCause::NoAnswer(reason),
        };
        return Err(Unsaved { node, slots, cause });
    }
    Ok(())
}
