//! Tests of what a leader waits for. With debug assertions, every flush in all tests also checks
//! `awaits_flush`.

#![expect(deprecated, reason = "drivers may still call `awaits_flush` and `awaits_reports`")]

use super::bench::Bench;

/// Node 1, which leads and has applied its whole log. The last entry is a proposal.
fn leader(ids: &[u64]) -> Bench {
    let mut node = Bench::node(1, ids, &[]);
    node.lead(&ids[1..=ids.len() / 2]);
    commit(&mut node, &ids[1..]);
    assert!(node.engine.awaits_reports(), "it asks for rest as soon as all have its first entry");
    node.engine.propose(1, 1).unwrap();
    commit(&mut node, &ids[1..]);
    assert!(!node.engine.awaits_reports());
    node
}

fn commit(node: &mut Bench, followers: &[u64]) {
    node.flush_all();
    followers.iter().for_each(|id| has_all(node, *id));
    node.apply();
    assert_eq!(node.engine.applied(), node.engine.last_log_id());
}

fn has_all(node: &mut Bench, follower: u64) {
    node.report(follower, node.engine.last_log_id(), 0);
}

#[test]
fn a_leader_awaits_its_flush_only_if_this_would_complete_a_quorum() {
    let mut node = leader(&[1, 2, 3, 4, 5]);
    node.engine.propose(1, 1).unwrap();
    assert!(!node.engine.awaits_flush());
    has_all(&mut node, 2);
    assert!(!node.engine.awaits_flush());
    has_all(&mut node, 3);
    assert!(node.engine.awaits_flush());
}

#[test]
fn a_leader_awaits_its_flush_to_apply_what_the_followers_have_committed() {
    let mut node = leader(&[1, 2, 3]);
    node.engine.propose(1, 1).unwrap();
    has_all(&mut node, 2);
    has_all(&mut node, 3);
    assert_eq!(node.engine.committed(), node.engine.last_log_id());
    assert!(node.engine.awaits_flush());
}

#[test]
fn a_lone_voter_and_a_follower_await_every_flush() {
    let mut lone = Bench::node(1, &[1], &[]);
    lone.engine.trigger_elect(lone.now);
    lone.flush_all();
    lone.engine.propose(1, 1).unwrap();
    assert!(lone.engine.awaits_flush());
    assert!(Bench::node(1, &[1, 2, 3], &[]).engine.awaits_flush());
}

#[test]
fn a_leader_awaits_reports_until_its_write_is_committed() {
    let mut node = leader(&[1, 2, 3]);
    node.engine.propose(1, 1).unwrap();
    node.flush_all();
    assert!(node.engine.awaits_reports());
    has_all(&mut node, 2);
    assert!(!node.engine.awaits_reports(), "nobody waits for node 3");
}

#[test]
fn a_leader_awaits_reports_for_a_read_and_for_a_transfer() {
    let mut node = leader(&[1, 2, 3]);
    let token = node.token();
    node.read(vec![token]);
    assert!(node.engine.awaits_reports());

    let mut node = leader(&[1, 2, 3]);
    let token = node.token();
    node.engine.transfer_leader(node.now, token, Some(2));
    assert!(node.engine.awaits_reports());
}
