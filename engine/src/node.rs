//! The names of nodes, stores and clusters, and the addresses of nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::Hash;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize as SerializeDerive};

/// The name of a node. It is unique in its cluster, and never reused for another machine while the node is a
/// member.
///
/// Implemented for every type that meets the bounds; `u64` is the usual choice. The default value names no
/// node. It is used in the leader id of the entry at index 0.
pub trait NodeId:
    Copy
    + Ord
    + Eq
    + Hash
    + Default
    + fmt::Debug
    + fmt::Display
    + Serialize
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<T> NodeId for T where
    T: Copy
        + Ord
        + Eq
        + Hash
        + Default
        + fmt::Debug
        + fmt::Display
        + Serialize
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

/// What the cluster knows of a node besides its id: at least an address by which the network adapter finds
/// it.
///
/// Implemented for every type that meets the bounds. It is replicated inside
/// [`Membership`](crate::Membership).
pub trait Node:
    Clone + Eq + Ord + Hash + Default + fmt::Debug + Serialize + DeserializeOwned + Send + Sync + 'static
{
}

impl<T> Node for T where
    T: Clone + Eq + Ord + Hash + Default + fmt::Debug + Serialize + DeserializeOwned + Send + Sync + 'static
{
}

/// A node that is known by one address, `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDerive, Deserialize)]
pub struct BasicNode {
    /// Where the node listens, as `host:port`. The network resolves the host name again at every reconnect.
    pub addr: String,
}

impl BasicNode {
    /// A node that listens on `addr`.
    pub fn new(addr: impl Into<String>) -> Self {
        Self { addr: addr.into() }
    }
}

impl fmt::Display for BasicNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.addr)
    }
}

/// The name of one data directory, drawn at random when the directory is created.
///
/// A node whose directory was wiped has a new store id. Every node counts votes and acknowledgements only
/// from the stores that its own log names. So a node that has lost its vote and its entries is not counted as
/// if it still had them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDerive, Deserialize)]
pub struct StoreId(pub u128);

impl StoreId {
    /// The bit pattern of a [marked](Self::marked) id, and its position.
    const MARK: u128 = 0x7374_6f72 << 64;
    const MARK_MASK: u128 = 0xffff_ffff << 64;

    /// The id for a new store, from a `random` number. It carries a mark, which says that its node derives a new
    /// cluster's id from the store ids. Release 0.3.0 does not, and all nodes must agree on the cluster id during
    /// bootstrap. So they derive it this way only if all their stores are marked.
    pub fn marked(random: u128) -> Self {
        Self(random & !Self::MARK_MASK | Self::MARK)
    }

    /// Whether this id was made by [`marked`](Self::marked).
    pub fn is_marked(self) -> bool {
        self.0 & Self::MARK_MASK == Self::MARK
    }
}

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The id of a cluster, computed once during bootstrap as a hash of its name, its initial nodes and their store
/// ids. So a cluster that is bootstrapped again on new directories gets a different id. A restored or recovered
/// cluster gets a random one. Nodes refuse messages with a different id, so the two sides of a split brain never
/// mix their logs.
#[doc(alias = "split brain")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDerive, Deserialize)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A node together with the store that it runs on. Every message between nodes names the replica that sent
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDerive, Deserialize)]
pub struct Replica<NID> {
    /// The node.
    pub node_id: NID,
    /// The store that the node runs on.
    pub store_id: StoreId,
}

impl<NID: fmt::Display> fmt::Display for Replica<NID> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:08x}", self.node_id, self.store_id.0 >> 96)
    }
}

/// The nodes of an initial list with their stores, as [`Engine::initialize`](crate::Engine::initialize) takes
/// them.
pub type InitialNodes<NID, N> = BTreeMap<NID, (StoreId, N)>;
