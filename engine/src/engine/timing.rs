//! `Timing`: the part of the engine's state that depends on the clock or on chance.

use std::time::Duration;

use litemap::LiteMap;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::draw_times::DrawTimes;
use super::spare_followers::SpareFollowers;
use super::starvation::Postponement;
use super::watchdog::{StepDown, Watch};
use crate::{EngineConfig, NodeId, Timestamp};

/// Deadlines, other times and random numbers. The exhaustive search does not compare them.
#[derive(Clone, Debug)]
pub(crate) struct Timing<NID> {
    pub(crate) rng: SmallRng,
    /// The times of the current leadership. The default value while this node is not the leader.
    pub(crate) leader: LeaderTiming<NID>,
    /// When to campaign.
    pub(crate) election: Option<Timestamp>,
    /// How long a round trip may take because this node is starved. Normally zero.
    pub(crate) min_timeout: Duration,
    /// The last campaign that was postponed for that reason.
    pub(crate) postponement: Option<Postponement>,
    /// How many terms the next campaign skips.
    pub(crate) terms_to_skip: u64,
    /// When a snapshot is due because of `snapshot_interval`.
    pub(crate) snapshot: Option<Timestamp>,
    /// How far flushing and applying have come, for the watchdog.
    pub(crate) flush_watch: Watch,
    pub(crate) apply_watch: Watch,
    /// Whether the state machine is deliberately applying nothing, which the watchdog must not count as a stall.
    pub(crate) is_apply_held: bool,
    /// Until when this node's disk counts as slow, so that it campaigns last.
    pub(crate) slow_disk_until: Timestamp,
    /// The end of the committed entries when this node last stepped down over a commit stall, and how often it
    /// has done so at that index.
    pub(crate) commit_stalls: (u64, u32),
    /// Why the last leadership ended, if this node ended it.
    pub(crate) stepped_down: Option<StepDown>,
    /// When the last message from a leader arrived.
    pub(crate) leader_contact: Option<Timestamp>,
    /// When a candidate whose log is behind this one last asked for a vote.
    pub(crate) candidate_behind_at: Option<Timestamp>,
    /// A node of higher priority that could not be elected because its log was behind, and the deadline for
    /// transferring leadership to it.
    pub(crate) preferred: Option<(NID, Timestamp)>,
    /// When this node's promise, or the quiet period after a restart, ends. There is no timer for it: the
    /// engine checks it when another node asks for a vote, and when this node wants to campaign.
    pub(crate) promise_end: Option<Timestamp>,
    /// When the quiescence of this follower ends.
    pub(crate) quiescent_until: Timestamp,
    /// Whether the last leader's message was meant for another store of this node, and this one has not led
    /// since.
    pub(crate) other_store: bool,
}

impl<NID: NodeId> Timing<NID> {
    pub(crate) fn new(config: &EngineConfig<NID>) -> Self {
        Self {
            rng: SmallRng::seed_from_u64(config.seed),
            leader: LeaderTiming::default(),
            election: None,
            min_timeout: Duration::ZERO,
            postponement: None,
            terms_to_skip: 0,
            snapshot: None,
            flush_watch: Watch::default(),
            apply_watch: Watch::default(),
            is_apply_held: false,
            slow_disk_until: Timestamp::ZERO,
            commit_stalls: (0, 0),
            stepped_down: None,
            leader_contact: None,
            candidate_behind_at: None,
            preferred: None,
            promise_end: None,
            quiescent_until: Timestamp::ZERO,
            other_store: false,
        }
    }

    /// Sets the election deadline, with a new random timeout.
    pub(crate) fn arm_election(&mut self, config: &EngineConfig<NID>, now: Timestamp) {
        let timeout = self.rng.random_range(config.election_timeout_min..config.election_timeout_max);
        self.election = Some(now + timeout);
    }

    /// Sets the election deadline after a leader's message or at startup. A low priority delays this first
    /// campaign, but not later ones. Otherwise a high-priority node that cannot win would always campaign first,
    /// and keep a low-priority node from ever being elected. A slow disk ranks below every priority.
    pub(crate) fn arm_first_election(&mut self, config: &EngineConfig<NID>, now: Timestamp) {
        let delay =
            if now < self.slow_disk_until { config.max_campaign_delay() } else { config.campaign_delay() };
        self.arm_election(config, now + delay);
    }
}

/// The times of one leadership. The whole value is replaced when a leadership begins and when it ends, so
/// nothing that followers have confirmed or promised in one term counts in another.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderTiming<NID> {
    // The deadlines: `next_deadline` is the earliest of them.
    /// When to send the next heartbeat.
    pub(crate) heartbeat: Option<Timestamp>,
    /// Which followers may get entries later, and when.
    pub(crate) spare_followers: SpareFollowers<NID>,
    /// When a transfer of leadership is given up.
    pub(crate) transfer: Option<Timestamp>,
    /// When a change whose voters do not answer is refused.
    pub(crate) asked: Option<Timestamp>,
    /// When the replication to each removed node ends.
    pub(crate) leaving: LiteMap<NID, Timestamp>,

    // The other times need no timer.
    /// When this leadership began.
    pub(crate) began: Timestamp,
    /// When the last heartbeat was sent.
    pub(crate) last_heartbeat: Timestamp,
    pub(crate) drawn: DrawTimes,
    /// When the latest position that each follower has confirmed was drawn.
    pub(crate) confirmed_at: LiteMap<NID, Timestamp>,
    /// When each follower that is receiving a snapshot, or catching up after one, last made progress.
    pub(crate) transferred_at: LiteMap<NID, Timestamp>,
    /// Until when each follower's promise lasts, by this node's clock.
    pub(crate) promised_until: LiteMap<NID, Timestamp>,
    /// The current catch-up round of each follower.
    pub(crate) catch_up_rounds: LiteMap<NID, CatchUpRound>,
    /// How far commit has come, for the watchdog.
    pub(crate) commit_watch: Watch,
    /// If this node's disk lags behind a quorum of the others: the end of that quorum's entries, and when the
    /// lag was first seen.
    pub(crate) behind_quorum: Option<(u64, Timestamp)>,
}

impl<NID: NodeId> LeaderTiming<NID> {
    /// The times of a leadership that begins at `now`.
    pub(crate) fn begin(config: &EngineConfig<NID>, now: Timestamp) -> Self {
        Self { heartbeat: Some(now + config.heartbeat_interval), began: now, ..Self::default() }
    }

    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        let leaving = self.leaving.values().copied().min();
        Timestamp::earliest([
            self.heartbeat,
            self.spare_followers.deadline(),
            self.transfer,
            self.asked,
            leaving,
        ])
    }
}

/// A catch-up round: the time that a follower needs to get all entries which the leader's log had when the
/// round began (thesis 4.2.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CatchUpRound {
    pub(crate) began: Timestamp,
    /// The end of the log when the round began. The round is over when the follower has all entries before
    /// this index.
    pub(crate) end: u64,
}
