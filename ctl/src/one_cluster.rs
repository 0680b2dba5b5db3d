//! Checks that all endpoints belong to one cluster, so that a command does not act on a mixture of two.

use std::collections::BTreeMap;

use openraft_node::NodeStatus;

use crate::endpoints::Found;
use crate::exit::Failure;
use crate::names::names_of;
use crate::program::join_advice;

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

/// Fails if an endpoint is in another cluster than a node that has it as a member, under another store.
fn check_no_second_bootstrap(found: &[Found]) -> Result<(), Failure> {
    let answered = || found.iter().filter_map(|(endpoint, status)| Some((endpoint, status.as_ref().ok()?)));
    for ((first, one), (second, duplicate)) in
        answered().flat_map(|one| answered().map(move |other| (one, other)))
    {
        let is_named = one.members.iter().any(|member| {
            (member.id, &member.address) == (duplicate.id, &duplicate.address)
                && member.store_id.as_ref().is_some_and(|store| *store != duplicate.store_id)
        });
        let is_apart = one.cluster_id.is_some()
            && duplicate.cluster_id.is_some()
            && one.cluster_id != duplicate.cluster_id;
        // A cluster that was restored or recovered is meant to have new stores.
        let is_new = [one, duplicate].iter().all(|status| !status.details.contains_key("replaces"));
        if is_named && is_apart && is_new && one.cluster == duplicate.cluster {
            return Err(Failure::error(names_of(found).annotate(&format!(
                "the endpoints belong to 2 different clusters, each with its own data: {first} knows node \
                 {0} by a different store id than the one it has at {second}. If node {0} lost its \
                 directory, it has bootstrapped a second cluster: stop that cluster's nodes, keep their \
                 directories for the writes that they accepted, run `member replace {0}` in the original \
                 cluster, and {1}",
                duplicate.id,
                join_advice().unwrap_or("start them on new directories with --join")
            ))));
        }
    }
    Ok(())
}

/// Fails on a split brain: two leaders do not have each other's stores as members. Up to release 0.3.0, a list of one node formed
/// a cluster with the same id each time.
fn check_no_split_brain(found: &[Found]) -> Result<(), Failure> {
    let answered = found.iter().filter_map(|(endpoint, status)| Some((endpoint, status.as_ref().ok()?)));
    let leaders: Vec<_> = answered.filter(|(_, status)| status.role == "leader").collect();
    let knows = |one: &NodeStatus, other: &NodeStatus| {
        one.store_id == other.store_id
            || one.members.iter().any(|member| member.store_id.as_ref() == Some(&other.store_id))
    };
    for (first, one) in &leaders {
        if let Some((second, _)) = leaders.iter().find(|(_, other)| !knows(one, other) && !knows(other, one))
        {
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
