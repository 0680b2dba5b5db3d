//! Quiescence: an idle leader sends heartbeats seldom, and its followers do not campaign meanwhile. So a node can
//! have thousands of idle groups. The public API and the settings call this "rest".
//!
//! The leader asks for it with a heartbeat, after it has had nothing to do for some time. A follower agrees
//! if its log is that of the leader, durable and committed. Then it waits for the stated time before it
//! campaigns, and refuses its vote to all but the leader's own node. When enough followers have agreed, the
//! next heartbeat comes only after half of this time. It asks again.
//!
//! **Quiescence only prevents campaigns and votes.** So it cannot make two leaders, and no lease counts on it. It
//! can only delay an election. These things end it:
//!
//! - The leader has something to do, is asked for its vote, or hears from a follower that was away. It then
//!   sends a heartbeat at once, and the usual ones afterwards. If it [quiesces early](Engine::rest_early), it
//!   sends new entries without this heartbeat.
//! - A follower gets any message of a leader that does not ask it to quiesce, votes, or is told to
//!   [doubt its leader](Engine::doubt_leader).
//! - The time is over.
//!
//! Request and agreement travel in the messages' field for the promise: see [`Promise`].

use std::collections::BTreeSet;
use std::time::Duration;

use super::Engine;
use super::state::Role;
use crate::promise::Promise;
use crate::quorum::{self, VoteResult};
use crate::{LogId, LogIdOptionExt, Node, NodeId, Promised, Timestamp, VoteRequest};

/// The longest quiescence that a follower agrees to.
const LONGEST: Duration = Duration::from_secs(600);
/// How long a used leader is idle before it asks to quiesce, in longest election timeouts. A leader that was
/// not used asks at once.
const IDLE_TIMEOUTS: u32 = 3;

/// What a leader remembers of its quiescence. It belongs to the timing: quiescence changes only when it
/// sends heartbeats.
#[derive(Clone, Debug)]
pub(crate) struct Quiescence<NID> {
    /// For how long followers are asked to quiesce; `None`: never.
    time: Option<Duration>,
    /// Whether this leadership has taken a proposal or a read since it was last quiescent.
    used: bool,
    /// Whether it asks to quiesce after one idle heartbeat interval already.
    early: bool,
    /// Since when the leader has had nothing to do.
    idle_since: Option<Timestamp>,
    /// The position of the first heartbeat that asked for the present quiescence.
    asked: Option<u64>,
    /// The followers that have agreed.
    agreed: BTreeSet<NID>,
    /// Whether heartbeats are seldom now.
    quiescent: bool,
    /// When the leader last began to send the usual heartbeats. Before that, nobody was asked for an answer.
    pub(crate) awake_since: Timestamp,
}

impl<NID> Default for Quiescence<NID> {
    fn default() -> Self {
        Self {
            time: None,
            used: false,
            early: false,
            idle_since: None,
            asked: None,
            agreed: BTreeSet::new(),
            quiescent: false,
            awake_since: Timestamp::ZERO,
        }
    }
}

impl<NID> Quiescence<NID> {
    /// Whether callers use this leader, and its followers were awake at `heard`.
    pub(super) fn is_used_since(&self, heard: Timestamp) -> bool {
        self.used && self.awake_since < heard
    }

    /// The leader has something to do.
    fn interrupt(&mut self) {
        (self.idle_since, self.asked) = (None, None);
    }
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Lets this node, when it leads and has nothing to do, ask its followers to quiesce for `time`, which must
    /// be longer than the longest election timeout. `None`, the default: it sends its heartbeats always at
    /// the same interval.
    #[doc(alias("quiesce", "hibernate"))]
    pub fn allow_rest(&mut self, time: Option<Duration>) {
        self.enter("allow_rest");
        self.quiescence.time = time.filter(|time| *time > self.config.election_timeout_max);
    }

    /// Sets whether a leader asks to quiesce after one idle heartbeat interval, instead of three election
    /// timeouts. This saves heartbeats on a node with many groups that are used now and then. But quiescent
    /// followers notice a failed leader later. Such a leader also sends no extra heartbeat with a proposal
    /// that wakes it.
    #[doc(alias("quiesce", "hibernate"))]
    pub fn rest_early(&mut self, early: bool) {
        self.enter("rest_early");
        self.quiescence.early = early;
    }

    /// The promise that heartbeats ask for now. It may ask to quiesce: see [`allow_rest`](Self::allow_rest).
    /// Drivers that have a [`Sender`](crate::Sender) for each follower pass it to them with every heartbeat
    /// that the engine orders.
    pub fn heartbeat_promise(&self) -> Duration {
        match (self.quiescence.asked, self.quiescence.time) {
            (Some(_), Some(time)) => Promise::Quiesce(time).encode(),
            _ => self.promise_asked(),
        }
    }

    /// Whether this node is a quiescent leader: it sends heartbeats seldom.
    #[doc(alias = "quiescent")]
    pub fn is_resting(&self) -> bool {
        self.quiescence.quiescent
    }

    /// Whether this node is quiescent: nothing happens here before the next deadline, unless a message comes.
    /// It follows and has agreed to quiesce, or it waits for its first leader. Or it leads and sends
    /// heartbeats seldom, and every follower that answers has the whole log. Then a driver may end its
    /// replication tasks, and start them again before it calls the engine next: see
    /// [`replications`](Self::replications). It should first give them the time to reach
    /// [followers](Self::followers) that did not answer.
    #[doc(alias = "quiescent")]
    pub fn is_at_rest(&self) -> bool {
        match &self.state.role {
            Role::Leader(_) => self.quiescence.quiescent && self.is_idle(),
            Role::Follower => {
                self.state.quiescent || (self.timing.heard.is_none() && self.next_deadline().is_none())
            }
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }

    /// The leader of this node may have failed, as far as the caller knows, for example because its process
    /// does not answer. If this node is quiescent, it now waits only the usual time before it campaigns. Returns
    /// whether it was quiescent.
    pub fn doubt_leader(&mut self, now: Timestamp) -> bool {
        self.enter("doubt_leader");
        let was_quiescent = std::mem::take(&mut self.state.quiescent);
        if was_quiescent {
            self.timing.election = None;
            self.settle_election_deadline(now);
        }
        was_quiescent
    }

    /// A follower's part: agrees to quiesce if it is `asked` to and has exactly the leader's log, which is
    /// committed. Returns the answer, with the time that it has `promised`.
    pub(super) fn consider_quiescing(
        &mut self,
        now: Timestamp,
        asked: Promise,
        committed: Option<LogId<NID>>,
        promised: Duration,
    ) -> Promise {
        let last = self.state.log.last();
        let settled = committed.is_some()
            && committed == last
            && self.state.lane.durable() >= last.next_index()
            && self.state.lane.flushed() >= self.state.vote_io
            && self.state.installing.is_none();
        let time = match asked {
            Promise::Quiesce(time) if settled => time.min(LONGEST),
            _ => return Promise::Plain(promised),
        };
        self.state.quiescent = true;
        self.timing.quiescent_until = now + time;
        if self.is_voter() {
            self.timing.arm_first_election(&self.config, now + time);
        }
        Promise::Quiesce(promised)
    }

    /// Whether this node refuses its vote because it is quiescent under another leader. That leader's own
    /// node may campaign: it does so after a restart.
    pub(super) fn refuses_while_quiescent(&mut self, now: Timestamp, request: &VoteRequest<NID>) -> bool {
        self.state.quiescent &= now < self.timing.quiescent_until;
        let ordered = request.deposes == Some(self.state.vote);
        self.state.quiescent && request.from.node_id != self.state.vote.node_id && !ordered
    }

    /// A caller uses this leader. Its idle time begins again now, because the work may be done before the
    /// next heartbeat looks for it. A quiescent leader wakes only if there is something to send: see
    /// `quiesce_or_wake`.
    pub(super) fn record_use(&mut self) {
        self.quiescence.used = true;
        if self.quiescence.asked.is_some() {
            // Only a message wakes a quiescent follower.
            self.timing.leader.spare_followers.include_next_time();
        }
        if !self.quiescence.quiescent {
            self.quiescence.interrupt();
        }
    }

    /// Begins a leadership that is not quiescent.
    pub(super) fn begin_awake(&mut self, now: Timestamp) {
        self.quiescence = Quiescence {
            time: self.quiescence.time,
            early: self.quiescence.early,
            awake_since: now,
            ..Quiescence::default()
        };
    }

    /// Forgets the quiescence, because this node no longer leads.
    pub(super) fn end_quiescence(&mut self) {
        self.begin_awake(Timestamp::ZERO);
    }

    /// Makes the next heartbeat due at once in two cases. A quiescent leader has work again. Or an unused
    /// leader has become idle, and can ask to quiesce: after a start, a node has thousands of such groups, and
    /// they take more memory while they are awake.
    pub(super) fn quiesce_or_wake(&mut self, now: Timestamp) {
        if self.quiescence.quiescent {
            if !self.is_idle() {
                self.wake(now);
                if self.quiescence.early && self.state.committed < self.state.log.last() {
                    // The new entries wake the followers.
                    self.timing.leader.heartbeat = Some(now + self.config.heartbeat_interval);
                }
            }
        } else if self.quiescence.time.is_some()
            && !self.quiescence.used
            && self.quiescence.asked.is_none()
            && self.is_idle()
        {
            self.timing.leader.heartbeat = Some(now);
        }
    }

    /// Wakes this leader if it is quiescent.
    pub(super) fn wake(&mut self, now: Timestamp) {
        if self.quiescence.quiescent {
            let used = self.quiescence.used;
            self.begin_awake(now);
            self.quiescence.used = used;
            self.timing.leader.heartbeat = Some(now);
        }
    }

    /// Called when a heartbeat is due. If the leader was quiescent until now, its followers are asked again, and
    /// what they answered before is too old to count against this leader.
    pub(super) fn quiescence_is_over(&mut self, now: Timestamp) {
        if std::mem::take(&mut self.quiescence.quiescent) {
            (self.quiescence.awake_since, self.quiescence.asked) = (now, None);
        }
    }

    /// Called before each regular heartbeat: decides whether it asks to quiesce. `position` is the one that it
    /// will carry.
    pub(super) fn ask_to_quiesce_if_idle(&mut self, now: Timestamp, position: u64) {
        if self.quiescence.time.is_none() {
            return;
        }
        if !self.is_idle() {
            return self.quiescence.interrupt();
        }
        let since = *self.quiescence.idle_since.get_or_insert(now);
        let idle = match (self.quiescence.used, self.quiescence.early) {
            (false, _) => Duration::ZERO,
            (true, true) => self.config.heartbeat_interval,
            (true, false) => self.config.election_timeout_max * IDLE_TIMEOUTS,
        };
        if self.quiescence.asked.is_none() && now.since(since) >= idle {
            self.quiescence.asked = Some(position);
            self.quiescence.agreed.clear();
        }
    }

    /// Notes whether a follower agrees to quiesce, and quiesces if enough of them do.
    pub(super) fn record_quiescence_reply(&mut self, now: Timestamp, from: NID, promised: Option<Promised>) {
        let (Some(asked), Some(time)) = (self.quiescence.asked, self.quiescence.time) else { return };
        let agrees = |promised: Promised| matches!(Promise::decode(promised.within), Promise::Quiesce(_));
        if !promised.is_some_and(|promised| promised.position >= asked && agrees(promised)) {
            return;
        }
        self.quiescence.agreed.insert(from);
        if !self.quiescence.quiescent && self.is_idle() && self.enough_are_quiescent() {
            (self.quiescence.quiescent, self.quiescence.used) = (true, false);
            self.timing.leader.heartbeat = Some(now + time / 2);
        }
    }

    /// Whether a quorum is quiescent, and all others that answer. One that does not answer campaigns when it is
    /// back, and is answered.
    fn enough_are_quiescent(&self) -> bool {
        let Role::Leader(leader) = &self.state.role else { return false };
        let agreed = &self.quiescence.agreed;
        let others = leader.followers.iter().all(|(id, follower)| !follower.reachable || agreed.contains(id));
        let (me, voters) = (self.id(), self.membership().membership.voters());
        others && quorum::vote_result(voters, |id| Some(*id == me || agreed.contains(id))) == VoteResult::Won
    }

    /// Whether this leader has nothing to do: nothing waits, nothing is under way, and every follower that
    /// answers has the whole log.
    fn is_idle(&self) -> bool {
        let state = &self.state;
        let Role::Leader(leader) = &state.role else { return false };
        let last = state.log.last();
        state.committed == last
            && last >= Some(leader.first_own)
            && state.applied == last
            && state.lane.flushed() == state.lane.submitted()
            && state.confirmed_reads.is_empty()
            && !self.has_operation_under_way(leader)
            && state.membership().membership.voters().len() == 1
            && leader.followers.values().all(|follower| !follower.reachable || follower.matched == last)
    }
}
