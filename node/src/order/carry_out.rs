//! Carries out an order on the leader, for its own application or for another node.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::Env;
use openraft_core::{ChangeMembershipError, Raft, ReadPolicy, TransferError, WriteError, WriteReply};
use openraft_engine::{
    BasicNode, ChangePrecondition, ChangeRefused, HumanTime, InvalidChange, LogId, MembershipChange, Replica,
    TransferRefused,
};

use super::message::{Changed, Order, Outcome, changed};
use super::require_token;
use crate::host::Host;
use crate::members::sets::named;
use crate::parts::NodeTypeConfig;

/// Carries `order` out here, if this node leads, in about `within`.
pub(crate) async fn carry_out<C: NodeTypeConfig>(
    raft: &Raft<C>,
    host: &Host<C>,
    order: Order<C::D>,
    within: Duration,
) -> Outcome {
    let Host { env, counters, versions, .. } = host;
    if let Some(fatal) = raft.metrics().borrow().fatal.clone() {
        // It is not even handed over.
        return Outcome::NotTaken(fatal.to_string());
    }
    match order {
        Order::Write(data) => {
            let begun = env.now();
            let written = raft.client_write_within(data, within).await;
            counters.note_write(&written, env.now().since(begun));
            written_as(written)
        }
        Order::OpenSession(client_id) => {
            let begun = env.now();
            if let Err(reason) = versions.await_sessions(raft, within).await {
                return Outcome::NotTaken(reason);
            }
            match raft.open_client_session(client_id, within.saturating_sub(env.now().since(begun))).await {
                Ok(log_id) => Outcome::done(&log_id),
                Err(error) => not_written(error),
            }
        }
        Order::WriteInSession(session, data) => {
            let begun = env.now();
            let written = raft.client_write_in_session(session, data, within).await;
            counters.note_write(&written, env.now().since(begun));
            written_as(written)
        }
        Order::Change(wanted) => change(raft, env, wanted, false, None, within).await,
        Order::ForceChange(wanted) => change(raft, env, wanted, true, None, within).await,
        Order::ChangeIf { change: wanted, force, membership } => {
            change(raft, env, wanted, force, Some(membership), within).await
        }
        // In a box, so that the future of every write does not grow by this one.
        Order::SetTokenRequired(required) => {
            require_token::carry_out(raft, host, required, within).boxed().await
        }
        Order::Transfer(to) => transfer(raft, to).await,
        Order::IsRemoved(replica) => match env.timeout(within, is_removed(raft, replica)).await {
            Ok(Ok(removed)) => Outcome::done(&removed),
            Ok(Err(reason)) => Outcome::NotTaken(reason),
            Err(_) => Outcome::NotTaken(format!("no leader has answered within {}", HumanTime(within))),
        },
        // With the version raised by this order, the plan would end, and the token would never be required.
        Order::RaiseVersion(_) if versions.plans_to_require_token() => Outcome::NotTaken(
            "the cluster is new, and its leader is raising the version by itself".to_owned(),
        ),
        Order::RaiseVersion(to) => {
            let raised = env.timeout(within, raft.raise_version(to)).await;
            match changed(raised, within) {
                Ok(_) => Outcome::done(&raft.metrics().borrow().membership.membership.version()),
                Err(outcome) => outcome,
            }
        }
    }
}

fn written_as<C: NodeTypeConfig>(written: Result<WriteReply<C>, WriteError<C>>) -> Outcome {
    match written {
        Ok(done) => Outcome::done(&(done.log_id, done.reply)),
        Err(error) => not_written(error),
    }
}

fn not_written<C: NodeTypeConfig>(error: WriteError<C>) -> Outcome {
    match error {
        WriteError::NotLeader(_) | WriteError::NotProposedInTime => Outcome::NotTaken(error.to_string()),
        WriteError::Overloaded { .. } => Outcome::Overloaded(error.to_string()),
        WriteError::TooLarge { .. } => Outcome::Refused(error.to_string()),
        WriteError::OutcomeUnknown { reason } => Outcome::Unknown(reason.to_owned()),
        WriteError::Session(error) => Outcome::NotInSession(error),
        WriteError::NoSessions { .. } => Outcome::NoSessions(error.to_string()),
        // The node has failed, or the error is of a newer kind. The order may still take effect.
        _ => Outcome::Unknown(error.to_string()),
    }
}

/// Changes the members; with `only_of`, as [`Order::ChangeIf`] says.
async fn change<C: NodeTypeConfig>(
    raft: &Raft<C>,
    env: &Env,
    wanted: MembershipChange<u64, BasicNode>,
    force: bool,
    only_of: Option<LogId<u64>>,
    within: Duration,
) -> Outcome {
    let done = |index: Option<u64>| match only_of {
        Some(_) => Outcome::done(&Changed::Done(index)),
        None => Outcome::done(&index),
    };
    let conditions = only_of.map(ChangePrecondition::Membership).into_iter().collect();
    let removal = matches!(wanted, MembershipChange::RemoveNodes(_));
    let change = async {
        match force {
            true => raft.force_membership_change(wanted, conditions).await,
            false => raft.change_membership_if(wanted, conditions).await,
        }
    };
    match env.timeout(within, change).await {
        // It is no member: removed already, perhaps by an earlier attempt.
        Ok(Err(ChangeMembershipError::Refused(ChangeRefused::Invalid(InvalidChange::UnknownNode {
            ..
        }))))
            if removal =>
        {
            done(None)
        }
        Ok(Err(ChangeMembershipError::Refused(ChangeRefused::Precondition { .. }))) => {
            Outcome::done(&Changed::OtherMembership)
        }
        result => changed(result, within).map_or_else(|outcome| outcome, |log_id| done(Some(log_id.index))),
    }
}

/// Whether a committed membership that is at least as new as this call is without `replica`.
async fn is_removed<C: NodeTypeConfig>(raft: &Raft<C>, replica: Replica<u64>) -> Result<bool, String> {
    let read = raft.ensure_linearizable(ReadPolicy::Follower).await.map_err(|error| error.to_string())?;
    let mut metrics = raft.metrics();
    // The metrics lag: wait for ones that show the read.
    let settled = metrics.wait_for(|m| m.applied >= Some(read) && m.membership.log_id <= m.committed).await;
    settled.map(|m| !m.membership.membership.knows(&replica)).map_err(|_| "the node has ended".to_owned())
}

/// Why the leader `me` cannot hand over to the node `to`, or to any other one.
fn why_no_target(voters: BTreeSet<u64>, me: u64, to: Option<u64>) -> String {
    match to {
        Some(to) if voters.contains(&to) => format!("node {to} does not answer the leader"),
        Some(to) => format!("there is no such voter: node {to} is not among {}", named("voter", &voters)),
        None if voters.iter().all(|id| *id == me) => format!("node {me} is the only voter"),
        None => "no other voter answers the leader".to_owned(),
    }
}

async fn transfer<C: NodeTypeConfig>(raft: &Raft<C>, to: Option<u64>) -> Outcome {
    let (me, leader) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow();
        (metrics.id, metrics.current_leader)
    };
    if leader == Some(me) && to == Some(me) {
        return Outcome::done(&me);
    }
    match raft.transfer_leader(to).await {
        Ok(()) => Outcome::done(&me),
        Err(TransferError::Refused(TransferRefused::NoTarget)) => {
            Outcome::Refused(why_no_target(raft.metrics().borrow().membership.membership.voter_ids(), me, to))
        }
        Err(error @ TransferError::NotLeader(_)) => Outcome::NotTaken(error.to_string()),
        Err(error @ TransferError::Refused(_)) => Outcome::Refused(error.to_string()),
        // The node has failed, or the error is of a newer kind. The order may still take effect.
        Err(error) => Outcome::Unknown(error.to_string()),
    }
}
