//! What a leader checks before it writes an address into the membership: the node must answer there. If it is
//! a member that has moved, its store must not answer at the old address.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{
    AppendEntriesRequest, EntryRange, NetworkError, RaftNetworkFactory, RaftTypeConfig, ReplicaOf,
};
use openraft_engine::{AppendHeader, AppendResult, LogId, Member};

use crate::Raft;

/// How long a node may take to answer at an address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason to refuse an address.
pub(super) enum Objection {
    /// A retry may succeed.
    Temporary(String),
    /// Retrying will not help.
    Permanent(String),
}

/// Makes the connections to the given addresses, and formats addresses for messages.
pub(super) struct Prober<C: RaftTypeConfig> {
    pub(super) network: Arc<dyn RaftNetworkFactory<C>>,
    pub(super) show: fn(&C::Node) -> String,
}

/// Checks that `requester`, which is not a member yet, answers at `node`. It refuses appends until it knows
/// that it was admitted, but a refusal is an answer too.
///
/// # Errors
/// If there is no connection.
pub(super) async fn answers<C: RaftTypeConfig>(
    raft: &Raft<C>,
    prober: &Prober<C>,
    requester: ReplicaOf<C>,
    node: &C::Node,
) -> Result<(), Objection> {
    match ask(raft, prober, requester, node).await {
        Ok(_) | Err(NetworkError::Refused { .. }) => Ok(()),
        Err(error) => Err(unreachable(&error)),
    }
}

/// Like [`answers`], and also checks that `requester` has no log. If it has one, it is a removed member.
///
/// # Errors
/// If there is no connection, or it does not show that its log is empty.
pub(super) async fn is_new<C: RaftTypeConfig>(
    raft: &Raft<C>,
    prober: &Prober<C>,
    requester: ReplicaOf<C>,
    node: &C::Node,
) -> Result<(), Objection> {
    let last = raft.metrics().borrow().last_log;
    match ask_after(raft, prober, requester, node, last).await {
        Ok((_, AppendResult::Conflict { hint: None })) | Err(NetworkError::Refused { .. }) => Ok(()),
        Ok((from, _)) if from != requester => Ok(()),
        // Not permanent: an earlier request may have admitted it just now.
        Ok((_, AppendResult::Matched(_) | AppendResult::Conflict { .. })) => {
            Err(Objection::Temporary(format!(
                "node {0} was removed from the cluster: to use it again, run `raftctl member replace {0}` with \
             its address among the endpoints",
                requester.node_id
            )))
        }
        Ok(_) => {
            Err(Objection::Temporary("you are not a member, and cannot accept entries right now".to_owned()))
        }
        Err(error) => Err(unreachable(&error)),
    }
}

fn unreachable(error: &NetworkError) -> Objection {
    Objection::Temporary(format!(
        "the leader cannot reach you at the address that you advertise ({error}): advertise one that the \
         other nodes can reach"
    ))
}

/// Checks that `member`, which is known at another address, has moved to `node`.
///
/// # Errors
/// If its store still answers at the old address, if it does not answer at the new one, or if it lacks
/// entries that it has acknowledged.
pub(super) async fn has_moved<C: RaftTypeConfig>(
    raft: &Raft<C>,
    prober: &Prober<C>,
    requester: ReplicaOf<C>,
    member: &Member<C::NodeId, C::Node>,
    node: &C::Node,
) -> Result<(), Objection> {
    let id = requester.node_id;
    let old_address = (prober.show)(&member.node);
    let new_address = (prober.show)(node);
    let (old, new) =
        futures::join!(ask(raft, prober, requester, &member.node), ask(raft, prober, requester, node));
    match old {
        Ok((from, _)) if from == requester => {
            return Err(Objection::Permanent(format!(
                "node {id} still answers at {old_address}, but you claim that it is at {new_address}: if \
                 both are running, stop one, because two nodes must never run on copies of the same \
                 directory"
            )));
        }
        Err(error @ NetworkError::Timeout { .. }) => {
            return Err(Objection::Temporary(format!(
                "a process accepts connections at {old_address}, the old address of node {id}, but does not \
                 respond ({error}): it must exit before the new address {new_address} can be used"
            )));
        }
        _ => {}
    }
    match new {
        // The store has the entry. Or it has a higher vote than the leader: then another leader will follow,
        // and the node asks that one again.
        Ok((from, AppendResult::Matched(_) | AppendResult::HigherVote)) if from == requester => Ok(()),
        Ok((from, AppendResult::Conflict { .. })) if from == requester => Err(Objection::Permanent(format!(
            "the directory of node {id} lacks entries that it had acknowledged: it is an older copy. Keep it, and replace \
             the member (`raftctl member replace {id}`)"
        ))),
        Ok((from, _)) if from == requester => {
            Err(Objection::Temporary("you cannot accept entries right now".to_owned()))
        }
        Ok((from, _)) => {
            Err(Objection::Permanent(format!("{from} answered at {new_address} instead of {requester}")))
        }
        Err(error) => Err(unreachable(&error)),
    }
}

/// Sends an empty append whose previous entry is the last one that the requester's store has acknowledged to
/// this leader.
async fn ask<C: RaftTypeConfig>(
    raft: &Raft<C>,
    prober: &Prober<C>,
    requester: ReplicaOf<C>,
    node: &C::Node,
) -> Result<(ReplicaOf<C>, AppendResult<C::NodeId>), NetworkError> {
    let matched =
        raft.metrics().borrow().followers.get(&requester.node_id).and_then(|follower| follower.matched);
    ask_after(raft, prober, requester, node, matched).await
}

/// Sends an empty append after `prev_log_id`, which must be in this leader's log.
async fn ask_after<C: RaftTypeConfig>(
    raft: &Raft<C>,
    prober: &Prober<C>,
    requester: ReplicaOf<C>,
    node: &C::Node,
    prev_log_id: Option<LogId<C::NodeId>>,
) -> Result<(ReplicaOf<C>, AppendResult<C::NodeId>), NetworkError> {
    let header = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow();
        let me = raft.replica();
        let nodes = metrics.membership.membership.nodes();
        AppendHeader {
            from: me,
            admitted: nodes.get(&me.node_id).map(|member| member.admitted),
            to: requester.store_id,
            vote: metrics.vote,
            prev_log_id,
            ..AppendHeader::default()
        }
    };
    let request = AppendEntriesRequest { header, entries: EntryRange::empty() };
    let reply = prober.network.network(requester.node_id, node).append(request, PROBE_TIMEOUT).await?;
    Ok((reply.from, reply.result))
}
