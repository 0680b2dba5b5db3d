//! Tests of leaders that have a follower with a greater vote.

use std::time::Duration;

use maplit::btreeset;

use super::bench::{Bench, Cmd, config, found, origin, replica, title, voters};
use crate::{
    Command, Membership, Promised, ReplicationReport, RestartState, ServerState, StoredMembership, Vote,
    VoteReply,
};

/// Node 1, which leads nodes 2 and 3 in term 1. Node 2 has voted for it.
fn just_elected() -> Bench {
    let mut node = Bench::node(1, &[1, 2, 3], &[]);
    node.lead(&[2]);
    node.flush();
    node
}

/// Node `from` has the leader's whole log, and gives it a promise of this length.
fn follow(node: &mut Bench, from: u64, within: Duration) {
    let position = node.position();
    let promised = (!within.is_zero()).then_some(Promised { position, within });
    let report = node.report_of(from, node.engine.last_log_id(), position);
    node.engine.handle_replication_report(node.now, ReplicationReport { promised, ..report });
    node.run();
}

/// The same leader, when node 2 has given its promise.
fn followed() -> Bench {
    let mut node = just_elected();
    follow(&mut node, 2, Duration::from_millis(500));
    node
}

/// Node 3 answers its leader with `vote`.
fn answer(node: &mut Bench, vote: Vote<u64>) {
    let mut report = node.report_of(3, None, 0);
    report.higher_vote = Some(vote);
    node.engine.handle_replication_report(node.now, report);
    node.run();
}

fn standing(node: &Bench) -> (ServerState, Vote<u64>) {
    (node.engine.role(), node.engine.vote())
}

/// The votes of the leaders that the vote requests depose.
fn deposed(commands: &[Cmd]) -> Vec<Option<Vote<u64>>> {
    let requests = commands.iter().filter_map(|command| match command {
        Command::SendVote { request, .. } => Some(request.deposes),
        _ => None,
    });
    requests.collect()
}

#[test]
fn a_leader_with_the_promises_of_a_quorum_campaigns_beyond_the_greater_vote_of_a_follower() {
    let mut node = followed();
    answer(&mut node, Vote::new(33, 3));
    assert_eq!(standing(&node), (ServerState::Candidate, Vote::new(34, 1)));
    assert_eq!(deposed(&node.flush()), [Some(title(1)); 2], "which releases them from their promises");
    node.grant(2);
    assert_eq!(standing(&node), (ServerState::Leader, Vote::new_committed(34, 1)));
}

#[test]
fn a_leader_without_the_promises_of_a_quorum_gives_way_to_a_greater_vote() {
    let mut node = just_elected();
    follow(&mut node, 2, Duration::ZERO);
    answer(&mut node, Vote::new(33, 3));
    assert_eq!(standing(&node), (ServerState::Follower, title(1)), "another node may be being elected");
    node.deadline();
    assert_eq!(node.engine.vote(), Vote::new(34, 1));
    assert_eq!(deposed(&node.flush()), [None; 2]);

    let mut node = followed();
    node.advance(Duration::from_millis(500));
    answer(&mut node, Vote::new(33, 3));
    assert_eq!(standing(&node), (ServerState::Follower, title(1)), "the promise has ended");
}

#[test]
fn a_leader_that_was_just_elected_leads_on_until_it_can_have_promises() {
    let mut node = just_elected();
    answer(&mut node, Vote::new(33, 3));
    assert_eq!(standing(&node), (ServerState::Leader, title(1)));
    follow(&mut node, 2, Duration::from_millis(500));
    assert_eq!(standing(&node), (ServerState::Candidate, Vote::new(34, 1)));
}

#[test]
fn a_leader_campaigns_again_only_when_the_vote_by_which_it_leads_is_durable() {
    let mut node = Bench::node(1, &[1, 2, 3, 4, 5], &[]);
    node.lead(&[2, 4]);
    answer(&mut node, Vote::new(33, 3));
    for from in [2, 4, 5] {
        follow(&mut node, from, Duration::from_millis(500));
    }
    assert!(node.engine.committed() > Some(origin()), "the other nodes alone have committed it");
    assert_eq!(standing(&node), (ServerState::Leader, title(1)));
    node.flush();
    assert_eq!(standing(&node), (ServerState::Candidate, Vote::new(34, 1)));
}

#[test]
fn a_leader_gives_way_to_a_later_leader_and_to_the_node_to_which_it_hands_over() {
    let mut node = just_elected();
    answer(&mut node, title(33));
    assert_eq!(standing(&node), (ServerState::Follower, title(1)));

    let mut node = followed();
    let token = node.token();
    node.engine.transfer_leader(node.now, token, Some(3));
    answer(&mut node, Vote::new(2, 3));
    assert_eq!(standing(&node), (ServerState::Follower, title(1)));
}

#[test]
fn a_leader_that_campaigns_again_does_not_lead_below_a_vote_by_which_it_was_refused() {
    let mut node = followed();
    answer(&mut node, Vote::new(33, 3));
    node.flush();
    let refused = VoteReply { from: replica(3), vote: Vote::new(43, 3), ..Default::default() };
    node.engine.handle_vote_reply(node.now, Vote::new(34, 1), refused);
    node.grant(2);
    assert_eq!(standing(&node), (ServerState::Candidate, Vote::new(44, 1)));
    assert_eq!(deposed(&node.flush()), [Some(title(1)); 2]);
    node.grant(2);
    assert_eq!(standing(&node), (ServerState::Leader, Vote::new_committed(44, 1)));
}

#[test]
fn the_only_voter_needs_no_promise_to_reach_a_learner_with_a_greater_vote() {
    let nodes = voters(&[1, 3]).nodes().clone();
    let membership = Membership::unchecked_of(vec![btreeset! {1}], nodes, [1, 3]);
    let memberships = vec![StoredMembership::new(origin(), membership)];
    let mut node = Bench::with(config(1), RestartState { memberships, ..found(&[1], &[]) });
    node.deadline();
    node.flush();
    answer(&mut node, Vote::new(33, 3));
    assert_eq!(standing(&node), (ServerState::Leader, title(1)), "its disk has not taken its first entry");
    node.flush_all();
    assert_eq!(standing(&node), (ServerState::Leader, Vote::new_committed(34, 1)));
}
