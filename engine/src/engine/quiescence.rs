//! Quiescence: an idle leader rarely sends heartbeats, and its followers do not campaign meanwhile. This lets a
//! node host thousands of idle groups. The public API and the settings call it "rest".
//!
//! Once the leader has been idle for a while, it requests quiescence with a heartbeat. A follower agrees if its
//! log equals the leader's and is durable and committed. It then waits for the requested time before it
//! campaigns, and refuses its vote to everyone but the leader's own node. When enough followers have agreed,
//! the next heartbeat follows only after half of that time, and renews the request.
//!
//! **Quiescence only suppresses campaigns and votes.** So it cannot produce two leaders, and no lease relies on
//! it. At worst it delays an election. It ends when:
//!
//! - The leader has work, is asked for its vote, or hears from a follower that was unreachable. It then sends a
//!   heartbeat immediately, and resumes the regular ones. If it [quiesces early](Engine::rest_early), it sends
//!   new entries without that extra heartbeat.
//! - A follower receives any leader's message that does not request quiescence, votes, or is told to
//!   [doubt its leader](Engine::doubt_leader).
//! - The time expires.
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
/// How long a leader that has served requests must be idle before it asks to quiesce, as a multiple of the
/// longest election timeout. One that has served none asks immediately.
const IDLE_TIMEOUTS: u32 = 3;

/// The leader's side of quiescence. This is not protocol state, because it only affects when heartbeats are
/// sent.
#[derive(Clone, Debug)]
pub(crate) struct Quiescence<NID> {
    /// For how long followers are asked to quiesce; `None`: never.
    time: Option<Duration>,
    /// Whether this leadership has taken a proposal or a read since it was last quiescent.
    used: bool,
    /// Whether it asks to quiesce after just one idle heartbeat interval.
    early: bool,
    /// Since when the leader has had nothing to do.
    idle_since: Option<Timestamp>,
    /// The position of the first heartbeat that requested the current quiescence.
    asked: Option<u64>,
    /// The followers that have agreed.
    agreed: BTreeSet<NID>,
    /// Whether the regular heartbeats are suspended.
    quiescent: bool,
    /// When the regular heartbeats last resumed. Before that, the followers had nothing to reply to.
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
    /// Whether callers use this leader, and its followers were awake at `time`.
    pub(super) fn is_used_since(&self, time: Timestamp) -> bool {
        self.used && self.awake_since < time
    }

    /// The leader has something to do.
    fn interrupt(&mut self) {
        self.idle_since = None;
        self.asked = None;
    }
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Lets this node, when it is an idle leader, ask its followers to quiesce for `time`, which must be longer
    /// than the longest election timeout. With `None`, the default, it always sends heartbeats at the regular
    /// interval.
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

    /// The promise that heartbeats currently ask for. It may request quiescence: see
    /// [`allow_rest`](Self::allow_rest). A driver with a [`Sender`](crate::Sender) for each follower passes it
    /// on with every heartbeat that the engine emits.
    pub fn heartbeat_promise(&self) -> Duration {
        match (self.quiescence.asked, self.quiescence.time) {
            (Some(_), Some(time)) => Promise::Quiesce(time).encode(),
            _ => self.promise_asked(),
        }
    }

    /// Whether this node is a quiescent leader, which rarely sends heartbeats.
    #[doc(alias = "quiescent")]
    pub fn is_resting(&self) -> bool {
        self.quiescence.quiescent
    }

    /// Whether nothing will happen here before the next deadline, unless a message arrives. That is true of a
    /// follower that has agreed to quiesce or is waiting for its first leader, and of a quiescent leader whose
    /// reachable followers all have the whole log.
    ///
    /// A driver may then stop its replication tasks, and restart them before it next calls the engine: see
    /// [`replications`](Self::replications). It should first give them time to reach any
    /// [followers](Self::followers) that were not responding.
    #[doc(alias = "quiescent")]
    pub fn is_at_rest(&self) -> bool {
        match &self.state.role {
            Role::Leader(_) => self.quiescence.quiescent && self.is_idle(),
            Role::Follower => {
                self.state.quiescent
                    || (self.timing.leader_contact.is_none() && self.next_deadline().is_none())
            }
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }

    /// Reports that this node's leader may have failed, for example because its process is not responding. A
    /// quiescent node goes back to the usual election timeout. Returns whether it was quiescent.
    pub fn doubt_leader(&mut self, now: Timestamp) -> bool {
        self.enter("doubt_leader");
        let was_quiescent = std::mem::take(&mut self.state.quiescent);
        if was_quiescent {
            self.timing.election = None;
            self.settle_election_deadline(now);
        }
        was_quiescent
    }

    /// The follower's side: agrees to quiesce if it is `asked` to, and its log equals the leader's and is
    /// committed. Returns the promise for the reply, which lasts for `promised`.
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
        // A campaign that the leader has requested is exempt too.
        let ordered = request.deposes == Some(self.state.vote);
        self.state.quiescent && request.from.node_id != self.state.vote.node_id && !ordered
    }

    /// Records a proposal or a read. The idle time restarts here, because the work may be finished before the
    /// next heartbeat checks for it. A quiescent leader wakes only if there is something to send: see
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

    /// Makes the next heartbeat due immediately if a quiescent leader has work again, or if an unused leader has
    /// become idle and can ask to quiesce. A freshly started node has thousands of such groups, and they take
    /// more memory while they are awake.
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

    /// Called when a heartbeat is due. If the leader was quiescent, it must ask its followers again, and the age
    /// of their earlier replies must not count against it in check-quorum.
    pub(super) fn quiescence_is_over(&mut self, now: Timestamp) {
        if std::mem::take(&mut self.quiescence.quiescent) {
            self.quiescence.awake_since = now;
            self.quiescence.asked = None;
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

    /// Records whether a follower agrees to quiesce, and quiesces once enough of them do.
    pub(super) fn record_quiescence_reply(&mut self, now: Timestamp, from: NID, promised: Option<Promised>) {
        let Some(asked) = self.quiescence.asked else { return };
        let Some(time) = self.quiescence.time else { return };
        let Some(promised) = promised else { return };
        let agrees = matches!(Promise::decode(promised.within), Promise::Quiesce(_));
        if promised.position < asked || !agrees {
            return;
        }
        self.quiescence.agreed.insert(from);
        if !self.quiescence.quiescent && self.is_idle() && self.enough_are_quiescent() {
            self.quiescence.quiescent = true;
            self.quiescence.used = false;
            self.timing.leader.heartbeat = Some(now + time / 2);
        }
    }

    /// Whether a quorum has agreed to quiesce, including every reachable follower. An unreachable one campaigns
    /// when it returns, which wakes the leader.
    fn enough_are_quiescent(&self) -> bool {
        let Role::Leader(leader) = &self.state.role else { return false };
        let agreed = &self.quiescence.agreed;
        let all_reachable_agree =
            leader.followers.iter().all(|(id, follower)| !follower.reachable || agreed.contains(id));
        let me = self.id();
        let voters = self.membership().membership.voters();
        all_reachable_agree
            && quorum::vote_result(voters, |id| Some(*id == me || agreed.contains(id))) == VoteResult::Won
    }

    /// Whether this node is an idle leader: nothing is waiting or in progress, and every reachable follower has
    /// the whole log.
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
