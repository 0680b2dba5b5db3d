//! One release of an application under test, and the form in which the rest of the test sees it.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, LocalBoxFuture};
use openraft_adapters::simulation::World;
use openraft_client::Protocol;

use crate::host::replica::Replica;
use crate::testing::cluster::{Builder, NodeDown, Site, TestCluster};
use crate::{Node, NodeBuilder, NodeTypes, OfApp};

/// A turn of the workload is cancelled after this long.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);

type Create<A> = Arc<dyn Fn(u64, &Path) -> Builder<A> + Send + Sync>;
type Workload<A> = Arc<dyn Fn(Node<A>, WorkloadTurn) -> BoxFuture<'static, ()> + Send + Sync>;

/// One release of your application, for an [`UpgradeTest`](crate::UpgradeTest): how it builds a node, and the requests that it
/// serves. Requires the `testing` feature.
pub struct TestRelease<A: Protocol> {
    create: Create<A>,
    workload: Workload<A>,
}

/// What distinguishes one call of a [workload](TestRelease::new) from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkloadTurn {
    /// Counts the calls of one run from 0, across both releases.
    pub number: u64,
    /// A random number that the seed determines. Use no other randomness, or the run cannot be replayed.
    pub random: u64,
    /// The application version to which the test has raised the cluster so far.
    pub app_version: u16,
}

impl<A: Protocol> fmt::Debug for TestRelease<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestRelease").finish_non_exhaustive()
    }
}

impl<A: Protocol> TestRelease<A> {
    /// Each time a node starts on this release, `create` receives its id and data directory, and returns its builder. The test
    /// adds the addresses.
    ///
    /// `workload` is called over and over, on random nodes that run this release, and two calls may overlap. Like a request
    /// handler, it should make a few requests through the node, and not keep the handle. Requests may fail during a fault. A
    /// call is cancelled if its node stops, or after 30 seconds of simulated time. If it panics, the test fails.
    pub fn new<F>(
        create: impl Fn(u64, &Path) -> NodeBuilder<NodeTypes<A>, OfApp<A>> + Send + Sync + 'static,
        workload: impl Fn(Node<A>, WorkloadTurn) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self { create: Arc::new(create), workload: Arc::new(move |node, turn| workload(node, turn).boxed()) }
    }

    /// A cluster of this release with new machines in `world`.
    pub(super) fn cluster_in(&self, world: World, nodes: u64) -> TestCluster<A> {
        TestCluster::of_builders(world, 1..=nodes, self.builders(), |_, builder| builder)
    }

    /// A cluster of this release on the machines of another one.
    pub(super) fn cluster_beside(&self, site: Site) -> TestCluster<A> {
        TestCluster::borrowing(site, self.builders())
    }

    fn builders(&self) -> impl Fn(u64) -> Builder<A> + Send + Sync + use<A> {
        let create = self.create.clone();
        move |id| create(id, Path::new(TestCluster::<A>::DIRECTORY)).without_fences()
    }

    pub(super) fn erased(&self, cluster: TestCluster<A>) -> Box<dyn AnyRelease> {
        Box::new(Installed { cluster, workload: self.workload.clone() })
    }
}

/// A release that can run on the test's machines, without its types.
pub(super) trait AnyRelease {
    /// Starts node `id` on this release, without waiting.
    fn launch(&self, id: u64);

    fn shutdown(&self, id: u64) -> LocalBoxFuture<'_, ()>;

    /// The node's replica of group 0. Use it only inside the node's program.
    fn replica(&self, id: u64) -> Result<Replica, NodeDown>;

    /// Runs one turn of the workload on node `id`.
    fn work(&self, id: u64, turn: WorkloadTurn) -> LocalBoxFuture<'_, Result<(), NodeDown>>;
}

struct Installed<A: Protocol> {
    cluster: TestCluster<A>,
    workload: Workload<A>,
}

impl<A: Protocol> AnyRelease for Installed<A> {
    fn launch(&self, id: u64) {
        self.cluster.launch(id);
    }

    fn shutdown(&self, id: u64) -> LocalBoxFuture<'_, ()> {
        self.cluster.shutdown(id).boxed_local()
    }

    fn replica(&self, id: u64) -> Result<Replica, NodeDown> {
        self.cluster.look(id, |node| node.raft_node().replica.borrowed())
    }

    fn work(&self, id: u64, turn: WorkloadTurn) -> LocalBoxFuture<'_, Result<(), NodeDown>> {
        let workload = self.workload.clone();
        let working = self.cluster.on(id, move |node| async move {
            let env = node.raft_node().replica.host.env.clone();
            let _ = env.timeout(TURN_TIMEOUT, workload(node, turn)).await;
        });
        working.boxed_local()
    }
}
