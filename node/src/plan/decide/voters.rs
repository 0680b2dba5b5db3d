//! Decides which nodes vote in group 0 of a cluster with a plan. Everything here is a pure function.
//!
//! Each change adds, removes or replaces one voter, and none starts during a joint membership. A dead voter is removed only
//! if it has a successor, if it is being drained, or if there are too many voters.

use std::collections::BTreeSet;

use super::silence::{Presence, Presences};
use super::zones::Zones;
use crate::plan::stored::rows::NodeState;
use crate::plan::stored::view::PlanView;

/// How many voters group 0 should have. All other nodes are learners.
pub(crate) const VOTERS: usize = 5;

/// The new set of voters, if it should change.
pub(crate) fn decide(view: &PlanView, presences: &Presences, leader: u64) -> Option<BTreeSet<u64>> {
    let [voters] = view.members.membership.voters() else {
        return None;
    };
    let electorate = Electorate { view, presences, zones: Zones::of(view), voters };
    if let Some(changed) = voters.iter().find_map(|voter| electorate.without_unfit_voter(*voter)) {
        return Some(changed);
    }

    let mut changed = voters.clone();
    if voters.len() < VOTERS {
        changed.insert(electorate.best_learner(voters)?);
    } else if voters.len() > VOTERS {
        changed.remove(&electorate.most_dispensable_voter(leader)?);
    } else {
        return None;
    }
    Some(changed)
}

/// The current voters, and what is known about the nodes.
struct Electorate<'a> {
    view: &'a PlanView,
    presences: &'a Presences,
    zones: Zones,
    voters: &'a BTreeSet<u64>,
}

impl Electorate<'_> {
    /// The voters after `voter` has left, if it is draining or dead and can leave now.
    fn without_unfit_voter(&self, voter: u64) -> Option<BTreeSet<u64>> {
        let is_draining = self.is_draining(voter);
        if !is_draining && self.presences.of(voter) != Presence::Dead {
            return None;
        }
        let mut remaining = self.voters.clone();
        remaining.remove(&voter);
        if remaining.len() < VOTERS
            && let Some(successor) = self.best_learner(&remaining)
        {
            remaining.insert(successor);
            return Some(remaining);
        }
        // A draining voter leaves even without a successor, provided that a working voter stays.
        let has_working_voter =
            remaining.iter().any(|node| self.presences.answers(*node) && !self.is_draining(*node));
        if is_draining && has_working_voter { Some(remaining) } else { None }
    }

    /// The learner to promote: one whose zone has the fewest of the `remaining` voters.
    fn best_learner(&self, remaining: &BTreeSet<u64>) -> Option<u64> {
        let candidates = self.view.node_ids().filter(|node| self.can_be_promoted(*node));
        candidates.min_by_key(|node| self.zones.crowding(*node, remaining))
    }

    fn can_be_promoted(&self, node: u64) -> bool {
        let is_willing = self.view.node(node).is_some_and(|row| row.may_vote && row.state == NodeState::Up);
        is_willing && !self.voters.contains(&node) && self.presences.answers(node)
    }

    /// The voter to demote: preferably a silent one, then one in a crowded zone, then the newest. Never the leader.
    fn most_dispensable_voter(&self, leader: u64) -> Option<u64> {
        let members = self.view.members.membership.nodes();
        let followers = self.voters.iter().copied().filter(|node| *node != leader);
        followers.max_by_key(|&node| {
            let is_silent = !self.presences.answers(node);
            let crowding = self.zones.crowding(node, self.voters);
            let admitted = members.get(&node).map(|member| member.admitted);
            (is_silent, crowding, admitted)
        })
    }

    fn is_draining(&self, node: u64) -> bool {
        self.view.state_of(node).is_some_and(|state| state != NodeState::Up)
    }
}
