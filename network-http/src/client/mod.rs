//! The client side: [`HttpNetwork`] gives each group a [`Peer`] for each node to which its core sends
//! messages. Behind the peers of all groups there is one [`Route`] to each node.
//!
//! Only this file, `peer` and `target` know the application's types. They encode and decode, and call the
//! rest through plain functions and boxed futures, so that it is compiled once and not in every application.
//!
//! - `peer`: one node, as the core of one group calls it.
//! - `route`: the address and the connections of one node. `target`: who that node is. `group_route`: one
//!   group's use of it.
//! - `shared`: what all routes share.
//! - `dialer`: opens connections, also for other clients of nodes. `resolver`: finds the socket addresses
//!   for it.
//! - `connect`: does the handshake on a new connection.
//! - `bulk`: settings for connections that carry much data.
//! - `outage`: when to try again after an error, and what to log. `troubles` lists these errors.
//! - `control`: the connection for votes and heartbeats.
//! - `append_connection`: a connection for the appends of several groups. `append`: the stream of one group
//!   on it.
//! - `plain`: one-off requests on their own connection, such as to bootstrap or join a cluster, or for repair.
//! - `snapshot`: a connection for one snapshot. `sent`: how much of a snapshot was sent.

mod append;
mod append_connection;
mod bulk;
mod connect;
mod control;
mod dialer;
mod group_route;
mod outage;
mod peer;
mod plain;
mod resolver;
mod route;
mod sent;
mod shared;
mod snapshot;
mod target;
mod troubles;

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use litemap::LiteMap;
use openraft_adapters::{
    FormReply, FormRequest, FormationNetwork, GroupNetwork, GroupReply, GroupRequest, IdentityStore,
    JoinNetwork, JoinReply, JoinRequest, NetworkError, RaftNetwork, RaftNetworkFactory, RaftTypeConfig,
    codec,
};
use openraft_engine::{BasicNode, ClusterVersion, Replica};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::options::HttpOptions;
use crate::tls::Tls;
use crate::tokens::TokenSet;
use crate::traffic::Traffic;
use crate::transfers::SnapshotTransfers;
use crate::wire::addressing::NodeName;
use crate::wire::{self, FIRST_GROUP, FORM_PATH, GROUP_PATH, JOIN_PATH, TOKEN_PATH};
pub use connect::innermost;
pub use dialer::Dialer;
use group_route::GroupRoute;
use peer::Peer;
use plain::PlainError;
pub use resolver::{Dns, Resolver};
use route::Route;
use shared::{SharedClient, describe};
use target::{OtherAddresses, TargetNode};
use troubles::Outages;
pub use troubles::Troubles;

/// Where a node listens.
pub trait PeerAddress {
    /// The address as `host:port`. The host is a name or an IP address; one with colons is in brackets.
    fn address(&self) -> String;
}

impl PeerAddress for BasicNode {
    fn address(&self) -> String {
        self.addr.clone()
    }
}

/// Returns the address of a node.
type AddressOf<N> = Box<dyn Fn(&N) -> String + Send + Sync>;

/// What the networks of all groups share.
struct NetworkState<C: RaftTypeConfig> {
    client: Arc<SharedClient>,
    identity: Arc<dyn IdentityStore<C>>,
    address: AddressOf<C::Node>,
    /// The routes that are in use, by node and address.
    routes: Mutex<Routes<C::NodeId>>,
    /// For each of these routes, whether the node can be reached.
    outages: Outages<C::NodeId>,
    traffic: Traffic<C::NodeId>,
    /// `None` if the network connects only to the addresses in the membership.
    other_addresses: Arc<Mutex<Option<OtherAddresses<C::NodeId>>>>,
}

impl<C: RaftTypeConfig> NetworkState<C> {
    /// The route to `target` at `address`. There is one as long as any group uses it.
    fn route(&self, target: C::NodeId, address: String) -> Arc<Route> {
        let mut routes = self.routes.lock();
        let key = (target, address);
        if let Some(route) = routes.get(&key).and_then(Weak::upgrade) {
            return route;
        }
        routes.retain(|_, route| route.strong_count() > 0);
        let identity = self.identity.clone();
        let other_addresses = self.other_addresses.clone();
        let route = Route::new(
            self.client.clone(),
            Box::new(TargetNode { node_id: target, identity, other_addresses }),
            target.to_string(),
            key.1.clone(),
            self.identity.identity().replica.store_id,
            self.traffic.of(target),
        );
        routes.insert(key.clone(), Arc::downgrade(&route));
        let mut outages = self.outages.lock();
        outages.retain(|_, outage| outage.strong_count() > 0);
        outages.insert(key, Arc::downgrade(&route.outage));
        route
    }
}

type Routes<NID> = LiteMap<(NID, String), Weak<Route>>;

/// The network over HTTP/2, for the core. Clones are handles to the same network.
///
/// Each value belongs to one group, initially group 0, which is the only group on most nodes.
/// [`for_group`](RaftNetworkFactory::for_group) returns the same network for another group. All groups share
/// the connections to each node.
///
/// At every handshake, this node's identity is read from the identity store. So the network can be created
/// before the cluster is bootstrapped. It must be used within a tokio runtime with I/O and time enabled.
pub struct HttpNetwork<C: RaftTypeConfig> {
    shared: Arc<NetworkState<C>>,
    group: u64,
}

impl<C: RaftTypeConfig> Clone for HttpNetwork<C> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), group: self.group }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for HttpNetwork<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpNetwork")
            .field("group", &self.group)
            .field("options", &self.shared.client.options)
            .finish_non_exhaustive()
    }
}

impl<C: RaftTypeConfig> HttpNetwork<C> {
    /// A network for a node type that contains the address.
    pub fn new(identity: Arc<dyn IdentityStore<C>>, options: HttpOptions) -> Self
    where
        C::Node: PeerAddress,
    {
        Self::with_addresses(identity, options, C::Node::address)
    }

    /// A network that gets the address of each node from `address`, as `host:port`.
    pub fn with_addresses(
        identity: Arc<dyn IdentityStore<C>>,
        options: HttpOptions,
        address: impl Fn(&C::Node) -> String + Send + Sync + 'static,
    ) -> Self {
        let shared = NetworkState {
            client: SharedClient::new(options),
            identity,
            address: Box::new(address),
            routes: Mutex::default(),
            outages: Outages::default(),
            traffic: Traffic::default(),
            other_addresses: Arc::default(),
        };
        Self { shared: Arc::new(shared), group: FIRST_GROUP }
    }

    /// Uses `tls` for all new connections to other nodes.
    #[must_use]
    pub fn with_tls(self, tls: Tls) -> Self {
        self.change_dialer(|dialer| dialer.with_tls(tls))
    }

    /// Sends the first of `tokens` with all new requests and streams.
    #[must_use]
    pub fn with_tokens(self, tokens: TokenSet) -> Self {
        *self.shared.client.tokens.lock() = Some(tokens);
        self
    }

    /// Sets the resolver for the addresses of other nodes, for all new connections. The default is the
    /// system's name service.
    #[must_use]
    pub fn with_resolver(self, resolver: Arc<dyn Resolver>) -> Self {
        self.change_dialer(|dialer| dialer.with_resolver(resolver))
    }

    /// Uses `dialer` for all new connections. Networks that use clones of one dialer share its cached lookups.
    #[must_use]
    pub fn with_dialer(self, dialer: Dialer) -> Self {
        self.change_dialer(|_| dialer)
    }

    fn change_dialer(self, change: impl FnOnce(Dialer) -> Dialer) -> Self {
        let changed = change(self.dialer());
        *self.shared.client.dialer.lock() = changed;
        self
    }

    /// Returns a dialer that connects to other nodes like this network does, for the application's own
    /// requests.
    pub fn dialer(&self) -> Dialer {
        self.shared.client.dialer()
    }

    /// Applies the limits of `transfers` to all new outgoing snapshots.
    #[must_use]
    pub fn with_transfers(self, transfers: SnapshotTransfers) -> Self {
        *self.shared.client.transfers.lock() = transfers;
        self
    }

    /// Sets fallback addresses for these nodes, as given by an operator. They are tried if a node does not
    /// answer at the address that the core knows, for example because all nodes moved at the same time. After
    /// this call, the last address at which a node answered is also a fallback. As always, the handshake
    /// checks that the right node answers.
    pub fn look_also_at<'a>(&self, nodes: impl IntoIterator<Item = (&'a C::NodeId, &'a C::Node)>) {
        let mut addresses = LiteMap::new();
        for (id, node) in nodes {
            addresses.insert(*id, (self.shared.address)(node));
        }
        let mut known = self.shared.other_addresses.lock();
        let answered = known.take().map(|known| known.answered).unwrap_or_default();
        *known = Some(OtherAddresses { given: addresses, answered });
    }

    /// A handle that lists the peers that cannot be reached, or that refuse messages.
    pub fn troubles(&self) -> Troubles<C::NodeId> {
        Troubles(self.shared.outages.clone())
    }

    /// A handle to the counters of what is sent to peers.
    pub fn traffic(&self) -> Traffic<C::NodeId> {
        self.shared.traffic.clone()
    }

    /// Asks whether `target` sends the same token as this node. If it does, returns the replica that has
    /// answered. `None` if it runs an earlier release, which sends no token.
    ///
    /// # Errors
    /// If it does not answer, has no token, or sends another one.
    pub async fn compare_token(
        &self,
        target: C::NodeId,
        node: &C::Node,
    ) -> Result<Option<Replica<C::NodeId>>, NetworkError> {
        let address = (self.shared.address)(node);
        match self
            .ask((TOKEN_PATH, "token comparison"), &describe(&target, &address), &address, &(), None)
            .await
        {
            Ok(replica) => Ok(Some(replica)),
            Err(PlainError::UnknownPath { .. }) => Ok(None),
            Err(PlainError::Network(error)) => Err(error),
        }
    }

    /// Sends a request about a group to `target`, or if that is `None`, to whichever node of this cluster has
    /// the address.
    async fn ask_in_cluster(
        &self,
        target: Option<C::NodeId>,
        node: &C::Node,
        request: &GroupRequest<C::NodeId, C::Node>,
    ) -> Result<GroupReply<C::Node>, NetworkError> {
        let address = (self.shared.address)(node);
        let name = target.map_or_else(|| address.clone(), |target| describe(&target, &address));
        let recipient = NodeName::new(self.shared.identity.identity().cluster_id, target);
        Ok(self.ask((GROUP_PATH, "group"), &name, &address, request, Some(recipient)).await?)
    }

    /// Sends a plain request to `path`. `what` describes it in errors. Group requests name their recipient in
    /// `recipient`, and their connection is kept for reuse.
    async fn ask<Q: Serialize, A: DeserializeOwned>(
        &self,
        (path, what): (&'static str, &str),
        target: &str,
        address: &str,
        request: &Q,
        recipient: Option<NodeName>,
    ) -> Result<A, PlainError> {
        let answer =
            self.shared.client.ask(path, target, address, wire::to_payload(request), recipient).await?;
        codec::decode_value(&answer).map_err(|e| {
            let reason = format!("its reply to a {what} request cannot be decoded: {e}");
            NetworkError::unreachable_because(target, reason).into()
        })
    }
}

impl<C: RaftTypeConfig> RaftNetworkFactory<C> for HttpNetwork<C> {
    fn network(&self, target: C::NodeId, node: &C::Node) -> Arc<dyn RaftNetwork<C>> {
        let route = self.shared.route(target, (self.shared.address)(node));
        let to = GroupRoute::new(route, self.group);
        Arc::new(Peer { node_id: target, identity: self.shared.identity.clone(), to })
    }

    fn for_group(&self, group: u64) -> Option<Arc<dyn RaftNetworkFactory<C>>> {
        Some(Arc::new(Self { shared: self.shared.clone(), group }))
    }

    fn use_version(&self, version: ClusterVersion) {
        self.shared.client.version.fetch_max(version.0, Ordering::Relaxed);
    }
}

#[async_trait]
impl<C: RaftTypeConfig> FormationNetwork<C> for HttpNetwork<C> {
    async fn form(
        &self,
        target: C::NodeId,
        node: &C::Node,
        request: FormRequest<C::NodeId>,
    ) -> Result<FormReply<C::NodeId>, NetworkError> {
        let address = (self.shared.address)(node);
        Ok(self.ask((FORM_PATH, "bootstrap"), &describe(&target, &address), &address, &request, None).await?)
    }
}

#[async_trait]
impl<C: RaftTypeConfig> JoinNetwork<C> for HttpNetwork<C> {
    async fn join(
        &self,
        member: &C::Node,
        request: JoinRequest<C::NodeId, C::Node>,
    ) -> Result<JoinReply<C::Node>, NetworkError> {
        let address = (self.shared.address)(member);
        Ok(self.ask((JOIN_PATH, "join"), &address, &address, &request, None).await?)
    }
}

#[async_trait]
impl<C: RaftTypeConfig> GroupNetwork<C> for HttpNetwork<C> {
    async fn ask_about_group(
        &self,
        node: &C::Node,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> Result<GroupReply<C::Node>, NetworkError> {
        self.ask_in_cluster(None, node, &request).await
    }

    async fn ask_node_about_group(
        &self,
        target: C::NodeId,
        node: &C::Node,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> Result<GroupReply<C::Node>, NetworkError> {
        self.ask_in_cluster(Some(target), node, &request).await
    }
}
