//! `Timing`: the part of the engine's state that depends on the clock or on chance.

use std::collections::{BTreeMap, VecDeque};

use litemap::LiteMap;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::spare_followers::SpareFollowers;
use super::watchdog::{StepDown, Watch};
use crate::{EngineConfig, NodeId, Timestamp};

/// A catch-up round: the time that a follower needs to get all entries which the leader's log had when the round began
/// (thesis 4.2.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CatchUpRound {
    pub(crate) began: Timestamp,
    /// The end of the log when the round began. The round is over when the follower has all entries before this index.
    pub(crate) end: u64,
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Replica, StoreId};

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
