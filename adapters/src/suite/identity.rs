//! The conformance suite for identity stores. It checks everything that [`IdentityStore`] requires, except
//! what needs a power failure.
//!
//! Write an [`IdentityHarness`] for your store and call [`test_all`] in a test. If the store breaks a rule,
//! it panics and names the rule.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::join_all;
use openraft_engine::{ClusterId, Replica, StoreId};

use crate::{IdentityStore, RaftTypeConfig, StorageError};

/// Gives the suite access to a store.
#[async_trait]
pub trait IdentityHarness<C: RaftTypeConfig>: Send {
    /// Opens the store with its current content, and creates it if it is empty. The suite has dropped the
    /// previous handle.
    ///
    /// # Errors
    /// If the store cannot be opened.
    async fn open(&mut self) -> Result<Arc<dyn IdentityStore<C>>, StorageError>;

    /// Deletes the store, as if its disk were replaced.
    ///
    /// # Errors
    /// If it cannot be deleted.
    async fn wipe(&mut self) -> Result<(), StorageError>;

    /// Returns a different node id for each `n`, which is 100 or more. None may be the store's own.
    fn node_id(&self, n: u64) -> C::NodeId;
}

/// Runs all checks.
///
/// # Panics
/// If the store breaks a rule.
pub async fn test_all<C: RaftTypeConfig>(harness: &mut impl IdentityHarness<C>) {
    each_new_store_has_its_own_id(harness).await;
    the_first_record_of_a_peer_stays(harness).await;
    the_first_cluster_stays(harness).await;
    replaced_clusters_are_kept_whole_or_not_at_all(harness).await;
}

#[track_caller]
fn require(holds: bool, rule: &str) {
    assert!(holds, "the identity store breaks a rule: {rule}");
}

async fn open<C: RaftTypeConfig>(harness: &mut impl IdentityHarness<C>) -> Arc<dyn IdentityStore<C>> {
    harness.open().await.expect("the identity store must open")
}

async fn create<C: RaftTypeConfig>(harness: &mut impl IdentityHarness<C>) -> Arc<dyn IdentityStore<C>> {
    harness.wipe().await.expect("`wipe` must delete the identity store");
    open(harness).await
}

async fn each_new_store_has_its_own_id<C: RaftTypeConfig>(harness: &mut impl IdentityHarness<C>) {
    let first = create(harness).await.identity();
    require(first.cluster_id.is_none(), "a new store must belong to no cluster");
    require(open(harness).await.identity() == first, "the identity must be the same after a restart");
    let second = create(harness).await.identity();
    require(
        second.replica.store_id != first.replica.store_id,
        "a new store must draw a new store id, or a wiped node could vote twice",
    );
}

/// Records store `number` for `node_id`, and returns the number of the store that ends up recorded.
async fn record<C: RaftTypeConfig>(store: &dyn IdentityStore<C>, node_id: C::NodeId, number: u128) -> u128 {
    let peer = Replica { node_id, store_id: StoreId(u128::MAX - number) };
    let recorded = store.record_peer(peer).await.expect("`record_peer` must succeed");
    require(recorded.node_id == node_id, "`record_peer` must return a store of the same node");
    u128::MAX - recorded.store_id.0
}

async fn the_first_record_of_a_peer_stays<C: RaftTypeConfig>(harness: &mut impl IdentityHarness<C>) {
    let store = create(harness).await;
    let one = harness.node_id(100);
    let other = harness.node_id(101);
    require(record(&*store, one, 1).await == 1, "the first store of a node must be recorded");
    require(record(&*store, one, 2).await == 1, "the record of a node must never change");
    let raced = join_all((10..20).map(|number| record(&*store, other, number))).await;
    require(
        raced.iter().all(|number| *number == raced[0] && *number >= 10),
        "concurrent calls for one node must agree on one of their stores",
    );
    drop(store);
    let store = open(harness).await;
    let found = [record(&*store, one, 3).await, record(&*store, other, 3).await];
    require(found == [1, raced[0]], "the records of peers must survive a restart");
}

async fn the_first_cluster_stays<C: RaftTypeConfig>(harness: &mut impl IdentityHarness<C>) {
    let mut store = create(harness).await;
    let cluster = ClusterId(u128::MAX - 7);
    let mut expected = store.identity();
    expected.cluster_id = Some(cluster);
    require(store.record_cluster(cluster).await.is_ok(), "the first cluster must be recorded");
    require(store.identity() == expected, "`identity` must show the recorded cluster");
    for _ in 0..2 {
        require(store.record_cluster(ClusterId(8)).await.is_err(), "another cluster must be refused");
        require(store.record_cluster(cluster).await.is_ok(), "the same cluster may be recorded again");
        drop(store);
        store = open(harness).await;
        require(store.identity() == expected, "the recorded cluster must survive a restart");
    }
}

async fn replaced_clusters_are_kept_whole_or_not_at_all<C: RaftTypeConfig>(
    harness: &mut impl IdentityHarness<C>,
) {
    let store = create(harness).await;
    let ids = vec![ClusterId(5), ClusterId(3)];
    require(store.replaced_clusters().is_empty(), "a new store must have replaced no cluster");
    for ids in [vec![ClusterId(9)], ids.clone()] {
        store.record_replaced_clusters(ids).await.expect("`record_replaced_clusters` must succeed");
    }
    let shown = store.replaced_clusters();
    require(
        shown == ids || shown.is_empty(),
        "replaced clusters must be the last ones recorded, in their order",
    );
    drop(store);
    require(open(harness).await.replaced_clusters() == shown, "replaced clusters must survive a restart");
}

#[cfg(test)]
mod tests {
    use std::panic::AssertUnwindSafe;

    use futures::FutureExt;

    use super::*;
    use crate::memory::MemIdentity;
    use crate::{Identity, T, panic_text};

    #[derive(Clone, Copy, PartialEq)]
    enum Flaw {
        ReusesItsId,
        ForgetsPeers,
        ForgetsItsCluster,
    }

    struct Harness {
        flaw: Option<Flaw>,
        store: Arc<MemIdentity<T>>,
    }

    fn new_store(store_id: u128) -> Arc<MemIdentity<T>> {
        let replica = Replica { node_id: 1, store_id: StoreId(store_id) };
        Arc::new(MemIdentity::new(Identity { replica, cluster_name: "test".to_owned(), cluster_id: None }))
    }

    #[async_trait]
    impl IdentityHarness<T> for Harness {
        async fn open(&mut self) -> Result<Arc<dyn IdentityStore<T>>, StorageError> {
            let identity = self.store.identity();
            match self.flaw {
                Some(Flaw::ForgetsPeers) => self.store = Arc::new(MemIdentity::new(identity)),
                Some(Flaw::ForgetsItsCluster) if identity.cluster_id.is_some() => {
                    self.store = new_store(identity.replica.store_id.0)
                }
                _ => {}
            }
            Ok(self.store.clone())
        }

        async fn wipe(&mut self) -> Result<(), StorageError> {
            let step = u128::from(self.flaw != Some(Flaw::ReusesItsId));
            self.store = new_store(self.store.identity().replica.store_id.0 + step);
            Ok(())
        }

        fn node_id(&self, n: u64) -> u64 {
            n
        }
    }

    #[tokio::test]
    async fn the_store_in_memory_passes_and_each_flaw_is_named() {
        test_all(&mut Harness { flaw: None, store: new_store(1) }).await;
        for (flaw, rule) in [
            (Flaw::ReusesItsId, "must draw a new store id"),
            (Flaw::ForgetsPeers, "peers must survive"),
            (Flaw::ForgetsItsCluster, "cluster must survive"),
        ] {
            let mut harness = Harness { flaw: Some(flaw), store: new_store(1) };
            let panic = AssertUnwindSafe(test_all(&mut harness)).catch_unwind().await.unwrap_err();
            assert!(panic_text(&*panic).contains(rule), "{}", panic_text(&*panic));
        }
    }
}
