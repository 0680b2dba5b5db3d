//! Elections in which the first candidate's log is behind. After a busy leader has failed, this is usual: its
//! [spare followers](Engine::is_spare) lack the newest entries, and cannot win. Two rules keep this from
//! making the outage longer, and from overriding the priorities. Both change only when campaigns and
//! transfers begin.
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
/// More terms than that candidate can begin during one election timeout of another node.
const TERMS_SKIPPED: u64 = 8;

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Called when `candidate` asks for a vote, and its log is behind this one.
    pub(super) fn on_candidate_behind(&mut self, now: Timestamp, candidate: NID) {
        let (Role::Follower, Some(heard)) = (&self.state.role, self.timing.heard) else { return };
        let (voters, both) = (self.state.membership().membership.voters(), [self.id(), candidate]);
        let (shortest, campaign_delay) =
            (heard + self.config.election_timeout_min, self.config.campaign_delay());
        // A later deadline is that of quiescence or of another attempt, or the driver has delayed it.
        let first_by = heard + self.config.election_timeout_max + campaign_delay;
        let Some(due) = self.timing.election.as_mut().filter(|due| **due <= first_by) else { return };
        // With this node's priority, the candidate would still be waiting.
        if !campaign_delay.is_zero() && now < shortest + campaign_delay {
            self.timing.preferred = Some((candidate, first_by + self.config.election_timeout_max));
        }
        // If the two are a quorum, no third follower can split the votes.
        if quorum::vote_result(voters, |id| Some(both.contains(id))) == VoteResult::Won {
            *due = now.max(shortest).min(*due);
        }
    }

    /// Called with each answer to a vote request. A candidate without pre-vote raises its term at each
    /// timeout. If its log is so far behind that it does not know this node as a voter, this node learns each
    /// term only from a refusal, and would ask for the next one too late, for ever. So its next campaign
    /// leaves out some terms.
    pub(super) fn skip_terms(&mut self, voter: &VoteReply<NID>) {
        // A campaign that a leader wants is repeated without a timeout.
        let is_wanted = matches!(&self.state.role, Role::Candidate(candidate) if candidate.deposes.is_some());
        let Some(last) = self.state.log.last().filter(|_| !is_wanted) else { return };
        let campaigns = !voter.vote.committed && voter.vote.node_id == voter.from.node_id;
        let has_failed_often = voter.vote.term.saturating_sub(last.leader_id.term) >= TERMS_WITHOUT_ENTRY;
        if campaigns && has_failed_often && !voter.granted && voter.last_log_id < Some(last) {
            self.state.seen_term =
                self.state.seen_term.max((voter.vote.term + TERMS_SKIPPED).min(NUMBER_MAX));
        }
    }

    /// Whether a report of `follower` may make this node hand over to it, because it has a higher priority.
    pub fn prefers(&self, follower: NID) -> bool {
        self.timing.preferred.is_some_and(|(id, _)| id == follower)
    }

    /// Called after each report of `follower`. Hands over to it if it was preferred in the election of this
    /// leader, and has the leader's first entry.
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
