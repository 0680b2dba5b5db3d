//! Tests of the setting by which nodes demand the cluster's token from each other.

use std::collections::BTreeMap;

use super::bench::{Bench, at};
use super::changes::{change, leader, learner, outcome, refusal_of, spread};
use crate::{ChangePrecondition, ChangeRefused, ClusterVersion};

fn set(node: &mut Bench, required: bool, preconditions: &[ChangePrecondition<u64>]) -> u64 {
    let token = node.token();
    node.engine.set_token_required(node.now, token, required, preconditions);
    node.run();
    token
}

/// The leader of a new cluster with the version that has the setting.
fn raised(requires_token: bool) -> Bench {
    let mut node = leader();
    let token = node.token();
    node.engine.raise_agreed_version(
        node.now,
        token,
        ClusterVersion::TOKEN,
        requires_token,
        &BTreeMap::new(),
    );
    node.run();
    spread(&mut node, &[2, 3]);
    node
}

#[test]
fn it_is_set_and_taken_back_only_by_a_committed_entry() {
    let mut node = raised(false);
    for (required, index) in [(true, 3), (false, 4)] {
        let token = set(&mut node, required, &[]);
        assert_eq!(node.engine.requires_token(), !required, "not committed yet");
        spread(&mut node, &[2, 3]);
        assert_eq!(outcome(&mut node, token), Some(Ok(at(1, index))));
        assert_eq!(node.engine.requires_token(), required);
    }
}

#[test]
fn it_needs_the_version_and_the_membership_that_the_caller_has_seen() {
    let mut node = leader();
    let token = set(&mut node, true, &[]);
    assert!(matches!(refusal_of(&mut node, token), ChangeRefused::VersionTooLow { .. }));

    let mut node = raised(false);
    let token = set(&mut node, true, &[ChangePrecondition::Membership(at(1, 1))]);
    assert!(matches!(refusal_of(&mut node, token), ChangeRefused::Precondition { .. }));
}

#[test]
fn changes_of_the_members_keep_it() {
    let mut node = raised(true);
    change(&mut node, learner(4, true));
    for _ in 0..3 {
        spread(&mut node, &[2, 3, 4]);
        assert!(node.engine.requires_token() && node.engine.membership().membership.requires_token());
    }
    assert_eq!(node.engine.membership().membership.to_string(), "{1,2,3,4}");
}
