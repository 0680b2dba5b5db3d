//! What a replica waits for while it is no member yet.

use std::collections::BTreeMap;

use openraft_core::formation::{FormationStatus, PeerFormation};
use openraft_engine::BasicNode;
use tokio::sync::watch;

use super::alone::FirstStart;

/// What a node that arrives waits for, in words for an operator.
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
    /// One sentence for each thing that is missing; each continues "the node waits".
    pub(crate) fn reasons(&self) -> Vec<String> {
        match self {
            Self::Joining(waiting) => vec![format!("to join the cluster: {}", *waiting.borrow())],
            Self::Alone(id, first_start) => first_start.borrow().describe(*id).into_iter().collect(),
            Self::Bootstrapping(status, list) => {
                let status = status.borrow();
                let address = |id| list.get(id).map_or("", |node| node.addr.as_str());
                let peers = status.peers.iter().filter(|_| !status.formed);
                let missing = peers.filter_map(|(id, peer)| match peer {
                    // The network's error already names the node and its address.
                    PeerFormation::Waiting { reason } if reason.contains(address(id)) => {
                        Some(format!("for node {id}: {reason}"))
                    }
                    PeerFormation::Waiting { reason } => {
                        Some(format!("for node {id} at {}: {reason}", address(id)))
                    }
                    PeerFormation::Recorded => None,
                });
                missing.collect()
            }
        }
    }

    /// All of them in one sentence, with an explanation.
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
