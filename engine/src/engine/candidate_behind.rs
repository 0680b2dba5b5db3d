//! Elections in which the first candidate's log is behind. This is common after a busy leader fails, because
//! its [spare followers](Engine::is_spare) lack the newest entries and cannot win. Two rules keep this from
//! prolonging the outage and from overriding priorities. Both only affect when campaigns and transfers start.
//!
//! - In a cluster of three, the voter that refuses such a candidate campaigns without further waiting.
//! - If that candidate has a higher priority, the new leader hands over to it as soon as it has caught up,
//!   unless it is [avoided](Engine::avoid_as_leaders).
//!
//! A third rule keeps such a candidate from preventing all elections: see [`Engine::skip_terms`].

use super::state::Role;
use super::{Engine, NUMBER_MAX};
use crate::quorum::{self, VoteResult};
use crate::{Node, NodeId, Timestamp, VoteReply};

/// After this many terms without a new entry, this node [skips terms](Engine::skip_terms) to get ahead of a
/// candidate that is behind.
const TERMS_WITHOUT_ENTRY: u64 = 4;
/// More terms than that candidate can start within one election timeout of another node.
const TERMS_SKIPPED: u64 = 8;

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Called when `candidate` asks for a vote, and its log is behind this one.
    pub(super) fn on_candidate_behind(&mut self, now: Timestamp, candidate: NID) {
        if !matches!(self.state.role, Role::Follower) {
            return;
        }
        self.timing.candidate_behind_at = Some(now);
        let Some(leader_contact) = self.timing.leader_contact else { return };
        let me = self.id();
        let delay = self.config.campaign_delay();
        let earliest_timeout = leader_contact + self.config.election_timeout_min;
        let latest_first_campaign = leader_contact + self.config.election_timeout_max + delay;
        let Some(deadline) = &mut self.timing.election else { return };
        // A later deadline belongs to quiescence or to a second attempt, or the driver has postponed it.
        if *deadline > latest_first_campaign {
            return;
        }
        // If the candidate had this node's priority, it would still be waiting. So its priority is higher.
        if !delay.is_zero() && now < earliest_timeout + delay {
            self.timing.preferred =
                Some((candidate, latest_first_campaign + self.config.election_timeout_max));
        }
        // If the two form a quorum, no third follower can split the vote.
        let voters = self.state.membership().membership.voters();
        if quorum::vote_result(voters, |id| Some(*id == me || *id == candidate)) == VoteResult::Won {
            *deadline = now.max(earliest_timeout).min(*deadline);
        }
    }

    /// Called with each vote reply. A candidate without pre-vote raises its term at every timeout. If its log is
    /// so far behind that it does not know this node as a voter, this node learns each term only from a refusal,
    /// and would always be too late to ask for the next one. So this node's next campaign skips some terms.
    pub(super) fn skip_terms(&mut self, voter: &VoteReply<NID>) {
        // A campaign that a leader requested is retried without waiting for a timeout.
        if matches!(&self.state.role, Role::Candidate(candidate) if candidate.deposes.is_some()) {
            return;
        }
        let Some(last) = self.state.log.last() else { return };
        let is_campaigning = !voter.vote.committed && voter.vote.node_id == voter.from.node_id;
        let has_failed_often = voter.vote.term.saturating_sub(last.leader_id.term) >= TERMS_WITHOUT_ENTRY;
        if is_campaigning && has_failed_often && !voter.granted && voter.last_log_id < Some(last) {
            self.state.seen_term =
                self.state.seen_term.max((voter.vote.term + TERMS_SKIPPED).min(NUMBER_MAX));
        }
    }

    /// Whether a report from `follower` may trigger a leadership transfer to it, because its priority is higher.
    pub fn prefers(&self, follower: NID) -> bool {
        self.timing.preferred.is_some_and(|(id, _)| id == follower)
    }

    /// Called after each report from `follower`. Transfers leadership to it if it was the preferred candidate in
    /// this leader's election, and has this leader's first entry.
    pub(super) fn hand_over_if_preferred(&mut self, now: Timestamp, follower: NID) {
        let Some((_, until)) = self.timing.preferred.filter(|(id, _)| *id == follower) else { return };
        let Role::Leader(leader) = &self.state.role else { return };
        if leader.followers.get(&follower).is_none_or(|known| known.matched < Some(leader.first_own)) {
            return;
        }
        self.timing.preferred = None;
        let may_lead = self.membership().membership.is_voter(&follower) && !self.avoided.contains(&follower);
        if now < until && leader.transfer.is_none() && may_lead {
            self.begin_transfer(now, None, follower);
        }
    }
}
