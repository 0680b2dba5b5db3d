//! Joining a running cluster: an empty node's request, and a member's answer.

use async_trait::async_trait;
use openraft_engine::{ClusterId, Node, NodeId, Replica};
use serde::{Deserialize, Serialize};

use crate::{NetworkError, RaftTypeConfig};

/// An empty node asks to become a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct JoinRequest<NID: NodeId, N: Node> {
    /// The node that asks.
    pub from: Replica<NID>,
    /// The address of the node that asks.
    pub node: N,
    /// The name of the cluster that it wants to join.
    pub cluster_name: String,
    /// The cluster id that its directory has recorded, if the node was admitted before but has not received
    /// the log yet.
    pub cluster_id: Option<ClusterId>,
    /// Whether the node becomes a voter as soon as it has caught up.
    pub promote: bool,
}

/// The answer to a [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub enum JoinReply<N: Node> {
    /// The node is a member: the entry that adds it is committed. The node must record the cluster id durably
    /// before it takes part.
    Admitted {
        /// The id of the cluster.
        cluster_id: ClusterId,
    },
    /// Another node leads. Ask that one.
    AskLeader {
        /// The address of the leader.
        node: N,
    },
    /// The node cannot join now. It may ask again.
    NotNow {
        /// The reason, worded for an operator.
        reason: String,
    },
    /// The node cannot join until an operator changes something.
    Refused {
        /// The reason and what to do, worded for an operator.
        reason: String,
    },
}

/// Sends [`JoinRequest`]s to members of which only the address is known.
#[async_trait]
pub trait JoinNetwork<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Asks the member at the address `member`.
    ///
    /// # Errors
    /// If there was no answer. The node may have been admitted. It is safe to ask again.
    async fn join(
        &self,
        member: &C::Node,
        request: JoinRequest<C::NodeId, C::Node>,
    ) -> Result<JoinReply<C::Node>, NetworkError>;
}

/// Answers [`JoinRequest`]s.
#[async_trait]
pub trait JoinServer<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Admits the node, names the leader, or refuses.
    async fn join(&self, request: JoinRequest<C::NodeId, C::Node>) -> JoinReply<C::Node>;
}
