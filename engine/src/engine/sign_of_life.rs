//! Checks that the voters are alive before a membership change.
//!
//! A change of voters also changes who forms the quorum. If no majority of the new voters is running, nothing
//! more can be committed, so the change cannot even be undone. For example, one of three nodes is dead, and an
//! operator removes the other follower by mistake. To prevent this, the leader first polls the voters as it
//! would for a linearizable read: it draws a position, and proposes the change once a majority of each voter
//! set has confirmed it. Learners that are about to become voters confirm positions too.
//!
//! This protects against mistakes, not against failures: a voter can still crash right after it replies.

use std::collections::BTreeSet;

use super::Engine;
use super::state::{AskedChange, Leader, Role};
use crate::{ChangePrecondition, ChangeRefused, MembershipChange, Node, NodeId, Reply, Timestamp, quorum};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Polls `voters`, the voter sets that `change` would put into effect. This node must be the leader. `token`
    /// is set if a caller requested the change, which then replaces any promotion that is waiting for the voters.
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
        let deadline = now + self.extended(self.config.election_timeout_min);
        if let Role::Leader(leader) = &mut self.state.role {
            leader.asked = Some(AskedChange { position, voters, token, change, preconditions });
            self.timing.leader.asked = Some(deadline);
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

    /// Refuses the change whose voters did not respond in time. If the current voters have no responding
    /// majority either, another node may be the leader by now. The caller then keeps waiting, as a reader would,
    /// until the current voters respond or this node steps down.
    pub(super) fn expire_asked_change(&mut self, now: Timestamp) {
        if self.timing.leader.asked.is_none_or(|deadline| now < deadline) {
            return;
        }
        let me = self.id();
        let Role::Leader(leader) = &self.state.role else { return };
        let Some(asked) = &leader.asked else { return };
        let current = self.membership().membership.voters();
        if !silent_voters(current, asked.position, leader, me).is_empty() {
            self.timing.leader.asked = Some(now + self.extended(self.config.election_timeout_min));
            return;
        }
        let token = asked.token;
        let silent = silent_voters(&asked.voters, asked.position, leader, me);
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

/// The voters that have not confirmed `position`, from every voter set in which no majority has confirmed it.
/// The leader `me` always counts as confirmed.
fn silent_voters<NID: NodeId, N: Node>(
    voters: &[BTreeSet<NID>],
    position: u64,
    leader: &Leader<NID, N>,
    me: NID,
) -> BTreeSet<NID> {
    let mut silent = BTreeSet::new();
    for set in voters {
        let unconfirmed = set.iter().filter(|id| {
            **id != me && leader.followers.get(*id).is_none_or(|follower| follower.confirmed < position)
        });
        let confirmed_count = set.len() - unconfirmed.clone().count();
        if confirmed_count < quorum::majority(set.len()) {
            silent.extend(unconfirmed.copied());
        }
    }
    silent
}
