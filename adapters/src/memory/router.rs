//! `MemRouter`: a network inside one process. A test can cut its connections.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;

use super::faults::{Fate, Faults, MessageKind, Transit};
use super::link::{MemNetwork, deliver_late};
use crate::{
    Env, GroupNetwork, GroupReply, GroupRequest, GroupServer, MailboxMap, NetworkError, RaftNetwork,
    RaftNetworkFactory, RaftServer, RaftTypeConfig,
};

/// Carries messages between the nodes of one process. It is cheap to clone, and all clones are the same
/// network.
///
/// Nodes are found by their ids; addresses are ignored. A call to a node that is not registered fails
/// immediately. If the connection is [cut](MemRouter::cut), messages are lost, and the sender waits until it
/// times out, as on a real network. The receiver shares the entries with the sender; they are neither copied
/// nor encoded.
///
/// ```no_run
/// # openraft_adapters::declare_raft_types!(T: D = String);
/// # use std::sync::Arc;
/// # use openraft_adapters::{memory::MemRouter, Env, RaftServer};
/// # fn demo(server_of_node_1: Arc<dyn RaftServer<T>>) {
/// let router = MemRouter::<T>::new();
/// let network_of_node_1 = router.factory(1, Env::tokio());
/// router.register(1, server_of_node_1);
/// router.isolate(1);
/// router.heal();
/// # }
/// ```
pub struct MemRouter<C: RaftTypeConfig> {
    pub(super) shared: Arc<RouterState<C>>,
}

pub(super) struct RouterState<C: RaftTypeConfig> {
    topology: Mutex<Topology<C>>,
    /// Counts the changes of the topology, so that a stream need not check it for every message.
    version: AtomicU64,
}

/// A node's id, and its server for requests about groups.
type NodeAndGroupServer<C> = (<C as RaftTypeConfig>::NodeId, Arc<dyn GroupServer<C>>);

struct Topology<C: RaftTypeConfig> {
    /// The replicas, by node and group.
    servers: BTreeMap<(C::NodeId, u64), Arc<dyn RaftServer<C>>>,
    /// The servers for requests about groups, by address.
    group_servers: BTreeMap<C::Node, NodeAndGroupServer<C>>,
    /// Pairs of sender and receiver between which all messages are lost.
    cuts: BTreeSet<(C::NodeId, C::NodeId)>,
    faults: Option<Box<dyn Faults<C::NodeId>>>,
}

impl<C: RaftTypeConfig> Clone for MemRouter<C> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<C: RaftTypeConfig> Default for MemRouter<C> {
    fn default() -> Self {
        Self::new()
    }
}

impl<C: RaftTypeConfig> fmt::Debug for MemRouter<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let topology = self.shared.lock();
        f.debug_struct("MemRouter")
            .field("nodes", &topology.servers.keys().collect::<Vec<_>>())
            .field("cuts", &topology.cuts)
            .field("faults", &topology.faults.is_some())
            .finish()
    }
}

impl<C: RaftTypeConfig> MemRouter<C> {
    /// A network without nodes.
    pub fn new() -> Self {
        let topology = Topology {
            servers: BTreeMap::new(),
            group_servers: BTreeMap::new(),
            cuts: BTreeSet::new(),
            faults: None,
        };
        Self { shared: Arc::new(RouterState { topology: Mutex::new(topology), version: AtomicU64::new(0) }) }
    }

    /// The network for `node`, initially for group 0. Its timeouts and delays use the clock of `env`.
    pub fn factory(&self, node: C::NodeId, env: Env) -> MemNetworkFactory<C> {
        MemNetworkFactory { shared: self.shared.clone(), node, group: 0, env }
    }

    /// Sends messages for group 0 on `node` to `server` from now on. Streams to an earlier server break.
    pub fn register(&self, node: C::NodeId, server: Arc<dyn RaftServer<C>>) {
        self.register_group(node, 0, server);
    }

    /// Sends messages for `group` on `node` to `server` from now on. Streams to an earlier server break.
    pub fn register_group(&self, node: C::NodeId, group: u64, server: Arc<dyn RaftServer<C>>) {
        self.change(|topology| {
            topology.servers.insert((node, group), server);
        });
    }

    /// Removes `node` with all its groups, as if its process had ended: calls to it fail, and streams to it
    /// break.
    pub fn unregister(&self, node: C::NodeId) {
        self.change(|topology| {
            topology.servers.retain(|(other, _), _| *other != node);
            topology.group_servers.retain(|_, (other, _)| *other != node);
        });
    }

    /// Removes one group from `node`.
    pub fn unregister_group(&self, node: C::NodeId, group: u64) {
        self.change(|topology| {
            topology.servers.remove(&(node, group));
        });
    }

    /// Registers the replicas of `node`, which has the address `address`.
    pub fn mailboxes(&self, node: C::NodeId, address: C::Node) -> Arc<dyn MailboxMap<C>> {
        Arc::new(MemMailboxes { router: self.clone(), node, address })
    }

    /// Drops all messages from `from` to `to`; the other direction still works. This includes answers: `from`
    /// receives requests from `to`, but its answers are lost.
    pub fn cut(&self, from: C::NodeId, to: C::NodeId) {
        self.change(|topology| {
            topology.cuts.insert((from, to));
        });
    }

    /// Drops all messages between the two sets of nodes. Nodes in neither set keep all their connections.
    pub fn partition(&self, one: &[C::NodeId], other: &[C::NodeId]) {
        self.change(|topology| {
            for a in one {
                for b in other {
                    topology.cuts.extend([(*a, *b), (*b, *a)]);
                }
            }
        });
    }

    /// Drops all messages between `node` and every node that is currently registered.
    pub fn isolate(&self, node: C::NodeId) {
        self.change(|topology| {
            let others = topology.servers.keys().map(|(other, _)| *other).filter(|other| *other != node);
            topology.cuts.extend(others.flat_map(|other| [(node, other), (other, node)]));
        });
    }

    /// Repairs the connection from `from` to `to`.
    pub fn mend(&self, from: C::NodeId, to: C::NodeId) {
        self.change(|topology| {
            topology.cuts.remove(&(from, to));
        });
    }

    /// Repairs all connections. Messages that were lost stay lost, and [`set_faults`](MemRouter::set_faults)
    /// stays in force.
    pub fn heal(&self) {
        self.change(|topology| topology.cuts.clear());
    }

    /// From now on, `faults` decides what happens to each message. Open streams break.
    pub fn set_faults(&self, faults: impl Faults<C::NodeId>) {
        self.change(|topology| topology.faults = Some(Box::new(faults)));
    }

    /// From now on, all messages arrive immediately, unless their connection is cut. Open streams break.
    pub fn clear_faults(&self) {
        self.change(|topology| topology.faults = None);
    }

    fn change(&self, change: impl FnOnce(&mut Topology<C>)) {
        change(&mut self.shared.lock());
        self.shared.version.fetch_add(1, Ordering::Release);
    }
}

/// What would happen to a message now.
pub(super) enum Route<C: RaftTypeConfig> {
    /// The receiver is not registered.
    Gone,
    /// It is lost.
    Cut,
    /// It arrives immediately.
    Open(Arc<dyn RaftServer<C>>),
    /// `Faults` decides for each message.
    Faulty,
}

impl<C: RaftTypeConfig> RouterState<C> {
    fn lock(&self) -> MutexGuard<'_, Topology<C>> {
        self.topology.lock().expect("`Faults::fate` must not panic")
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(super) fn route(&self, from: C::NodeId, to: C::NodeId, group: u64) -> Route<C> {
        let topology = self.lock();
        match topology.servers.get(&(to, group)) {
            None => Route::Gone,
            Some(_) if topology.faults.is_some() => Route::Faulty,
            Some(_) if topology.cuts.contains(&(from, to)) => Route::Cut,
            Some(server) => Route::Open(server.clone()),
        }
    }

    pub(super) fn is_cut(&self, from: C::NodeId, to: C::NodeId) -> bool {
        self.lock().cuts.contains(&(from, to))
    }

    pub(super) fn server(&self, node: C::NodeId, group: u64) -> Option<Arc<dyn RaftServer<C>>> {
        self.lock().servers.get(&(node, group)).cloned()
    }

    /// Decides what happens to this message. `Faults` is not consulted if the connection is cut.
    pub(super) fn fate(&self, message: &Transit<C::NodeId>) -> Fate {
        let mut topology = self.lock();
        if topology.cuts.contains(&(message.from, message.to)) {
            return Fate::Drop;
        }
        topology.faults.as_mut().map_or(Fate::Deliver, |faults| faults.fate(message))
    }
}

pub(super) fn gone(target: impl fmt::Display) -> NetworkError {
    NetworkError::unreachable_because(target, "no such node is registered")
}

/// Creates the connections of one node. See [`MemRouter::factory`].
pub struct MemNetworkFactory<C: RaftTypeConfig> {
    shared: Arc<RouterState<C>>,
    node: C::NodeId,
    group: u64,
    env: Env,
}

impl<C: RaftTypeConfig> Clone for MemNetworkFactory<C> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), node: self.node, group: self.group, env: self.env.clone() }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for MemNetworkFactory<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemNetworkFactory({})", self.node)
    }
}

impl<C: RaftTypeConfig> RaftNetworkFactory<C> for MemNetworkFactory<C> {
    fn network(&self, target: C::NodeId, _node: &C::Node) -> Arc<dyn RaftNetwork<C>> {
        Arc::new(MemNetwork {
            shared: self.shared.clone(),
            from: self.node,
            to: target,
            group: self.group,
            env: self.env.clone(),
        })
    }

    fn for_group(&self, group: u64) -> Option<Arc<dyn RaftNetworkFactory<C>>> {
        Some(Arc::new(Self { group, ..self.clone() }))
    }
}

#[async_trait]
impl<C: RaftTypeConfig> GroupNetwork<C> for MemNetworkFactory<C> {
    /// Fails immediately if the connection is cut. [`Faults`] sees this request as a [`MessageKind::ReadIndex`].
    async fn ask_about_group(
        &self,
        node: &C::Node,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> Result<GroupReply<C::Node>, NetworkError> {
        let found = self.shared.lock().group_servers.get(node).cloned();
        let reachable = found
            .filter(|(id, _)| !self.shared.is_cut(self.node, *id) && !self.shared.is_cut(*id, self.node));
        let Some((id, server)) = reachable else { return Err(gone(format!("{node:?}"))) };
        let kind = MessageKind::ReadIndex;
        let delivery = async move { Some(server.answer(request).await) };
        let answer = match self.shared.fate(&Transit { from: self.node, to: id, kind, reply: false }) {
            Fate::Deliver => delivery.await,
            Fate::Delay(delay) => deliver_late(&self.env, delay, delivery).await,
            Fate::Drop => pending().await,
        };
        match self.shared.fate(&Transit { from: id, to: self.node, kind, reply: true }) {
            Fate::Deliver => {}
            Fate::Delay(delay) => self.env.sleep(delay).await,
            Fate::Drop => pending().await,
        }
        answer.ok_or_else(|| gone(id))
    }

    async fn ask_node_about_group(
        &self,
        target: C::NodeId,
        node: &C::Node,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> Result<GroupReply<C::Node>, NetworkError> {
        let found = self.shared.lock().group_servers.get(node).map(|(id, _)| *id);
        if found != Some(target) {
            return Err(gone(target));
        }
        self.ask_about_group(node, request).await
    }
}

/// The replicas of one node, in the router.
struct MemMailboxes<C: RaftTypeConfig> {
    router: MemRouter<C>,
    node: C::NodeId,
    address: C::Node,
}

impl<C: RaftTypeConfig> MailboxMap<C> for MemMailboxes<C> {
    fn open(&self, group: u64, replica: Arc<dyn RaftServer<C>>) {
        self.router.register_group(self.node, group, replica);
    }

    fn close(&self, group: u64) {
        self.router.unregister_group(self.node, group);
    }

    fn answer_by(&self, server: Arc<dyn GroupServer<C>>) {
        self.router.change(|topology| {
            topology.group_servers.insert(self.address.clone(), (self.node, server));
        });
    }
}
