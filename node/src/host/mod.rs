//! `Host`: what the replicas of one process share: its settings, its clock, its connections, its groups and
//! its phase.
//!
//! A `replica` is a node's part in one group. It has only the methods that all features need: `reads`, and the
//! `reasons` why it cannot serve. Features in higher layers are functions that take a replica, and keep their
//! state in `features`.
//!
//! `role`, `quarantine` and `group_info` describe a replica's condition. `counters` and `history` record what
//! the node has done.

mod cluster_ids;
pub(crate) mod counters;
pub(crate) mod features;
pub(crate) mod group_info;
pub(crate) mod history;
pub(crate) mod quarantine;
pub(crate) mod reads;
pub(crate) mod reasons;
pub(crate) mod replica;
pub(crate) mod role;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use futures::future::Shared;
use openraft_adapters::{Env, TaskHandle};
use openraft_core::{Config, Fatal};
use openraft_engine::Timestamp;
use openraft_network_http::{SnapshotTransfers, Traffic, Troubles};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};

use self::counters::Counters;
use self::features::Features;
use crate::base::bodies::memory::BodyMemory;
use crate::bootstrap::rejoining::Rejoining;
use crate::bootstrap::versions::Versions;
use crate::budget::Budget;
use crate::erased::bootstrap::{AnyBootstrap, TokenNetwork};
use crate::erased::groups::{AnyGroupStatus, AnyGroups};
use crate::erased::raft::AnyRaft;
use crate::peers::forward::Forwarder;
use crate::records::recorder::Recorder;

/// See [`NodeBuilder::member_names`](crate::NodeBuilder::member_names).
pub(crate) type MemberNames = Arc<dyn Fn() -> BTreeMap<u64, String> + Send + Sync>;

/// A reference to the host does not keep the node running. Only the [`Replica`](replica::Replica) of group 0
/// does.
pub(crate) struct Host {
    pub(crate) env: Env,
    pub(crate) config: Config,
    /// The address at which the other nodes reach this one.
    pub(crate) address: String,
    pub(crate) cluster_name: String,
    pub(crate) member_names: Option<MemberNames>,
    pub(crate) started: Timestamp,
    /// The peers that cannot be reached or refuse messages. `None` if the network does not report them.
    pub(crate) troubles: Option<Troubles<u64>>,
    /// What this node sends to its peers.
    pub(crate) traffic: Traffic<u64>,
    /// The counters behind the node's metrics.
    pub(crate) counters: Arc<Counters>,
    pub(crate) recorder: Arc<Recorder>,
    /// The snapshots that this node exchanges with others.
    pub(crate) transfers: SnapshotTransfers,
    pub(crate) budget: Arc<Budget>,
    pub(crate) forwarder: Forwarder,
    /// The memory budget for request bodies that are being received.
    pub(crate) body_memory: BodyMemory,
    pub(crate) rejoining: Arc<Rejoining>,
    /// Set when the node decides to stop because its cluster is a split-brain duplicate or was replaced. All of
    /// its replicas share this, and refuse every request from then on.
    pub(crate) wrong_cluster: Arc<OnceLock<Fatal>>,
    pub(crate) versions: Arc<Versions>,
    /// Why a feature has shut the node down, if one has.
    pub(crate) stopped_for: OnceLock<Fatal>,
    pub(crate) features: Features,
    pub(crate) phase: watch::Sender<Phase>,
    /// `None` after [`close`](Self::close).
    pub(crate) open: Mutex<Option<OpenParts>>,
}

/// The progress of the node's shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Running,
    /// The node is transferring its leaderships, and still accepts connections.
    Closing,
    /// The server is finishing the requests in progress before it stops.
    Draining,
}

/// The values that use the store. A shutdown drops them, so the directory may be opened again even if there
/// are still handles to the node.
pub(crate) struct OpenParts {
    pub(crate) bootstrap: Arc<dyn AnyBootstrap>,
    pub(crate) arrival_task: TaskHandle,
    /// Counts leader changes until dropped.
    pub(crate) _leaders: Box<dyn Send>,
    /// Runs the application's jobs while this node leads group 0.
    pub(crate) _jobs: Option<Box<dyn Send + Sync>>,
    /// `None` if the node supports only group 0.
    pub(crate) groups: Option<Arc<dyn AnyGroups>>,
    pub(crate) token_network: TokenNetwork,
    pub(crate) server: Option<ServerTask>,
}

/// The server's task, and a receiver that completes when the task has ended. Every call of `shutdown` waits
/// for it.
pub(crate) struct ServerTask {
    pub(crate) task: TaskHandle,
    pub(crate) ended: Shared<oneshot::Receiver<()>>,
}

impl Drop for OpenParts {
    fn drop(&mut self) {
        self.arrival_task.abort();
        if let Some(server) = &self.server {
            server.task.abort();
        }
    }
}

impl Host {
    pub(crate) fn open(&self) -> MutexGuard<'_, Option<OpenParts>> {
        self.open.lock()
    }

    pub(crate) fn name_of(&self, id: u64) -> Option<String> {
        self.member_names.as_ref()?().remove(&id)
    }

    /// Advances to `phase`, unless the node is already past it.
    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.send_modify(|current| *current = phase.max(*current));
    }

    /// Completes once the node has reached `phase`.
    pub(crate) fn reached(&self, phase: Phase) -> impl Future<Output = ()> + Send + use<> {
        let mut current = self.phase.subscribe();
        async move {
            // An error means that the host was dropped, which comes after all phases.
            let _ = current.wait_for(|current| *current >= phase).await;
        }
    }

    /// Runs `work` on a separate task, so that it finishes even if the caller is cancelled. Returns `None` if
    /// that task ended early.
    pub(crate) async fn detached<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (result_tx, result_rx) = oneshot::channel();
        self.env.spawn(name, async move {
            // The caller may have given up.
            let _ = result_tx.send(work.await);
        });
        result_rx.await.ok()
    }

    /// Stops the node's tasks, and releases its store and its groups.
    pub(crate) fn close(&self) {
        self.enter(Phase::Draining);
        // Drop it after the lock is released: a task that ends may drop the last handle of the node, which
        // closes again.
        let open = self.open().take();
        drop(open);
    }

    /// `None` if the node was shut down, or supports only group 0.
    pub(crate) fn groups(&self) -> Option<Arc<dyn AnyGroups>> {
        self.open().as_ref().and_then(|open| open.groups.clone())
    }

    /// All groups except group 0, in ascending order.
    pub(crate) fn group_statuses(&self) -> Vec<(u64, AnyGroupStatus)> {
        self.groups().map(|groups| groups.groups()).unwrap_or_default()
    }

    /// How many replicas this node has, excluding group 0.
    pub(crate) fn replica_count(&self) -> u64 {
        self.group_statuses()
            .iter()
            .filter(|(_, status)| !matches!(status, AnyGroupStatus::Destroyed))
            .count() as u64
    }

    /// The running replicas, excluding group 0.
    pub(crate) fn running_groups(&self) -> impl Iterator<Item = (u64, Arc<dyn AnyRaft>)> + use<> {
        self.group_statuses().into_iter().filter_map(|(group, status)| match status {
            AnyGroupStatus::Running(replica) => Some((group, replica.raft)),
            _ => None,
        })
    }

    /// Why the node has stopped, given that a core reports `fatal`. The node's own reason takes precedence.
    pub(crate) fn why_stopped(&self, fatal: Fatal) -> Fatal {
        self.self_stop_cause().unwrap_or(fatal)
    }

    /// Like [`why_stopped`](Self::why_stopped), as the answer to a read or a write.
    pub(crate) fn why_stopped_for_client(&self, fatal: Fatal) -> Fatal {
        self.why_stopped(fatal).redacted()
    }

    /// Why the node has stopped itself, if it has.
    pub(crate) fn self_stop_cause(&self) -> Option<Fatal> {
        if self.rejoining.has_stopped_the_node() {
            return Some(Fatal::Replaced);
        }
        self.wrong_cluster.get().or_else(|| self.stopped_for.get()).cloned()
    }
}

/// Why a node without a directory cannot keep the data of a replica that it drops.
#[cfg(any(feature = "sled", feature = "routes"))]
pub(crate) const APPLICATION_MUST_DISCARD: &str =
    "this node uses custom stores: the application must call MultiRaft::discard";
