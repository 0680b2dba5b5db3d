//! Tests of elections in which the first candidate's log is behind.

use std::time::Duration;

use maplit::btreeset;

use super::bench::{Bench, at, config, found, replica};
use crate::{Command, EngineConfig, ServerState, Vote, VoteReply, VoteRequest};

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Node 1 has two entries and followed node 2 until `silence` ago.
fn follower(ids: &[u64], priority: u8, silence: Duration) -> Bench {
    let config = EngineConfig { pre_vote: true, election_priority: priority, ..config(1) };
    let mut node = Bench::with(config, found(ids, &[12, 12]));
    node.heartbeat(12, None);
    node.flush_all();
    node.advance(silence);
    node
}

/// Whether `node` begins a pre-vote at once, when node 3 asks for its vote with a log that ends at this
/// index.
fn campaigns_when_asked(mut node: Bench, index: u64) -> bool {
    let (vote, last_log_id) = (Vote::new(13, 3), Some(at(12, index)));
    node.vote_request_of(VoteRequest {
        from: replica(3),
        pre_vote: true,
        vote,
        last_log_id,
        ..Default::default()
    });
    node.engine.handle_deadline(node.now);
    node.engine.role() == ServerState::PreCandidate
}

#[test]
fn one_of_three_voters_campaigns_at_once_in_place_of_a_candidate_that_is_behind() {
    assert!(campaigns_when_asked(follower(&[1, 2, 3], 3, ms(500)), 1));
    assert!(campaigns_when_asked(follower(&[1, 2, 3], 0, ms(500)), 1), "the preferred node cannot win");
    assert!(!campaigns_when_asked(follower(&[1, 2, 3], 3, ms(500)), 2), "the candidate can win");
    assert!(!campaigns_when_asked(follower(&[1, 2, 3, 4, 5], 3, ms(500)), 1), "two would split the votes");
}

#[test]
fn a_candidate_that_is_behind_causes_no_campaign_before_the_shortest_timeout_or_against_the_driver() {
    let mut early = follower(&[1, 2, 3], 3, ms(490));
    early.vote_request(13, Some(at(12, 1)));
    assert_eq!(early.engine.election_deadline(), Some(early.now + ms(10)));

    let mut delayed = follower(&[1, 2, 3], 3, ms(1_000));
    delayed.engine.delay_election(delayed.now, ms(1));
    assert!(!campaigns_when_asked(delayed, 1));
}

/// Node 1 of three with this priority, which leads because node 3 was behind when it asked after `silence`.
fn elected_in_place_of_another(priority: u8, silence: Duration) -> Bench {
    let config = EngineConfig { election_priority: priority, ..config(1) };
    let mut node = Bench::with(config, found(&[1, 2, 3], &[12, 12]));
    node.heartbeat(12, None);
    node.flush_all();
    node.advance(silence);
    node.vote_request(13, Some(at(12, 1)));
    node.lead(&[3]);
    node.flush_all();
    node
}

/// Whether `follower` is told to campaign when it has the whole log.
fn takes_over(node: &mut Bench, follower: u64) -> bool {
    let commands = node.report(follower, node.engine.last_log_id(), 0);
    commands.iter().any(|command| matches!(command, Command::SendTimeoutNow { to, .. } if *to == follower))
}

#[test]
fn a_leader_hands_over_once_to_the_node_of_higher_priority_that_was_behind() {
    let mut node = elected_in_place_of_another(0, ms(700));
    assert!(!takes_over(&mut node, 2));
    node.report(3, Some(at(12, 2)), 0);
    assert!(!node.engine.holds_proposals(), "node 3 may still be far behind");
    assert!(takes_over(&mut node, 3));
    node.advance(ms(500));
    node.engine.handle_deadline(node.now);
    assert!(!node.run().iter().any(|command| matches!(command, Command::Respond { .. })), "nobody has asked");
    assert!(!takes_over(&mut node, 3) && node.engine.next_proposal().is_some(), "it has failed to take over");
}

#[test]
fn a_leader_stays_if_the_other_node_may_have_the_same_priority_or_catches_up_much_later() {
    assert!(!takes_over(&mut elected_in_place_of_another(3, ms(490)), 3));
    assert!(takes_over(&mut elected_in_place_of_another(2, ms(999)), 3));
    assert!(!takes_over(&mut elected_in_place_of_another(2, ms(1_000)), 3));
    let mut node = elected_in_place_of_another(0, ms(700));
    node.advance(ms(2_800));
    assert!(!takes_over(&mut node, 3));
}

#[test]
fn a_leader_stays_if_the_node_of_higher_priority_is_avoided() {
    let mut node = elected_in_place_of_another(0, ms(700));
    assert!(node.engine.prefers(3) && !node.engine.prefers(2));
    node.engine.avoid_as_leaders(btreeset! {3});
    assert!(!takes_over(&mut node, 3) && !node.engine.holds_proposals());
    assert!(!node.engine.prefers(3), "the driver need not name the avoided nodes again");
}

#[test]
fn a_message_of_a_leader_cancels_the_handover() {
    let mut node = follower(&[1, 2, 3], 0, ms(700));
    node.vote_request(13, Some(at(12, 1)));
    assert!(node.engine.timing.preferred.is_some());
    node.heartbeat(12, None);
    assert_eq!(node.engine.timing.preferred, None);
}

/// The term of node 1's next campaign, after node 3 has refused it with this vote and a log that ends at this
/// index.
fn next_term_after(vote: Vote<u64>, index: u64) -> u64 {
    let mut node = Bench::with(config(1), found(&[1, 2, 3], &[12, 12]));
    node.deadline();
    node.flush_all();
    let reply = VoteReply { from: replica(3), vote, last_log_id: Some(at(12, index)), ..Default::default() };
    node.engine.handle_vote_reply(node.now, node.engine.vote(), reply);
    node.deadline();
    node.engine.vote().term
}

#[test]
fn a_node_gets_ahead_of_a_candidate_that_is_behind_and_raises_its_term_again_and_again() {
    assert_eq!(next_term_after(Vote::new(20, 3), 1), 29);
    assert_eq!(next_term_after(Vote::new(14, 3), 1), 15, "it has only just begun");
    assert_eq!(next_term_after(Vote::new(20, 3), 2), 21, "it can win");
    assert_eq!(next_term_after(Vote::new(20, 2), 1), 21, "it is no candidate");
}
