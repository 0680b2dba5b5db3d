//! Tests of rest: idle leaders that send heartbeats seldom.

use std::time::Duration;

use super::bench::{Bench, at, config, found, replica, title};
use super::misfits::accepts_node_3;
use crate::{
    Command, EngineConfig, HeartbeatRequest, LogId, Promised, ServerState, Timestamp, Vote, VoteRequest,
};

const REST: Duration = Duration::from_secs(60);
const PROMISE: Duration = Duration::from_millis(500);

/// Reports that `from` has the whole log, and has answered the last heartbeat with this promise.
fn answer(node: &mut Bench, from: u64, within: Duration) {
    let position = node.position();
    let mut report = node.report_of(from, node.engine.last_log_id(), position);
    report.promised = Some(Promised { position, within });
    node.engine.handle_replication_report(node.now, report);
    node.run();
}

/// Node 1 of three, which leads term 1 and has nothing to do.
fn idle_leader() -> Bench {
    let mut node = Bench::with(EngineConfig { lease_reads: true, ..config(1) }, found(&[1, 2, 3], &[]));
    node.engine.allow_rest(Some(REST));
    node.lead(&[2]);
    node.flush_all();
    answer(&mut node, 2, PROMISE);
    answer(&mut node, 3, PROMISE);
    node.apply();
    node.engine.propose(1, 1).unwrap();
    node.flush_all();
    answer(&mut node, 2, PROMISE);
    answer(&mut node, 3, PROMISE);
    node.apply();
    node
}

/// Lets heartbeats come until one asks for rest. Both followers answer each of them.
fn until_it_asks(node: &mut Bench) {
    let begin = node.now;
    while node.engine.heartbeat_promise() == PROMISE {
        node.deadline();
        if node.engine.heartbeat_promise() == PROMISE {
            answer(node, 2, PROMISE);
            answer(node, 3, PROMISE);
        }
        assert!(node.now.since(begin) < Duration::from_secs(5), "it never asks");
    }
    assert!(node.now.since(begin) >= Duration::from_secs(3), "it asks too soon");
}

fn resting_leader() -> Bench {
    let mut node = idle_leader();
    until_it_asks(&mut node);
    let agreed = node.engine.heartbeat_promise() - REST + PROMISE;
    answer(&mut node, 2, agreed);
    assert!(!node.engine.is_resting(), "node 3 answers, and has not agreed");
    answer(&mut node, 3, agreed);
    assert!(node.engine.is_resting());
    node
}

fn beats(commands: &[super::bench::Cmd]) -> bool {
    commands.iter().any(|command| matches!(command, Command::SendHeartbeat { .. }))
}

#[test]
fn an_idle_leader_sends_the_next_heartbeat_after_half_of_the_rest_and_then_asks_again() {
    let mut node = resting_leader();
    assert_eq!(node.engine.next_deadline(), Some(node.now + REST / 2));
    assert!(!node.engine.has_lease(node.now + PROMISE), "no lease counts on a rest");
    assert!(beats(&node.deadline()));
    assert_eq!(node.engine.role(), ServerState::Leader, "during the rest nobody was asked for an answer");
    assert!(!node.engine.is_resting());
    assert!(node.engine.heartbeat_promise() > REST);
    let agreed = node.engine.heartbeat_promise() - REST + PROMISE;
    answer(&mut node, 2, agreed);
    answer(&mut node, 3, agreed);
    assert!(node.engine.is_resting());
}

#[test]
fn a_leader_that_nobody_has_used_asks_for_rest_as_soon_as_it_has_nothing_to_do() {
    let mut node = Bench::node(1, &[1, 2, 3], &[]);
    node.engine.allow_rest(Some(REST));
    node.lead(&[2]);
    node.flush_all();
    answer(&mut node, 2, PROMISE);
    node.engine.handle_deadline(node.now);
    assert!(node.engine.heartbeat_promise() < REST, "node 3 has not everything");
    answer(&mut node, 3, PROMISE);
    node.apply();
    node.engine.handle_deadline(node.now);
    assert!(beats(&node.run()));
    assert!(node.engine.heartbeat_promise() > REST);
    node.engine.handle_deadline(node.now);
    assert!(!beats(&node.run()), "it asks once, and then with the usual heartbeats");
}

#[test]
fn a_leader_that_nobody_answers_after_its_rest_steps_down() {
    let mut node = resting_leader();
    node.deadline();
    let woken = node.now;
    while node.engine.role() == ServerState::Leader {
        node.deadline();
    }
    let took = node.now.since(woken);
    assert!((Duration::from_secs(1)..Duration::from_millis(1_300)).contains(&took), "{took:?}");
}

#[test]
fn whatever_there_is_to_do_ends_the_rest_at_once() {
    let mut node = resting_leader();
    node.advance(REST / 4);
    node.engine.propose(1, 1).unwrap();
    node.engine.handle_deadline(node.now);
    assert!(beats(&node.run()));
    assert!(!node.engine.is_resting());
    assert_eq!(node.engine.heartbeat_promise(), PROMISE);
    assert_eq!(node.engine.role(), ServerState::Leader);

    let mut node = resting_leader();
    node.advance(REST / 4);
    node.read(vec![99]);
    node.engine.handle_deadline(node.now);
    node.run();
    assert!(!node.engine.is_resting());
}

#[test]
fn a_vote_request_wakes_the_leader_and_is_refused() {
    let mut node = resting_leader();
    node.advance(REST / 4);
    let last = node.engine.last_log_id();
    let token = node.vote_request(12, last);
    assert!(!node.vote_answer(token).unwrap().granted);
    assert_eq!(node.engine.role(), ServerState::Leader);
    assert_eq!(node.engine.next_deadline(), Some(node.now));
    assert!(beats(&node.deadline()));
}

#[test]
fn a_leader_that_is_deposed_during_its_rest_sends_no_more_heartbeats() {
    let mut node = resting_leader();
    node.advance(REST / 4);
    let mut report = node.report_of(2, node.engine.last_log_id(), node.position());
    report.higher_vote = Some(Vote::new(9, 2));
    node.engine.handle_replication_report(node.now, report);
    node.flush_all();
    assert_eq!(node.engine.role(), ServerState::Follower);
    assert!(!node.engine.is_resting());
    assert!(!beats(&node.deadline()));
}

#[test]
fn a_follower_of_an_earlier_release_keeps_the_leader_awake() {
    let mut node = idle_leader();
    until_it_asks(&mut node);
    let agreed = node.engine.heartbeat_promise() - REST + PROMISE;
    answer(&mut node, 2, agreed);
    // It knows only promises.
    answer(&mut node, 3, PROMISE);
    assert!(!node.engine.is_resting());
}

/// Node 2 of three. Its log ends with entry 3 of term 1, whose leader is node 1.
fn follower() -> Bench {
    let mut node = Bench::node(2, &[1, 2, 3], &[1, 1, 1]);
    let token = node.heartbeat(1, None);
    node.flush_all();
    assert!(node.heartbeat_answer(token).unwrap().accepted);
    node
}

/// The leader of term 1 asks for rest. Returns the promise in the answer.
fn ask(node: &mut Bench, committed: Option<LogId<u64>>) -> Duration {
    let promise = idle_leader_promise();
    let request = HeartbeatRequest {
        from: replica(1),
        vote: title(1),
        committed,
        position: 8,
        promise,
        to: replica(2).store_id,
        ..Default::default()
    };
    let token = node.token();
    node.engine.handle_heartbeat(node.now, token, request);
    node.heartbeat_answer(token).unwrap().promised
}

fn idle_leader_promise() -> Duration {
    let mut node = idle_leader();
    until_it_asks(&mut node);
    node.engine.heartbeat_promise()
}

#[test]
fn a_follower_rests_only_with_exactly_the_leaders_committed_log() {
    let mut node = follower();
    assert_eq!(ask(&mut node, Some(at(1, 2))), PROMISE, "its log goes further");
    assert!(node.engine.next_deadline().unwrap() < node.now + Duration::from_secs(2));
    assert!(ask(&mut node, Some(at(1, 3))) > REST);
    assert!(node.engine.next_deadline().unwrap() > node.now + REST);
    // An ordinary heartbeat ends it.
    node.heartbeat(1, None);
    assert!(node.engine.next_deadline().unwrap() < node.now + Duration::from_secs(2));
}

fn asks_for_its_vote(node: &mut Bench, candidate: u64, pre_vote: bool) -> bool {
    let vote = Vote::new(20 + candidate, candidate);
    let last_log_id = node.engine.last_log_id();
    let request = VoteRequest { pre_vote, from: replica(candidate), vote, last_log_id, ..Default::default() };
    let token = node.vote_request_of(request);
    node.flush();
    node.vote_answer(token).unwrap().granted
}

#[test]
fn a_follower_at_rest_votes_only_for_the_node_of_its_leader() {
    let mut node = follower();
    ask(&mut node, Some(at(1, 3)));
    node.advance(REST / 4);
    assert!(!asks_for_its_vote(&mut node, 3, true));
    assert!(!asks_for_its_vote(&mut node, 3, false));
    assert!(asks_for_its_vote(&mut node, 1, true), "after a restart, the leader's node campaigns");
    assert!(asks_for_its_vote(&mut node, 1, false));
    assert!(asks_for_its_vote(&mut node, 3, false), "it rests no more");
}

#[test]
fn whoever_doubts_the_leader_waits_only_the_usual_time() {
    let mut node = follower();
    assert!(!node.engine.doubt_leader(node.now), "it does not rest");
    ask(&mut node, Some(at(1, 3)));
    node.advance(REST / 4);
    assert!(node.engine.doubt_leader(node.now));
    let deadline: Timestamp = node.engine.next_deadline().unwrap();
    assert!(deadline < node.now + Duration::from_secs(2));
    assert!(asks_for_its_vote(&mut node, 3, true));
}

#[test]
fn a_rest_that_nobody_renews_ends() {
    let mut node = follower();
    ask(&mut node, Some(at(1, 3)));
    node.deadline();
    assert_eq!(node.engine.role(), ServerState::Candidate);
}

#[test]
fn a_follower_that_answers_again_ends_the_rest_and_must_agree_to_the_next_one() {
    let mut node = resting_leader();
    let mut away = node.report_of(3, None, 0);
    away.reachable = false;
    node.engine.handle_replication_report(node.now, away);
    assert!(node.engine.is_at_rest());
    answer(&mut node, 3, PROMISE);
    assert_eq!(node.engine.next_deadline(), Some(node.now));
    assert!(beats(&node.deadline()));
    let agreed = node.engine.heartbeat_promise() - REST + PROMISE;
    answer(&mut node, 2, agreed);
    assert!(!node.engine.is_resting());
}

#[test]
fn a_sleep_keeps_the_position_and_what_a_failed_transfer_has_released() {
    let mut node = idle_leader();
    node.engine.transfer_leader(node.now, 1, Some(2));
    node.run();
    until_it_asks(&mut node);
    let position = node.position();
    node.engine.shrink();
    node.engine.trigger_heartbeat(node.now);
    node.run();
    assert_eq!(node.position(), position + 1, "a late answer must not confirm a new read");
    answer(&mut node, 3, PROMISE);
    assert!(!node.engine.has_lease(node.now), "node 2 may still campaign, with the vote of node 3");
}

#[test]
fn a_follower_does_not_rest_on_another_entry_at_the_committed_index() {
    let mut node = follower();
    let last = node.engine.last_log_id().unwrap();
    ask(&mut node, Some(LogId::new(last.leader_id.term, last.leader_id.node_id + 1, last.index)));
    assert!(!node.engine.is_at_rest());
    assert!(node.engine.committed() < Some(last));
}

#[test]
fn a_leader_that_rests_early_asks_with_its_second_idle_heartbeat() {
    let mut node = idle_leader();
    node.engine.rest_early(true);
    let mut asked = Vec::new();
    while asked.len() < 2 {
        if beats(&node.deadline()) {
            asked.push(node.engine.heartbeat_promise() > REST);
        }
    }
    assert_eq!(asked, [false, true]);
}

#[test]
fn a_leader_that_rests_early_ends_its_rest_with_the_entries_alone() {
    let mut node = resting_leader();
    node.engine.rest_early(true);
    node.advance(REST / 4);
    node.engine.propose(1, 1).unwrap();
    node.engine.handle_deadline(node.now);
    assert!(!beats(&node.run()));
    assert_eq!((node.engine.is_resting(), node.engine.heartbeat_promise()), (false, PROMISE));
    let woken = node.now;
    assert!(beats(&node.deadline()), "the entries may be lost");
    assert_eq!(node.now.since(woken), config(1).heartbeat_interval);
}

#[test]
fn a_second_leader_of_the_term_does_not_quarantine_a_quiescent_group() {
    let (leader, mut follower) = (resting_leader(), Bench::node(1, &[1, 2, 3], &[2]));
    let (from, to, promise) = (replica(2), replica(1).store_id, leader.engine.heartbeat_promise());
    let request = HeartbeatRequest {
        from,
        to,
        vote: title(2),
        committed: Some(at(2, 1)),
        promise,
        ..Default::default()
    };
    // It agrees only once the leader's vote is durable.
    for _ in 0..2 {
        let token = follower.token();
        follower.engine.handle_heartbeat(follower.now, token, request);
        follower.flush_all();
    }
    for mut node in [leader, follower] {
        node.advance(REST / 4);
        let term = node.engine.vote().term;
        assert_eq!((accepts_node_3(&mut node, term), node.engine.misfit()), (false, None));
    }
}
