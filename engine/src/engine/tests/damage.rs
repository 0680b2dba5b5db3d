//! Tests of a node that holds damaged entries.

use super::bench::{Bench, asks, at, config, entries, found, membership_entry, voters};
use super::misfits::takes_no_part;
use crate::{
    AppendResult, Command, EngineConfig, LogId, Misfit, RestartState, SavedVote, ServerState, SnapshotMeta,
    StoredMembership, Vote,
};

#[test]
fn a_damaged_entry_counts_as_held_when_others_ask_for_votes() {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2, 2]);
    node.engine.handle_damage(node.now, Some(2));
    let shorter = node.vote_request(13, Some(at(2, 2)));
    let equal = node.vote_request(22, Some(at(2, 3)));
    node.flush_all();
    assert!(
        !node.vote_answer(shorter).unwrap().granted,
        "the damaged log may have committed entries after that"
    );
    assert!(node.vote_answer(equal).unwrap().granted);
}

#[test]
fn a_node_with_a_damaged_entry_campaigns_only_when_it_is_repaired() {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2, 2]);
    node.engine.handle_damage(node.now, Some(3));
    for _ in 0..5 {
        let ordered = node.deadline();
        assert!(!asks(&ordered) && node.engine.role() == ServerState::Follower, "{ordered:?}");
    }
    node.engine.handle_damage(node.now, None);
    node.deadline();
    assert_eq!(node.engine.role(), ServerState::Candidate);
}

#[test]
fn nothing_is_acknowledged_from_a_damaged_entry_on_until_it_is_repaired() {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2, 2]);
    node.engine.handle_damage(node.now, Some(2));
    let before = node.append(12, Some(at(2, 1)), &[], None);
    let behind = node.append(12, Some(at(2, 3)), &entries(4, &[12]), None);
    node.flush_all();
    assert_eq!(node.append_answer(before), Some(AppendResult::Matched(Some(at(2, 1)))));
    assert_eq!(node.append_answer(behind), Some(AppendResult::Busy));
    node.engine.handle_damage(node.now, None);
    let again = node.append(12, Some(at(12, 4)), &[], None);
    assert_eq!(node.append_answer(again), Some(AppendResult::Matched(Some(at(12, 4)))));
}

#[test]
fn damage_is_forgotten_when_a_leader_replaces_the_entry() {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2, 2]);
    node.engine.handle_damage(node.now, Some(3));
    let token = node.append(12, Some(at(2, 2)), &entries(3, &[12]), None);
    node.flush_all();
    assert_eq!(node.append_answer(token), Some(AppendResult::Matched(Some(at(12, 3)))));
    assert_eq!(node.engine.damaged(), None);
}

#[test]
fn a_leader_does_not_count_itself_for_its_own_damaged_entries() {
    let mut node = Bench::node(1, &[1, 2, 3], &[]);
    node.lead(&[2]);
    node.engine.propose(3, 3).expect("it leads");
    node.flush_all();
    node.engine.handle_damage(node.now, Some(3));
    let last = node.engine.last_log_id();
    node.report(2, last, 1);
    assert_eq!(node.engine.committed(), Some(at(1, 2)), "only one intact copy of the entries after it");
    node.report(3, last, 1);
    assert_eq!(node.engine.committed(), last);
}

#[test]
fn a_leader_commits_what_waited_for_a_repair() {
    let mut node = Bench::node(1, &[1, 2, 3], &[]);
    node.lead(&[2]);
    node.flush_all();
    node.engine.handle_damage(node.now, Some(1));
    node.report(2, Some(at(1, 1)), 1);
    assert_eq!(node.engine.committed(), None);
    node.engine.handle_damage(node.now, None);
    assert_eq!(node.engine.committed(), Some(at(1, 1)));
}

#[test]
fn a_damaged_entry_that_the_own_snapshot_covers_is_purged() {
    let keeps = EngineConfig { snapshot_keep_entries: 100, ..config(1) };
    let mut node = Bench::with(keeps, found(&[1, 2, 3], &[2, 2, 2]));
    node.heartbeat(12, Some(at(2, 3)));
    node.apply();
    node.engine.handle_damage(node.now, Some(1));
    assert_eq!((node.engine.damaged(), node.engine.purged()), (Some(1), None), "no snapshot covers it yet");
    node.engine.trigger_snapshot();
    node.engine.handle_snapshot_built(node.now, node.engine.applied());
    assert_eq!((node.engine.damaged(), node.engine.purged()), (None, Some(at(2, 1))));
    node.engine.handle_damage(node.now, Some(2));
    assert_eq!((node.engine.damaged(), node.engine.purged()), (None, Some(at(2, 2))));
}

#[test]
fn a_snapshot_that_covers_a_damaged_entry_is_installed_though_all_of_it_is_committed_here() {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2, 2]);
    node.heartbeat(12, Some(at(2, 3)));
    node.engine.handle_damage(node.now, Some(1));
    let membership = StoredMembership::new(at(2, 0), node.engine.membership().membership.clone());
    let token = node.snapshot(12, at(2, 2), membership);
    assert!(node.orders.iter().any(|order| matches!(order, Command::InstallSnapshot { .. })));
    node.engine.handle_snapshot_installed(true);
    node.flush_all();
    assert_eq!(node.snapshot_answer(token), Some(AppendResult::Matched(Some(at(2, 2)))));
    assert_eq!((node.engine.damaged(), node.engine.last_log_id()), (None, Some(at(2, 3))));
}

/// Gives the node a snapshot up to `last` that it has fetched. Returns the token.
fn fetched(node: &mut Bench, last: LogId<u64>) -> u64 {
    let (token, membership) = (node.token(), node.engine.membership().clone());
    let meta = SnapshotMeta { last_log_id: Some(last), membership, snapshot_id: "s".to_owned() };
    node.engine.handle_fetched_snapshot(node.now, token, meta);
    node.run();
    token
}

#[test]
fn a_fetched_snapshot_replaces_a_damaged_entry_without_a_leader() {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2, 2]);
    node.engine.handle_damage(node.now, Some(1));
    let token = fetched(&mut node, at(2, 2));
    node.engine.handle_snapshot_installed(true);
    node.flush_all();
    assert_eq!(node.snapshot_answer(token), Some(AppendResult::Matched(Some(at(2, 2)))));
    assert_eq!((node.engine.damaged(), node.engine.last_log_id()), (None, Some(at(2, 3))));
    node.deadline();
    assert_eq!(node.engine.role(), ServerState::Candidate);
}

#[test]
fn a_fetched_snapshot_is_refused_unless_it_covers_the_damage_and_agrees_with_what_is_committed() {
    for (damaged, last) in [(None, at(2, 2)), (Some(3), at(2, 2)), (Some(1), at(3, 2))] {
        let mut node = Bench::node(1, &[1, 2, 3], &[2, 2, 2]);
        node.heartbeat(12, Some(at(2, 3)));
        node.engine.handle_damage(node.now, damaged);
        let token = fetched(&mut node, last);
        assert_eq!(node.snapshot_answer(token), Some(AppendResult::Refused), "{damaged:?} {last}");
    }
}

#[test]
fn a_node_whose_vote_is_lost_takes_no_part() {
    let lost = SavedVote::lost(Vote::new(2, 2));
    let found = RestartState { vote: lost.vote, promise_cap: lost.promise_cap, ..found(&[1, 2, 3], &[2, 2]) };
    let mut node = Bench::with(config(1), found);
    assert_eq!(node.engine.misfit(), Some(Misfit::LostVote));
    takes_no_part(&mut node);
}

#[test]
fn a_node_that_a_fetched_snapshot_makes_a_voter_campaigns_though_it_has_heard_no_leader() {
    let mut node = Bench::node(1, &[2, 3], &[2, 2, 2]);
    node.engine.handle_damage(node.now, Some(1));
    let (token, membership) = (node.token(), StoredMembership::new(at(2, 5), voters(&[1, 2, 3])));
    let meta = SnapshotMeta { last_log_id: Some(at(2, 6)), membership, snapshot_id: "s".to_owned() };
    node.engine.handle_fetched_snapshot(node.now, token, meta);
    node.run();
    node.engine.handle_snapshot_installed(true);
    node.flush_all();
    node.deadline();
    assert_eq!(node.engine.role(), ServerState::Candidate);
}

/// A follower that has applied its entries up to 2, and then lost its state.
fn without_state() -> Bench {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2, 2]);
    node.heartbeat(12, Some(at(2, 2)));
    node.apply();
    node.engine.handle_state_lost(true);
    node
}

#[test]
fn a_node_without_its_state_acknowledges_and_votes_but_does_not_campaign() {
    let mut node = without_state();
    let append = node.append(12, Some(at(2, 3)), &entries(4, &[12]), None);
    node.flush_all();
    assert_eq!(node.append_answer(append), Some(AppendResult::Matched(Some(at(12, 4)))));
    for _ in 0..5 {
        let ordered = node.deadline();
        assert!(!asks(&ordered) && node.engine.role() == ServerState::Follower, "{ordered:?}");
    }
    let request = node.vote_request(23, Some(at(12, 4)));
    node.flush_all();
    assert!(node.vote_answer(request).unwrap().granted);
}

#[test]
fn a_lost_state_is_replaced_only_by_one_with_all_that_was_applied() {
    let mut node = without_state();
    let older = fetched(&mut node, at(2, 1));
    assert_eq!(node.snapshot_answer(older), Some(AppendResult::Refused));
    let equal = fetched(&mut node, at(2, 2));
    node.engine.handle_snapshot_installed(true);
    node.flush_all();
    assert_eq!(node.snapshot_answer(equal), Some(AppendResult::Matched(Some(at(2, 2)))));
    assert_eq!(node.engine.last_log_id(), Some(at(2, 3)), "it may have acknowledged the later entry");
}

#[test]
fn a_leader_resigns_only_if_it_has_lost_its_state() {
    let mut node = Bench::node(1, &[1, 2, 3], &[]);
    node.lead(&[2]);
    for is_lost in [false, true] {
        node.engine.handle_state_lost(is_lost);
        node.engine.resign_without_state(node.now);
        assert_eq!(node.engine.is_leader(), !is_lost);
    }
}

#[test]
fn a_node_without_its_state_acknowledges_no_removal_of_another_member() {
    let mut node = without_state();
    let removal = node.append(12, Some(at(2, 3)), &[membership_entry(12, 4, voters(&[1, 2]))], None);
    node.flush_all();
    assert_eq!(node.append_answer(removal), Some(AppendResult::Busy));
    node.engine.handle_state_lost(false);
    let again = node.append(12, Some(at(12, 4)), &[], None);
    assert_eq!(node.append_answer(again), Some(AppendResult::Matched(Some(at(12, 4)))));
}

#[test]
fn a_node_without_its_state_acknowledges_a_removal_if_a_known_holder_stays() {
    for (holder, expected) in [(3, AppendResult::Busy), (2, AppendResult::Matched(Some(at(12, 4))))] {
        let mut node = without_state();
        node.engine.handle_state_holders(&[holder]);
        let removal = node.append(12, Some(at(2, 3)), &[membership_entry(12, 4, voters(&[1, 2]))], None);
        node.flush_all();
        assert_eq!(node.append_answer(removal), Some(expected));
    }
}
