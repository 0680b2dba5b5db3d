//! What a replica is waiting for while it is not a member yet.

use std::collections::BTreeMap;

use openraft_core::formation::{FormationStatus, PeerFormation};
use openraft_engine::BasicNode;
use tokio::sync::watch;

use super::alone::FirstStart;

/// What a bootstrapping or joining node is waiting for.
#[derive(Clone)]
pub(crate) enum Waiting {
    /// It waits for the other listed nodes.
    Bootstrapping(watch::Receiver<FormationStatus<u64>>, BTreeMap<u64, BasicNode>),
    /// The node with this id is listed alone, and may have been a member of a cluster before.
    Alone(u64, watch::Receiver<FirstStart>),
    /// It waits for a member to answer.
    Joining(watch::Receiver<String>),
}

impl Waiting {
    /// One message for each thing that is missing. Each completes "the node is waiting".
    pub(crate) fn reasons(&self) -> Vec<String> {
        match self {
            Self::Joining(waiting) => vec![format!("to join the cluster: {}", *waiting.borrow())],
            Self::Alone(id, first_start) => first_start.borrow().describe(*id).into_iter().collect(),
            Self::Bootstrapping(status, list) => missing_peers(&status.borrow(), list),
        }
    }

    /// All reasons in one message, with advice.
    pub(crate) fn describe(&self) -> String {
        let reasons = self.reasons();
        if reasons.is_empty() {
            return "the node is starting".to_owned();
        }
        let (what, remedy) = match self {
            Self::Alone(..) => return format!("the node is waiting {}", reasons.concat()),
            Self::Bootstrapping(..) => (
                "the cluster is not bootstrapped yet: all listed nodes must be running, and this node is \
                 waiting",
                "Start the nodes that are not responding, or correct the list on all nodes",
            ),
            Self::Joining(_) => (
                "the node has not joined its cluster yet: it is waiting",
                "At least one of the members that it joins through must be running and know a leader",
            ),
        };
        format!("{what} {}. {remedy}", reasons.join("; "))
    }
}

/// One message for each listed node that the bootstrap is still waiting for.
fn missing_peers(status: &FormationStatus<u64>, list: &BTreeMap<u64, BasicNode>) -> Vec<String> {
    if status.formed {
        return Vec::new();
    }
    let mut missing = Vec::new();
    for (id, peer) in &status.peers {
        let PeerFormation::Waiting { reason } = peer else { continue };
        let address = list.get(id).map_or("", |node| node.addr.as_str());
        // A network error already includes the address.
        if reason.contains(address) {
            missing.push(format!("for node {id}: {reason}"));
        } else {
            missing.push(format!("for node {id} at {address}: {reason}"));
        }
    }
    missing
}
