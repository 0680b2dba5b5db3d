//! The wire format of a forwarded request: its receiver, the request itself, and its outcome.

use std::any::Any;
use std::collections::BTreeSet;

use bytes::Bytes;
use openraft_adapters::{ClientSession, PlanEdit, SessionError, codec};
use openraft_client::WriteError;
use openraft_client::api::Effect;
use openraft_core::Config;
use openraft_engine::{BasicNode, ClusterId, ClusterVersion, LogId, MembershipChange, Replica};
use serde::{Deserialize, Serialize};

/// The path at which a node receives requests from its peers.
pub(crate) const REQUEST_PATH: &str = "/node/v1/order";

/// The query string of a request for a group other than 0, followed by the group's number. Release 0.1.0 ignores
/// it, and refuses the request because the group's id differs from its cluster id.
pub(crate) const GROUP_QUERY: &str = "group=";

/// The largest encoded size of an [`Address`], in bytes.
pub(crate) const MAX_ADDRESS_BYTES: usize = 64;

/// The largest encoded size of a request without its proposal, which leaves its kind and its client session.
pub(crate) const REQUEST_OVERHEAD_BYTES: usize = 64;

/// The largest request other than a write, which is a membership change.
pub(crate) const MAX_CHANGE_BYTES: usize = 64 * 1024;

/// The size in bytes of the largest request that a node accepts, including its address.
pub(crate) fn largest_request(config: &Config) -> usize {
    let proposal = usize::try_from(config.max_proposal_bytes).unwrap_or(usize::MAX);
    proposal.saturating_add(REQUEST_OVERHEAD_BYTES).max(MAX_CHANGE_BYTES).saturating_add(MAX_ADDRESS_BYTES)
}

/// The intended receiver of a request, encoded with postcard before the request itself. The port may have been
/// taken over by another node, even of another cluster, and that node must not execute the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Address {
    /// The id of the node.
    pub(crate) to: u64,
    /// The id of its cluster, or of the group.
    pub(crate) cluster_id: ClusterId,
    /// How long the request may take, in milliseconds.
    pub(crate) within_ms: u64,
}

impl Address {
    /// Decodes the receiver of the request in `body`. Also returns the request, which is still encoded.
    ///
    /// # Errors
    /// Fails with the decoder's error message.
    pub(crate) fn split(body: &[u8]) -> Result<(Self, &[u8]), String> {
        postcard::take_from_bytes(body).map_err(codec::decode_error_text)
    }
}

/// A request that only the leader can execute. Add variants only at the end, because nodes of different releases
/// exchange this type.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum LeaderRequest<D = ()> {
    /// A proposal. Answered with its log id and the state machine's reply.
    Write(D),
    /// An idempotent membership change. Answered with the index of the new membership entry, if there was anything
    /// to change.
    Change(MembershipChange<u64, BasicNode>),
    /// A leader transfer to the given node, or to the most suitable one. Answered with the previous leader.
    Transfer(Option<u64>),
    /// Raises the cluster version to the given one, or to the newest that all members support. Answered with the
    /// resulting version. A leader of release 0.1.0 refuses it.
    RaiseVersion(Option<ClusterVersion>),
    /// Like `Change`, but without first checking that the voters respond. A leader of release 0.1.0 refuses it.
    ForceChange(MembershipChange<u64, BasicNode>),
    /// Opens a client session. Answered with its log id. Needs a cluster version with sessions.
    OpenSession(u128),
    /// Like `Write`, but in a client session, so it is safe to retry.
    WriteInSession(ClientSession, D),
    /// Asks whether the removal of this store is committed. Any member answers, after the leader has
    /// confirmed that the member is up to date. Releases 0.1.0 and 0.2.0 refuse it.
    IsRemoved(Replica<u64>),
    /// Like `Change`, or `ForceChange` if `force` is set, but only if `membership` is the current membership entry.
    /// Answered with [`Changed`]. Releases 0.1.0 and 0.2.0 refuse it.
    ChangeIf { change: MembershipChange<u64, BasicNode>, force: bool, membership: LogId<u64> },
    /// Sets whether nodes require the token from each other. Releases 0.1.0 and 0.2.0 refuse it.
    SetTokenRequired(bool),
    /// Raises the application version to the given one, or to the one that the leader's build supports. Answered
    /// with the resulting version. Releases 0.1.0 and 0.2.0 refuse it.
    RaiseAppVersion(Option<u16>),
    /// Edits the plan. Answered with the log id of the edits. Needs a cluster version with a plan.
    ChangePlan(Vec<PlanEdit>),
    /// Asks whether the receiving member can reach this store. Only used in clusters with a plan.
    Hears(Replica<u64>),
    /// An encoded call that any replica of a planned group can answer, from a node that has no replica. Releases
    /// before 0.4.0 refuse it.
    ForReplica(Bytes),
}

/// A proposal of the application's type, with the bytes from which it was decoded.
#[derive(Debug)]
pub(crate) struct Proposal {
    data: Box<dyn Any + Send>,
    encoded: Bytes,
}

impl Proposal {
    pub(crate) fn as_any(&self) -> &dyn Any {
        &*self.data
    }

    pub(crate) fn into_typed<D: 'static>(self) -> openraft_core::Proposal<D> {
        let data = *self.data.downcast().expect("a proposal is written to a replica of its own type");
        openraft_core::Proposal::decoded_from(self.encoded, data)
    }
}

/// The encoded request to write a command that is already encoded.
pub(crate) fn write_request(session: Option<ClientSession>, command: &[u8]) -> Bytes {
    let head = match session {
        Some(session) => LeaderRequest::WriteInSession(session, ()),
        None => LeaderRequest::Write(()),
    };
    let mut request = Vec::with_capacity(REQUEST_OVERHEAD_BYTES + command.len());
    codec::write_value(&head, &mut request).expect("writing to memory does not fail");
    request.extend_from_slice(command);
    request.into()
}

/// The command in an encoded request to write, which ends with it.
fn command_in(request: &Bytes) -> Bytes {
    let (_, command) = postcard::take_from_bytes::<LeaderRequest>(request).expect("it has been decoded");
    request.slice_ref(command)
}

/// Whether the leader checks that the voters respond before it starts a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoterCheck {
    Ask,
    Skip,
}

impl VoterCheck {
    /// Converts the `force` flag of a message or a call.
    pub(crate) fn skipped_if(force: bool) -> Self {
        if force { Self::Skip } else { Self::Ask }
    }
}

/// The answer to [`LeaderRequest::ChangeIf`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Changed {
    /// The index of the new membership entry, if there was anything to change.
    Done(Option<u64>),
    /// A different membership is in effect, so nothing was changed.
    OtherMembership,
}

/// The removal of one node.
pub(crate) fn removal(id: u64) -> MembershipChange<u64, BasicNode> {
    MembershipChange::RemoveNodes(BTreeSet::from([id]))
}

impl<D> LeaderRequest<D> {
    pub(crate) fn change(change: MembershipChange<u64, BasicNode>, check: VoterCheck) -> Self {
        match check {
            VoterCheck::Ask => Self::Change(change),
            VoterCheck::Skip => Self::ForceChange(change),
        }
    }

    /// The same request, for code that does not know the type of the proposal. A write must have been decoded from `encoded`.
    pub(crate) fn erased(self, encoded: &Bytes) -> LeaderRequest<Proposal>
    where
        D: Send + 'static,
    {
        let proposal = |data: D| Proposal { data: Box::new(data), encoded: command_in(encoded) };
        match self {
            Self::Write(data) => LeaderRequest::Write(proposal(data)),
            Self::WriteInSession(session, data) => LeaderRequest::WriteInSession(session, proposal(data)),
            Self::Change(change) => LeaderRequest::Change(change),
            Self::ForceChange(change) => LeaderRequest::ForceChange(change),
            Self::ChangeIf { change, force, membership } => {
                LeaderRequest::ChangeIf { change, force, membership }
            }
            Self::Transfer(to) => LeaderRequest::Transfer(to),
            Self::RaiseVersion(to) => LeaderRequest::RaiseVersion(to),
            Self::OpenSession(client_id) => LeaderRequest::OpenSession(client_id),
            Self::IsRemoved(replica) => LeaderRequest::IsRemoved(replica),
            Self::SetTokenRequired(required) => LeaderRequest::SetTokenRequired(required),
            Self::RaiseAppVersion(to) => LeaderRequest::RaiseAppVersion(to),
            Self::ChangePlan(edits) => LeaderRequest::ChangePlan(edits),
            Self::Hears(store) => LeaderRequest::Hears(store),
            Self::ForReplica(call) => LeaderRequest::ForReplica(call),
        }
    }

    /// Whether the request is idempotent, so that it may be sent again if its outcome is unknown.
    pub(crate) fn is_idempotent(&self) -> bool {
        // A retried `OpenSession` might reopen a session that has expired.
        !matches!(self, Self::Write(_) | Self::OpenSession(_) | Self::ForReplica(_))
    }
}

/// The outcome of a request on the node that received it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// It was executed. Contains the answer, encoded with postcard.
    Done(Vec<u8>),
    /// Certainly not proposed. Another node may accept it, or this one later.
    NotTaken(String),
    /// Certainly not proposed, because the leader is overloaded. The caller should pause before it tries
    /// again.
    Overloaded(String),
    /// Certainly not proposed, and retrying does not help.
    Refused(String),
    /// The outcome is unknown: the request may still take effect.
    Unknown(String),
    /// A write that was not executed, because of its client session or of its key.
    NotInSession(SessionError),
    /// The cluster has no client sessions.
    NoSessions(String),
}

impl Outcome {
    pub(crate) fn done(answer: &impl Serialize) -> Self {
        match postcard::to_vec(answer) {
            Ok(answer) => Self::Done(answer),
            Err(error) => {
                Self::Unknown(format!("it took effect, but its reply could not be encoded: {error}"))
            }
        }
    }

    /// The outcome of a request that has failed with this `effect`.
    pub(crate) fn failed(effect: Effect, reason: String) -> Self {
        match effect {
            Effect::NotTaken => Self::NotTaken(reason),
            Effect::Overloaded => Self::Overloaded(reason),
            Effect::Refused => Self::Refused(reason),
            _ => Self::Unknown(reason),
        }
    }

    /// The encoded answer, or what the outcome means for the caller.
    pub(crate) fn into_result(self) -> Result<Vec<u8>, WriteError> {
        Err(match self {
            Self::Done(answer) => return Ok(answer),
            Self::NotTaken(reason) => WriteError::NotWritten { reason },
            Self::Overloaded(reason) => WriteError::Overloaded { reason },
            Self::Refused(reason) => WriteError::Refused { reason },
            Self::Unknown(reason) => WriteError::OutcomeUnknown { reason },
            Self::NotInSession(SessionError::ReplyDropped) => WriteError::ReplyDropped,
            Self::NotInSession(error @ SessionError::Moved) => {
                WriteError::Moved { reason: error.to_string() }
            }
            Self::NotInSession(error @ (SessionError::OtherSlot | SessionError::Skipped)) => {
                WriteError::Refused { reason: error.to_string() }
            }
            Self::NotInSession(error) => WriteError::SessionOver { reason: error.to_string() },
            Self::NoSessions(reason) => WriteError::NoSessions { reason },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_never_takes_more_than_the_room_it_is_given() {
        let largest = Address { to: u64::MAX, cluster_id: ClusterId(u128::MAX), within_ms: u64::MAX };
        assert!(postcard::to_vec(&largest).unwrap().len() <= MAX_ADDRESS_BYTES);
    }
}
