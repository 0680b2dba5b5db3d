//! Validates the builder's settings before anything is opened. Each error says what to change.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use openraft_engine::{BasicNode, Membership};

use super::error::StartError;

/// Checks that the caller runs on tokio.
///
/// # Panics
/// With tokio's own message, if the runtime has timers disabled. If it has I/O disabled, the first socket panics
/// in the same way.
pub(crate) fn runtime() -> Result<(), StartError> {
    match tokio::runtime::Handle::try_current() {
        Ok(_) => {
            // If timers are disabled, panic here rather than later in a task that the caller does not see.
            #[allow(clippy::disallowed_methods)] // It is never awaited.
            drop(tokio::time::sleep(Duration::ZERO));
            Ok(())
        }
        Err(_) => refused(
            "a node must be started within a tokio runtime: add #[tokio::main] to main, or call start() \
             inside tokio::runtime::Runtime::block_on. The runtime must live as long as the node"
                .to_owned(),
        ),
    }
}

/// Whether every JSON parser reads `id` exactly from the admin routes. Many store numbers as floating point,
/// which is exact up to 2^53 (RFC 8259, section 6).
pub(crate) fn is_exact_in_json(id: u64) -> bool {
    id <= 1 << f64::MANTISSA_DIGITS
}

/// Validates the list given to `cluster()`.
///
/// # Errors
/// Fails if an id or an address occurs twice, node `me` is missing, or other nodes cannot connect to an address.
pub(crate) fn list(me: u64, given: Vec<(u64, BasicNode)>) -> Result<BTreeMap<u64, BasicNode>, StartError> {
    let mut list = BTreeMap::new();
    let mut owners = BTreeMap::new();
    for (id, node) in given {
        reachable(&format!("node {id} in the list of nodes"), &node.addr)?;
        if let Some(other) = owners.insert(node.addr.clone(), id).filter(|other| *other != id) {
            return refused(format!(
                "nodes {other} and {id} have the same address, {}, in the list of nodes: give each node \
                 its own address",
                node.addr
            ));
        }
        let address = node.addr.clone();
        if let Some(before) = list.insert(id, node) {
            return refused(format!(
                "node {id} is in the list of nodes twice, at {} and at {address}: give each node a unique id",
                before.addr
            ));
        }
    }
    if !list.is_empty() && !list.contains_key(&me) {
        return refused(format!(
            "node {me} is not in the list of nodes: give every node the same complete list, including \
             itself. To add a node to an existing cluster, have it join instead"
        ));
    }
    Ok(list)
}

/// Describes the settings of `cluster()` or `join()` that are ignored, because the directory already belongs
/// to a cluster with these members.
pub(crate) fn unused(
    list: &BTreeMap<u64, BasicNode>,
    join: &[BasicNode],
    membership: &Membership<u64, BasicNode>,
) -> Option<String> {
    if !join.is_empty() {
        return Some(
            "ignoring the join addresses, because the directory already belongs to a cluster".to_owned(),
        );
    }
    let mut differences = Vec::new();
    for (id, node) in list {
        match membership.nodes().get(id) {
            None => differences.push(format!("node {id} is not a member")),
            Some(member) if member.node != *node => {
                differences.push(format!("node {id} is registered at {}, not at {}", member.node, node));
            }
            Some(_) => {}
        }
    }
    if differences.is_empty() {
        return None;
    }
    Some(format!(
        "the list of nodes differs from the cluster's membership ({}). The list does not change the \
         membership; it is only used to find unreachable nodes",
        differences.join("; ")
    ))
}

/// Describes the settings that only apply to a joining node, and are ignored because this node is `listed` in
/// `cluster()`.
pub(crate) fn ignored(listed: &BasicNode, advertised: Option<&str>, is_learner: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(address) = advertised
        && address != listed.addr
    {
        warnings.push(format!(
            "ignoring the advertised address {address}, because the list of nodes has this node at \
             {listed}. Correct the list, or have the node join instead"
        ));
    }
    if is_learner {
        let warning = "ignoring the learner setting, because all listed nodes are voters: remove this node \
                       from the list and have it join instead";
        warnings.push(warning.to_owned());
    }
    warnings
}

/// Validates the addresses given to `join()`. None may be `own`, the address of this node.
///
/// # Errors
/// Fails if they include `own`, or if one is not a valid address.
pub(crate) fn members(own: &str, members: &[BasicNode]) -> Result<(), StartError> {
    for member in members {
        reachable("a member to join", &member.addr)?;
        if member.addr == own {
            return refused(format!(
                "{own} is this node's own address: to join a cluster, specify existing members. To \
                 bootstrap a new cluster, specify its list of nodes instead"
            ));
        }
    }
    Ok(())
}

/// Checks that other nodes can connect to `address`. The error message refers to it by its `owner`.
pub(crate) fn reachable(owner: &str, address: &str) -> Result<(), StartError> {
    let (host, port) = split_host_port(owner, address)?;
    if port == 0 {
        return refused(format!(
            "the address of {owner} is {address}, but other nodes cannot connect to port 0: specify the \
             port that it listens on"
        ));
    }
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return refused(format!(
            "the address of {owner} is {address}, but other nodes cannot connect to {host}: specify an \
             address that they can reach, in the list of nodes or, for a joining node, as the advertised \
             address. Use {address} only for listening"
        ));
    }
    Ok(())
}

/// Checks that `address` has the form of a listen address. Port 0 stands for any free port.
pub(crate) fn listens(address: &str) -> Result<(), StartError> {
    split_host_port("the listener", address).map(drop)
}

fn split_host_port<'a>(owner: &str, address: &'a str) -> Result<(&'a str, u16), StartError> {
    let split = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    match split {
        Some((host, port))
            if !host.is_empty()
                && !host.contains(['/', ' ', '@'])
                && (!host.contains(':') || (host.starts_with('[') && host.ends_with(']'))) =>
        {
            Ok((host, port))
        }
        _ => refused(format!(
            "the address of {owner} is {address:?}, which is not of the form host:port: use an address such \
             as 10.0.0.1:7000, db1.example.org:7000 or [::1]:7000, without http:// or a path"
        )),
    }
}

fn refused<T>(message: String) -> Result<T, StartError> {
    Err(StartError::Incomplete(message))
}

/// The error for node `id` if it must already be a member, but its store in `dir` does not belong to any cluster.
pub(crate) fn not_existing(id: u64, dir: Option<&std::path::Path>) -> StartError {
    let place = dir.map_or("its store".to_owned(), |dir| dir.display().to_string());
    let reason = format!(
        "node {id} was started as a member of an existing cluster, but {place} does not belong to any \
         cluster: is the volume mounted? If the directory is lost, run `raftctl member replace {id}` \
         against the cluster and have the node join"
    );
    match dir {
        Some(dir) => StartError::Directory { dir: dir.to_owned(), reason },
        None => StartError::Incomplete(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_up_to_2_to_the_53_are_exact_in_json() {
        assert!(is_exact_in_json(9_007_199_254_740_992) && !is_exact_in_json(9_007_199_254_740_993));
    }

    #[test]
    fn a_listed_node_is_told_that_it_is_no_learner_and_has_the_listed_address() {
        let said = |advertised, is_learner| ignored(&BasicNode::new("a:1"), advertised, is_learner);
        assert!(said(None, false).is_empty() && said(Some("a:1"), false).is_empty());
        assert!(
            matches!(&said(Some("b:2"), true)[..], [address, learner] if address.contains("b:2") && learner.contains("learner"))
        );
    }
}
