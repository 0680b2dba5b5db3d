//! Tests of the version of the cluster. An operator raises it, but never above what all members have shown to
//! understand.

use std::collections::BTreeMap;

use maplit::btreemap;

use super::bench::{Bench, at, membership_entry, origin, voters};
use super::changes::{change, leader, learner, outcome, refusal_of, spread};
use crate::{AppendResult, ChangeRefused, ClusterVersion, ReplicationReport};

const FIRST: ClusterVersion = ClusterVersion::FIRST;
const STATED: ClusterVersion = ClusterVersion::STATED;

fn raise(node: &mut Bench, to: Option<ClusterVersion>, known: &[(u64, ClusterVersion)]) -> u64 {
    let token = node.token();
    node.engine.raise_version(node.now, token, to, &known.iter().copied().collect::<BTreeMap<_, _>>());
    node.run();
    token
}

fn version(node: &Bench) -> ClusterVersion {
    node.engine.membership().membership.version()
}

#[test]
fn the_version_is_raised_by_a_committed_entry_and_later_changes_keep_it() {
    let mut node = leader();
    let token = raise(&mut node, None, &[(2, STATED), (3, STATED)]);
    assert_eq!(outcome(&mut node, token), None, "not committed yet");
    spread(&mut node, &[2, 3]);
    assert_eq!(outcome(&mut node, token), Some(Ok(at(1, 2))));
    assert_eq!(version(&node), STATED);

    change(&mut node, learner(4, true));
    for _ in 0..3 {
        // Commits the admission, the joint membership that promotes the node, and the one that ends the
        // change.
        spread(&mut node, &[2, 3, 4]);
    }
    assert_eq!(node.engine.membership().membership.to_string(), "{1,2,3,4}");
    assert_eq!(version(&node), STATED);
}

#[test]
fn a_member_that_does_not_know_the_version_or_does_not_answer_keeps_it_down() {
    let mut node = leader();
    let token = raise(&mut node, Some(STATED), &[(2, FIRST)]);
    let refused = refusal_of(&mut node, token);
    let behind = btreemap! {2 => Some(FIRST), 3 => None};
    assert_eq!(refused, ChangeRefused::MembersBehind { to: STATED, behind });
    assert!(refused.to_string().contains("node 2 only supports versions up to 4"), "{refused}");

    let silent = ReplicationReport { reachable: false, ..node.report_of(3, Some(at(1, 1)), 1) };
    node.engine.handle_replication_report(node.now, silent);
    node.run();
    let token = raise(&mut node, None, &[(2, STATED), (3, STATED)]);
    let behind = btreemap! {3 => None};
    assert_eq!(refusal_of(&mut node, token), ChangeRefused::MembersBehind { to: STATED, behind });
    assert_eq!(version(&node), FIRST);
}

#[test]
fn an_agreed_version_needs_no_answer_of_those_who_formed_the_cluster_but_of_all_others() {
    let agree = |node: &mut Bench, known: &[(u64, ClusterVersion)]| {
        let token = node.token();
        node.engine.raise_agreed_version(node.now, token, STATED, false, &known.iter().copied().collect());
        node.run();
        token
    };
    let mut node = leader();
    change(&mut node, learner(4, false));
    spread(&mut node, &[2, 3, 4]);

    let token = agree(&mut node, &[(2, FIRST)]);
    let behind = btreemap! {2 => Some(FIRST), 4 => None};
    assert_eq!(refusal_of(&mut node, token), ChangeRefused::MembersBehind { to: STATED, behind });
    agree(&mut node, &[(4, STATED)]);
    assert_eq!(version(&node), STATED);
}

#[test]
fn there_is_no_way_to_a_version_that_this_program_does_not_know() {
    let mut node = leader();
    let newer = ClusterVersion(ClusterVersion::NEWEST.0 + 1);
    let token = raise(&mut node, Some(newer), &[(2, newer), (3, newer)]);
    assert_eq!(refusal_of(&mut node, token), ChangeRefused::UnknownVersion { to: newer });
}

#[test]
fn what_is_reached_already_is_confirmed_and_nothing_is_written() {
    let mut node = leader();
    for to in [Some(FIRST), None] {
        let token = raise(&mut node, to, &[(2, FIRST), (3, FIRST)]);
        assert_eq!(outcome(&mut node, token), None, "it may have been deposed without knowing");
        let position = node.position();
        node.report(2, Some(at(1, 1)), position);
        assert_eq!(outcome(&mut node, token).map(|result| result.is_ok()), Some(true));
        assert_eq!(node.engine.last_log_id(), Some(at(1, 1)));
    }
}

#[test]
fn a_node_takes_no_membership_of_a_version_that_it_does_not_know() {
    let stated = |version| {
        let mut node = Bench::node(1, &[1, 2, 3], &[]);
        let entry = membership_entry(12, 1, voters(&[1, 2, 3]).with_version(version));
        let token = node.append(12, Some(origin()), &[entry], None);
        node.flush();
        node.append_answer(token)
    };
    assert_eq!(stated(ClusterVersion::NEWEST), Some(AppendResult::Matched(Some(at(12, 1)))));
    let newer = ClusterVersion(ClusterVersion::NEWEST.0 + 1);
    assert_eq!(stated(newer), Some(AppendResult::Refused));
}
