//! Keeps the application version of a slot from falling when the slot moves.
//!
//! Groups are raised one at a time, so a source may be ahead of its target. No command touches a frozen slot, so it is
//! enough to read the source's version after the freeze, and to raise the target before it gets the last chunk. Both
//! requests name the target's id, so the raise precedes that chunk in the same log.

use std::time::Duration;

use openraft_engine::ClusterVersion;

use super::error::{StepError, Wait};
use super::requests;
use crate::cluster::inventory;
use crate::host::replica::Replica;
use crate::plan::local::Planning;
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::view::PlanView;

/// This is short, because clients may be waiting for frozen slots.
const INVENTORY_TIMEOUT: Duration = Duration::from_millis(500);

/// Raises the target of `moving` to the source's application version.
///
/// `cluster_version` is that of group 0. If the source is frozen, it must have been confirmed after the freeze was seen.
pub(super) async fn raise_target(
    node: &Replica,
    view: &PlanView,
    moving: SlotMove,
    cluster_version: ClusterVersion,
) -> Result<(), StepError> {
    if !may_have_app_version(node, view, moving.from, cluster_version).await? {
        return Ok(());
    }
    let needed = requests::app_version(node, view, moving.from, 0).await?;
    if needed == 0 {
        return check_knows_postponed_deadlines(node, view, moving).await;
    }
    if requests::app_version(node, view, moving.to, needed).await? < needed {
        return Err(Wait::AppVersion { group: moving.to, needed }.into());
    }
    Ok(())
}

/// The same cluster version adds postponed deadlines, whose rows release 0.5.0 would ignore in the target.
async fn check_knows_postponed_deadlines(
    node: &Replica,
    view: &PlanView,
    moving: SlotMove,
) -> Result<(), StepError> {
    let version = ClusterVersion::VERSIONED_APPLY;
    if !requests::has_version(node, view, moving.to, version).await?
        && requests::has_version(node, view, moving.from, version).await?
    {
        return Err(Wait::GroupVersion { group: moving.to, version }.into());
    }
    Ok(())
}

/// Whether the commands of `group` may see a version above 0. If not, its replicas may not support the question.
async fn may_have_app_version(
    node: &Replica,
    view: &PlanView,
    group: u64,
    cluster_version: ClusterVersion,
) -> Result<bool, StepError> {
    let version = ClusterVersion::VERSIONED_APPLY;
    if cluster_version >= version {
        return Ok(true);
    }
    // Groups follow group 0, unless a restore or a recovery has taken it from an earlier moment than them.
    let may_be_ahead = Planning::on(&node.host).is_some_and(|planning| !planning.tables.cuts(0).is_empty());
    if !may_be_ahead {
        return Ok(false);
    }
    if cluster_version >= ClusterVersion::SAFE_RECOVERY {
        return requests::has_version(node, view, group, version).await;
    }
    // Release 0.4.0 cannot answer that request.
    let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
    let has_leader = inventory.groups().iter().any(|found| found.number == group && found.leader().is_some());
    if !has_leader {
        return Err(Wait::SilentGroups { groups: [group].into() }.into());
    }
    Ok(inventory.cluster_version_of(group) >= Some(version))
}
