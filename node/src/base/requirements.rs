//! The requirements on a node's types and transport.

use openraft_adapters::{FormationNetwork, JoinNetwork, RaftNetworkFactory, RaftTypeConfig};
use openraft_engine::BasicNode;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The group that every node has.
pub(crate) const GROUP: u64 = 0;

/// The bounds that this crate adds to `RaftTypeConfig`.
///
/// Node ids must be `u64`, and the membership must hold each node's address. Replies must be serializable,
/// because the leader may have to send them to the node that received the write. The trait is implemented
/// automatically for every type that meets these bounds, including the default types of
/// [`declare_raft_types!`](openraft_adapters::declare_raft_types).
pub trait NodeTypeConfig:
    RaftTypeConfig<NodeId = u64, Node = BasicNode, R: Serialize + DeserializeOwned>
{
}

impl<C> NodeTypeConfig for C where
    C: RaftTypeConfig<NodeId = u64, Node = BasicNode, R: Serialize + DeserializeOwned>
{
}

/// A node's transport, which carries Raft, bootstrap and join messages. It is implemented automatically for
/// every type that implements the three supertraits.
pub trait NodeNetwork<C: RaftTypeConfig>:
    RaftNetworkFactory<C> + FormationNetwork<C> + JoinNetwork<C>
{
}

impl<C: RaftTypeConfig, T: RaftNetworkFactory<C> + FormationNetwork<C> + JoinNetwork<C>> NodeNetwork<C>
    for T
{
}
