//! Checks and describes the groups that an operator leaves out of a backup.

use std::collections::BTreeSet;

use crate::base::sets::{comma_separated, named};
use crate::cluster::inventory::Inventory;
use crate::host::replica::Replica;
use crate::offline::backup::BackupError;
use crate::offline::backup::missing::MissingGroup;
use crate::plan::local::Planning;

/// Refuses to leave out group 0, without which nothing can be restored.
pub(super) fn check_keeps_group_0(left_out: &BTreeSet<u64>) -> Result<(), BackupError> {
    if left_out.contains(&0) {
        let reason = "group 0 cannot be left out of a backup, because a restore needs it".to_owned();
        return Err(BackupError::HasGroups { reason });
    }
    Ok(())
}

/// Refuses a number that is certainly not a group's, because the file would report a loss that never happened.
pub(super) fn check_groups_exist(left_out: &BTreeSet<u64>, inventory: &Inventory) -> Result<(), BackupError> {
    // An unreachable node may have a group that no other node knows about.
    if left_out.is_empty() || !inventory.unavailable().is_empty() {
        return Ok(());
    }
    let mut unknown = left_out.clone();
    unknown.retain(|group| !inventory.planned.contains_key(group));
    for found in inventory.groups() {
        unknown.remove(&found.number);
    }
    if unknown.is_empty() {
        return Ok(());
    }
    let reason = format!("the cluster has no {} to leave out", named("group", &unknown));
    Err(BackupError::HasGroups { reason })
}

/// What the file records about the groups, according to this node's copy of the plan.
pub(super) fn describe(node: &Replica, left_out: &BTreeSet<u64>) -> Vec<MissingGroup> {
    let layout = Planning::on(&node.host).and_then(|planning| planning.layout());
    let mut described = Vec::new();
    for &group in left_out {
        let slots = match &layout {
            Some(layout) if layout.groups().contains(&group) => Some(layout.slots_at_risk(group)),
            _ => None,
        };
        described.push(MissingGroup { group, slots });
    }
    described
}

/// The sentence that tells an operator how to take a backup without `groups`.
pub(super) fn advice<'a>(groups: impl IntoIterator<Item = &'a u64>) -> String {
    let list = comma_separated(groups);
    format!("To save the other groups, pass --leave-out {list} (?leave_out={list})")
}
