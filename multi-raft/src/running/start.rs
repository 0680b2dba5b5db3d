//! The steps around the start of one replica's core: it founds the group, or begins to ask for admission.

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
                           group, give this node a new store with `raftctl member replace`";

/// Why a replica is started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// A call creates the group now. Only then the replica writes the first membership.
    Founding,
    /// The group exists.
    Existing,
}

/// Writes the first membership before the core starts, if the terms of a new group must be above those of a lost one.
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

/// Makes a running replica of the core `raft`, which has just started. If it is no member yet, it begins to
/// ask for admission. Otherwise it shares `arrived` with the other members.
pub(crate) async fn finish_start<C: RaftTypeConfig>(
    parts: &Parts<C>,
    group: u64,
    raft: Arc<dyn AnyRaft<C>>,
    identity: Arc<GroupIdentity<C>>,
    start: Start,
    arrived: &Arc<Arriving>,
) -> Result<Arc<Running<C>>, GroupError> {
    let failed = |cause: String| GroupError::Failed { group, reason: cause };
    let stage = identity.record().stage.without_asked_group();
    raft.avoid_as_leaders(parts.undialled.clone());
    let joins = matches!(&stage, GroupStage::Joined { members, .. } if !members.is_empty());
    if start == Start::Founding {
        if !raft.is_initialized() {
            raft.initialize_alone(parts.address.clone()).await.map_err(failed)?;
        }
        identity.record_founded().await.map_err(|error| failed(error.to_string()))?;
        set_initial_version(group, (parts.version)(), &*raft).await.map_err(failed)?;
    } else if !joins && !raft.is_initialized() {
        // An error means that it has stopped already.
        let _ = raft.shutdown().await;
        return Err(failed(LOG_IS_GONE.to_owned()));
    }
    let admission = parts.cores.admission(group, &*raft, identity.clone())?;
    // Before it asks anyone: the leader calls back.
    if !raft.refuses_clients() {
        parts.cores.open_mailbox(group, &*raft);
    }

    let asked = Arc::<JoinAttempts>::default();
    let arrival = match stage {
        // The log may have arrived before the answer. Until that one is recorded, the entry that admits this
        // replica may not be committed, and may be lost with the leader.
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
            let ((standing_tx, standing), waiting) =
                (watch::channel(Standing::Arriving), arrival.joining.waiting());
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

/// Gives a new group its version while it has one member. Later, every member would have to answer.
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
