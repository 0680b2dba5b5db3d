//! `State`: the protocol's state, which the exhaustive search hashes and compares. It has no times: those are
//! in `timing.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use litemap::LiteMap;

use crate::log_ids::LogIds;
use crate::log_lane::LogLane;
use crate::promise::Promise;
use crate::{
    ChangePrecondition, LogId, MembershipChange, Node, NodeId, SnapshotMeta, StoreId, StoredMembership, Vote,
};

/// Everything but time that the protocol's decisions depend on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State<NID: NodeId, N: Node> {
    /// This node's vote, durable or not yet.
    pub(crate) vote: Vote<NID>,
    /// The write that makes `vote` and `promise_cap` durable.
    pub(crate) vote_io: u64,
    /// The longest promise that this node may give under `vote`; saved with it.
    pub(crate) promise_cap: Duration,
    /// Whether [`Engine::forget_leader`](crate::Engine::forget_leader) was called. This node still follows
    /// the leader of `vote`, but `leader()` returns `None` until a leader sends a message again.
    pub(crate) leader_forgotten: bool,
    /// Whether a promise to a leader, or the quiet period after a restart, may still last. Until it ends,
    /// this node neither grants votes nor campaigns. `Timing` has the time at which it ends.
    pub(crate) promised: bool,
    /// Whether this follower is quiescent: see `quiescence.rs`. `Timing` has the time at which this ends.
    pub(crate) quiescent: bool,
    /// The greatest term that this node has seen, or expects a lagging candidate to reach. Its next campaign
    /// uses a greater one.
    pub(crate) seen_term: u64,
    pub(crate) role: Role<NID, N>,
    /// Whether a member has reported that this node was removed. It then does not campaign until a leader
    /// contacts it.
    pub(crate) removed: bool,
    /// The voters that have answered, since a leader last sent a message, that they never admitted this node.
    pub(crate) forgotten_by: Box<[NID]>,
    /// Whether this store is not the one that the cluster relies on: see `Misfit`.
    pub(crate) quarantined: bool,
    /// Whether any membership that this node has known since its start names it, with its store.
    pub(crate) was_member: bool,
    pub(crate) log: LogIds<NID>,
    pub(crate) lane: LogLane,
    /// The first entry whose stored copy is known to be corrupt: see `corruption.rs`.
    pub(crate) first_corrupt: Option<u64>,
    /// Whether the state machine has lost its state: see `corruption.rs`.
    pub(crate) state_lost: bool,
    /// While the state is lost, the members that are known to have it.
    pub(crate) state_holders: Box<[NID]>,
    /// Whether the log retains everything that followers need after a snapshot.
    pub(crate) keeps_for_transfers: bool,
    /// The last committed membership, if it is known, and all later ones. The last one is in effect.
    pub(crate) memberships: Vec<StoredMembership<NID, N>>,
    pub(crate) committed: Option<LogId<NID>>,
    /// The last entry handed to the state machine: `applied <= apply_ordered <= min(committed, durable)`.
    pub(crate) apply_ordered: Option<LogId<NID>>,
    pub(crate) applied: Option<LogId<NID>>,
    /// The last entry that the current durable snapshot covers.
    pub(crate) snapshot: Option<LogId<NID>>,
    /// The log ids of its [`Lineage`](crate::Lineage) before that entry.
    pub(crate) lineage: Box<[LogId<NID>]>,
    pub(crate) building_snapshot: bool,
    /// How many entries were applied when building a snapshot last failed. The next attempt counts entries
    /// from there.
    pub(crate) snapshot_failed_at: u64,
    pub(crate) installing: Option<Box<Installing<NID, N>>>,
    /// Replies that claim durability, sorted by the write that each is waiting for.
    pub(crate) waiting_replies: VecDeque<WaitingReply<NID>>,
    /// Reads that wait only for the state machine, in the order of their indexes. A quorum or a lease has
    /// confirmed them, here or at the leader that this node asked.
    pub(crate) confirmed_reads: VecDeque<ConfirmedRead<NID>>,
    /// The last position drawn. It never decreases while the process runs.
    pub(crate) position: u64,
    /// The number of the newest replication session.
    pub(crate) session: u64,
}

/// What this node does in the term of its vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role<NID: NodeId, N: Node> {
    /// Follows the leader that has the committed vote, or waits for one. A learner is a follower that is not
    /// a voter.
    Follower,
    /// Asks whether it would get votes.
    PreCandidate(PreCandidate<NID>),
    /// Asks for votes for itself.
    Candidate(Candidate<NID>),
    /// Leads.
    Leader(Box<Leader<NID, N>>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PreCandidate<NID: NodeId> {
    /// The vote that it would ask for. It is greater than this node's vote, which stays as it is.
    pub(crate) vote: Vote<NID>,
    /// The answers so far.
    pub(crate) answers: BTreeMap<NID, bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Candidate<NID: NodeId> {
    /// Whether the vote requests were sent. They wait until this node's own vote is durable.
    pub(crate) asked: bool,
    /// The vote of the leader that requested this campaign, see
    /// [`VoteRequest::deposes`](crate::VoteRequest::deposes).
    pub(crate) deposes: Option<Vote<NID>>,
    /// The answers so far.
    pub(crate) answers: BTreeMap<NID, bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leader<NID: NodeId, N: Node> {
    /// The first entry of this leadership. Until it is committed, this leader commits nothing and serves no
    /// reads.
    pub(crate) first_own: LogId<NID>,
    pub(crate) followers: LiteMap<NID, Follower<NID>>,
    /// A change of voters that is waiting for enough of them to respond. It is not in the log yet.
    pub(crate) asked: Option<AskedChange<NID, N>>,
    /// The token of the caller that waits for the membership change under way.
    pub(crate) change: Option<u64>,
    /// The transfer of leadership that is under way.
    pub(crate) transfer: Option<Transfer<NID>>,
    /// Whether this leader has told a node to campaign. From then on, until the end of the term, that node
    /// may release other followers from their promises, and the leader does not learn of it.
    pub(crate) released: bool,
    /// Whether a follower's vote is greater than this leader's.
    pub(crate) outvoted: bool,
    /// Reads that wait until a quorum has confirmed their position and their entry is committed; in ascending
    /// order of both.
    pub(crate) reads: VecDeque<WaitingRead<NID>>,
}

/// A change of voters that the leader proposes when enough of them have answered.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct AskedChange<NID: NodeId, N: Node> {
    /// The position that they must confirm.
    pub(crate) position: u64,
    /// The voter sets that apply during the change. The last of them remains afterwards.
    pub(crate) voters: Vec<BTreeSet<NID>>,
    /// The token of the caller that waits for it. `None`: no caller has asked; the leader wants to promote a
    /// learner.
    pub(crate) token: Option<u64>,
    pub(crate) change: MembershipChange<NID, N>,
    pub(crate) preconditions: Vec<ChangePrecondition<NID>>,
}

/// A transfer of leadership (thesis 3.10). The leader takes no proposals until it succeeds or its deadline
/// comes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transfer<NID> {
    pub(crate) to: NID,
    /// The token of the caller that waits for it. `None` if the engine started the transfer itself, because the
    /// target has a higher priority or the leader's disk is slow.
    pub(crate) token: Option<u64>,
    /// Whether the leader has told the target to campaign. It does so when the target has the whole log.
    pub(crate) timeout_now_sent: bool,
}

/// What the leader needs to know of a follower for its decisions. The follower's `Progress` belongs to its
/// replication task.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Follower<NID> {
    /// The store that the follower runs on.
    pub(crate) store_id: StoreId,
    pub(crate) session: u64,
    /// The last entry that is known to be durable on the follower.
    pub(crate) matched: Option<LogId<NID>>,
    /// The greatest position that the follower has confirmed.
    pub(crate) confirmed: u64,
    /// The lowest index that its replication still needs from the log.
    pub(crate) needed: u64,
    /// Whether it is receiving a snapshot, or has not caught up since it received one.
    pub(crate) after_snapshot: bool,
    pub(crate) reachable: bool,
    /// Whether its last catch-up round took no longer than the shortest election timeout (thesis 4.2.1).
    pub(crate) caught_up: bool,
    /// Set if the node was removed. The leader makes sure that it knows this before its replication task
    /// ends.
    pub(crate) leaving: Option<Leaving<NID>>,
}

/// A follower that is no longer a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leaving<NID> {
    /// The membership entry that removes this node.
    pub(crate) stated: LogId<NID>,
    /// Drawn when this entry is committed and the node has it. When the node confirms this position, it knows
    /// of its removal.
    pub(crate) position: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct WaitingRead<NID> {
    pub(crate) position: u64,
    /// The entry that must be committed here, and applied where the read is served.
    pub(crate) log_id: LogId<NID>,
    pub(crate) readers: Readers<NID>,
}

/// Who waits for a read that a quorum must confirm.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Readers<NID> {
    /// Callers on this node, by their tokens.
    Here(Vec<u64>),
    /// A follower that asked for the read index, by the token of its request.
    Peer(u64),
    /// The token of a caller whose membership change would change nothing, and the current membership's entry.
    /// The answer is a linearizable read of the membership.
    Unchanged(u64, LogId<NID>),
    /// The token of a caller whose membership change names a non-member, and that node. The answer is a
    /// linearizable read too, because the caller may conclude that the node was removed.
    UnknownNode(u64, NID),
}

/// Reads that this node can serve when `log_id`, which is committed, is applied.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ConfirmedRead<NID> {
    pub(crate) log_id: LogId<NID>,
    pub(crate) tokens: Vec<u64>,
}

/// A snapshot that is being installed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Installing<NID: NodeId, N: Node> {
    pub(crate) meta: SnapshotMeta<NID, N>,
    pub(crate) token: u64,
    pub(crate) position: u64,
    pub(crate) vote: Vote<NID>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct WaitingReply<NID> {
    /// The write that must be durable.
    pub(crate) io: u64,
    pub(crate) token: u64,
    /// The vote under which the answer is valid.
    pub(crate) vote: Vote<NID>,
    pub(crate) kind: WaitingKind<NID>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum WaitingKind<NID> {
    Vote,
    Heartbeat { position: u64, promised: Promise },
    Append { position: u64, matched: Option<LogId<NID>>, promised: Duration },
    Snapshot { position: u64, matched: LogId<NID> },
    Conflict { position: u64, hint: Option<LogId<NID>>, promised: Duration },
    Initialize,
}

impl<NID: NodeId, N: Node> State<NID, N> {
    /// The same state, with its counters renumbered from the lowest value. Only their order and distance
    /// matter, so equivalent states become equal.
    pub(crate) fn renumbered(&self) -> Self {
        let mut state = self.clone();
        let flushed = state.lane.renumber();
        state.vote_io = state.vote_io.saturating_sub(flushed);
        state.waiting_replies.iter_mut().for_each(|waiting| waiting.io -= flushed);
        if !matches!(state.role, Role::Leader(_)) {
            state.position = 0;
        }
        state
    }

    /// The effective membership: the last one appended, committed or not (thesis 4.1).
    pub(crate) fn membership(&self) -> &StoredMembership<NID, N> {
        self.memberships.last().expect("a node that is in no cluster has one too, which is empty")
    }
}

/// What a node finds in its store when it starts.
#[derive(Clone, Debug)]
pub struct RestartState<NID: NodeId, N: Node> {
    /// The vote that was saved last; the default value if there is none.
    pub vote: Vote<NID>,
    /// The longest promise that this node may have given under that vote. It was saved with the vote.
    pub promise_cap: Duration,
    /// The last entry purged from the log.
    pub purged: Option<LogId<NID>>,
    /// The last entry of the log; the same as `purged` if the log is empty.
    pub last_log_id: Option<LogId<NID>>,
    /// The first log id of each leader after `purged`.
    pub leader_starts: Vec<LogId<NID>>,
    /// The last two memberships in the log, the older one first; fewer if the log has fewer.
    pub memberships: Vec<StoredMembership<NID, N>>,
    /// The last log id that was saved for [`Command::SaveCommitted`](crate::Command::SaveCommitted). It is
    /// used only if the log has exactly this entry.
    pub committed_hint: Option<LogId<NID>>,
    /// The approximate total size of the entries in the log, in bytes. 0 if the store does not know it.
    pub log_bytes: u64,
    /// The last entry that the state machine has applied.
    pub applied: Option<LogId<NID>>,
    /// The current durable snapshot.
    pub snapshot: Option<SnapshotMeta<NID, N>>,
}

impl<NID: NodeId, N: Node> Default for RestartState<NID, N> {
    fn default() -> Self {
        Self {
            vote: Vote::default(),
            promise_cap: Duration::ZERO,
            purged: None,
            last_log_id: None,
            leader_starts: Vec::new(),
            memberships: Vec::new(),
            committed_hint: None,
            log_bytes: 0,
            applied: None,
            snapshot: None,
        }
    }
}
