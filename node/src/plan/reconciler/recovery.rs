//! Executes the steps of a group's recovery that change this node's replica: halting it, recreating the group from it, and
//! moving it aside. `decide/recovery/steps.rs` chooses them.

use openraft_engine::{ClusterId, StoreId};
use openraft_multi::GroupError;

use super::errors::StepError;
use super::replicas::LocalReplicas;
#[cfg(feature = "sled")]
use crate::cluster::discard::{self, Discard, copy_for};
use crate::erased::groups::AnyGroups;
use crate::host::replica::Replica;
use crate::plan::decide::recovery::steps::{self, RecoveryStep};
use crate::plan::decide::steps::{Me, Step};
use crate::plan::stored::rows::RecoverySource;
use crate::plan::stored::view::PlanView;

/// Closes every running replica that must halt, so that it stops serving clients and peers immediately.
///
/// Halting alone would be too slow: it reads the whole replica first, and a round takes only a limited number of steps.
pub(super) fn close_replaced(groups: &dyn AnyGroups, view: &PlanView, me: Me, replicas: &LocalReplicas) {
    for (group, held) in replicas.running() {
        let Some(row) = view.group(group) else { continue };
        if let Some(Step::Recover(RecoveryStep::Halt(group_id))) = steps::of_running(view, &row, me, held) {
            groups.close(group, group_id);
        }
    }
}

/// Executes a step on this node's replica of `group`.
pub(super) async fn execute(
    node: &Replica,
    groups: &dyn AnyGroups,
    group: u64,
    step: RecoveryStep,
) -> Result<(), StepError> {
    match step {
        RecoveryStep::Halt(group_id) => groups.halt(group, group_id).await?,
        RecoveryStep::Refound { halted, source } => {
            hand_over_state(node, group, halted.store).await?;
            recreate_group(node, groups, group, halted.group_id, source).await?;
            tracing::warn!(group, last = ?halted.last, "recreated the group from this node's replica");
        }
        RecoveryStep::SetAside => set_aside(node, group).await?,
        RecoveryStep::Inherit => unreachable!("this step only changes the plan"),
    }
    Ok(())
}

/// Restarts the halted replica as the only member of the group, under the ids in `source`.
///
/// This may truncate the log. Only a node with a data directory keeps a copy of the truncated entries.
#[cfg_attr(not(feature = "sled"), expect(unused_variables))]
async fn recreate_group(
    node: &Replica,
    groups: &dyn AnyGroups,
    group: u64,
    old_id: ClusterId,
    source: RecoverySource,
) -> Result<(), GroupError> {
    #[cfg(feature = "sled")]
    if let Some(copy) = copy_for(node, Discard::of(group)) {
        return groups.refound_keeping(copy, old_id, source.group_id, source.claim.store).await;
    }
    groups.refound(group, old_id, source.group_id, source.claim.store).await
}

/// An on-disk state names the store that owns it. This allows the recovered replica, which has a new store id, to use the
/// state of `old_store`.
#[cfg(feature = "sled")]
async fn hand_over_state(node: &Replica, group: u64, old_store: StoreId) -> Result<(), StepError> {
    use openraft_adapters::system::thread::spawn_blocking;
    use openraft_storage_sled::{StateOwner, StatePlace};

    let Some(place) = node.host.rejoining.dir.path().map(|dir| StatePlace::new(dir, group)) else {
        return Ok(());
    };
    let former_owner = StateOwner { group, store_id: old_store };
    match spawn_blocking(move || place.add_former_owner(former_owner)).await {
        Ok(recorded) => recorded.map_err(|error| StepError::HandOver(error.to_string())),
        Err(panic) => Err(StepError::HandOver(panic.to_string())),
    }
}

#[cfg(not(feature = "sled"))]
async fn hand_over_state(_: &Replica, _: u64, _: StoreId) -> Result<(), StepError> {
    Ok(())
}

/// Moves the data of a halted replica into a subdirectory, so that the node can join the group again.
#[cfg(feature = "sled")]
async fn set_aside(node: &Replica, group: u64) -> Result<(), StepError> {
    if let Err(error) = discard::drop_replica(node, Discard::of(group)).await {
        tracing::warn!(group, error = error.to_string(), "could not move a replaced replica aside");
        return Err(error.into());
    }
    Ok(())
}

#[cfg(not(feature = "sled"))]
async fn set_aside(_: &Replica, _: u64) -> Result<(), StepError> {
    Err(StepError::CannotSetAside)
}
