//! The messages between nodes.
//!
//! Every message names the [`Replica`] that sent it. The receiver counts votes and acknowledgements only from
//! stores that its own membership names.
//!
//! All requests but [`ReadIndexRequest`] also carry the log id of the entry that admitted the sender's store
//! (`admitted`, see [`Member::admitted`](crate::Member::admitted)). The receiver's log may still have an
//! earlier store for the sender, in which case it accepts the request only if the sender's store was admitted
//! later.
//!
//! A leader's message is addressed to a store (`to`). That is how a node that is not in a cluster yet can tell
//! that a cluster has admitted its store.
//!
//! The entries of an append are not part of these types. The driver sends them with the header, in a type of
//! its own.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{LogId, Membership, NodeId, ReadRefused, Replica, StoreId, StoredMembership, Vote};

/// A candidate asks for a vote (paper, RequestVote).
///
/// The candidate sends it only when its own vote, and every entry up to `last_log_id`, are durable there. A
/// pre-vote does not wait for this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VoteRequest<NID> {
    /// The candidate.
    pub from: Replica<NID>,
    /// The entry that admitted the candidate's store.
    pub admitted: Option<LogId<NID>>,
    /// Whether this is a pre-vote (thesis 9.6): the sender only asks if it would get the vote. The receiver
    /// promises nothing, and neither of them writes anything. This is a flag of the request, so that no
    /// network adapter can leave pre-votes out.
    pub pre_vote: bool,
    /// The vote that the candidate asks for, not committed.
    pub vote: Vote<NID>,
    /// The last entry of the candidate's log.
    pub last_log_id: Option<LogId<NID>>,
    /// The vote of the leader that requested this campaign, either to transfer its leadership to the candidate
    /// or to get re-elected itself. A voter that follows exactly this vote is released from its promise to that
    /// leader. `None` for any other campaign.
    pub deposes: Option<Vote<NID>>,
}

/// The reply to a [`VoteRequest`]. The voter sends a grant only once it is durable, but answers a pre-vote
/// immediately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VoteReply<NID> {
    /// The voter.
    pub from: Replica<NID>,
    /// Whether this answers a pre-vote.
    pub pre_vote: bool,
    /// The voter's own vote when it answered. If it has granted the request, this is the vote that was asked
    /// for. A pre-vote does not change it.
    pub vote: Vote<NID>,
    /// Whether the vote is granted.
    pub granted: bool,
    /// The last entry of the voter's log. It may be the reason for a refusal.
    pub last_log_id: Option<LogId<NID>>,
    /// Whether the candidate was removed: the voter's committed membership does not contain it, and the
    /// candidate's log does not reach beyond what the voter knows to be committed.
    ///
    /// If `last_log_id` is `None` too, the voter's history does not even have the candidate's admission. If the
    /// candidate knows that to be committed, the voter was rolled back. Release 0.4.0 reads an ordinary removal.
    pub removed: bool,
}

/// A leader's heartbeat. It says who leads and what is committed, and asks the follower to confirm a
/// position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeartbeatRequest<NID> {
    /// The leader.
    pub from: Replica<NID>,
    /// The entry that admitted the leader's store.
    pub admitted: Option<LogId<NID>>,
    /// The store that the message is for.
    pub to: StoreId,
    /// The leader's committed vote.
    pub vote: Vote<NID>,
    /// The last committed entry, capped at the last one that the follower has acknowledged.
    pub committed: Option<LogId<NID>>,
    /// The leader's latest position. A reply under the same vote confirms that the sender still led when it
    /// drew this position.
    pub position: u64,
    /// The promise that the leader asks for: for this long, the follower does not campaign and grants its
    /// vote to no other node. The time starts when the follower receives the request, and is measured by the
    /// follower's clock.
    pub promise: Duration,
    /// The latest hash of the leader's state machine, if the application computes hashes.
    pub state_hash: Option<StateHash>,
}

/// A hash of a state machine after the entry at `index`. It is equal on all nodes if `apply` is
/// deterministic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StateHash {
    /// The last entry applied.
    pub index: u64,
    /// The hash. The application chooses the function, which must be the same on every node.
    pub hash: u64,
}

/// The answer to a [`HeartbeatRequest`]. The follower accepts only when the vote that it follows is durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeartbeatReply<NID> {
    /// The follower.
    pub from: Replica<NID>,
    /// The follower's vote. If it is greater than the request's, the follower cannot follow the sender.
    pub vote: Vote<NID>,
    /// The position of the request.
    pub position: u64,
    /// Whether the follower follows the sender under the request's vote.
    pub accepted: bool,
    /// The promise that the follower gives, which may be shorter than the leader asked for. Zero if it gives
    /// none.
    pub promised: Duration,
}

/// A leader that is transferring its leadership tells one follower to campaign immediately (thesis 3.10).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimeoutNowRequest<NID> {
    /// The leader.
    pub from: Replica<NID>,
    /// The entry that admitted the leader's store.
    pub admitted: Option<LogId<NID>>,
    /// The leader's committed vote. The receiver campaigns only if it follows exactly this vote.
    pub vote: Vote<NID>,
    /// The receiver campaigns only if its log reaches this entry. It is the last entry of the leader's log,
    /// or the last committed one if the leader itself was removed.
    pub last_log_id: Option<LogId<NID>>,
}

/// The answer to a [`TimeoutNowRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimeoutNowReply<NID> {
    /// The follower.
    pub from: Replica<NID>,
    /// The follower's vote before it campaigns.
    pub vote: Vote<NID>,
    /// Whether it campaigns.
    pub accepted: bool,
}

/// The header of an append (paper, AppendEntries). The entries follow it. The first one comes directly after
/// `prev_log_id`, and there is no gap between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AppendHeader<NID> {
    /// The leader.
    pub from: Replica<NID>,
    /// The entry that admitted the leader's store.
    pub admitted: Option<LogId<NID>>,
    /// The store that the message is for.
    pub to: StoreId,
    /// The leader's committed vote. No entry has a greater leader id.
    pub vote: Vote<NID>,
    /// The entry before the first one sent; `None` if that is the first entry of the log.
    pub prev_log_id: Option<LogId<NID>>,
    /// The last entry that the leader has committed.
    pub committed: Option<LogId<NID>>,
    /// See [`HeartbeatRequest::position`].
    pub position: u64,
    /// See [`HeartbeatRequest::promise`].
    pub promise: Duration,
}

/// The answer to an append. The follower reports a match only when the entries, and the vote under which they
/// came, are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AppendReply<NID> {
    /// The follower.
    pub from: Replica<NID>,
    /// The follower's vote when it answered.
    pub vote: Vote<NID>,
    /// The position of the request.
    pub position: u64,
    /// What the follower did with the entries.
    pub result: AppendResult<NID>,
    /// See [`HeartbeatReply::promised`].
    pub promised: Duration,
}

/// What a follower did with an append or a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AppendResult<NID> {
    /// The follower's durable log equals the leader's up to this entry. This says nothing about later entries.
    Matched(Option<LogId<NID>>),
    /// At the index of the request's `prev_log_id`, the follower has another entry or none.
    Conflict {
        /// Where the leader should probe next: the last entry of the follower's log, up to that index, whose
        /// leader id is not greater than that of `prev_log_id`. The entries between the two need not be
        /// tried. `None` if there is no such entry.
        hint: Option<LogId<NID>>,
    },
    /// The follower does not follow the sender: the request's vote is less than the reply's vote, or not
    /// comparable to it.
    HigherVote,
    /// The follower cannot acknowledge entries yet: it has no memory for them, is installing a snapshot, or has
    /// to repair corrupt entries first. Probe again after a pause.
    Busy,
    /// The follower does not accept this message: it is meant for another store, the follower's log
    /// contradicts the sender's store, or the content breaks a rule or contradicts committed entries. A
    /// follower whose log was rolled back accepts none (see [`Misfit`](crate::Misfit)).
    Refused,
}

/// Describes a snapshot: the state up to and including `last_log_id`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "NID: Serialize, N: Serialize",
    deserialize = "NID: Deserialize<'de> + Ord, N: Deserialize<'de>"
))]
pub struct SnapshotMeta<NID: Ord, N> {
    /// The last entry that was applied to the state in the snapshot.
    pub last_log_id: Option<LogId<NID>>,
    /// The effective membership at `last_log_id`.
    pub membership: StoredMembership<NID, N>,
    /// A name for logs and files, unique on the node that built it. It may include a [`Lineage`](crate::Lineage).
    pub snapshot_id: String,
}

impl<NID: Ord, N> SnapshotMeta<NID, N> {
    /// The membership, without its log id.
    pub fn members(&self) -> &Membership<NID, N> {
        &self.membership.membership
    }
}

/// The header of a snapshot transfer. The content follows on a stream of its own.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "NID: Serialize, N: Serialize",
    deserialize = "NID: Deserialize<'de> + Ord, N: Deserialize<'de>"
))]
pub struct SnapshotHeader<NID: Ord, N> {
    /// The leader.
    pub from: Replica<NID>,
    /// The entry that admitted the leader's store.
    pub admitted: Option<LogId<NID>>,
    /// The store that the message is for.
    pub to: StoreId,
    /// The leader's committed vote.
    pub vote: Vote<NID>,
    /// See [`HeartbeatRequest::position`].
    pub position: u64,
    /// Describes the content.
    pub meta: SnapshotMeta<NID, N>,
}

/// The answer to a snapshot. The follower sends it when the snapshot is durable and installed, or refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotReply<NID> {
    /// The follower.
    pub from: Replica<NID>,
    /// The follower's vote when it answered.
    pub vote: Vote<NID>,
    /// The position of the request.
    pub position: u64,
    /// [`AppendResult::Matched`] with the snapshot's last log id, or a refusal.
    pub result: AppendResult<NID>,
}

/// A follower asks its leader for the read index: the entry that the follower must have applied before it
/// serves a linearizable read (thesis 6.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadIndexRequest<NID> {
    /// The follower.
    pub from: Replica<NID>,
}

/// The reply to a [`ReadIndexRequest`]. The leader returns an entry only after a quorum has confirmed that it
/// was still the leader when the request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct ReadIndexReply<NID: NodeId> {
    /// The leader.
    pub from: Replica<NID>,
    /// The entry that the follower must have applied, or why the leader refuses.
    pub result: Result<LogId<NID>, ReadRefused<NID>>,
}

/// What the engine reads of a log entry. It never sees the payload.
///
/// One value may stand for a run of entries: they have the same leader and consecutive indexes, and none of
/// them is a membership. The engine handles a long run as fast as a short one.
pub trait RaftEntry<NID: Ord + Copy, N> {
    /// The log id of the entry, or of the first one of the run.
    fn log_id(&self) -> LogId<NID>;

    /// The number of entries, at least one.
    fn count(&self) -> u64 {
        1
    }

    /// The size in memory of all these entries together, in bytes.
    fn size(&self) -> u64;

    /// The membership, if this is a membership entry.
    fn membership(&self) -> Option<&Membership<NID, N>>;

    /// The log id of the last entry.
    fn last_log_id(&self) -> LogId<NID> {
        let first = self.log_id();
        LogId { leader_id: first.leader_id, index: first.index + (self.count() - 1) }
    }
}

impl<NID: Ord + Copy, N, E: RaftEntry<NID, N>> RaftEntry<NID, N> for &E {
    fn log_id(&self) -> LogId<NID> {
        (**self).log_id()
    }

    fn count(&self) -> u64 {
        (**self).count()
    }

    fn size(&self) -> u64 {
        (**self).size()
    }

    fn membership(&self) -> Option<&Membership<NID, N>> {
        (**self).membership()
    }
}
