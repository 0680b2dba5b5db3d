//! Tests of nodes whose directory is not the one that the cluster counts on.

use super::bench::{Bench, Entry, at, config, entries, found, origin, replica, title};
use crate::{
    AppendHeader, AppendResult, Command, HeartbeatRequest, Lineage, LogId, Misfit, RestartState, ServerState,
    SnapshotHeader, SnapshotMeta, StoreId, Vote, VoteReply,
};

/// Checks that the node grants no vote, acknowledges nothing and never campaigns.
pub(super) fn takes_no_part(node: &mut Bench) {
    let token = node.vote_request(20, Some(at(19, 99)));
    assert!(!node.vote_answer(token).unwrap().granted);
    let last = node.engine.last_log_id();
    let token = node.append(12, last, &entries(last.unwrap().index + 1, &[12]), None);
    node.flush_all();
    assert_eq!(node.append_answer(token), Some(AppendResult::Refused));
    let token = node.heartbeat(12, None);
    assert!(!node.heartbeat_answer(token).unwrap().accepted);
    assert!(!node.engine.trigger_elect(node.now));
    while node.engine.next_deadline().is_some() {
        node.deadline();
    }
    assert_ne!(node.engine.role(), ServerState::Candidate);
}

/// The node after a restart, with the last vote that it has saved.
fn restarted(node: &Bench) -> Bench {
    let saved = node.orders.iter().rev().find_map(|order| match order {
        Command::SaveVote { vote, promise_cap, .. } => Some((*vote, *promise_cap)),
        _ => None,
    });
    let (vote, promise_cap) = saved.expect("it has followed a leader");
    Bench::with(config(1), RestartState { vote, promise_cap, ..found(&[1, 2, 3], &[2, 2, 2]) })
}

#[test]
fn a_node_that_lacks_committed_entries_which_it_had_acknowledged_takes_no_part() {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2, 2]);
    node.heartbeat(12, Some(at(2, 3)));
    assert_eq!(node.engine.misfit(), None);
    // A leader names only committed entries that the follower has acknowledged. So this log has lost one.
    let token = node.heartbeat(12, Some(at(2, 4)));
    node.flush_all();
    assert!(!node.heartbeat_answer(token).unwrap().accepted);
    let mut restarted = restarted(&node);
    for node in [&mut node, &mut restarted] {
        assert_eq!(node.engine.misfit(), Some(Misfit::SetBack));
        takes_no_part(node);
    }
}

/// A node that knows its three entries to be committed, and has purged them or not.
fn with_committed_entries(purged: bool) -> Bench {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2, 2]);
    node.heartbeat(12, Some(at(2, 3)));
    node.apply();
    if purged {
        node.engine.trigger_snapshot();
        node.engine.handle_snapshot_built(node.now, node.engine.applied());
        node.engine.trigger_purge(node.now);
        assert_eq!(node.engine.purged(), Some(at(2, 3)));
    }
    node.run();
    node.flush_all();
    node
}

#[test]
fn other_entries_that_the_leader_has_not_committed_are_refused_and_mark_nobody() {
    for purged in [false, true] {
        let mut node = with_committed_entries(purged);
        let behind = node.append(12, Some(at(3, 2)), &[], Some(at(2, 1)));
        let with = node.append(12, Some(at(2, 1)), &entries(2, &[3]), Some(at(2, 1)));
        for token in [behind, with] {
            assert_eq!(node.append_answer(token), Some(AppendResult::Refused), "purged: {purged}");
        }
        assert_eq!(node.engine.misfit(), None);
    }
}

#[test]
fn a_node_whose_committed_entries_are_others_than_the_leaders_takes_no_part() {
    for (message, purged) in (0..3).flat_map(|message| [(message, false), (message, true)]) {
        let mut node = with_committed_entries(purged);
        let membership = node.engine.membership().clone();
        match message {
            0 => node.append(12, Some(at(3, 2)), &[], Some(at(3, 2))),
            1 => node.append(12, Some(origin()), &entries(1, &[3]), Some(at(3, 1))),
            _ => node.snapshot(12, at(3, 2), membership),
        };
        assert_eq!(node.engine.misfit(), Some(Misfit::Contradicted), "message {message}, purged: {purged}");
        let mut restarted = restarted(&node);
        assert_eq!(restarted.engine.misfit(), Some(Misfit::Contradicted));
        takes_no_part(&mut node);
        takes_no_part(&mut restarted);
    }
}

/// Node 3 sends a heartbeat as the leader of `term`. Returns whether it is accepted.
pub(super) fn accepts_node_3(node: &mut Bench, term: u64) -> bool {
    let (vote, to) = (Vote::new_committed(term, 3), node.engine.config.replica.store_id);
    let request = HeartbeatRequest { from: replica(3), to, vote, ..HeartbeatRequest::default() };
    let token = node.token();
    node.engine.handle_heartbeat(node.now, token, request);
    node.flush_all();
    node.heartbeat_answer(token).unwrap().accepted
}

/// Node 1 after a restart with this vote. It does not know that any of its entries is committed.
fn with_vote(vote: Vote<u64>) -> Bench {
    Bench::with(config(1), RestartState { vote, ..found(&[1, 2, 3], &[2, 2, 2]) })
}

#[test]
fn every_message_of_a_second_leader_of_the_term_quarantines_the_first_leader_and_its_followers() {
    for (message, first) in (0..4).flat_map(|message| [(message, title(11)), (message, title(12))]) {
        let mut node = with_vote(first);
        let (from, to, vote) = (replica(3), replica(1).store_id, Vote::new_committed(first.term, 3));
        let header = AppendHeader { from, to, vote, prev_log_id: Some(origin()), ..AppendHeader::default() };
        let last = LogId::new(first.term, 3, 1);
        let (membership, snapshot_id) = (node.engine.membership().clone(), "s".to_owned());
        let meta = SnapshotMeta { last_log_id: Some(last), membership, snapshot_id };
        let snapshot = SnapshotHeader { from, to, admitted: None, vote, position: 0, meta };
        let token = node.token();
        match message {
            0 => assert!(!accepts_node_3(&mut node, first.term)),
            1 => _ = node.append_of(header, &[Entry { log_id: last, membership: None, value: 0 }]),
            2 => node.engine.handle_append_refused_busy(node.now, token, header),
            _ => node.engine.handle_install_snapshot(node.now, token, snapshot),
        }
        node.flush_all();
        assert_eq!(node.engine.misfit(), Some(Misfit::Contradicted), "message {message} under {first}");
        let mut restarted = restarted(&node);
        for node in [&mut node, &mut restarted] {
            takes_no_part(node);
            assert_eq!(node.engine.misfit(), Some(Misfit::Contradicted));
            assert_eq!((node.engine.vote(), node.engine.last_log_id()), (first, Some(at(2, 3))));
        }
    }
}

#[test]
fn no_leader_that_a_correct_cluster_can_have_is_taken_for_a_second_one() {
    for (own, term, is_followed) in [
        (Vote::new(12, 1), 12, true),
        (Vote::new(12, 2), 12, true),
        (Vote::new_committed(12, 3), 12, true),
        (title(12), 13, true),
        (title(12), 3, false),
        (Vote::new(13, 1), 12, false),
    ] {
        let mut node = with_vote(own);
        assert_eq!((accepts_node_3(&mut node, term), node.engine.misfit()), (is_followed, None), "{own}");
    }
}

#[test]
fn the_leader_of_another_cluster_is_not_a_second_leader_of_the_term() {
    let vote = Vote::new_committed(12, 3);
    let ours = HeartbeatRequest { from: replica(3), to: replica(1).store_id, vote, ..Default::default() };
    let from = crate::Replica { store_id: StoreId(99), ..ours.from };
    for request in [HeartbeatRequest { to: StoreId(99), ..ours }, HeartbeatRequest { from, ..ours }] {
        let mut node = with_vote(title(12));
        let token = node.token();
        node.engine.handle_heartbeat(node.now, token, request);
        node.heartbeat(12, None);
        assert_eq!(node.engine.misfit(), None);
    }
}

#[test]
fn a_second_leader_is_only_refused_while_the_first_is_active() {
    let (mut leader, mut follower) = (Bench::node(1, &[1, 2, 3], &[]), Bench::node(1, &[1, 2, 3], &[]));
    leader.lead(&[2]);
    follower.heartbeat(12, None);
    for mut node in [leader, follower] {
        let term = node.engine.vote().term;
        assert_eq!((accepts_node_3(&mut node, term), node.engine.misfit()), (false, None));
        node.advance(node.engine.config.election_timeout_min);
        assert_eq!(
            (accepts_node_3(&mut node, term), node.engine.misfit()),
            (false, Some(Misfit::Contradicted))
        );
        assert!(!node.engine.is_leader());
    }
}

#[test]
fn a_later_leader_cannot_pass_off_the_entries_of_a_second_leader_as_this_nodes_history() {
    // This node's entries are of node 2. The order of log ids alone would allow both of these.
    let (before, after) = (LogId::new(2, 1, 2), LogId::new(2, 3, 9));
    for is_snapshot in [false, true] {
        let mut node = with_committed_entries(true);
        let membership = node.engine.membership().clone();
        match is_snapshot {
            false => node.append(12, Some(before), &[], Some(before)),
            true => node.snapshot(12, after, membership),
        };
        assert_eq!(node.engine.misfit(), Some(Misfit::Contradicted), "snapshot: {is_snapshot}");
    }
}

#[test]
fn entries_that_are_not_known_to_be_committed_are_kept_if_their_term_had_a_second_leader() {
    // This node has the entries 1 to 3 of node 2 in term 2.
    for (message, second) in (0..5).flat_map(|message| [(message, 1), (message, 3)]) {
        let mut node = with_vote(title(2));
        let membership = node.engine.membership().clone();
        let rival = |index| LogId::new(2, second, index);
        let entry = |log_id| Entry { log_id, membership: None, value: 0 };
        match message {
            0 => _ = node.append(13, Some(origin()), &[entry(rival(1))], None),
            1 => _ = node.append(13, Some(origin()), &[entry(at(1, 1)), entry(rival(2))], None),
            2 => _ = node.append(13, Some(rival(9)), &[], None),
            3 => _ = node.snapshot(13, rival(9), membership),
            _ => {
                let snapshot_id = "s".to_owned();
                let meta = SnapshotMeta { last_log_id: Some(rival(9)), membership, snapshot_id };
                let token = node.token();
                node.engine.handle_state_lost(true);
                node.engine.handle_fetched_snapshot(node.now, token, meta);
            }
        }
        node.flush_all();
        assert_eq!(node.engine.misfit(), Some(Misfit::Contradicted), "message {message} of node {second}");
        assert_eq!(node.engine.last_log_id(), Some(at(2, 3)));
        assert!(!node.orders.iter().any(|order| matches!(order, Command::InstallSnapshot { .. })));
        assert_eq!(restarted(&node).engine.misfit(), Some(Misfit::Contradicted));
    }
}

#[test]
fn a_snapshot_is_installed_only_if_its_lineage_can_contain_the_committed_entries() {
    // This node has committed the entries 1 to 3 of node 2 in term 2.
    let cases = [
        ([at(2, 3), at(3, 4)], true),
        ([at(2, 7), at(3, 8)], true),
        ([at(3, 5), at(3, 8)], true),
        ([at(2, 2), at(3, 3)], false),
        ([at(1, 7), at(3, 8)], false),
        ([LogId::new(2, 3, 7), at(3, 8)], false),
    ];
    for (log_ids, fits) in cases {
        for (is_purged, is_fetched) in [(false, false), (false, true), (true, false), (true, true)] {
            let (mut node, mut lineage) = (with_committed_entries(is_purged), Lineage::default());
            log_ids.into_iter().for_each(|log_id| lineage.record(log_id));
            let (last_log_id, membership) = (Some(at(12, 20)), node.engine.membership().clone());
            let meta =
                SnapshotMeta { last_log_id, membership, snapshot_id: lineage.snapshot_id(last_log_id) };
            let token = node.token();
            if is_fetched {
                node.engine.handle_state_lost(true);
                node.engine.handle_fetched_snapshot(node.now, token, meta);
            } else {
                let (from, to) = (replica(2), replica(1).store_id);
                let header = SnapshotHeader { from, admitted: None, to, vote: title(12), position: 7, meta };
                node.engine.handle_install_snapshot(node.now, token, header);
            }
            node.run();
            let installs = node.orders.iter().any(|order| matches!(order, Command::InstallSnapshot { .. }));
            let alarm = (!fits).then_some(Misfit::Contradicted);
            assert_eq!((installs, node.engine.misfit()), (fits, alarm), "{log_ids:?}");
        }
    }
}

#[test]
fn only_the_first_campaign_after_a_restart_skips_terms_and_it_counts_from_the_latest_term() {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2, 2]);
    node.engine.config.pre_vote = false;
    node.engine.avoid_forgotten_terms(5);
    node.heartbeat(100_002, None);
    for term in [101_032, 101_033] {
        node.flush_all();
        node.deadline();
        assert_eq!(node.engine.vote(), Vote::new(term, 1));
    }
}

/// Node 1 with the vote `own`, after node 3 has refused its pre-vote and has stated `theirs`.
fn after_pre_vote(own: Vote<u64>, theirs: Vote<u64>) -> Bench {
    let mut node = with_vote(own);
    node.engine.config.pre_vote = true;
    node.deadline();
    let reply = VoteReply { pre_vote: true, from: replica(3), vote: theirs, ..VoteReply::default() };
    node.engine.handle_vote_reply(node.now, Vote::new(own.term + 1, 1), reply);
    node.flush_all();
    node
}

#[test]
fn a_vote_reply_that_names_a_second_leader_of_the_term_quarantines_the_candidate() {
    let second = Vote::new_committed(11, 2);
    let mut node = after_pre_vote(title(11), second);
    assert_eq!(node.engine.misfit(), Some(Misfit::Contradicted));
    assert_eq!(restarted(&node).engine.misfit(), Some(Misfit::Contradicted));

    // The alarm is raised, so the other side may still elect a leader.
    let token = node.vote_request(12, Some(at(2, 3)));
    let stated = node.vote_answer(token).unwrap().vote;
    assert_eq!(after_pre_vote(second, stated).engine.misfit(), None);
}

#[test]
fn no_vote_reply_of_a_correct_cluster_quarantines_the_candidate() {
    for (own, theirs) in [
        (title(11), title(11)),
        (title(11), title(12)),
        (title(11), Vote::new(11, 2)),
        (Vote::new(12, 1), title(12)),
        (Vote::new(12, 1), Vote::new(12, 2)),
    ] {
        assert_eq!(after_pre_vote(own, theirs).engine.misfit(), None, "{own} and {theirs}");
    }
}

#[test]
fn a_leader_whose_store_is_set_back_steps_down() {
    let mut node = Bench::node(1, &[1, 2, 3], &[]);
    node.lead(&[2]);
    node.engine.handle_set_back(node.now);
    assert_eq!((node.engine.is_leader(), node.engine.misfit()), (false, Some(Misfit::SetBack)));
    takes_no_part(&mut node);
}

#[test]
fn answers_that_wait_for_the_disk_are_refusals_once_the_store_is_set_back() {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2]);
    let vote = node.vote_request(12, Some(at(2, 2)));
    let append = node.append(12, Some(at(2, 2)), &entries(3, &[12]), None);
    node.engine.handle_set_back(node.now);
    node.flush_all();
    assert!(!node.vote_answer(vote).unwrap().granted);
    assert_eq!(node.append_answer(append), Some(AppendResult::HigherVote));
}

#[test]
fn a_leader_from_before_this_nodes_snapshot_contradicts_nothing() {
    let found = found(&[1, 2, 3], &[2, 2]);
    let (last_log_id, membership) = (Some(at(22, 9)), found.memberships[0].clone());
    let snapshot = Some(SnapshotMeta { last_log_id, membership, snapshot_id: "s".to_owned() });
    let mut node = Bench::with(config(1), RestartState { snapshot, applied: last_log_id, ..found });
    let token = node.append(12, Some(at(12, 9)), &[], None);
    node.flush_all();
    assert_eq!((node.append_answer(token), node.engine.misfit()), (Some(AppendResult::HigherVote), None));
}

#[test]
fn a_node_on_a_store_that_the_leader_does_not_know_reports_it_until_a_leader_addresses_its_own_store() {
    let mut node = Bench::node(1, &[1, 2, 3], &[2, 2]);
    let header =
        AppendHeader { from: replica(2), to: StoreId(99), vote: title(12), ..AppendHeader::default() };
    let snapshot = SnapshotHeader {
        from: header.from,
        to: header.to,
        admitted: None,
        vote: header.vote,
        position: 0,
        meta: SnapshotMeta {
            last_log_id: Some(at(2, 9)),
            membership: node.engine.membership().clone(),
            snapshot_id: "s".to_owned(),
        },
    };
    let heartbeat = HeartbeatRequest {
        from: header.from,
        to: header.to,
        vote: header.vote,
        ..HeartbeatRequest::default()
    };
    for message in 0..4 {
        let token = node.token();
        match message {
            0 => node.engine.handle_append(node.now, token, header, std::iter::empty::<Entry>()),
            1 => node.engine.handle_append_refused_busy(node.now, token, header),
            2 => node.engine.handle_heartbeat(node.now, token, heartbeat),
            _ => node.engine.handle_install_snapshot(node.now, token, snapshot.clone()),
        }
        assert_eq!(node.engine.misfit(), Some(Misfit::OtherStore), "message {message}");
        node.heartbeat(12, None);
        assert_eq!(node.engine.misfit(), None);
    }
}

#[test]
fn the_leader_of_a_twin_does_not_make_a_leader_report_another_store_also_after_it_has_stepped_down() {
    for is_before_the_election in [false, true] {
        let mut node = Bench::node(1, &[1, 2, 3], &[2, 2]);
        let (from, vote) = (replica(2), title(12));
        let heartbeat = HeartbeatRequest { from, to: StoreId(99), vote, ..HeartbeatRequest::default() };
        for hears_twin in [is_before_the_election, !is_before_the_election] {
            if hears_twin {
                let token = node.token();
                node.engine.handle_heartbeat(node.now, token, heartbeat);
            } else {
                node.lead(&[2]);
            }
        }
        assert_eq!((node.engine.role(), node.engine.misfit()), (ServerState::Leader, None));
        while node.engine.is_leader() {
            node.deadline();
        }
        assert_eq!(node.engine.misfit(), None);
    }
}
