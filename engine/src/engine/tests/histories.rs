//! Tests of candidates whose admission a rolled-back majority has forgotten.

use super::bench::{Bench, at, config, found, membership_entry, origin, replica, voters};
use crate::{
    Lineage, LogId, MembershipChange as Change, Misfit, NewNode, RestartState, ServerState, SnapshotMeta,
    StoredMembership, Vote, VoteReply, VoteRequest,
};

fn request_of_node_3(admitted: LogId<u64>, last: LogId<u64>) -> VoteRequest<u64> {
    let (vote, admitted, last_log_id) = (Vote::new(40, 3), Some(admitted), Some(last));
    VoteRequest { from: replica(3), pre_vote: true, vote, admitted, last_log_id, ..Default::default() }
}

#[test]
fn a_voter_says_whether_its_history_has_the_admission_of_a_removed_candidate() {
    let mut state = found(&[1, 2], &[11, 11, 21, 21]);
    state.memberships = vec![StoredMembership::new(at(21, 3), voters(&[1, 2]))];
    (state.applied, state.committed_hint) = (state.last_log_id, state.last_log_id);
    let mut node = Bench::with(config(1), state);
    for (admitted, is_known) in [(origin(), true), (at(11, 2), true), (at(11, 3), false), (at(12, 9), false)]
    {
        let token = node.vote_request_of(request_of_node_3(admitted, admitted));
        let reply = node.vote_answer(token).unwrap();
        assert_eq!((reply.removed, reply.last_log_id.is_some()), (true, is_known), "{admitted}");
    }
}

#[test]
fn purged_entries_are_compared_with_the_lineage_of_the_snapshot() {
    let (mut lineage, last) = (Lineage::default(), Some(at(21, 50)));
    [at(11, 1), at(11, 2), at(21, 3), at(21, 50)].into_iter().for_each(|log_id| lineage.record(log_id));
    let membership = StoredMembership::new(origin(), voters(&[1, 2]));
    let snapshot = SnapshotMeta { last_log_id: last, membership, snapshot_id: lineage.snapshot_id(last) };
    let mut state = RestartState { snapshot: Some(snapshot), applied: last, ..found(&[1, 2], &[21]) };
    (state.purged, state.last_log_id) = (last, last);
    state.leader_starts = Vec::new();
    let node = Bench::with(config(1), state);
    let asked = [at(11, 2), at(21, 20), at(21, 50), at(11, 3), at(12, 9), at(21, 51)];
    assert_eq!(asked.map(|log_id| node.engine.lacks(&log_id)), [false, false, false, true, true, true]);
}

#[test]
fn a_forgotten_candidate_is_quarantined_only_if_it_knows_that_its_admission_was_committed() {
    for (committed, expected) in [(at(11, 1), (Some(Misfit::Contradicted), false)), (origin(), (None, true))]
    {
        let mut node = Bench::with(config(3), RestartState::default());
        let first = membership_entry(0, 0, voters(&[1, 2]));
        let new = NewNode { store_id: replica(3).store_id, node: (), promote: false };
        let change =
            Change::Batch(vec![Change::AddLearners([(3, new)].into()), Change::AddVoters([3].into())]);
        let joined = voters(&[1, 2]).changed(&change, at(11, 1)).unwrap().unwrap();
        node.append(11, None, &[first, membership_entry(11, 1, joined)], Some(committed));
        node.flush();
        while node.engine.role() != ServerState::Candidate {
            node.deadline();
            node.flush();
        }
        let reply = VoteReply { from: replica(1), removed: true, last_log_id: None, ..Default::default() };
        node.engine.handle_vote_reply(node.now, node.engine.vote(), reply);
        assert_eq!((node.engine.misfit(), node.engine.is_removed()), expected, "{committed}");
    }
}

#[test]
fn a_candidate_that_only_a_minority_has_forgotten_keeps_campaigning() {
    let mut state = found(&[1, 2, 3], &[11]);
    (state.applied, state.committed_hint) = (state.last_log_id, state.last_log_id);
    let mut node = Bench::with(config(3), state);
    while node.engine.role() != ServerState::Candidate {
        node.deadline();
        node.flush();
    }
    for (voter, expected) in [(1, None), (1, None), (2, Some(Misfit::Contradicted))] {
        let reply = VoteReply { from: replica(voter), removed: true, ..Default::default() };
        node.engine.handle_vote_reply(node.now, node.engine.vote(), reply);
        assert_eq!((node.engine.misfit(), node.engine.is_removed()), (expected, false), "after node {voter}");
    }
}

#[test]
fn a_leader_continues_in_a_later_term_than_the_log_of_a_forgotten_candidate() {
    let mut node = Bench::node(1, &[1], &[]);
    node.lead(&[]);
    node.flush_all();
    let request = request_of_node_3(at(30, 1), at(30, 2));
    node.vote_request_of(request);
    while node.engine.vote().term <= 30 {
        assert_ne!(node.engine.role(), ServerState::Leader);
        node.deadline();
    }
    node.flush_all();
    let token = node.vote_request_of(request);
    let reply = node.vote_answer(token).unwrap();
    assert_eq!((reply.removed, reply.last_log_id), (true, None));
}
