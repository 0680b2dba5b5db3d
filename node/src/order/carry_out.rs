//! Orders, which only a leader carries out, for its own application or for another node; and their outcomes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::{ClientSession, Env, SessionError};
use openraft_client::api::Effect;
use openraft_core::{ChangeMembershipError, Raft, ReadPolicy, TransferError, WriteError, WriteReply};
use openraft_engine::{
    BasicNode, ChangePrecondition, ChangeRefused, ClusterVersion, HumanTime, InvalidChange, LogId,
    MembershipChange, Replica, TransferRefused,
};
use serde::{Deserialize, Serialize};

use crate::host::Host;
use crate::members::census::named;
use crate::parts::NodeTypeConfig;
use crate::token::requirement;

/// The largest encoded size of an order without the proposal in it: its kind and its client session.
pub(crate) const ORDER_OVERHEAD_BYTES: usize = 64;

/// A request that only the leader can carry out. Add variants only at the end, because nodes of different releases
/// exchange it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Order<D> {
    /// A proposal. Answered with its log id and the state machine's reply.
    Write(D),
    /// A change of the members that may be repeated. Answered with the index of the entry that states it, if there was
    /// anything to change.
    Change(MembershipChange<u64, BasicNode>),
    /// A leader transfer to the given node, or to the most suitable one. Answered with the previous leader.
    Transfer(Option<u64>),
    /// A greater version of the cluster: the one named, or the newest that all members know. Answered with the version that
    /// the cluster has then. A leader of release 0.1.0 refuses it.
    RaiseVersion(Option<ClusterVersion>),
    /// As `Change`, but the voters need not answer before it begins. A leader of release 0.1.0 refuses it.
    ForceChange(MembershipChange<u64, BasicNode>),
    /// Opens a client session. Answered with its log id. Only in clusters of a version with sessions.
    OpenSession(u128),
    /// As `Write`, in a client session: it may be repeated.
    WriteInSession(ClientSession, D),
    /// Asks whether the removal of this store is committed. Any member answers, after the leader has confirmed that the member is up
    /// to date. Releases 0.1.0 and 0.2.0 refuse it.
    IsRemoved(Replica<u64>),
    /// As `Change`, or with `force` as `ForceChange`, but only of the membership that this entry states. Answered with [`Changed`].
    /// Releases 0.1.0 and 0.2.0 refuse it.
    ChangeIf { change: MembershipChange<u64, BasicNode>, force: bool, membership: LogId<u64> },
    /// Sets whether nodes demand the token from each other. Releases 0.1.0 and 0.2.0 refuse it.
    SetTokenRequired(bool),
}

/// The answer to [`Order::ChangeIf`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Changed {
    /// The index of the entry that states the change, if there was anything to change.
    Done(Option<u64>),
    /// Another membership is in force, and stays.
    OtherMembership,
}

/// The removal of one node.
pub(crate) fn removal(id: u64) -> MembershipChange<u64, BasicNode> {
    MembershipChange::RemoveNodes(BTreeSet::from([id]))
}

impl<D> Order<D> {
    pub(crate) fn change(change: MembershipChange<u64, BasicNode>, force: bool) -> Self {
        if force { Self::ForceChange(change) } else { Self::Change(change) }
    }

    /// Whether the order is idempotent, so that it may be sent again if its outcome is unknown.
    pub(crate) fn is_repeatable(&self) -> bool {
        // A second request to open a session might open it again after it has expired.
        !matches!(self, Self::Write(_) | Self::OpenSession(_))
    }
}

/// The outcome of an order on the node that received it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// It was carried out. Contains the answer, encoded with postcard.
    Done(Vec<u8>),
    /// Certainly not proposed. Another node may accept it, or this one later.
    NotTaken(String),
    /// Certainly not proposed, because the leader is overloaded. The caller should pause before it tries again.
    Overloaded(String),
    /// Certainly not proposed, and asking again does not help.
    Refused(String),
    /// The outcome is unknown: the order may still take effect.
    Unknown(String),
    /// A write in a client session, which was not executed because of the session.
    NotInSession(SessionError),
    /// There are no client sessions.
    NoSessions(String),
}

impl Outcome {
    pub(crate) fn done(answer: &impl Serialize) -> Self {
        match postcard::to_stdvec(answer) {
            Ok(answer) => Self::Done(answer),
            Err(error) => Self::Unknown(format!("it took effect, but the reply does not encode: {error}")),
        }
    }

    /// The outcome of an order that has no answer.
    pub(crate) fn failed(effect: Effect, reason: String) -> Self {
        match effect {
            Effect::NotTaken => Self::NotTaken(reason),
            Effect::Overloaded => Self::Overloaded(reason),
            Effect::Refused => Self::Refused(reason),
            _ => Self::Unknown(reason),
        }
    }

    /// The encoded answer, or what the outcome means for the caller.
    pub(crate) fn into_result(self) -> Result<Vec<u8>, crate::WriteError> {
        use crate::WriteError as Error;
        Err(match self {
            Self::Done(answer) => return Ok(answer),
            Self::NotTaken(reason) => Error::NotWritten { reason },
            Self::Overloaded(reason) => Error::Overloaded { reason },
            Self::Refused(reason) => Error::Refused { reason },
            Self::Unknown(reason) => Error::OutcomeUnknown { reason },
            Self::NotInSession(SessionError::ReplyDropped) => Error::ReplyDropped,
            Self::NotInSession(error) => Error::SessionOver { reason: error.to_string() },
            Self::NoSessions(reason) => Error::NoSessions { reason },
        })
    }
}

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
            requirement::carry_out(raft, host, required, within).boxed().await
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

/// The log id of the new membership, or the outcome if the change has failed.
pub(crate) fn changed<C: NodeTypeConfig, E>(
    result: Result<Result<LogId<u64>, ChangeMembershipError<C>>, E>,
    within: Duration,
) -> Result<LogId<u64>, Outcome> {
    let Ok(result) = result else {
        return Err(Outcome::Unknown(format!(
            "the change of the members has begun and is not finished within {}; the status of the leader shows how \
             far it is",
            HumanTime(within)
        )));
    };
    result.map_err(|error| match error {
        ChangeMembershipError::NotLeader(_)
        | ChangeMembershipError::Refused(
            ChangeRefused::InProgress { .. } | ChangeRefused::Transferring { .. },
        ) => Outcome::NotTaken(error.to_string()),
        ChangeMembershipError::Refused(ChangeRefused::LeadershipLost) | ChangeMembershipError::Fatal(_) => {
            Outcome::Unknown(error.to_string())
        }
        ChangeMembershipError::Refused(_) => Outcome::Refused(error.to_string()),
        // After an error of a newer kind, the change may still take effect.
        _ => Outcome::Unknown(error.to_string()),
    })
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
