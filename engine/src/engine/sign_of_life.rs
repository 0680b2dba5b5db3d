//! Checks that the voters are alive before a membership change.
//!
//! During a change of voters, and after it, other nodes decide than before. If no majority of them runs,
//! nothing more is committed, and so the change cannot be undone either. Example: one of three nodes is dead,
//! and an operator removes the other follower by mistake. So the leader asks the voters first, in the same
//! way as for a linearizable read: it draws a position, and proposes the change when a majority of each voter
//! set has confirmed it. Learners that are to become voters confirm positions too.
//!
//! This protects against mistakes, not against failures: a voter can still stop right after its answer.

use std::collections::BTreeSet;

use super::Engine;
use super::state::{AskedChange, Leader, Role};
use crate::{ChangePrecondition, ChangeRefused, MembershipChange, Node, NodeId, Reply, Timestamp, quorum};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Asks `voters` for a sign of life: the voter sets that `change` puts in force. This node must be the
    /// leader. If `token` is set, a caller wants the change; it replaces a promotion that waits for the voters.
    pub(super) fn ask_voters(
        &mut self,
        now: Timestamp,
        voters: Vec<BTreeSet<NID>>,
        token: Option<u64>,
        change: MembershipChange<NID, N>,
        preconditions: Vec<ChangePrecondition<NID>>,
    ) {
        self.send_heartbeat(now);
        let position = self.state.position;
        if let Role::Leader(leader) = &mut self.state.role {
            leader.asked = Some(AskedChange { position, voters, token, change, preconditions });
            self.timing.leader.asked = Some(now + self.config.election_timeout_min);
        }
    }

    /// Begins the change whose voters were asked, if enough of them have answered. Checks all its other
    /// conditions again: entries may have been written since the voters were asked, and a transfer of
    /// leadership may have begun.
    pub(super) fn begin_answered_change(&mut self, now: Timestamp) {
        let me = self.id();
        let Role::Leader(leader) = &self.state.role else { return };
        let Some(asked) = &leader.asked else { return };
        if !silent_voters(&asked.voters, asked.position, leader, me).is_empty() {
            return;
        }
        let Some(asked) = self.take_asked_change() else { return };
        let planned = self.plan_change(now, &asked.change, &asked.preconditions);
        match (asked.token, planned) {
            (Some(token), planned) => self.begin_or_refuse(now, token, planned),
            (None, Ok(Some(membership))) => self.append_membership(now, membership),
            // The learner is no longer caught up. The next report tries again.
            (None, _) => {}
        }
    }

    /// Refuses the change whose voters did not answer in time. If there is no majority of the present voters
    /// either, another node may lead by now. Then the caller continues to wait, as readers do, until the
    /// present voters answer or this node steps down.
    pub(super) fn expire_asked_change(&mut self, now: Timestamp) {
        if self.timing.leader.asked.is_none_or(|deadline| now < deadline) {
            return;
        }
        let me = self.id();
        let Role::Leader(leader) = &self.state.role else { return };
        let Some(asked) = &leader.asked else { return };
        let present = self.membership().membership.voters();
        if !silent_voters(present, asked.position, leader, me).is_empty() {
            self.timing.leader.asked = Some(now + self.config.election_timeout_min);
            return;
        }
        let (token, silent) = (asked.token, silent_voters(&asked.voters, asked.position, leader, me));
        self.take_asked_change();
        if let Some(token) = token {
            self.respond(token, Reply::Membership(Err(ChangeRefused::VotersSilent { silent })));
        }
    }

    /// Stops waiting for the voters, and returns the change that waited for their answers, if there is one.
    pub(super) fn take_asked_change(&mut self) -> Option<AskedChange<NID, N>> {
        self.timing.leader.asked = None;
        match &mut self.state.role {
            Role::Leader(leader) => leader.asked.take(),
            _ => None,
        }
    }
}

/// The voters that have not confirmed `position`, from each voter set without a majority that has. The leader
/// `me` counts as confirmed where it is a voter.
fn silent_voters<NID: NodeId, N: Node>(
    voters: &[BTreeSet<NID>],
    position: u64,
    leader: &Leader<NID, N>,
    me: NID,
) -> BTreeSet<NID> {
    let answered = |id: &NID| {
        *id == me || leader.followers.get(id).is_some_and(|follower| follower.confirmed >= position)
    };
    let lacks_majority =
        |set: &&BTreeSet<NID>| set.iter().filter(|id| answered(id)).count() < quorum::majority(set.len());
    voters.iter().filter(lacks_majority).flatten().filter(|id| !answered(id)).copied().collect()
}
