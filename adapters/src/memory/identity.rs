//! `MemIdentity`: the identity of one node in memory.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard};

use async_trait::async_trait;
use openraft_engine::ClusterId;

use crate::{Identity, IdentityStore, RaftTypeConfig, ReplicaOf, StorageError};

/// The identity of one node, and the stores that it has recorded for other nodes. To simulate a restart, a
/// test keeps it in an `Arc` and gives it to the new node.
///
/// ```
/// use std::sync::Arc;
/// use openraft_adapters::engine::{Replica, StoreId};
/// use openraft_adapters::memory::MemIdentity;
/// use openraft_adapters::{Identity, IdentityStore, declare_raft_types};
///
/// declare_raft_types!(Types: D = u64);
///
/// let replica = Replica { node_id: 1, store_id: StoreId(71) };
/// let empty = Identity { replica, cluster_name: "shop".to_owned(), cluster_id: None };
/// let store: Arc<dyn IdentityStore<Types>> = Arc::new(MemIdentity::new(empty));
/// assert_eq!(store.identity().replica, replica);
/// ```
pub struct MemIdentity<C: RaftTypeConfig>(Mutex<Records<C>>);

struct Records<C: RaftTypeConfig> {
    identity: Identity<C::NodeId>,
    peers: BTreeMap<C::NodeId, ReplicaOf<C>>,
}

impl<C: RaftTypeConfig> MemIdentity<C> {
    /// A store with this identity and no recorded peers. A node that has yet to bootstrap or join a cluster
    /// has no `cluster_id`. A node that has lost its log must get a new store id.
    pub fn new(identity: Identity<C::NodeId>) -> Self {
        Self(Mutex::new(Records { identity, peers: BTreeMap::new() }))
    }

    fn lock(&self) -> MutexGuard<'_, Records<C>> {
        self.0.lock().expect("no code panics while it holds the identity")
    }
}

impl<C: RaftTypeConfig> fmt::Debug for MemIdentity<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemIdentity").field(&self.identity()).finish()
    }
}

#[async_trait]
impl<C: RaftTypeConfig> IdentityStore<C> for MemIdentity<C> {
    fn identity(&self) -> Identity<C::NodeId> {
        self.lock().identity.clone()
    }

    async fn record_peer(&self, peer: ReplicaOf<C>) -> Result<ReplicaOf<C>, StorageError> {
        Ok(*self.lock().peers.entry(peer.node_id).or_insert(peer))
    }

    async fn record_cluster(&self, cluster_id: ClusterId) -> Result<(), StorageError> {
        let recorded = *self.lock().identity.cluster_id.get_or_insert(cluster_id);
        if recorded != cluster_id {
            return Err(StorageError::message(
                format!("recording cluster {cluster_id}"),
                format!("the node belongs to cluster {recorded}"),
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::{Replica, StoreId};

    use super::*;

    fn replica(node_id: u64, store: u128) -> Replica<u64> {
        Replica { node_id, store_id: StoreId(store) }
    }

    fn empty() -> MemIdentity<crate::T> {
        MemIdentity::new(Identity {
            replica: replica(1, 10),
            cluster_name: "shop".to_owned(),
            cluster_id: None,
        })
    }

    #[tokio::test]
    async fn the_first_store_that_is_recorded_for_a_node_stays() {
        let store = empty();
        assert_eq!(store.record_peer(replica(2, 20)).await, Ok(replica(2, 20)));
        assert_eq!(store.record_peer(replica(2, 21)).await, Ok(replica(2, 20)));
        assert_eq!(store.record_peer(replica(3, 30)).await, Ok(replica(3, 30)));
    }

    #[tokio::test]
    async fn a_cluster_may_be_recorded_again_and_another_one_is_refused() {
        let store = empty();
        assert_eq!(store.record_cluster(ClusterId(7)).await, Ok(()));
        assert_eq!(store.record_cluster(ClusterId(7)).await, Ok(()));
        assert!(store.record_cluster(ClusterId(8)).await.is_err());
        assert_eq!(store.identity().cluster_id, Some(ClusterId(7)));
    }
}
