//! The engine's state, in two parts: the protocol's state, which the exhaustive search hashes and compares, and the
//! timing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use litemap::LiteMap;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::spare_followers::SpareFollowers;
use super::watchdog::{StepDown, Watch};
use crate::log_ids::LogIds;
use crate::log_lane::LogLane;
use crate::{
    ChangePrecondition, EngineConfig, LogId, MembershipChange, Node, NodeId, SnapshotMeta, StoreId,
    StoredMembership, Timestamp, Vote,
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
    /// Whether [`Engine::forget_leader`](crate::Engine::forget_leader) was called. This node still follows the leader
    /// of `vote`, but `leader()` returns `None` until a leader sends a message again.
    pub(crate) leader_forgotten: bool,
    /// Whether a promise to a leader, or the quiet period after a restart, may still last. Until it ends, this node
    /// neither grants votes nor campaigns. `Timing` has the time at which it ends.
    pub(crate) promised: bool,
    /// Whether this follower rests: see `rest.rs`. `Timing` has the time at which this ends.
    pub(crate) rests: bool,
    /// The greatest term that this node has seen, or expects of a candidate that is behind. Its next campaign uses a greater one.
    pub(crate) seen_term: u64,
    pub(crate) role: Role<NID, N>,
    /// A member has told this node that it was removed. This node does not campaign until a leader sends it a message.
    pub(crate) removed: bool,
    /// This store is not what the cluster counts on, so the node takes no part: see `Misfit`.
    pub(crate) set_back: bool,
    /// Whether any membership that this node has known since its start names it, with its store.
    pub(crate) was_member: bool,
    pub(crate) log: LogIds<NID>,
    pub(crate) lane: LogLane,
    /// The first entry whose stored copy is known to be damaged: see `damage.rs`.
    pub(crate) damaged: Option<u64>,
    /// The last committed membership, if it is known, and all later ones. The last one is in force.
    pub(crate) memberships: Vec<StoredMembership<NID, N>>,
    pub(crate) committed: Option<LogId<NID>>,
    /// The last entry ordered to be applied: `applied <= apply_ordered <= min(committed, durable)`.
    pub(crate) apply_ordered: Option<LogId<NID>>,
    pub(crate) applied: Option<LogId<NID>>,
    /// The last entry that the current durable snapshot covers.
    pub(crate) snapshot: Option<LogId<NID>>,
    pub(crate) building_snapshot: bool,
    /// How many entries were applied when building a snapshot last failed. The next attempt counts entries from there.
    pub(crate) snapshot_failed_at: u64,
    pub(crate) installing: Option<Box<Installing<NID, N>>>,
    /// Answers that claim that something is durable. Each waits for a write; they are in the order of these writes.
    pub(crate) waiting_replies: VecDeque<WaitingReply<NID>>,
    /// Reads that wait only for the state machine, in the order of their indexes. A quorum or a lease has confirmed
    /// them, here or at the leader that this node asked.
    pub(crate) confirmed_reads: VecDeque<ConfirmedRead<NID>>,
    /// The last position drawn. It never decreases while the process runs.
    pub(crate) position: u64,
    /// The number of the newest replication session.
    pub(crate) session: u64,
}

/// What this node does in the term of its vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role<NID: NodeId, N: Node> {
    /// Follows the leader that has the committed vote, or waits for one. A learner is a follower that is not a voter.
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
    /// The vote of the leader that wants this campaign, see [`VoteRequest::deposes`](crate::VoteRequest::deposes).
    pub(crate) deposes: Option<Vote<NID>>,
    /// The answers so far.
    pub(crate) answers: BTreeMap<NID, bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leader<NID: NodeId, N: Node> {
    /// The first entry of this leadership. Until it is committed, this leader commits nothing and serves no reads.
    pub(crate) first_own: LogId<NID>,
    pub(crate) followers: LiteMap<NID, Follower<NID>>,
    /// A change of voters that begins only when enough of them have given a sign of life. The log has no entry of it
    /// yet.
    pub(crate) asked: Option<AskedChange<NID, N>>,
    /// The token of the caller that waits for the membership change under way.
    pub(crate) change: Option<u64>,
    /// The transfer of leadership that is under way.
    pub(crate) transfer: Option<Transfer<NID>>,
    /// Whether this leader has told a node to campaign. From then on, until the end of the term, that node may release
    /// other followers from their promises, and the leader does not learn of it.
    pub(crate) released: bool,
    /// Whether a follower's vote is greater than this leader's.
    pub(crate) outvoted: bool,
    /// Reads that wait until a quorum has confirmed their position and their entry is committed; in ascending order of
    /// both.
    pub(crate) reads: VecDeque<WaitingRead<NID>>,
}

/// A change of voters that the leader proposes when enough of them have answered.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct AskedChange<NID: NodeId, N: Node> {
    /// The position that they must confirm.
    pub(crate) position: u64,
    /// The voter sets in force while the change is under way. The last of them remains.
    pub(crate) voters: Vec<BTreeSet<NID>>,
    /// The token of the caller that waits for it. `None`: no caller has asked; the leader wants to promote a learner.
    pub(crate) token: Option<u64>,
    pub(crate) change: MembershipChange<NID, N>,
    pub(crate) preconditions: Vec<ChangePrecondition<NID>>,
}

/// A transfer of leadership (thesis 3.10). The leader takes no proposals until it succeeds or its deadline comes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transfer<NID> {
    pub(crate) to: NID,
    /// The token of the caller that waits for it. `None`: no caller has asked; the target has a higher priority.
    pub(crate) token: Option<u64>,
    /// Whether the leader has told the target to campaign. It does so when the target has the whole log.
    pub(crate) told: bool,
}

/// What the leader needs to know of a follower for its decisions. The follower's `Progress` belongs to its replication
/// task.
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
    pub(crate) reachable: bool,
    /// Whether its last catch-up round took no longer than the shortest election timeout (thesis 4.2.1).
    pub(crate) caught_up: bool,
    /// Set if the node was removed. The leader makes sure that it knows this before its replication task ends.
    pub(crate) leaving: Option<Leaving<NID>>,
}

/// A follower that is no longer a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leaving<NID> {
    /// The entry that states the membership without this node.
    pub(crate) stated: LogId<NID>,
    /// Drawn when this entry is committed and the node has it. When the node confirms this position, it knows of its
    /// removal.
    pub(crate) position: Option<u64>,
}

/// A catch-up round: the time that a follower needs to get all entries which the leader's log had when the round began
/// (thesis 4.2.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CatchUpRound {
    pub(crate) began: Timestamp,
    /// The end of the log when the round began. The round is over when the follower has all entries before this index.
    pub(crate) end: u64,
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
    /// A caller whose membership change would change nothing, by its token, and the entry that states the membership.
    /// Its answer is a linearizable read of the membership.
    Unchanged(u64, LogId<NID>),
    /// A caller whose membership change names a node that is no member, by its token, and that node. Its answer is a
    /// linearizable read too: the caller may conclude that the node was removed.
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
    Heartbeat { position: u64, promised: Duration },
    Append { position: u64, matched: Option<LogId<NID>>, promised: Duration },
    Snapshot { position: u64, matched: LogId<NID> },
    Conflict { position: u64, hint: Option<LogId<NID>>, promised: Duration },
    Initialize,
}

impl<NID: NodeId, N: Node> State<NID, N> {
    /// The same state, with its counters renumbered from the lowest value. Only their order and distance matter, so
    /// equivalent states become equal.
    pub(crate) fn counted_anew(&self) -> Self {
        let mut state = self.clone();
        let flushed = state.lane.count_anew();
        state.vote_io = state.vote_io.saturating_sub(flushed);
        state.waiting_replies.iter_mut().for_each(|waiting| waiting.io -= flushed);
        if !matches!(state.role, Role::Leader(_)) {
            state.position = 0;
        }
        state
    }

    /// The membership in force: the last one stated, committed or not (thesis 4.1).
    pub(crate) fn membership(&self) -> &StoredMembership<NID, N> {
        self.memberships.last().expect("a node that is in no cluster has one too, which is empty")
    }
}

/// Deadlines, other times and random numbers. The exhaustive search does not compare them.
#[derive(Clone, Debug)]
pub(crate) struct Timing<NID> {
    pub(crate) rng: SmallRng,
    /// When to campaign.
    pub(crate) election: Option<Timestamp>,
    /// When to send the next heartbeat.
    pub(crate) heartbeat: Option<Timestamp>,
    /// When this leader last sent one.
    pub(crate) beaten_at: Timestamp,
    /// When a snapshot is due because of `snapshot_interval`.
    pub(crate) snapshot: Option<Timestamp>,
    /// When a change whose voters do not answer is refused.
    pub(crate) asked: Option<Timestamp>,
    /// When a transfer of leadership is given up.
    pub(crate) transfer: Option<Timestamp>,
    /// When the leader ends the replication to each removed node.
    pub(crate) leaving: BTreeMap<NID, Timestamp>,
    /// The present catch-up round of each follower.
    pub(crate) catch_up_rounds: LiteMap<NID, CatchUpRound>,
    /// When positions were drawn. Those that every follower has confirmed are removed. If there are still too many, some old
    /// ones are left out, and the time of an earlier position is used for them.
    pub(crate) drawn: VecDeque<(u64, Timestamp)>,
    /// When the latest position that each follower has confirmed was drawn.
    pub(crate) confirmed_at: LiteMap<NID, Timestamp>,
    /// Until when each follower's promise lasts, by this node's clock.
    pub(crate) promised_until: LiteMap<NID, Timestamp>,
    /// Which followers may get entries later, and when.
    pub(crate) spare_followers: SpareFollowers<NID>,
    /// The watchdog's notes on commit, flush and apply.
    pub(crate) commit_watch: Watch,
    pub(crate) flush_watch: Watch,
    pub(crate) apply_watch: Watch,
    /// How often this node has stepped down because nothing was committed, and the end of what was committed then.
    pub(crate) commit_stalls: (u64, u32),
    /// When this leadership began.
    pub(crate) led_since: Timestamp,
    /// Why the last leadership ended, if this node ended it.
    pub(crate) stepped_down: Option<StepDown>,
    /// When a leader's message came last.
    pub(crate) heard: Option<Timestamp>,
    /// A node of higher priority that could not be elected because its log was behind, and until when this node hands over to it.
    pub(crate) preferred: Option<(NID, Timestamp)>,
    /// When this node's promise, or the quiet period after a restart, ends. There is no timer for it: the engine checks
    /// it when another node asks for a vote, and when this node wants to campaign.
    pub(crate) promise_end: Option<Timestamp>,
    /// When the rest of this follower ends.
    pub(crate) rest_end: Timestamp,
    /// Whether the last leader's message was meant for another store of this node.
    pub(crate) other_store: bool,
}

/// How many positions `Timing::drawn` has at most.
const DRAWN_MAX: usize = 1024;
/// How many it keeps even if every follower has confirmed them. Answers may come in another order than they were sent.
const DRAWN_MIN: usize = 64;

impl<NID: NodeId> Timing<NID> {
    pub(crate) fn new(config: &EngineConfig<NID>) -> Self {
        Self {
            rng: SmallRng::seed_from_u64(config.seed),
            election: None,
            heartbeat: None,
            beaten_at: Timestamp::ZERO,
            snapshot: None,
            asked: None,
            transfer: None,
            leaving: BTreeMap::new(),
            catch_up_rounds: LiteMap::new(),
            drawn: VecDeque::new(),
            confirmed_at: LiteMap::new(),
            promised_until: LiteMap::new(),
            spare_followers: SpareFollowers::default(),
            commit_watch: Watch::default(),
            flush_watch: Watch::default(),
            apply_watch: Watch::default(),
            commit_stalls: (0, 0),
            led_since: Timestamp::ZERO,
            stepped_down: None,
            heard: None,
            preferred: None,
            promise_end: None,
            rest_end: Timestamp::ZERO,
            other_store: false,
        }
    }

    /// Sets the election deadline, with a new random timeout.
    pub(crate) fn arm_election(&mut self, config: &EngineConfig<NID>, now: Timestamp) {
        let timeout = self.rng.random_range(config.election_timeout_min..config.election_timeout_max);
        self.election = Some(now + timeout);
    }

    /// Sets the election deadline after a leader's message or a start. A low priority delays this first campaign, but
    /// not the later ones: otherwise a node with a high priority that cannot win would always campaign first, and so
    /// keep a node with a low priority from ever being elected.
    pub(crate) fn arm_first_election(&mut self, config: &EngineConfig<NID>, now: Timestamp) {
        self.arm_election(config, now + config.reluctance());
    }

    /// Notes when `position` was drawn. Every follower has confirmed the positions up to `confirmed`. If there are too many
    /// notes without those, removes every second one of the older half.
    pub(crate) fn note_drawn(&mut self, position: u64, now: Timestamp, confirmed: u64) {
        while self.drawn.len() >= DRAWN_MIN && self.drawn[1].0 <= confirmed {
            self.drawn.pop_front();
        }
        if self.drawn.len() == DRAWN_MAX {
            let mut i = 0;
            self.drawn.retain(|_| {
                i += 1;
                i > DRAWN_MAX / 2 || i % 2 == 1
            });
        }
        self.drawn.push_back((position, now));
    }

    /// Frees unused memory. Only a leader needs the times of its followers, and each leadership begins without them.
    pub(crate) fn shrink(&mut self, leads: bool) {
        // An answer that confirms an older position then counts for nothing, which is safe.
        self.drawn = self.drawn.back().copied().map_or_else(VecDeque::new, |newest| [newest].into());
        if !leads {
            self.catch_up_rounds = LiteMap::new();
            self.confirmed_at = LiteMap::new();
            self.promised_until = LiteMap::new();
        }
    }

    /// When `position` was drawn. If this note was removed, when an earlier position was drawn.
    pub(crate) fn drawn_at(&self, position: u64) -> Option<Timestamp> {
        // Nearly always, the position is the newest one.
        if let Some((_, at)) = self.drawn.back().filter(|(newest, _)| *newest <= position) {
            return Some(*at);
        }
        let after = self.drawn.partition_point(|(drawn, _)| *drawn <= position);
        after.checked_sub(1).map(|i| self.drawn[i].1)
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
    /// The last log id that was saved for [`Command::SaveCommitted`](crate::Command::SaveCommitted). It is used only if
    /// the log has exactly this entry.
    pub committed_hint: Option<LogId<NID>>,
    /// The total size of the entries in the log, in bytes, about; 0 if the store does not know it.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Replica;

    /// Positions are a nanosecond apart, and the first is at 1.
    fn drawn(positions: u64) -> Timing<u64> {
        let mut timing = Timing::new(&EngineConfig::new(Replica { node_id: 1, store_id: StoreId(1) }, 1));
        for position in 1..=positions {
            timing.note_drawn(position, Timestamp::from_nanos(position), 0);
        }
        timing
    }

    #[test]
    fn of_too_many_positions_every_second_of_the_older_half_is_taken_for_the_one_before() {
        let full = DRAWN_MAX as u64;
        for (positions, thinned) in [(full, false), (full + 1, true)] {
            let timing = drawn(positions);
            for position in 1..=positions {
                let forgotten = thinned && position <= full / 2 && position % 2 == 0;
                let known = position - u64::from(forgotten);
                assert_eq!(timing.drawn_at(position), Some(Timestamp::from_nanos(known)), "{position}");
            }
            assert_eq!(timing.drawn_at(0), None);
        }
    }

    #[test]
    fn positions_that_all_followers_have_confirmed_are_forgotten_but_for_the_last_ones() {
        let mut timing = drawn(1000);
        timing.note_drawn(1001, Timestamp::from_nanos(1001), 500);
        assert_eq!(timing.drawn_at(499), None);
        assert_eq!(timing.drawn_at(500), Some(Timestamp::from_nanos(500)));
        timing.note_drawn(1002, Timestamp::from_nanos(1002), 1001);
        assert_eq!(timing.drawn.len(), DRAWN_MIN);
        assert_eq!(timing.drawn_at(1002), Some(Timestamp::from_nanos(1002)));
    }

    #[test]
    fn however_many_positions_are_drawn_few_are_remembered_and_none_as_later_than_it_was() {
        let timing = drawn(10 * DRAWN_MAX as u64);
        assert!(timing.drawn.len() <= DRAWN_MAX);
        for position in 1..=10 * DRAWN_MAX as u64 {
            let known = timing.drawn_at(position).expect("an earlier one at least");
            assert!(known <= Timestamp::from_nanos(position), "{position}");
        }
    }
}
