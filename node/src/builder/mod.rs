//! `NodeBuilder`: describes a node, and starts it.
//!
//! This file has the methods that every builder has; `of_app` and `of_parts` have the others. `start` has the
//! startup steps that need the application's types, and `starting` the others. `bind` validates the
//! `settings` with `base::check`, and binds the ports.

mod bind;
mod early;
mod network;
pub(crate) mod of_app;
mod of_parts;
pub(crate) mod parts;
mod port;
mod settings;
mod start;
mod starting;
mod storage;

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft_adapters::Env;
use openraft_client::Token;
use openraft_core::Config;
use openraft_engine::BasicNode;
use openraft_network_http::{HttpOptions, Resolver, Role, ServerLimits, ServerTls, SnapshotLimits, Tls};
use tokio::net::TcpListener;

use self::settings::Settings;
use crate::base::requirements::{NodeNetwork, NodeTypeConfig};
use crate::http::access::probes::ProbePaths;

/// Describes a node and starts it. Made by [`Node::builder`](crate::Node::builder),
/// [`Node::builder_on`](crate::Node::builder_on) or [`RaftNode::builder`](crate::RaftNode::builder); `M` is
/// what the state machine comes from.
pub struct NodeBuilder<C: NodeTypeConfig, M> {
    settings: Settings,
    network: Option<Arc<dyn NodeNetwork<C>>>,
    machine: M,
}

impl<C: NodeTypeConfig, M> NodeBuilder<C, M> {
    fn new(machine: M) -> Self {
        Self { settings: Settings::new(), network: None, machine }
    }

    /// The nodes that form the cluster, `(id, "host:port")`, this one among them: the same list on every
    /// node. It is used once; a directory that belongs to a cluster knows its members. A node that is listed
    /// alone [listens](Self::listen_before_forming) for a moment at its very first start.
    pub fn cluster<S: Into<String>>(mut self, nodes: impl IntoIterator<Item = (u64, S)>) -> Self {
        self.settings.cluster =
            nodes.into_iter().map(|(id, address)| (id, BasicNode::new(address))).collect();
        self
    }

    /// Joins a cluster that exists, instead of forming one: `members` are addresses, `"host:port"`, of which
    /// one that answers is enough. The node becomes a voter by itself once it has caught up. Used once, as
    /// [`cluster`](Self::cluster) is. [`listen`](Self::listen) must say where the others find this node, or
    /// [`advertise`](Self::advertise), where that differs.
    pub fn join<S: Into<String>>(mut self, members: impl IntoIterator<Item = S>) -> Self {
        self.settings.join = members.into_iter().map(BasicNode::new).collect();
        self
    }

    /// The start fails unless the node's directory belongs to a cluster already. Set this after a restore or a
    /// recovery, and for the first node of a cluster that has grown. A node that is listed alone could otherwise
    /// form a second cluster if its volume is not mounted.
    pub fn existing(mut self) -> Self {
        self.settings.is_existing = true;
        self
    }

    /// Sets how long the very first start of a node that is listed alone takes. Default: 2 s. The node may have
    /// lost its directory. If a member of its cluster calls it in this time, it forms no second cluster, and waits
    /// for [`replace_member`](crate::RaftNode::replace_member). Give it more time if members pause longer between
    /// their calls, or find a new process only after a while. A test may give it none.
    pub fn listen_before_forming(mut self, time: std::time::Duration) -> Self {
        self.settings.listens_for = time;
        self
    }

    /// Compares the hashes of this node's states with those of the other members, with this pause. A majority of the voters
    /// decides which state is right, and the [verdict](crate::RaftNode::groups_health) names a replica that differs from it.
    /// Give all nodes the same pause. A state that does not change is hashed once, and a quiescent group is not woken.
    ///
    /// Only programs that know the same [version of the application](Self::app_version) compare. So raise that when you change
    /// the hash. Default: 60 s with [`fence_differing_states`](Self::fence_differing_states) or `Config::state_hash_every`,
    /// and otherwise never.
    #[doc(alias = "corruption check")]
    pub fn compare_states_every(mut self, pause: std::time::Duration) -> Self {
        self.settings.compares_every = Some(pause);
        self
    }

    /// With [`join`](Self::join): the node stays a learner. It receives the log, and has no vote. Beside
    /// [`cluster`](Self::cluster) this only causes a warning.
    pub fn learner(mut self) -> Self {
        self.settings.promote = false;
        self
    }

    /// With [`cluster`](Self::cluster): a node that has lost its directory, and that its cluster has removed,
    /// joins again only if `member replace` tells it to. By default it joins as soon as it sees that it is removed.
    pub fn rejoin_only_by_order(mut self) -> Self {
        self.settings.rejoins_by_itself = false;
        self
    }

    /// Where to listen, `host:port`, for peers and clients. Default: the node's own address in the list.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.settings.listen = Some(address.into());
        self
    }

    /// Also listens at `address`, `host:port`, for clients, operators and monitors, but not for other nodes.
    /// A firewall can then keep all but the nodes from the [first address](Self::listen), which still serves
    /// everything. Here, a node names no leader's address, and passes writes on instead.
    pub fn listen_clients(mut self, address: impl Into<String>) -> Self {
        self.settings.listen_also.push((address.into(), Role::Operator));
        self
    }

    /// Also listens at `address`, `host:port`, only for what a [monitor](Role::Monitor) may do: metrics,
    /// status and probes. The node requires the same credentials there.
    pub fn listen_metrics(mut self, address: impl Into<String>) -> Self {
        self.settings.listen_also.push((address.into(), Role::Monitor));
        self
    }

    /// Lets web pages of `origin`, such as `https://desk.example`, send changes to the library's routes and
    /// to those of `routes_for`. By default, only the node's own pages and programs that are no browsers may.
    /// A node without credentials then also serves a browser in plain text under the host of `origin`.
    pub fn trust_origin(mut self, origin: impl Into<String>) -> Self {
        self.settings.trusted_origins.push(origin.into());
        self
    }

    /// Gives the members names, by their ids. The status has them in the field `names`, and the page and the operator's
    /// commands show them. `names` is called for every status, and must not block.
    pub fn member_names(mut self, names: impl Fn() -> BTreeMap<u64, String> + Send + Sync + 'static) -> Self {
        self.settings.names = Some(Arc::new(names));
        self
    }

    /// Uses a listener that is bound already, for example by a test on port 0 or by a supervisor. The address
    /// for other nodes is set as usual. For a node that joins, it defaults to the listener's address.
    pub fn listener(mut self, listener: TcpListener) -> Self {
        self.settings.listener = Some(listener);
        self
    }

    /// Also serves everything on this listener, as at the [first address](Self::listen).
    pub fn further_listener(mut self, listener: TcpListener) -> Self {
        self.settings.further_listeners.push(listener);
        self
    }

    /// With [`join`](Self::join): where the others find this node, `host:port`, if that is not where it
    /// listens, as with `0.0.0.0` or behind a forwarded port. In a list given to [`cluster`](Self::cluster)
    /// every node has its address, and another one here only causes a warning.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.settings.advertise = Some(address.into());
        self
    }

    /// Changes the configuration: timeouts, limits, snapshots.
    pub fn config(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.settings.config);
        self
    }

    /// Uses this network for messages to peers, instead of HTTP/2. Its server must pass incoming messages to
    /// [`RaftNode::raft`](crate::RaftNode::raft),
    /// [`RaftNode::formation_server`](crate::RaftNode::formation_server) and
    /// [`RaftNode::join_server`](crate::RaftNode::join_server). Orders for the leader and the admin routes
    /// still use HTTP, at the node's address.
    pub fn network(mut self, network: impl NodeNetwork<C>) -> Self {
        self.network = Some(Arc::new(network));
        self
    }

    /// Changes the timeouts and limits of the network over HTTP/2, and of the server.
    pub fn http(mut self, change: impl FnOnce(&mut HttpOptions, &mut ServerLimits)) -> Self {
        change(&mut self.settings.options, &mut self.settings.limits);
        self
    }

    /// Encrypts the connections to the other nodes and those of clients, which must all show a certificate.
    /// Without this, whoever reaches the port can read and change everything. [`TlsMode`](crate::TlsMode)
    /// says how a running cluster changes to it.
    #[doc(alias = "mTLS")]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.settings.tls = Some(tls);
        self
    }

    /// Shows in the node's metrics when the certificates of a further port of the application end. The node
    /// neither uses nor reloads them.
    pub fn server_tls(mut self, tls: ServerTls) -> Self {
        self.settings.server_tls = Some(tls);
        self
    }

    /// Sets the resolver for the addresses of other nodes. By default, this is the name service of the
    /// system.
    pub fn resolver(mut self, resolver: impl Resolver) -> Self {
        self.settings.resolver = Some(Arc::new(resolver));
        self
    }

    /// Changes how many snapshots this node sends to others and receives from them at the same time, and how
    /// fast it sends them.
    pub fn snapshot_transfers(mut self, change: impl FnOnce(&mut SnapshotLimits)) -> Self {
        change(&mut self.settings.snapshots);
        self
    }

    /// Answers only clients and operators that send this token, for networks without certificates. All nodes
    /// need the same: they send it to each other too, and demand it while the cluster [requires
    /// it](crate::RaftNode::set_token_required). A cluster that forms with a token does. The node reads the
    /// token's file again every ten seconds.
    pub fn token(mut self, token: Token) -> Self {
        self.settings.token = Some(token);
        self
    }

    /// Spreads the leaders of the node's [other groups](crate::Node::groups) over the nodes: when a node has
    /// led a group for five minutes, and [another one should](crate::multi::preferred_leader), it hands over.
    /// Set it on all nodes. Without it, the other nodes go on leading the groups of a node that was
    /// restarted.
    pub fn spread_leaders(mut self) -> Self {
        self.settings.spread_leaders = true;
        self
    }

    /// Names the paths at which the application's routes say what `health`, `ready` and `status` of the admin
    /// routes say. The node answers the first two itself if a request has no credentials. It answers all
    /// three while a start waits for the snapshot of another member, because the application's routes do not
    /// exist yet.
    pub fn probe_paths(
        mut self,
        health: impl Into<String>,
        ready: impl Into<String>,
        status: impl Into<String>,
    ) -> Self {
        self.settings.probes =
            ProbePaths { health: health.into(), ready: ready.into(), status: status.into() };
        self
    }

    /// Uses this clock and spawns tasks here, instead of on tokio. Connections still use tokio.
    pub fn env(mut self, env: Env) -> Self {
        self.settings.env = Some(env);
        self
    }

    /// For tests of an upgrade: a cluster that this node forms begins with `version`, until an operator
    /// [raises](crate::RaftNode::raise_version) it. All nodes need the same. Needs the feature `testing`.
    #[cfg(feature = "testing")]
    pub fn first_version(mut self, version: openraft_engine::ClusterVersion) -> Self {
        self.settings.first_version = version;
        self
    }

    fn condition(
        mut self,
        condition: impl Fn(u64, &str) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.settings.condition = Some(Box::new(move |id, node| condition(*id, &node.addr)));
        self
    }
}
