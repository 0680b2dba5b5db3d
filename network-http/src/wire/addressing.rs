//! Identifies the recipient and the responder of a request about a group. It does no I/O.
//!
//! These requests have no handshake, and their bodies identify the cluster only by name, so two headers carry
//! the ids. In a request they name the intended recipient, and in a response the responding node. Release
//! 0.2.0 neither sends nor reads them.

use http::{HeaderMap, HeaderValue};
use openraft_adapters::Identity;
use openraft_engine::{ClusterId, NodeId};

use crate::wire;

/// The id of the cluster, or [`NO_CLUSTER`].
const CLUSTER_HEADER: &str = "x-raft-cluster-id";
/// The encoded id of the node, in hexadecimal digits. A request lacks it if its sender knows only an address.
const NODE_HEADER: &str = "x-raft-node-id";
/// The node has not bootstrapped or joined a cluster yet.
const NO_CLUSTER: &str = "none";

/// A node of a cluster, as the headers name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeName {
    cluster: HeaderValue,
    node: Option<HeaderValue>,
}

impl NodeName {
    /// The node `node_id` of the cluster, or any node of it.
    pub(crate) fn new<NID: NodeId>(cluster_id: Option<ClusterId>, node_id: Option<NID>) -> Self {
        let cluster = header_value(cluster_id.map_or_else(|| NO_CLUSTER.to_owned(), |id| id.to_string()));
        let node = node_id.map(|id| header_value(to_hex(&wire::to_payload(&id))));
        Self { cluster, node }
    }

    /// The node that has this identity.
    pub(crate) fn of<NID: NodeId>(identity: &Identity<NID>) -> Self {
        Self::new(identity.cluster_id, Some(identity.replica.node_id))
    }

    /// The node that these headers name. `None` if they come from release 0.2.0.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        Some(Self { cluster: headers.get(CLUSTER_HEADER)?.clone(), node: headers.get(NODE_HEADER).cloned() })
    }

    pub(crate) fn write(&self, headers: &mut HeaderMap) {
        headers.insert(CLUSTER_HEADER, self.cluster.clone());
        if let Some(node) = &self.node {
            headers.insert(NODE_HEADER, node.clone());
        }
    }

    /// Checks that `found` is the node that this name refers to.
    ///
    /// # Errors
    /// The reason to report to the caller, if it is not.
    pub(crate) fn check(&self, found: &Self) -> Result<(), String> {
        if self.cluster == NO_CLUSTER {
            Err("you are not in a cluster yet".to_owned())
        } else if found.cluster == NO_CLUSTER {
            Err("it is not in a cluster yet".to_owned())
        } else if self.cluster != found.cluster {
            let theirs = String::from_utf8_lossy(found.cluster.as_bytes());
            let yours = String::from_utf8_lossy(self.cluster.as_bytes());
            Err(format!(
                "it is in cluster {theirs}, but you are in {yours}: this address belongs to a node of \
                 another cluster"
            ))
        } else if self.node.is_some() && self.node != found.node {
            Err("this address belongs to a different node of this cluster".to_owned())
        } else {
            Ok(())
        }
    }
}

fn header_value(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("letters and digits are a header")
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(cluster: Option<u128>, node: Option<u64>) -> NodeName {
        let mut headers = HeaderMap::new();
        NodeName::new(cluster.map(ClusterId), node).write(&mut headers);
        NodeName::read(&headers).unwrap()
    }

    #[test]
    fn only_the_node_that_is_meant_passes() {
        let table = [
            ((Some(5), Some(2)), (Some(5), Some(2)), None),
            ((Some(5), None), (Some(5), Some(2)), None),
            ((Some(5), Some(3)), (Some(5), Some(2)), Some("a different node")),
            ((Some(5), Some(2)), (Some(5), None), Some("a different node")),
            ((Some(6), Some(2)), (Some(5), Some(2)), Some("another cluster")),
            ((Some(6), None), (Some(5), Some(2)), Some("another cluster")),
            ((Some(5), Some(2)), (None, Some(2)), Some("it is not in a cluster")),
            ((None, Some(2)), (None, Some(2)), Some("you are not in a cluster")),
        ];
        for (recipient, found, words) in table {
            match (named(recipient.0, recipient.1).check(&named(found.0, found.1)), words) {
                (Ok(()), None) => {}
                (Err(reason), Some(words)) if reason.contains(words) => {}
                (checked, _) => panic!("{recipient:?} and {found:?} give {checked:?}"),
            }
        }
    }

    #[test]
    fn the_headers_keep_their_form() {
        let mut headers = HeaderMap::new();
        assert_eq!(NodeName::read(&headers), None);
        NodeName::new(Some(ClusterId(0xab)), Some(300_u64)).write(&mut headers);
        assert_eq!(headers["x-raft-cluster-id"], "000000000000000000000000000000ab");
        assert_eq!(headers["x-raft-node-id"], "ac02");
    }
}
