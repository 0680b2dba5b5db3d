//! `UpgradeTest`: runs an application's workload through a rolling upgrade with faults, and compares its replicas.
//!
//! | module | responsibility |
//! |---|---|
//! | `release` | One release of the application, and its type-erased form |
//! | `script` | Chooses the steps for a seed |
//! | `run` | Takes those steps while the workload runs |
//! | `nodes` | Which release each node runs, and whether one has failed |
//! | `probes` | The code that runs inside a node |
//! | `comparison` | Decides whether the replicas agree |
//! | `failure` | The public error |

mod comparison;
pub(crate) mod failure;
mod nodes;
mod probes;
pub(crate) mod release;
mod run;
mod script;

use std::fmt;

use openraft_adapters::simulation::{Conditions, World};
use openraft_client::Protocol;

use self::failure::UpgradeFailure;
use self::nodes::Nodes;
use self::release::{AnyRelease, TestRelease};
use self::run::{Run, RunOptions};
use super::cluster::{Site, TestCluster};

/// Tests that your application's replicas stay identical through faults, resizes and a rolling upgrade. Requires the
/// `testing` feature.
///
/// [`run`](Self::run) starts a [`TestCluster`] on the previous release, and does what an operator would while your workload
/// runs:
///
/// 1. It upgrades the nodes one by one, rolls them all back, and upgrades them again.
/// 2. It raises the [application version](crate::NodeBuilder::app_version) to that of the new release.
/// 3. In between, it cuts the power of nodes and partitions them. If the application has a plan, keys and tables, it also
///    [resizes](crate::Node::resize) the groups.
///
/// After each step it pauses the workload and compares the hashes of all replicas of every group at the same log index. The
/// state must therefore have a hash: tables do, and other states need [`state_hash`](crate::NodeBuilder::state_hash) or
/// [`DiskApp::hash`](crate::DiskApp::hash). [Fencing](crate::NodeBuilder::fence_differing_states) is turned off, because it
/// would repair a diverged replica unnoticed.
///
/// ```no_run
/// use openraft_node::{App, LogId, Node, TestRelease, UpgradeTest, hash_of};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Default, Serialize, Deserialize)]
/// struct Old(u64);
///
/// /// The new release limits each addition, but only from application version 1.
/// #[derive(Clone, Default, Serialize, Deserialize)]
/// struct New(u64, #[serde(skip)] u16);
///
/// impl App for New {
///     // The same types as in `Old`, although each release may have its own.
/// #   type Command = u64;
/// #   type Reply = ();
/// #   type Query = ();
/// #   type Answer = u64;
/// #   fn query(&self, _: ()) -> u64 { self.0 }
///     fn apply(&mut self, _: LogId<u64>, add: &u64) {
///         self.0 += if self.1 >= 1 { *add.min(&10) } else { *add };
///     }
///
///     fn set_app_version(&mut self, version: u16) {
///         self.1 = version;
///     }
/// }
/// # impl App for Old {
/// #   type Command = u64;
/// #   type Reply = ();
/// #   type Query = ();
/// #   type Answer = u64;
/// #   fn query(&self, _: ()) -> u64 { self.0 }
/// #   fn apply(&mut self, _: LogId<u64>, add: &u64) { self.0 += add; }
/// # }
///
/// let old = TestRelease::new(
///     |id, dir| Node::<Old>::builder(id, dir).state_hash(hash_of),
///     |node, turn| async move {
///         // A write may fail during a fault.
///         let _ = node.write(turn.random % 100).await;
///     },
/// );
/// let new = TestRelease::new(
///     |id, dir| Node::<New>::builder(id, dir).state_hash(hash_of).app_version(1, |_| 0),
///     |node, turn| async move {
///         let _ = node.write(turn.random % 100).await;
///     },
/// );
/// let test = UpgradeTest::new(new).upgrading_from(old);
/// for seed in 0..3 {
///     test.run(seed).unwrap();
/// }
/// ```
///
/// The limits of a [`TestCluster`] apply, and so do these:
///
/// - A hash of your own may change with the application version, so it is compared only between nodes that support the same
///   version. A difference between releases then shows once two nodes run the same one, unless it was overwritten by then.
///   The hash of tables is always compared.
/// - Only states are compared. Check replies in your workload, or the final state in [`run_then`](Self::run_then).
/// - Both releases use this build of the library.
#[must_use]
pub struct UpgradeTest<A: Protocol> {
    latest: TestRelease<A>,
    previous: Option<Box<InstallRelease>>,
    nodes: u64,
    options: RunOptions,
}

/// Makes a release available on the machines of a site.
type InstallRelease = dyn Fn(Site) -> Box<dyn AnyRelease> + Send + Sync;

impl<A: Protocol> fmt::Debug for UpgradeTest<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UpgradeTest").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}

impl<A: Protocol> UpgradeTest<A> {
    /// Tests `release` on three nodes. Without a [previous release](Self::upgrading_from), one rolling restart takes the place
    /// of the upgrades and the rollback.
    pub fn new(release: TestRelease<A>) -> Self {
        let options = RunOptions { turns_per_step: 10, may_resize: true };
        Self { latest: release, previous: None, nodes: 3, options }
    }

    /// Starts the cluster on `previous`, at that release's application version.
    pub fn upgrading_from<P: Protocol>(self, previous: TestRelease<P>) -> Self {
        let install = move |site| previous.erased(previous.cluster_beside(site));
        Self { previous: Some(Box::new(install)), ..self }
    }

    /// Sets the number of nodes.
    ///
    /// # Panics
    /// Panics if `nodes` is less than 3.
    pub fn nodes(self, nodes: u64) -> Self {
        assert!(nodes >= 3, "a cluster needs at least 3 nodes to tolerate a fault, not {nodes}");
        Self { nodes, ..self }
    }

    /// Sets how many turns of the workload follow each step before the replicas are compared. More run during the step. The
    /// default is 10; raise it if some of your commands are rare.
    pub fn turns_per_step(mut self, turns: u64) -> Self {
        self.options.turns_per_step = turns;
        self
    }

    /// Never resizes the groups. An application with keys needs this if it has rows outside slotted tables.
    pub fn without_resizes(mut self) -> Self {
        self.options.may_resize = false;
        self
    }

    /// Runs the test once. The same `seed` gives the same run, provided that your application and workload are
    /// deterministic.
    ///
    /// The seed is also printed to standard error, so that the test's output has it even if your own code panics.
    ///
    /// # Errors
    /// Fails if replicas diverge, if a replica or node stops with an error, if the workload panics or changes nothing, if the
    /// state has no hash, or if a step does not finish. The error names the seed and the step.
    ///
    /// # Panics
    /// Panics inside a tokio runtime, because each run creates its own. Call this from a plain `#[test]`.
    pub fn run(&self, seed: u64) -> Result<(), UpgradeFailure> {
        self.run_then(seed, async |_| ())
    }

    /// Like [`run`](Self::run), and then calls `inspect` for any checks of your own. All nodes are running the latest release by
    /// then, and the workload has ended.
    ///
    /// # Errors
    /// The same as for [`run`](Self::run).
    ///
    /// # Panics
    /// The same as for [`run`](Self::run).
    pub fn run_then<T>(
        &self,
        seed: u64,
        inspect: impl AsyncFnOnce(&TestCluster<A>) -> T,
    ) -> Result<T, UpgradeFailure> {
        eprintln!("running the upgrade test with seed {seed}");
        // The order in which a runtime wakes tasks depends on what it ran before, so a shared one would not replay a seed.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime without I/O needs no resources").block_on(async {
            let cluster = self.latest.cluster_in(World::new(seed, Conditions::default()), self.nodes);
            let previous = self.previous.as_ref().map(|install| install(cluster.site()));
            let nodes = Nodes::new(cluster.site(), previous, self.latest.erased(cluster.clone()));
            Box::pin(Run::new(seed, nodes, self.options).execute()).await?;
            Ok(inspect(&cluster).await)
        })
    }
}
