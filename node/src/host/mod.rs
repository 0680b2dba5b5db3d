//! `Host`: what the replicas of one process share: its settings, its clock, its connections, its server and its groups.

mod reads;
pub(crate) mod replica;
mod shutdown;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft_adapters::{Env, FormationServer, IdentityStore, JoinServer, TaskHandle};
use openraft_core::{Config, Fatal, LeadershipGuard};
use openraft_engine::Timestamp;
use openraft_multi::MultiRaft;
use openraft_network_http::{SnapshotTransfers, Tls, Traffic, Troubles};
use tokio::sync::{oneshot, watch};

use crate::arrival::rejoining::Rejoining;
use crate::arrival::versions::Versions;
use crate::dials::knowledge::Dials;
use crate::http::access::Gate;
use crate::http::bodies::room::Room;
use crate::observe::counters::Counters;
use crate::observe::report::DiskCounters;
use crate::order::forward::Forwarder;
use crate::parts::NodeTypeConfig;
use crate::token::requirement::{Requirement, TokenNetwork};

/// A reference to the host does not keep the node running. Only the [`Replica`](replica::Replica) of the group 0 does.
pub(crate) struct Host<C: NodeTypeConfig> {
    pub(crate) env: Env,
    pub(crate) config: Config,
    /// The address at which the other nodes reach this one.
    pub(crate) address: String,
    pub(crate) cluster_name: String,
    pub(crate) started: Timestamp,
    /// The peers that cannot be reached or refuse messages. `None` if the network does not report them.
    pub(crate) troubles: Option<Troubles<u64>>,
    /// What this node sends to its peers.
    pub(crate) traffic: Traffic<u64>,
    /// What this node counts for its metrics.
    pub(crate) counters: Arc<Counters>,
    /// Its certificates, whose ends the metrics show.
    pub(crate) tls: Option<Tls>,
    /// The snapshots that this node exchanges with others.
    pub(crate) transfers: SnapshotTransfers,
    /// What the node has written to its disk.
    pub(crate) disk: DiskCounters,
    pub(crate) forwarder: Forwarder,
    /// Who could connect to whom.
    pub(crate) dials: Dials,
    /// Who may do what.
    pub(crate) gate: Arc<Gate>,
    /// The memory for the bodies of requests that are arriving.
    pub(crate) room_for_bodies: Room,
    pub(crate) rejoining: Arc<Rejoining>,
    pub(crate) versions: Arc<Versions<C>>,
    /// Held from the look at the groups until the removal is done, so that two removals do not each count on the other's node.
    pub(crate) removing: tokio::sync::Mutex<()>,
    /// Whether the cluster requires the token.
    pub(crate) token: Arc<Requirement<C>>,
    pub(crate) phase: watch::Sender<Phase>,
    /// `None` after [`close`](Self::close).
    pub(crate) open: Mutex<Option<Open<C>>>,
}

/// How far the node is in ending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Running,
    /// It hands over its leaderships, and still accepts connections.
    Closing,
    /// Its server finishes the open requests, and ends.
    Draining,
}

/// The values that use the store. A shutdown drops them, so the directory may be opened again even if there are still handles to
/// the node.
pub(crate) struct Open<C: NodeTypeConfig> {
    pub(crate) identity: Arc<dyn IdentityStore<C>>,
    pub(crate) formation: Arc<dyn FormationServer<C>>,
    pub(crate) join: Arc<dyn JoinServer<C>>,
    pub(crate) arriving: TaskHandle,
    /// Counts the changes of the leader.
    pub(crate) _leaders: LeadershipGuard<C>,
    /// `None` if the node can have only its own group.
    pub(crate) groups: Option<MultiRaft<C>>,
    pub(crate) token_network: TokenNetwork<C>,
    pub(crate) server: Option<ServerTask>,
}

/// The server's task, and a receiver that completes when the task has ended.
pub(crate) struct ServerTask {
    pub(crate) task: TaskHandle,
    pub(crate) ended: oneshot::Receiver<()>,
}

impl<C: NodeTypeConfig> Drop for Open<C> {
    fn drop(&mut self) {
        self.arriving.abort();
        if let Some(server) = &self.server {
            server.task.abort();
        }
    }
}

impl<C: NodeTypeConfig> Host<C> {
    pub(crate) fn open(&self) -> MutexGuard<'_, Option<Open<C>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Goes on to `phase`, unless the node is further already.
    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.send_modify(|present| *present = phase.max(*present));
    }

    /// Completes when the node is in `phase` or further.
    pub(crate) fn reached(&self, phase: Phase) -> impl Future<Output = ()> + Send + use<C> {
        let mut present = self.phase.subscribe();
        async move {
            // An error means that the host was dropped, which comes after all phases.
            let _ = present.wait_for(|present| *present >= phase).await;
        }
    }

    /// Ends the node's tasks, and lets go of its store and its groups.
    pub(crate) fn close(&self) {
        self.enter(Phase::Draining);
        // Drop it after the lock is released: a task that ends may drop the last handle of the node, which closes again.
        let open = self.open().take();
        drop(open);
    }

    /// `None` if the node was shut down, or can have only its own group.
    pub(crate) fn groups(&self) -> Option<MultiRaft<C>> {
        self.open().as_ref().and_then(|open| open.groups.clone())
    }

    /// Why the node has stopped, if a core gives `fatal` as the reason.
    pub(crate) fn why_stopped(&self, fatal: Fatal) -> Fatal {
        self.own_cause().unwrap_or(fatal)
    }

    /// Why the node has stopped itself, if it has.
    pub(crate) fn own_cause(&self) -> Option<Fatal> {
        let replaced = self.rejoining.has_stopped_the_node().then_some(Fatal::Replaced);
        replaced.or_else(|| self.token.has_stopped_the_node().then_some(Fatal::NoToken))
    }
}
