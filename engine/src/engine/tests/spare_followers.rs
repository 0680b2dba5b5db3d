//! Tests of spare followers: who gets a batch at once, and when the others get it.

use std::time::Duration;

use maplit::btreeset;

use super::bench::{Bench, Cmd};
use crate::{Command, MembershipChange, ReplicationReport};

const LAG: Duration = Duration::from_millis(40);
const NOBODY: [u64; 0] = [];

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Node 1, which leads. It has just sent a write to all followers, and committed it with the answers of
/// `first`.
fn leader(ids: &[u64], first: &[u64]) -> Bench {
    let mut node = Bench::node(1, ids, &[]);
    node.lead(&ids[1..=ids.len() / 2]);
    assert_eq!(write(&mut node, 1), NOBODY);
    commit(&mut node, first);
    node
}

/// Proposes an entry of this size. Returns the followers that do not get it now.
fn write(node: &mut Bench, bytes: u64) -> Vec<u64> {
    node.engine.propose(1, bytes).unwrap();
    node.engine.refresh_position(node.now);
    node.flush_all();
    left_out(node)
}

fn left_out(node: &mut Bench) -> Vec<u64> {
    let to_all = node.engine.replicates_to_all(node.now, LAG);
    node.engine.followers().map(|(id, ..)| id).filter(|id| !to_all && node.engine.is_spare(id)).collect()
}

fn commit(node: &mut Bench, followers: &[u64]) {
    for id in followers {
        node.report(*id, node.engine.last_log_id(), 0);
    }
    assert_eq!(node.engine.committed(), node.engine.last_log_id());
}

/// Handles the next deadline, which must order the whole log for all followers. Returns how long it took to
/// come.
fn until_all_get_it(node: &mut Bench) -> Duration {
    let (before, last) = (node.now, node.engine.last_log_id().unwrap());
    assert_eq!(node.deadline(), [Cmd::ReplicateInputEntries { last }]);
    assert_eq!(left_out(node), NOBODY);
    node.now.since(before)
}

#[test]
fn the_followers_that_made_the_last_commit_get_the_next_batch_at_once() {
    assert_eq!(write(&mut leader(&[1, 2, 3], &[2]), 1), [3]);
    assert_eq!(write(&mut leader(&[1, 2, 3], &[3, 2]), 1), [2]);
    assert_eq!(write(&mut leader(&[1, 2, 3, 4], &[4, 2]), 1), [3]);
    assert_eq!(write(&mut leader(&[1, 2, 3, 4, 5], &[5, 3, 2]), 1), [2, 4]);
    assert_eq!(write(&mut leader(&[1, 2], &[2]), 1), NOBODY);
}

#[test]
fn after_half_of_the_lag_a_batch_goes_to_all_and_the_faster_follower_is_needed_next() {
    let mut node = leader(&[1, 2, 3], &[2]);
    node.advance(LAG / 2 - ms(1));
    assert_eq!(write(&mut node, 1), [3]);
    commit(&mut node, &[2]);
    node.advance(ms(1));
    assert_eq!(write(&mut node, 1), NOBODY);
    commit(&mut node, &[3]);
    assert_eq!(write(&mut node, 1), [2]);
}

#[test]
fn without_another_batch_spare_followers_get_committed_entries_when_the_lag_is_over() {
    let mut node = leader(&[1, 2, 3], &[2]);
    node.advance(ms(7));
    assert_eq!(write(&mut node, 1), [3]);
    commit(&mut node, &[2]);
    assert_eq!(until_all_get_it(&mut node), LAG - ms(7));
    assert!(matches!(node.deadline()[..], [Command::SendHeartbeat { .. }]), "nothing else is due");
}

#[test]
fn a_write_waits_five_milliseconds_for_a_needed_follower_that_stalls_and_the_next_one_does_not() {
    let mut node = leader(&[1, 2, 3], &[2]);
    assert_eq!(write(&mut node, 1), [3]);
    let first = node.engine.last_log_id();
    node.advance(ms(2));
    assert_eq!(write(&mut node, 1), [3]);
    node.report(2, first, 0);
    assert_eq!(until_all_get_it(&mut node), ms(3), "counted from the first write that was left out");
    commit(&mut node, &[3]);
    assert_eq!(write(&mut node, 1), [2]);
}

#[test]
fn nothing_waits_for_a_needed_follower_that_is_known_to_be_gone() {
    for (gone, waits, then_left_out) in [(2, Duration::ZERO, &[][..]), (3, ms(5), &[3])] {
        let mut node = leader(&[1, 2, 3], &[2]);
        assert_eq!(write(&mut node, 1), [3]);
        let report = ReplicationReport { reachable: false, ..node.report_of(gone, None, 0) };
        node.engine.handle_replication_report(node.now, report);
        assert_eq!(until_all_get_it(&mut node), waits);
        assert_eq!(write(&mut node, 1), then_left_out);
    }
}

#[test]
fn entries_that_fill_an_append_go_to_all() {
    let mut node = leader(&[1, 2, 3], &[2]);
    let left_out = [100 << 10, 27 << 10, 1 << 10, 1, 1 << 20].map(|bytes| write(&mut node, bytes).len());
    assert_eq!(left_out, [1, 1, 0, 1, 0]);
}

#[test]
fn a_new_position_goes_to_all() {
    let mut node = leader(&[1, 2, 3], &[2]);
    node.advance(ms(45));
    assert_eq!(write(&mut node, 1), NOBODY);
    node.advance(ms(4));
    assert_eq!(write(&mut node, 1), [3]);
    node.advance(ms(1));
    assert_eq!(write(&mut node, 1), NOBODY, "half of the heartbeat interval has passed");
}

#[test]
fn the_entry_that_ends_a_rest_goes_to_all() {
    let mut node = leader(&[1, 2, 3], &[2, 3]);
    node.engine.allow_rest(Some(Duration::from_secs(60)));
    node.engine.rest_early(true);
    node.apply();
    while node.engine.heartbeat_promise() < Duration::from_secs(60) {
        node.deadline();
        assert!(node.engine.is_leader() && node.engine.replicates_to_all(node.now, Duration::ZERO));
    }
    assert_eq!(write(&mut node, 1), NOBODY);
    assert_eq!(write(&mut node, 1), [3]);
}

#[test]
fn the_target_of_a_transfer_gets_what_it_lacks_at_once() {
    let mut node = leader(&[1, 2, 3], &[2]);
    assert_eq!(write(&mut node, 1), [3]);
    let token = node.token();
    node.engine.transfer_leader(node.now, token, Some(3));
    assert_eq!(until_all_get_it(&mut node), Duration::ZERO);
}

#[test]
fn no_follower_is_spare_while_the_voters_change() {
    let mut node = leader(&[1, 2, 3], &[2, 3]);
    assert_eq!(write(&mut node, 1), [3]);
    let (before, token) = (node.engine.last_log_id(), node.token());
    let change = MembershipChange::RemoveVoters(btreeset! {2});
    node.engine.force_membership_change(node.now, token, &change, &[]);
    assert!(node.engine.membership().membership.is_joint());
    assert!(!node.engine.is_spare(&3));
    node.report(2, before, 0);
    node.report(3, before, 0);
    assert_eq!(node.engine.committed(), before);
    assert!(!node.engine.is_spare(&2) && !node.engine.is_spare(&3));
}

#[test]
fn a_new_leadership_begins_without_spare_followers() {
    let mut node = leader(&[1, 2, 3], &[2]);
    assert_eq!(write(&mut node, 1), [3]);
    node.heartbeat(12, None);
    node.flush_all();
    assert!(!node.engine.is_spare(&3));
    assert_eq!(node.engine.timing.leader.spare_followers.deadline(), None);
}
