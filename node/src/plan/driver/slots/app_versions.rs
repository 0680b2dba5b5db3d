//! Keeps the application version of a slot from falling when the slot moves.
//!
//! Groups are raised one at a time, so a source may be ahead of its target. No command touches a frozen slot, so it is
//! enough to read the source's version after the freeze, and to raise the target before it gets the last chunk. Both
//! requests name the target's id, so the raise precedes that chunk in the same log.

use openraft_engine::ClusterVersion;

use super::error::{StepError, Wait};
use super::requests;
use crate::host::replica::Replica;
use crate::plan::local::Planning;
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::view::PlanView;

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
        return Ok(());
    }
    if requests::app_version(node, view, moving.to, needed).await? < needed {
        return Err(Wait::AppVersion { group: moving.to, needed }.into());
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
    if cluster_version >= ClusterVersion::VERSIONED_APPLY {
        return Ok(true);
    }
    // Groups follow group 0, unless a restore or a recovery has taken it from an earlier moment than them.
    let may_be_ahead = Planning::on(&node.host).is_some_and(|planning| !planning.tables.cuts(0).is_empty());
    let can_answer = cluster_version >= ClusterVersion::SAFE_RECOVERY;
    if !may_be_ahead || !can_answer {
        return Ok(false);
    }
    requests::has_version(node, view, group, ClusterVersion::VERSIONED_APPLY).await
}
