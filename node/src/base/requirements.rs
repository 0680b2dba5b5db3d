//! The requirements on the types and on the network of a node.

use openraft_adapters::{FormationNetwork, JoinNetwork, RaftNetworkFactory, RaftTypeConfig};
use openraft_engine::BasicNode;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The group that every node has.
pub(crate) const GROUP: u64 = 0;

/// What this crate requires of an application's types, in addition to `RaftTypeConfig`: node ids are `u64`,
/// the membership has the address of each node, and replies can be serialised, because the leader may have to
/// send them to the node that was asked. Every type that meets this implements the trait. By default, the
/// types of [`declare_raft_types!`](openraft_adapters::declare_raft_types) do.
pub trait NodeTypeConfig:
    RaftTypeConfig<NodeId = u64, Node = BasicNode, R: Serialize + DeserializeOwned>
{
}

impl<C> NodeTypeConfig for C where
    C: RaftTypeConfig<NodeId = u64, Node = BasicNode, R: Serialize + DeserializeOwned>
{
}

/// The network of a node: it sends Raft's messages, and those to form and to join a cluster. Every type that
/// implements these three traits implements this one.
pub trait NodeNetwork<C: RaftTypeConfig>:
    RaftNetworkFactory<C> + FormationNetwork<C> + JoinNetwork<C>
{
}

impl<C: RaftTypeConfig, T: RaftNetworkFactory<C> + FormationNetwork<C> + JoinNetwork<C>> NodeNetwork<C>
    for T
{
}
