//! The end of a group: its leader destroys it, and the former members record that.

use std::sync::Arc;

use openraft_adapters::{GroupRecord, GroupReply, GroupStage, RaftTypeConfig, ReplicaOf};
use openraft_engine::{ClusterId, StoreId};

use crate::error::GroupError;
use crate::lifecycle::replicas::Replicas;
use crate::peers::distinct;
use crate::running::replica::Running;

/// Destroys a group that this node leads.
pub(crate) async fn destroy_led<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
) -> Result<(), GroupError> {
    let group = running.group;
    let me = running.raft.replica();
    // With this node as the only member, nobody can continue the group.
    let removed = match running.remove_members(|member| member != me).await {
        Ok(removed) => removed,
        Err(GroupReply::Refused { reason } | GroupReply::NotNow { reason }) => {
            return Err(GroupError::Timeout { group, reason });
        }
        Err(_) => return Err(GroupError::Timeout { group, reason: "the leader is changing".to_owned() }),
    };
    replicas.stop(running).await;
    // Another replica may have joined meanwhile.
    let untold =
        distinct(removed.into_iter().chain(running.other_members().into_iter().map(|(_, node)| node)));
    tracing::info!(group, "the group was destroyed");
    let stage = GroupStage::Destroyed { untold };
    replicas.clear(group, GroupRecord { stage, ..running.identity.record() }).await
}

/// Records that the group with the id `ended` was destroyed, and removes this node's replica of it. Changes
/// nothing unless this node has or had a replica of that exact group. `last_leader` is the replica that
/// destroyed it, if the report comes from there.
pub(crate) async fn record_destroyed<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
    ended: ClusterId,
    last_leader: Option<ReplicaOf<C>>,
) -> Result<(), GroupError> {
    if replicas.lock().destroyed(group).is_some() {
        return Ok(());
    }
    let owned = replicas.clone();
    let work = async move {
        let running = owned.running(group);
        let (former, has_failed) = {
            let groups = owned.lock();
            (groups.former(group), groups.has_failed(group))
        };
        let local_id = match &running {
            // If it lacks the id, a membership that includes the last leader shows that it is of that group.
            Some(running) => {
                running.group_id().or(last_leader.filter(|leader| running.knows(leader)).map(|_| ended))
            }
            None if has_failed => {
                let records =
                    owned.parts.store.records().map_err(|error| GroupError::failed(group, error))?;
                records.get(&group).and_then(GroupRecord::named_group)
            }
            None if former.is_some() => former,
            None => return Ok(()),
        };
        let Some(own) = local_id else {
            let reason = "this node does not know the id of its group yet".to_owned();
            return Err(GroupError::Timeout { group, reason });
        };
        if own != ended {
            return Ok(());
        }
        if let Some(running) = running {
            owned.stop(&running).await;
        }
        let stage = GroupStage::Destroyed { untold: Vec::new() };
        owned.clear(group, GroupRecord { store_id: StoreId(0), group_id: Some(ended), stage }).await
    };
    replicas.run_change(group, Box::pin(work)).await
}
