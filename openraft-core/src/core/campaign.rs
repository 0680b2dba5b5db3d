//! The core's side of the limit on concurrent [campaigns](crate::host::tickets): when it requests a ticket,
//! and when it returns it.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::RaftTypeConfig;
use openraft_engine::{ServerState, Timestamp};

use super::RaftCore;
use crate::host::tickets::{Candidate, Ticket};

/// How long a group waits for its former leader after a start, if no ticket is free. That node campaigns
/// first, so that not all nodes campaign for the same groups.
const FORMER_LEADER_HEAD_START: Duration = Duration::from_secs(10);
/// How long a core that is queued for a ticket waits before it tries again.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// What a core remembers of its campaign.
#[derive(Default)]
pub(super) struct Campaign {
    ticket: Option<Ticket>,
    /// While this core is queued for a ticket: when it tries again.
    waits: Option<Timestamp>,
    /// If it has left the first campaign to the former leader: when that head start ends.
    yielded_until: Option<Timestamp>,
}

impl Campaign {
    pub(super) fn is_under_way(&self) -> bool {
        self.ticket.is_some()
    }
}

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Delays the campaign that is due if this node is starved, or if too many of its other groups campaign.
    pub(super) fn pace_campaign(&mut self, now: Timestamp) {
        if self.is_starved() && !self.waits_to_campaign() {
            self.engine.postpone_campaign(now);
        }
        let Some(host) = &self.host else { return };
        if !self.engine.wants_to_campaign(now) {
            return;
        }
        // Any previous campaign has failed, so its ticket goes to the next core in the queue.
        let campaign = &mut self.kept.campaign;
        campaign.ticket = None;
        campaign.ticket = host.tickets.take();
        if campaign.ticket.is_some() {
            return;
        }
        let vote = self.engine.vote();
        let another_led = vote.term > 0 && vote.node_id != self.me.node_id;
        if another_led && !self.engine.has_heard_a_leader() && campaign.yielded_until.is_none() {
            campaign.yielded_until = Some(now + FORMER_LEADER_HEAD_START);
            return self.engine.delay_election(now, FORMER_LEADER_HEAD_START);
        }
        if campaign.waits.replace(now + RETRY_INTERVAL).is_none() {
            let inbox: Arc<dyn Candidate> = self.inbox.clone();
            host.tickets.wait(Arc::downgrade(&inbox));
        }
        self.engine.delay_election(now, RETRY_INTERVAL);
    }

    /// Whether this core's campaign was delayed, and it has not heard from a leader since.
    pub(super) fn waits_to_campaign(&self) -> bool {
        let campaign = &self.kept.campaign;
        let deadline = self.engine.election_deadline();
        deadline.is_some() && (deadline == campaign.waits || deadline == campaign.yielded_until)
    }

    /// Called when this core, which was queued, receives a ticket.
    pub(super) fn begin_campaign(&mut self, now: Timestamp, ticket: Ticket) {
        let waited = self.kept.campaign.waits.take();
        // If the deadline has moved, a leader has sent a message since, or this node has voted for another.
        if waited.is_some() && self.engine.election_deadline() == waited {
            self.kept.campaign.ticket = Some(ticket);
            self.engine.trigger_elect(now);
        }
    }

    /// Returns the ticket once the campaign is decided. A winner keeps it until it has committed an entry,
    /// because that is the larger part of the work.
    pub(super) fn end_campaign(&mut self) {
        if self.kept.campaign.is_under_way() {
            let is_undecided = match self.engine.role() {
                ServerState::PreCandidate | ServerState::Candidate => true,
                ServerState::Leader => {
                    let leader_id = self.engine.vote().leader_id();
                    self.engine.committed().is_none_or(|committed| committed.leader_id != leader_id)
                }
                _ => false,
            };
            if !is_undecided {
                self.kept.campaign.ticket = None;
            }
        }
    }
}
