//! The leader of the group 0 judges a command with a key. The node that has sent it may not know of the plan.

use std::time::Duration;

use openraft_adapters::{ClientSession, Env};
use openraft_core::ReadPolicy;

use super::execute::Calls;
use crate::base::message::{Outcome, Proposal};
use crate::erased::raft::AnyRaft;

/// Writes `proposal`, which has a key, in the group 0, unless the cluster has a plan or this node awaits one.
pub(super) async fn write(
    raft: &dyn AnyRaft,
    env: &Env,
    plan: &dyn Calls,
    (session, proposal): (Option<ClientSession>, Proposal),
    within: Duration,
) -> Outcome {
    let (end, metrics) = (env.now() + within, raft.metrics());
    // A new leader may have the plan only in its log.
    if metrics.applied.is_none_or(|applied| applied.leader_id.term != metrics.vote.term)
        && !matches!(env.timeout(within, raft.ensure_linearizable(ReadPolicy::ReadIndex)).await, Ok(Ok(_)))
    {
        return Outcome::NotTaken("the leader has not yet applied the entries of earlier terms".to_owned());
    }
    // The screen then refuses it, but lets a session repeat what has taken effect.
    raft.write(session, proposal, plan.routes_by_key(), end.since(env.now())).await
}
