//! Adds each change of group 0's membership to the node's history.
//!
//! Like Raft itself, this follows the latest membership in the log. If a change is never committed, a later event reverts it.

use std::collections::BTreeSet;

use openraft_engine::{BasicNode, Membership};

use crate::host::replica::Replica;

type Members = Membership<u64, BasicNode>;

/// Spawns a task that only wakes up for a new leader or membership.
pub(crate) fn start_recording_members(node: &Replica) {
    let mut known = node.raft.metrics().membership;
    node.run_until_closing("member-events", |node| async move {
        while node.raft.wait_for_event(|metrics| metrics.membership.log_id != known.log_id).await.is_ok() {
            let metrics = node.raft.metrics();
            for event in events(metrics.id, &known.membership, &metrics.membership.membership) {
                node.host.counters.history.record_event(node.host.env.now(), &event);
            }
            known = metrics.membership;
        }
    });
}

fn events(own_id: u64, before: &Members, after: &Members) -> Vec<String> {
    let mut ids = BTreeSet::from([own_id]);
    // A node that is joining replays the changes that were made before its time.
    if before.nodes().contains_key(&own_id) {
        ids.extend(before.nodes().keys());
        ids.extend(after.nodes().keys());
    }
    let mut events = Vec::new();
    for id in ids {
        if let Some(change) = change_of(id, before, after) {
            events.push(format!("node {id} {change}"));
        }
    }
    events
}

/// Completes the sentence "node 7 ...".
fn change_of(id: u64, before: &Members, after: &Members) -> Option<&'static str> {
    let old_store = before.nodes().get(&id).map(|member| member.store_id);
    let new_store = after.nodes().get(&id).map(|member| member.store_id);
    let is_voter = after.is_voter(&id);
    match (old_store, new_store) {
        (None, None) => None,
        (None, Some(_)) if is_voter => Some("joined as a voter"),
        (None, Some(_)) => Some("joined as a learner"),
        (Some(_), None) => Some("was removed"),
        _ if old_store != new_store => Some("rejoined with a new data directory"),
        _ if before.is_voter(&id) == is_voter => None,
        _ if is_voter => Some("was promoted to a voter"),
        _ => Some("was demoted to a learner"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use openraft_engine::{Member, StoreId};

    use super::*;

    /// Each node is given as its id and the id of its store.
    fn members(voters: &[u64], nodes: &[(u64, u128)]) -> Members {
        let mut all = BTreeMap::new();
        for &(id, store) in nodes {
            all.insert(id, Member { store_id: StoreId(store), ..Member::default() });
        }
        let remaining = all.keys().copied().collect();
        Members::try_new(vec![voters.iter().copied().collect()], all, remaining).unwrap()
    }

    #[test]
    fn each_changed_node_has_one_event() {
        let before = members(&[1, 2], &[(1, 1), (2, 2), (3, 3), (4, 4), (5, 5)]);
        let after = members(&[1, 3], &[(1, 1), (2, 2), (3, 3), (5, 50), (6, 6)]);
        let expected = [
            "node 2 was demoted to a learner",
            "node 3 was promoted to a voter",
            "node 4 was removed",
            "node 5 rejoined with a new data directory",
            "node 6 joined as a learner",
        ];
        assert_eq!(events(1, &before, &after), expected);
    }

    #[test]
    fn a_new_node_reports_nothing_from_before_it_joined() {
        let first = members(&[1], &[(1, 1)]);
        let second = members(&[1, 2], &[(1, 1), (2, 2)]);
        let third = members(&[1, 2], &[(1, 1), (2, 2), (3, 3)]);
        assert!(events(3, &first, &second).is_empty());
        assert_eq!(events(3, &first, &third), ["node 3 joined as a learner"]);
    }
}
