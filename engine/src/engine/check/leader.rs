//! The invariants of a leader: its log, its followers, and its membership changes.

use super::{CHECKED_AT_A_TIME, Checker, SameFollowers, ascends, holds};
use crate::engine::Engine;
use crate::engine::state::{Follower, Leader};
use crate::{Membership, Node, NodeId, StoreId};

impl<NID: NodeId> Checker<NID> {
    /// Checks a leader. Returns the values that tell the next check whether the followers have changed.
    pub(super) fn check_leader<N: Node>(
        &mut self,
        engine: &Engine<NID, N>,
        leader: &Leader<NID, N>,
    ) -> SameFollowers<NID> {
        let call = self.call;
        let state = &engine.state;
        let me = engine.id();
        let vote = state.vote;
        holds!(call, vote.committed && vote.node_id == me, "leads under {vote}");
        let leader_id = vote.leader_id();
        holds!(
            call,
            leader.first_own.leader_id == leader_id,
            "the first entry of {vote} is {}",
            leader.first_own
        );
        let last = state.log.last();
        let ends_with_own_entry = last.is_some_and(|last| last.leader_id == leader_id);
        holds!(call, ends_with_own_entry, "the log of the leader {vote} ends with {last:?}");
        let reads = &leader.reads;
        let turn = self.queue_turn;
        holds!(
            call,
            ascends(reads, turn, |read| (read.position, read.log_id)),
            "reads wait out of order: {reads:?}"
        );
        self.check_changes(engine, leader);

        let stated = state.membership().log_id;
        let same = (stated, state.session, leader.followers.len());
        let changed = self.seen.as_ref().is_none_or(|before| !before.leads || before.followers != same);
        let membership = &state.membership().membership;
        if changed {
            for id in membership.nodes().keys().filter(|id| **id != me) {
                holds!(call, leader.followers.contains_key(id), "node {id} has no replication task");
            }
        }
        let last_checked = self.follower_turn.take();
        let followers = leader.followers.as_slice();
        let start = match last_checked {
            Some(last_checked) if !changed => followers.partition_point(|(id, _)| *id <= last_checked),
            _ => 0,
        };
        let count = if changed { usize::MAX } else { CHECKED_AT_A_TIME };
        for (id, follower) in followers[start..].iter().take(count) {
            self.check_follower(
                engine,
                *id,
                follower,
                membership.nodes().get(id).map(|member| member.store_id),
            );
            self.follower_turn = Some(*id);
        }
        if self.follower_turn.as_ref() == leader.followers.keys().next_back() {
            self.follower_turn = None;
        }
        same
    }

    fn check_follower<N: Node>(
        &self,
        engine: &Engine<NID, N>,
        id: NID,
        follower: &Follower<NID>,
        store: Option<StoreId>,
    ) {
        let call = self.call;
        let state = &engine.state;
        let matched = follower.matched;
        let held = matched.is_none_or(|matched| engine.matches(&matched));
        holds!(call, held, "node {id} matches up to {matched:?}, which is not in the log");
        let drawn = follower.confirmed <= state.position && follower.session <= state.session;
        holds!(call, drawn, "node {id} has a position or session that does not exist yet: {follower:?}");
        if follower.leaving.is_none() {
            let is_member = store == Some(follower.store_id);
            holds!(
                call,
                is_member,
                "replicates to node {id} on {}, a member on {store:?}",
                follower.store_id
            );
        }
        let votes = state.membership().membership.is_voter(&id);
        holds!(call, follower.leaving.is_none() || !votes, "node {id} was removed, but is a voter");
    }

    /// There must be one change at a time, and each must begin from a committed membership (thesis 4.1, 4.3;
    /// Ongaro, "bug in single-server membership changes", 2015). The quorums of each new membership must
    /// overlap with those of the one before.
    fn check_changes<N: Node>(&self, engine: &Engine<NID, N>, leader: &Leader<NID, N>) {
        let call = self.call;
        let state = &engine.state;
        let waits = leader.asked.is_none() || leader.change.is_none();
        holds!(call, waits, "asks voters about a change while another is under way: {:?}", leader.asked);
        let [.., before, now] = &state.memberships[..] else { return };
        if state.committed < Some(leader.first_own) {
            return;
        }
        let settled = before.log_id <= state.committed;
        holds!(call, settled, "two memberships are not committed: {:?} and {:?}", before.log_id, now.log_id);
        if now.log_id.is_some_and(|stated| stated.leader_id == state.vote.leader_id()) {
            let meets = is_step(&before.membership, &now.membership);
            holds!(call, meets, "{:?} follows {:?}", now.membership, before.membership);
        }
    }
}

/// Whether a leader may append the membership `now` after `before`: it has the same voters, or begins a joint
/// change, or ends one.
fn is_step<NID: Ord + Copy + Default, N: Clone>(
    before: &Membership<NID, N>,
    now: &Membership<NID, N>,
) -> bool {
    match (before.voters(), now.voters()) {
        ([old], [same]) => old == same,
        ([old], [first, _]) => old == first,
        ([_, new], [end]) => new == end,
        _ => false,
    }
}
