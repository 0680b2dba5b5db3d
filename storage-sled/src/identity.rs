//! The identity of a directory: its node and its cluster, the clusters that this one replaces, and the stores
//! that it has recorded for other nodes.

use std::fmt::Display;
use std::path::Path;

use litemap::LiteMap;
use openraft_adapters::engine::{ClusterId, Replica};
use openraft_adapters::{Identity, RaftTypeConfig, ReplicaOf, StorageError};
use parking_lot::Mutex;

use crate::db::format;
use crate::db::shared::SharedStore;
use crate::db::tree::Tree;
use crate::directory::error::OpenError;
use crate::directory::marker::{Marker, Stage};

/// How many ids of replaced clusters are kept. The oldest are dropped first.
const MAX_REPLACED_IDS: usize = 32;

/// A value that is recorded once and never changes. It takes effect when it is submitted, so a second caller
/// cannot record a different value even if the first did not wait for durability. But callers only see the
/// value once it is durable.
struct Recorded<T> {
    value: T,
    durable: bool,
}

pub(crate) struct IdentityState<C: RaftTypeConfig> {
    /// The identity without the cluster id.
    base: Identity<C::NodeId>,
    cluster_id: Mutex<Option<Recorded<ClusterId>>>,
    peers: Mutex<LiteMap<C::NodeId, Recorded<ReplicaOf<C>>>>,
    replaced: Mutex<Vec<ClusterId>>,
}

impl<C: RaftTypeConfig> IdentityState<C> {
    /// Writes the identity of a directory that is being created.
    pub(crate) fn create(dir: &Path, db: &Tree, new: Identity<C::NodeId>) -> Result<Self, OpenError> {
        let value = format::seal_value(format::IDENTITY, &new);
        db.insert(format::IDENTITY, value).map_err(|e| unreadable(dir, &e))?;
        Ok(Self::unrecorded(new))
    }

    /// An identity for which neither a cluster nor a peer is recorded.
    pub(crate) fn unrecorded(base: Identity<C::NodeId>) -> Self {
        Self {
            base,
            cluster_id: Mutex::new(None),
            peers: Mutex::new(LiteMap::new()),
            replaced: Mutex::default(),
        }
    }

    pub(crate) fn replica(&self) -> ReplicaOf<C> {
        self.base.replica
    }

    /// Reads the identity and compares it with the marker.
    pub(crate) fn load(dir: &Path, db: &Tree, marker: &Marker) -> Result<Self, OpenError> {
        let value = db.get(format::IDENTITY).map_err(|e| unreadable(dir, &e))?;
        let value = value.ok_or_else(|| unreadable(dir, &"it is missing from the database"))?;
        let found: Identity<C::NodeId> =
            format::unseal_value(format::IDENTITY, &value).map_err(|e| unreadable(dir, &e))?;
        let Replica { node_id, store_id } = found.replica;
        let recovered = matches!(marker.stage, Stage::Recovering(next) if next.store_id == store_id);
        if node_id.to_string() != marker.node
            || (store_id.to_string() != marker.store && !recovered)
            || format!("{:?}", found.cluster_name) != marker.cluster
        {
            let reason = format!(
                "the database belongs to node {node_id}, store {store_id}, but the marker file names node \
                 {}, store {}",
                marker.node, marker.store
            );
            return Err(unreadable(dir, &reason));
        }
        let mut peers = LiteMap::new();
        for item in db.scan_prefix(format::peer_prefix()) {
            let (key, value) = item.map_err(|e| unreadable(dir, &e))?;
            let peer: ReplicaOf<C> = format::unseal_value(&key, &value).map_err(|e| unreadable(dir, &e))?;
            peers.insert(peer.node_id, Recorded { value: peer, durable: true });
        }
        let cluster_id = found.cluster_id.map(|value| Recorded { value, durable: true });
        let replaced = match db.get(format::REPLACED).map_err(|e| unreadable(dir, &e))? {
            Some(value) => format::unseal_value(format::REPLACED, &value).map_err(|e| unreadable(dir, &e))?,
            None => Vec::new(),
        };
        Ok(Self {
            replaced: Mutex::new(replaced),
            base: Identity { cluster_id: None, ..found },
            cluster_id: Mutex::new(cluster_id),
            peers: Mutex::new(peers),
        })
    }

    pub(crate) fn identity(&self) -> Identity<C::NodeId> {
        let cluster_id = self.cluster_id.lock().as_ref().filter(|r| r.durable).map(|r| r.value);
        Identity { cluster_id, ..self.base.clone() }
    }

    pub(crate) fn replaced(&self) -> Vec<ClusterId> {
        self.replaced.lock().clone()
    }

    pub(crate) async fn record_replaced(
        &self,
        shared: &SharedStore,
        mut ids: Vec<ClusterId>,
    ) -> Result<(), StorageError> {
        ids.drain(..ids.len().saturating_sub(MAX_REPLACED_IDS));
        if ids != self.replaced() {
            let value = format::seal_value(format::REPLACED, &ids);
            shared.queue.write(vec![(format::REPLACED.to_vec(), Some(value))]).await?;
            *self.replaced.lock() = ids;
        }
        Ok(())
    }

    pub(crate) async fn record_peer(
        &self,
        shared: &SharedStore,
        peer: ReplicaOf<C>,
    ) -> Result<ReplicaOf<C>, StorageError> {
        let queue = &shared.queue;
        let (recorded, pending) = {
            let mut peers = self.peers.lock();
            match peers.get(&peer.node_id) {
                Some(first) if first.durable => return Ok(first.value),
                // Writes become durable in order. So when this empty write is durable, the earlier record is
                // too.
                Some(first) => (first.value, queue.submit_keys(Vec::new())),
                None => {
                    peers.insert(peer.node_id, Recorded { value: peer, durable: false });
                    let key = format::peer(&peer.node_id);
                    let value = format::seal_value(&key, &peer);
                    (peer, queue.submit_keys(vec![(key, Some(value))]))
                }
            }
        };
        pending.wait().await?;
        if let Some(first) = self.peers.lock().get_mut(&peer.node_id) {
            first.durable = true;
        }
        Ok(recorded)
    }

    pub(crate) async fn record_cluster(
        &self,
        shared: &SharedStore,
        cluster_id: ClusterId,
    ) -> Result<(), StorageError> {
        let queue = &shared.queue;
        let pending = {
            let mut recorded = self.cluster_id.lock();
            match recorded.as_ref() {
                Some(first) if first.value != cluster_id => {
                    return Err(StorageError::message(
                        format!("recording cluster {cluster_id} in {}", shared.dir.display()),
                        format!("the directory belongs to cluster {}", first.value),
                    ));
                }
                Some(first) if first.durable => return Ok(()),
                Some(_) => queue.submit_keys(Vec::new()),
                None => {
                    *recorded = Some(Recorded { value: cluster_id, durable: false });
                    let identity = Identity { cluster_id: Some(cluster_id), ..self.base.clone() };
                    let value = format::seal_value(format::IDENTITY, &identity);
                    queue.submit_keys(vec![(format::IDENTITY.to_vec(), Some(value))])
                }
            }
        };
        pending.wait().await?;
        if let Some(recorded) = self.cluster_id.lock().as_mut() {
            recorded.durable = true;
        }
        Ok(())
    }
}

fn unreadable(dir: &Path, cause: &dyn Display) -> OpenError {
    OpenError::damaged(dir, format!("cannot read its identity: {cause}"))
}
