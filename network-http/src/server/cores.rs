//! The cores of a node, by group: the server passes each message of a peer to the core of its group.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use litemap::LiteMap;
use openraft_adapters::{GroupServer, MailboxMap, RaftServer, RaftTypeConfig};
use openraft_engine::{ClusterId, ClusterVersion};
use parking_lot::RwLock;
use tokio::sync::watch;

use super::guard::Guard;
use super::intake::Intake;
use crate::tokens::TokenSet;
use crate::transfers::SnapshotTransfers;
use crate::wire::FIRST_GROUP;
use crate::wire::handshake::MemberCall;

/// The registry of a node's cores, to which the server passes the messages of peers. Clones share it.
///
/// It starts empty, because the server must answer clients and bootstrap requests before a core can start.
/// Until there is a core, peers are asked to retry.
///
/// Most nodes have one core, for group 0. Register others with [`add`](RaftSlot::add).
pub struct RaftSlot<C: RaftTypeConfig>(Arc<Cores<C>>);

struct Cores<C: RaftTypeConfig> {
    /// The core of group 0. It is stored separately, because most nodes have no other.
    first: OnceLock<Arc<dyn RaftServer<C>>>,
    others: RwLock<LiteMap<u64, Arc<dyn RaftServer<C>>>>,
    /// The snapshots that peers send to the cores.
    snapshots: Arc<Intake>,
    /// Answers requests about groups, if this node can have several.
    groups: OnceLock<Arc<dyn GroupServer<C>>>,
    /// The bytes of all messages of peers.
    received: Arc<AtomicU64>,
    /// Keeps peers without the token away from the cores.
    guard: Arc<Guard>,
    /// See [`RaftSlot::called_as_any_member`].
    caller: watch::Sender<Option<MemberCall<C::NodeId>>>,
}

impl<C: RaftTypeConfig> RaftSlot<C> {
    /// Creates an empty registry.
    pub fn new() -> Self {
        Self::with_transfers(SnapshotTransfers::default())
    }

    /// Creates an empty registry whose cores receive snapshots within the limits of `transfers`.
    pub fn with_transfers(transfers: SnapshotTransfers) -> Self {
        let snapshots = Arc::new(Intake::new(transfers));
        Self(Arc::new(Cores {
            first: OnceLock::new(),
            others: RwLock::default(),
            snapshots,
            groups: OnceLock::new(),
            received: Arc::default(),
            guard: Arc::default(),
            caller: watch::Sender::new(None),
        }))
    }

    /// Refuses snapshots that cannot fit, before they are sent. `free_space` returns how many bytes one may take, or
    /// `None` if that is not known. Only the first call has an effect.
    ///
    /// Even without it, a transfer that could not be stored delays the next one. With it, that delay ends when space is
    /// freed.
    pub fn measure_space_with(&self, free_space: impl Fn() -> Option<u64> + Send + Sync + 'static) {
        self.0.snapshots.free_space.get_or_init(|| Box::new(free_space));
    }

    /// Makes `traffic` also report the bytes that peers send to these cores.
    pub fn with_received(&self, mut traffic: crate::Traffic<C::NodeId>) -> crate::Traffic<C::NodeId> {
        traffic.1 = self.0.received.clone();
        traffic
    }

    /// Sets the core of group 0. If there already is one, changes nothing and returns `false`.
    pub fn set(&self, raft: Arc<dyn RaftServer<C>>) -> bool {
        self.0.first.set(raft).is_ok()
    }

    /// The core of group 0, if it has started.
    pub fn get(&self) -> Option<&Arc<dyn RaftServer<C>>> {
        self.0.first.get()
    }

    /// Sets the core of a group. If there is one already, changes nothing and returns `false`.
    pub fn add(&self, group: u64, raft: Arc<dyn RaftServer<C>>) -> bool {
        if group == FIRST_GROUP {
            return self.set(raft);
        }
        let mut others = self.0.others.write();
        if others.contains_key(&group) {
            return false;
        }
        others.insert(group, raft);
        true
    }

    /// Removes the core of a group, so that messages for it are refused. The core of group 0 stays until the
    /// server stops. Returns whether a core was removed.
    pub fn remove(&self, group: u64) -> bool {
        let removed = self.0.others.write().remove(&group).is_some();
        if removed {
            self.0.snapshots.remove(group);
        }
        removed
    }

    /// The core of a group, if it has started.
    pub fn of_group(&self, group: u64) -> Option<Arc<dyn RaftServer<C>>> {
        if group == FIRST_GROUP {
            return self.get().cloned();
        }
        self.0.others.read().get(&group).cloned()
    }

    /// Sets the tokens that peers may send. Call it before the server starts. The server reloads their file
    /// every ten seconds, and does not bootstrap a cluster with a node of this release that lacks the token.
    /// If tokens are already set, changes nothing and returns `false`.
    ///
    /// A request to the application without one of them is still passed on, but its connection ends after the
    /// answer.
    pub fn set_tokens(&self, tokens: TokenSet) -> bool {
        self.0.guard.tokens.set(tokens).is_ok()
    }

    /// Declares that this node's transport does not send its [token](Self::set_tokens). Call it before the
    /// server starts. The server then requires no token during bootstrap, and reports this to nodes that
    /// compare tokens.
    pub fn sends_no_token(&self) {
        self.0.guard.sends_none.store(true, Ordering::SeqCst);
    }

    /// Sets whether every request under `/raft/` needs a token with the role [node](crate::Role::Node). While
    /// it does, open streams without one are closed. The default is `false`.
    pub fn demand_token(&self, demanded: bool) {
        self.0.guard.demand(demanded);
    }

    /// Also requires the token whenever `condition` holds, but only for requests that read this node's log,
    /// snapshots or groups. A leader needs none of those to bring this node up to date. `condition` must not
    /// block. If a condition is already set, changes nothing and returns `false`.
    pub fn demand_token_for_data(&self, condition: impl Fn() -> bool + Send + Sync + 'static) -> bool {
        self.0.guard.guards_data.set(Box::new(condition)).is_ok()
    }

    /// Completes when a member of a cluster with this node's cluster name contacts this node by its id,
    /// although this node is not in a cluster. Returns that member and its cluster. Unless this node has
    /// asked to bootstrap or join a cluster, the member knows it under a different store id.
    ///
    /// If this node uses certificates or tokens, only a caller with a node's certificate and token counts.
    pub fn called_as_member(&self) -> impl Future<Output = (C::NodeId, ClusterId)> + Send + use<C> {
        self.member_call(|call| call.is_for_me).map(|call| (call.from, call.cluster_id))
    }

    /// Like [`called_as_member`](Self::called_as_member), but the call may have any node id and cluster name.
    /// Returns the caller's id, the id of the member that it expects at this address, and their cluster.
    pub fn called_as_any_member(
        &self,
    ) -> impl Future<Output = (C::NodeId, C::NodeId, ClusterId)> + Send + use<C> {
        self.member_call(|_| true).map(|call| (call.from, call.to, call.cluster_id))
    }

    fn member_call(
        &self,
        counts: fn(&MemberCall<C::NodeId>) -> bool,
    ) -> impl Future<Output = MemberCall<C::NodeId>> + Send + use<C> {
        let mut caller = self.0.caller.subscribe();
        async move {
            match caller.wait_for(|call| call.as_ref().is_some_and(counts)).await.map(|call| call.clone()) {
                Ok(Some(call)) => call,
                _ => std::future::pending().await,
            }
        }
    }

    pub(super) fn record_member_call(&self, call: MemberCall<C::NodeId>) {
        // Another call must not replace one that `called_as_member` has yet to see.
        self.0.caller.send_modify(|last| {
            if call.is_for_me || !last.as_ref().is_some_and(|last| last.is_for_me) {
                *last = Some(call);
            }
        });
    }

    pub(super) fn received(&self) -> &Arc<AtomicU64> {
        &self.0.received
    }

    pub(super) fn guard(&self) -> &Arc<Guard> {
        &self.0.guard
    }

    /// Answers requests about groups, if this node can have several.
    pub(super) fn group_server(&self) -> Option<&Arc<dyn GroupServer<C>>> {
        self.0.groups.get()
    }

    pub(super) fn snapshots(&self) -> &Arc<Intake> {
        &self.0.snapshots
    }

    /// The cluster version, or `None` if there is no core. Group 0 gets a new version first. The other groups
    /// are only consulted if group 0 has no core, because there may be thousands.
    pub(super) fn version(&self) -> Option<ClusterVersion> {
        if let Some(first) = self.get() {
            return Some(first.cluster_version());
        }
        let others = self.0.others.read();
        others.values().map(|raft| raft.cluster_version()).max()
    }
}

impl<C: RaftTypeConfig> MailboxMap<C> for RaftSlot<C> {
    fn open(&self, group: u64, replica: Arc<dyn RaftServer<C>>) {
        self.remove(group);
        self.add(group, replica);
    }

    fn close(&self, group: u64) {
        self.remove(group);
    }

    fn answer_by(&self, server: Arc<dyn GroupServer<C>>) {
        // There is only one for a node.
        let _ = self.0.groups.set(server);
    }
}

impl<C: RaftTypeConfig> Default for RaftSlot<C> {
    fn default() -> Self {
        Self::new()
    }
}

impl<C: RaftTypeConfig> Clone for RaftSlot<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: RaftTypeConfig> fmt::Debug for RaftSlot<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.version().is_some() { "RaftSlot(running)" } else { "RaftSlot(empty)" })
    }
}
