//! Longer timeouts for a node that is starved of processor time.
//!
//! On such a node every message waits in a long queue, so even a healthy peer seems to answer late. With the usual
//! timeouts, leaders would step down and followers would campaign, and that work would make the queue longer still.
//! So the driver says how long a round trip may take at present, and the node waits that long before it blames a peer.
//!
//! This only delays step-downs and campaigns. Promises and leases keep their length, and a starved node grants votes as
//! usual. So once a starved leader's heartbeats stop arriving, a healthy majority replaces it as quickly as ever.

use std::ops::Range;
use std::time::Duration;

use rand::Rng;

use super::Engine;
use super::state::Role;
use crate::{Node, NodeId, Timestamp};

/// A postponed campaign waits a random share of the additional time, so that the voters do not all campaign at once.
const POSTPONEMENT_PERCENT: Range<u32> = 100..200;

/// A campaign that is overdue because this node is starved.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Postponement {
    /// When it was due.
    since: Timestamp,
    /// The election deadline that stands for it. If the deadline is another one, a message has ended the postponement.
    recheck_at: Timestamp,
    /// How much of the additional time it waits.
    percent: u32,
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Reports that this node is so starved of processor time that a round trip to a healthy peer may take `min_timeout`.
    /// Check-quorum and the watchdog then wait at least that long, and so do campaigns that the driver
    /// [postpones](Self::postpone_campaign). Zero, the default, restores the configured timeouts.
    pub fn set_min_timeout(&mut self, min_timeout: Duration) {
        self.enter("set_min_timeout");
        self.timing.min_timeout = min_timeout;
    }

    /// See [`set_min_timeout`](Self::set_min_timeout).
    pub fn min_timeout(&self) -> Duration {
        self.timing.min_timeout
    }

    /// `timeout`, or longer if this node is starved.
    pub(super) fn extended(&self, timeout: Duration) -> Duration {
        timeout.max(self.timing.min_timeout)
    }

    /// Whether a leader's message or a vote may be under way. If not, nothing is gained by waiting.
    fn may_be_awaiting_late_message(&self) -> bool {
        match self.state.role {
            Role::PreCandidate(_) | Role::Candidate(_) => true,
            Role::Follower => {
                // A voter that is behind has given up on the leader too, and may need this node to campaign.
                self.leader().is_some() && self.timing.leader_contact > self.timing.candidate_behind_at
            }
            Role::Leader(_) => false,
        }
    }

    /// Postpones the campaign that is [due](Self::wants_to_campaign), unless this node has already waited for its
    /// [minimum timeout](Self::set_min_timeout). Each call moves the deadline by at most one election timeout, so the campaign
    /// begins soon after the starvation ends.
    pub fn postpone_campaign(&mut self, now: Timestamp) {
        self.enter("postpone_campaign");
        if !self.wants_to_campaign(now) || !self.may_be_awaiting_late_message() {
            return;
        }
        let timing = &mut self.timing;
        let additional = timing.min_timeout.saturating_sub(self.config.election_timeout_max);
        if additional.is_zero() {
            return;
        }
        let mut postponement = match timing.postponement {
            Some(current) if timing.election == Some(current.recheck_at) => current,
            _ => Postponement {
                since: now,
                recheck_at: now,
                percent: timing.rng.random_range(POSTPONEMENT_PERCENT),
            },
        };
        let length = additional.saturating_mul(postponement.percent) / 100;
        let remaining = length.saturating_sub(now.since(postponement.since));
        if remaining.is_zero() {
            return;
        }
        postponement.recheck_at = now + remaining.min(self.config.election_timeout_max);
        timing.election = Some(postponement.recheck_at);
        timing.postponement = Some(postponement);
    }
}
