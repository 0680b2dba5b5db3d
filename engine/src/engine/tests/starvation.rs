//! Tests of the longer timeouts of a node that is starved of processor time.

use std::time::Duration;

use super::bench::{Bench, at, config, found};
use super::watchdog::leader;
use crate::{EngineConfig, ServerState, StepDown};

const SECOND: Duration = Duration::from_secs(1);

/// Node 1 of three, which has just heard from its leader, node 2.
fn follower(seed: u64, min_timeout: Duration) -> Bench {
    let mut node = Bench::with(EngineConfig { seed, ..config(1) }, found(&[1, 2, 3], &[12]));
    node.heartbeat(12, None);
    node.flush_all();
    node.engine.set_min_timeout(min_timeout);
    node
}

/// Advances to the next deadline, and handles it as the driver of a starved node does.
fn next_deadline(node: &mut Bench) {
    node.now = node.now.max(node.engine.next_deadline().expect("a voter has a deadline"));
    node.engine.postpone_campaign(node.now);
    node.engine.handle_deadline(node.now);
    node.flush_all();
}

/// How long it takes until the node campaigns in a new term, if it hears nothing.
fn time_to_campaign(node: &mut Bench) -> Duration {
    let started_at = node.now;
    let term = node.engine.vote().term;
    while node.engine.vote().term == term {
        next_deadline(node);
    }
    node.now.since(started_at)
}

#[test]
fn a_starved_leader_waits_for_its_quorum_as_long_as_a_round_trip_may_take() {
    for (min_timeout, expected) in [(Duration::ZERO, SECOND), (SECOND / 2, SECOND), (8 * SECOND, 8 * SECOND)]
    {
        let mut node = leader();
        let started_at = node.now;
        node.engine.set_min_timeout(min_timeout);
        while node.engine.is_leader() {
            node.deadline();
        }
        assert_eq!(node.engine.stepped_down(), Some(StepDown::NoQuorum));
        assert_eq!(node.now.since(started_at), expected + config(1).heartbeat_interval);
    }
}

#[test]
fn starved_followers_and_candidates_wait_longer_and_spread_their_campaigns_further() {
    let mut first_waits = Vec::new();
    for seed in 0..20 {
        assert!(time_to_campaign(&mut follower(seed, SECOND)) < SECOND);
        let mut node = follower(seed, 9 * SECOND);
        let waits = [time_to_campaign(&mut node), time_to_campaign(&mut node)];
        assert!(waits.iter().all(|wait| (8 * SECOND..17 * SECOND).contains(wait)), "{waits:?}");
        first_waits.push(waits[0]);
    }
    first_waits.sort();
    assert!(first_waits[19] - first_waits[0] > 4 * SECOND, "{first_waits:?}");
}

#[test]
fn a_message_from_the_leader_ends_a_postponement() {
    let mut node = follower(1, 9 * SECOND);
    for _ in 0..7 {
        next_deadline(&mut node);
    }
    node.heartbeat(12, None);
    assert!(time_to_campaign(&mut node) > 8 * SECOND);
}

#[test]
fn a_postponed_campaign_begins_soon_after_the_starvation_ends() {
    let mut node = follower(1, 30 * SECOND);
    next_deadline(&mut node);
    assert_eq!(node.engine.role(), ServerState::Follower);
    node.engine.set_min_timeout(Duration::ZERO);
    assert!(time_to_campaign(&mut node) <= SECOND);
}

#[test]
fn a_starved_follower_does_not_keep_a_candidate_that_is_behind_waiting() {
    let mut node = follower(1, 30 * SECOND);
    next_deadline(&mut node);
    node.vote_request(13, None);
    assert!(time_to_campaign(&mut node) <= SECOND);
}

#[test]
fn a_starved_follower_grants_its_vote_as_soon_as_its_promise_has_ended() {
    let mut node = follower(1, 30 * SECOND);
    node.advance(config(1).election_timeout_min);
    let token = node.vote_request(13, Some(at(12, 1)));
    node.flush_all();
    assert!(node.vote_answer(token).expect("the vote is durable").granted);
}

#[test]
fn a_starved_node_that_knows_no_leader_campaigns_at_the_usual_time() {
    let mut node = Bench::node(1, &[1, 2, 3], &[]);
    node.engine.set_min_timeout(30 * SECOND);
    assert!(time_to_campaign(&mut node) < SECOND);
}
