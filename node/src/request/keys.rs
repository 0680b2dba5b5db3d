//! Checks a command with a key on the leader of group 0, because the node that sent it may not know of the plan.

use std::time::Duration;

use openraft_adapters::{ClientSession, Env};
use openraft_core::ReadPolicy;

use super::execute::Calls;
use crate::base::message::{Outcome, Proposal};
use crate::erased::raft::AnyRaft;

/// Writes `proposal`, which has a key, in group 0, unless the cluster has a plan or this node expects one.
pub(super) async fn write(
    raft: &dyn AnyRaft,
    env: &Env,
    plan: &dyn Calls,
    (session, proposal): (Option<ClientSession>, Proposal),
    within: Duration,
) -> Outcome {
    let end = env.now() + within;
    let metrics = raft.metrics();
    // A new leader may have the plan only in its log.
    if metrics.applied.is_none_or(|applied| applied.leader_id.term != metrics.vote.term)
        && !matches!(env.timeout(within, raft.ensure_linearizable(ReadPolicy::ReadIndex)).await, Ok(Ok(_)))
    {
        return Outcome::NotTaken("the leader has not yet applied the entries of earlier terms".to_owned());
    }
    // With a plan, the write screen refuses the command, but lets a session retry one that has taken effect.
    raft.write(session, proposal, plan.routes_by_key(), end.since(env.now())).await
}
