//! Tests of a leader that gives way because its disk is slower than those of a quorum.

use std::time::Duration;

use super::bench::{Bench, config, entries, found, origin};
use super::watchdog::{commit, leader, pass};
use crate::Command;

fn told(node: &Bench) -> Vec<u64> {
    let target = |command: &_| match command {
        Command::SendTimeoutNow { to, .. } => Some(*to),
        _ => None,
    };
    node.orders.iter().filter_map(target).collect()
}

fn patience() -> Duration {
    2 * config(1).election_timeout_min
}

#[test]
fn a_leader_hands_over_when_a_quorum_has_had_entries_for_two_election_timeouts_that_its_disk_has_not() {
    let mut node = leader();
    node.engine.avoid_as_leaders([3].into());
    node.engine.propose(1, 1).unwrap();
    commit(&mut node);
    pass(&mut node, patience() * 9 / 10);
    assert!(told(&node).is_empty() && node.engine.is_behind_its_quorum());
    pass(&mut node, patience() * 3 / 10);
    assert_eq!(told(&node), [2]);

    pass(&mut node, patience());
    assert!(!node.engine.holds_proposals(), "the target has not taken over");
    pass(&mut node, patience());
    assert_eq!(told(&node), [2, 2]);
}

#[test]
fn a_leader_stays_if_a_quorum_needs_its_disk() {
    let mut node = leader();
    node.engine.propose(1, 1).unwrap();
    node.report(2, node.engine.last_log_id(), 0);
    pass(&mut node, 5 * patience());
    assert!(told(&node).is_empty() && !node.engine.is_behind_its_quorum());
}

#[test]
fn a_leader_stays_if_its_disk_is_always_behind_but_never_for_long() {
    let mut node = leader();
    for _ in 0..10 {
        let earlier = node.io();
        node.engine.propose(1, 1).unwrap();
        commit(&mut node);
        node.flush_through(earlier);
        node.apply();
        pass(&mut node, patience() / 2);
    }
    assert!(told(&node).is_empty());
}

#[test]
fn a_node_whose_disk_was_slow_campaigns_after_every_priority_until_the_disk_has_been_sound_for_a_while() {
    let (mut node, longest) =
        (Bench::with(config(1), found(&[1, 2, 3], &[])), config(1).election_timeout_max);
    let wait_after = |node: &mut Bench, heartbeats: u32| {
        for _ in 0..heartbeats {
            node.advance(config(1).heartbeat_interval);
            node.heartbeat(12, None);
        }
        node.engine.election_deadline().unwrap().since(node.now)
    };
    assert!(wait_after(&mut node, 1) < longest);
    node.flush();
    node.append(12, Some(origin()), &entries(1, &[12]), None);
    wait_after(&mut node, 12);
    node.flush();
    assert!(wait_after(&mut node, 290) >= longest + 3 * (longest - config(1).election_timeout_min));
    assert!(wait_after(&mut node, 11) < longest);
}
