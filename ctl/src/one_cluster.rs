//! Checks that all endpoints belong to one cluster, so that a command does not act on a mixture of two.

use std::collections::BTreeMap;

use openraft_node::NodeStatus;

use crate::endpoints::{Found, responses};
use crate::exit::Failure;
use crate::names::names_of;
use crate::program::join_advice;
use crate::shell::for_a_shell;

/// Fails if the nodes that answer belong to different clusters.
pub(crate) fn check_one_cluster(found: &[Found]) -> Result<(), Failure> {
    let mut clusters: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (endpoint, status) in found {
        if let Ok(NodeStatus { cluster_id: Some(id), .. }) = status {
            clusters.entry(id).or_default().push(endpoint);
        }
    }
    if clusters.len() < 2 {
        return check_no_split_brain(found);
    }
    check_no_second_bootstrap(found)?;
    let each: Vec<String> =
        clusters.iter().map(|(id, endpoints)| format!("{} in {id}", endpoints.join(", "))).collect();
    Err(Failure::error(format!(
        "the endpoints belong to {} different clusters, each with its own data: {}. `restore` and `recover` \
         create a new cluster from one directory, and the other nodes must join that cluster",
        clusters.len(),
        each.join("; ")
    )))
}

/// Fails if one node lists another as a member, but that one has a different store and cluster id.
fn check_no_second_bootstrap(found: &[Found]) -> Result<(), Failure> {
    for (first, original) in responses(found) {
        for (second, duplicate) in responses(found) {
            if !is_second_bootstrap(original, duplicate) {
                continue;
            }
            let id = duplicate.id;
            let advice = advice_for_second_bootstrap(first, original, duplicate);
            return Err(Failure::error(names_of(found).annotate(&format!(
                "the endpoints belong to 2 different clusters, each with its own data: {first} knows node \
                 {id} by a different store id than the one it has at {second}. {advice}"
            ))));
        }
    }
    Ok(())
}

/// A cluster that has grown may be the one to keep, and the node at `endpoint` a leftover. No command is advised then.
fn advice_for_second_bootstrap(endpoint: &str, original: &NodeStatus, duplicate: &NodeStatus) -> String {
    let is_duplicate_alone = duplicate.members.len() == 1 && original.members.len() > 1;
    if !is_duplicate_alone {
        return "Either may have writes that the other lacks. Keep all directories, and see \"Two clusters\" in \
                docs/recovery.md"
            .to_owned();
    }
    format!(
        "If node {0} lost its directory, it has bootstrapped a second cluster: stop it, keep its directory for the \
         writes that it accepted, run `raftctl member replace {0} --endpoints {1}` in the original cluster, and {2}",
        duplicate.id,
        for_a_shell(endpoint),
        join_advice().unwrap_or("start it on a new directory with --join")
    )
}

/// Whether `duplicate` looks like a member of `original`'s cluster that lost its directory and then
/// bootstrapped a new cluster with the same name.
fn is_second_bootstrap(original: &NodeStatus, duplicate: &NodeStatus) -> bool {
    let is_listed_with_other_store = original.members.iter().any(|member| {
        member.id == duplicate.id
            && member.address == duplicate.address
            && member.store_id.as_ref().is_some_and(|store| *store != duplicate.store_id)
    });
    let cluster_ids_differ = original.cluster_id.is_some()
        && duplicate.cluster_id.is_some()
        && original.cluster_id != duplicate.cluster_id;
    // A restored or recovered cluster is expected to have new stores.
    let is_restored = [original, duplicate].iter().any(|status| status.details.contains_key("replaces"));
    is_listed_with_other_store && cluster_ids_differ && !is_restored && original.cluster == duplicate.cluster
}

/// Whether `node` has the same store as `other`, or lists that store as a member.
fn knows_store_of(node: &NodeStatus, other: &NodeStatus) -> bool {
    node.store_id == other.store_id
        || node.members.iter().any(|member| member.store_id.as_ref() == Some(&other.store_id))
}

/// Fails on a split brain: two leaders, neither of which has the other's store as a member. Up to release
/// 0.3.0, a node list with a single node bootstrapped a cluster with the same id every time.
fn check_no_split_brain(found: &[Found]) -> Result<(), Failure> {
    let leaders: Vec<_> = responses(found).filter(|(_, status)| status.role == "leader").collect();
    for (first, leader) in &leaders {
        let rival = leaders
            .iter()
            .find(|(_, other)| !knows_store_of(leader, other) && !knows_store_of(other, leader));
        if let Some((second, _)) = rival {
            return Err(Failure::error(format!(
                "{first} and {second} lead 2 different clusters with the same id: one was bootstrapped again \
                 on a new directory. Stop that node, keep its directory for the writes that it accepted, and \
                 {}",
                join_advice().unwrap_or("start it on a new one with --join")
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node `id` of a `cluster` with `member_count` members. Each store is named after its cluster.
    fn node_of(cluster: &str, member_count: u64, id: u64) -> Found {
        let mut status = NodeStatus {
            id,
            address: format!("host:{id}"),
            store_id: format!("{cluster}{id}"),
            cluster_id: Some(cluster.to_owned()),
            ..NodeStatus::default()
        };
        for id in 1..=member_count {
            let address = format!("host:{id}");
            let store_id = Some(format!("{cluster}{id}"));
            status.members.push(openraft_node::MemberStatus { id, address, store_id, ..Default::default() });
        }
        (status.address.clone(), Ok(status))
    }

    #[test]
    fn a_replacement_is_advised_only_if_it_is_clear_which_cluster_is_the_original() {
        let clear = check_one_cluster(&[node_of("b", 1, 1), node_of("a", 3, 2)]).unwrap_err().to_string();
        assert!(clear.contains("`raftctl member replace 1 --endpoints host:2`"), "{clear}");

        for id in [2, 3] {
            let unclear =
                check_one_cluster(&[node_of("b", 2, 1), node_of("a", 3, id)]).unwrap_err().to_string();
            assert!(unclear.contains("Two clusters") && !unclear.contains("member replace"), "{unclear}");
        }
    }

    #[test]
    fn two_leaders_are_of_one_cluster_only_if_one_knows_the_store_of_the_other() {
        let leader = |store: &str, known: &str| -> Found {
            let member =
                openraft_node::MemberStatus { store_id: Some(known.to_owned()), ..Default::default() };
            let (role, store_id) = ("leader".to_owned(), store.to_owned());
            (store.to_owned(), Ok(NodeStatus { role, store_id, members: vec![member], ..Default::default() }))
        };
        assert_eq!(check_one_cluster(&[leader("a", "b"), leader("b", "b")]), Ok(()));
        assert!(check_one_cluster(&[leader("a", "a"), leader("b", "b")]).is_err());
    }
}
