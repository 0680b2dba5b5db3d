//! The steps around starting one replica's core: it either founds the group, or starts asking for admission.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft_adapters::{GroupStage, RaftTypeConfig, ReplicaOf};
use openraft_core::join::Joining;
use openraft_engine::ClusterVersion;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::erased::parts::Parts;
use crate::erased::raft::{Action, AnyRaft};
use crate::error::GroupError;
use crate::running::arrival::{Arrival, Arriving, Standing};
use crate::running::identity::GroupIdentity;
use crate::running::join_requests::{JoinAttempts, JoinRequester};
use crate::running::replica::Running;

/// Why the replica that has created a group does not start with an empty log. It would be a second group with
/// the same id.
const LOG_IS_GONE: &str = "this node created the group, but its log is missing. If other nodes have the \
                           group, give this node a new store with `raftctl member replace ID`";

/// Why a replica is started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// A call is creating the group. Only in this case does the replica write the first membership.
    Founding,
    /// The group exists.
    Existing,
}

/// Writes the first membership before the core starts, if a new group's terms must exceed those of a lost
/// one.
pub(crate) async fn begin_after_cut<C: RaftTypeConfig>(
    parts: &Parts<C>,
    group: u64,
    replica: ReplicaOf<C>,
    start: Start,
) -> Result<(), GroupError> {
    if start != Start::Founding || !(parts.may_have_history)(group) {
        return Ok(());
    }
    parts.cores.begin_after_cut(group, replica).await.map_err(|error| GroupError::failed(group, error))
}

/// Turns the core `raft`, which has just started, into a running replica. If it is not a member yet, it
/// starts asking for admission. Otherwise it shares `arrived` with the other members.
pub(crate) async fn finish_start<C: RaftTypeConfig>(
    parts: &Parts<C>,
    group: u64,
    raft: Arc<dyn AnyRaft<C>>,
    identity: Arc<GroupIdentity<C>>,
    start: Start,
    arrived: &Arc<Arriving>,
) -> Result<Arc<Running<C>>, GroupError> {
    let stage = identity.record().stage.without_asked_group();
    raft.avoid_as_leaders(parts.undialled.clone());
    let joins = matches!(&stage, GroupStage::Joined { members, .. } if !members.is_empty());
    if start == Start::Founding {
        found_group(parts, group, &*raft, &identity)
            .await
            .map_err(|reason| GroupError::Failed { group, reason })?;
    } else if !joins && !raft.is_initialized() {
        // An error means that it has stopped already.
        let _ = raft.shutdown().await;
        return Err(GroupError::failed(group, LOG_IS_GONE));
    }
    let admission = parts.cores.admission(group, &*raft, identity.clone())?;
    // The mailbox must be open before the first join request, because the leader calls back.
    if !raft.refuses_clients() {
        parts.cores.open_mailbox(group, &*raft);
    }

    let asked = Arc::<JoinAttempts>::default();
    let arrival = match stage {
        // The log may have arrived before the reply. Until the reply is recorded, the entry that admits this
        // replica may be uncommitted, and may be lost with the leader.
        GroupStage::Joined { members, promote }
            if joins && (!raft.is_initialized() || identity.record().group_id.is_none()) =>
        {
            let address = parts.address.clone();
            let requester = JoinRequester::new(parts, group, members.clone(), &raft, &identity, &asked);
            let joining = Joining::new(identity.clone(), address.clone(), members, promote).group(group);
            Some(Arrival { joining, requester, address })
        }
        _ => None,
    };
    let arriving = Mutex::new(match arrival {
        None => arrived.clone(),
        Some(arrival) => {
            let (standing_tx, standing) = watch::channel(Standing::Arriving);
            let waiting = arrival.joining.waiting();
            let asking = async move { drop(standing_tx.send_replace(arrival.run().await)) };
            Arc::new(Arriving { standing, waiting, task: Some(parts.env.spawn("group-arrival", asking)) })
        }
    });
    Ok(Arc::new(Running {
        group,
        _attached: parts.cores.on_start(group, identity.group_id(), &*raft),
        raft,
        identity,
        admission,
        failure_is_logged: AtomicBool::new(false),
        contradicted: Default::default(),
        asked,
        arriving,
    }))
}

/// Makes `raft` the only member of a new group, at the current cluster version.
async fn found_group<C: RaftTypeConfig>(
    parts: &Parts<C>,
    group: u64,
    raft: &dyn AnyRaft<C>,
    identity: &GroupIdentity<C>,
) -> Result<(), String> {
    if !raft.is_initialized() {
        raft.initialize_alone(parts.address.clone()).await?;
    }
    identity.record_founded().await.map_err(|error| error.to_string())?;
    set_initial_version(group, (parts.version)(), raft).await
}

/// Sets a new group's version while it has only one member. Later, every member would have to respond.
async fn set_initial_version<C: RaftTypeConfig>(
    group: u64,
    version: ClusterVersion,
    raft: &dyn AnyRaft<C>,
) -> Result<(), String> {
    if version > ClusterVersion::FIRST {
        raft.trigger(Action::Elect).await.map_err(|fatal| fatal.to_string())?;
        raft.wait_for_leader().await?;
        if let Err(error) = raft.raise_version(version).await {
            // Upkeep tries again.
            tracing::debug!(group, %version, %error, "a new group begins with the first version");
        }
    }
    Ok(())
}
