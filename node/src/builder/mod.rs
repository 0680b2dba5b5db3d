//! `NodeBuilder`: describes a node, and starts it.
//!
//! This file has the methods that every builder has; `records`, `of_app` and `of_parts` have the others. `start` has the
//! startup steps that need the application's types, and `starting` has the rest. `bind` validates the
//! `settings` with `base::check`, and binds the ports.

mod bind;
mod early;
mod network;
pub(crate) mod of_app;
mod of_parts;
pub(crate) mod parts;
mod port;
mod records;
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

/// Configures and starts a node.
///
/// Create one with [`Node::builder`](crate::Node::builder), [`Node::builder_on`](crate::Node::builder_on) or
/// [`RaftNode::builder`](crate::RaftNode::builder). `M` determines where the state machine comes from.
pub struct NodeBuilder<C: NodeTypeConfig, M> {
    settings: Settings,
    network: Option<Arc<dyn NodeNetwork<C>>>,
    machine: M,
}

impl<C: NodeTypeConfig, M> NodeBuilder<C, M> {
    fn new(machine: M) -> Self {
        Self { settings: Settings::new(), network: None, machine }
    }

    /// Sets the nodes that bootstrap the cluster, as `(id, "host:port")` pairs. The list must include this
    /// node and be the same on every node.
    ///
    /// The list sets the membership only once; after that, the data directory knows the members. If this node
    /// is the only one listed, it [listens](Self::listen_before_forming) briefly on its very first start
    /// before it bootstraps.
    pub fn cluster<S: Into<String>>(mut self, nodes: impl IntoIterator<Item = (u64, S)>) -> Self {
        self.settings.cluster =
            nodes.into_iter().map(|(id, address)| (id, BasicNode::new(address))).collect();
        self
    }

    /// Joins an existing cluster instead of bootstrapping one. `members` are `"host:port"` addresses, of
    /// which only one needs to respond. The node is promoted to voter automatically once it has caught up.
    ///
    /// Like [`cluster`](Self::cluster), this only matters until the node is a member. You must also give an
    /// address that other nodes can reach: with [`listen`](Self::listen), or with
    /// [`advertise`](Self::advertise) if it differs from the listening address.
    pub fn join<S: Into<String>>(mut self, members: impl IntoIterator<Item = S>) -> Self {
        self.settings.join = members.into_iter().map(BasicNode::new).collect();
        self
    }

    /// Makes startup fail unless the node's directory already belongs to a cluster.
    ///
    /// Set this after a restore or a recovery, and on the first node of a cluster that has since grown.
    /// Otherwise, a node that is alone in its list could bootstrap a second cluster if its volume is not
    /// mounted. With this, [`listen`](Self::listen) is enough: the node needs neither `cluster` nor `join`.
    pub fn existing(mut self) -> Self {
        self.settings.is_existing = true;
        self
    }

    /// Sets how long a node that is alone in its list waits on its very first start before it bootstraps a
    /// cluster. The default is 2 seconds.
    ///
    /// The wait protects a node that has lost its directory. If a member of its old cluster contacts it in
    /// this time, it does not bootstrap a second cluster, and waits for
    /// [`replace_member`](crate::RaftNode::replace_member) instead. Increase the time if members retry less
    /// often than that, or are slow to discover a new process. Tests can set it to zero.
    pub fn listen_before_forming(mut self, time: std::time::Duration) -> Self {
        self.settings.listen_time = time;
        self
    }

    /// Compares the hashes of this node's states with those of the other members at this interval. Use the
    /// same interval on all nodes.
    ///
    /// A majority of the voters decides which state is correct, and the
    /// [health status](crate::RaftNode::groups_health) names any replica that has diverged from it. An
    /// unchanged state is hashed only once, and quiescent groups are not woken.
    ///
    /// Nodes compare hashes only if they support the same [application version](Self::app_version), so raise
    /// that version when you change the hash. By default, states are compared every 60 seconds if
    /// [`fence_differing_states`](Self::fence_differing_states) or `Config::state_hash_every` is set, and
    /// never otherwise.
    #[doc(alias = "corruption check")]
    pub fn compare_states_every(mut self, pause: std::time::Duration) -> Self {
        self.settings.compares_every = Some(pause);
        self
    }

    /// Limits the log of all groups together to about `bytes`. The default is 8,000 MiB.
    ///
    /// Either way, the log takes at most a quarter of the disk space that is available to it. Beyond its share, the groups
    /// with the oldest entries take a snapshot and purge them, whatever `snapshot_keep_*` and `purge_pin_*` would keep.
    /// So does an idle node in the groups that have left it behind for lack of space.
    /// Nothing is purged if all snapshot triggers in [`Config`] are off. This has no effect with custom stores.
    pub fn log_limit(mut self, bytes: u64) -> Self {
        self.settings.resources.log_bytes = Some(bytes);
        self
    }

    /// Sizes the node's queues and caches for a process that may use `bytes` of memory. The default is the cgroup's
    /// limit, if there is one.
    ///
    /// This lowers other settings, such as `Config::memory_budget_bytes`, but never so far that the largest entry
    /// would not fit. It does not limit an in-memory state, or the caches of your own database.
    ///
    /// If you set more than 2 GiB, up to a quarter of the excess is added to the page caches of the tables.
    pub fn memory_limit(mut self, bytes: u64) -> Self {
        self.settings.resources.memory_bytes = Some(bytes);
        self
    }

    /// Lets the node plan with at most `count` open files, for a process that needs the rest for something else. The
    /// default, and the upper bound, is the process's soft limit when the node starts.
    ///
    /// The node accepts fewer connections if it must, and refuses new on-disk groups that would not fit.
    pub fn open_file_limit(mut self, count: u64) -> Self {
        self.settings.resources.open_files = Some(count);
        self
    }

    /// Keeps a node that [joins](Self::join) as a learner: it receives the log but does not vote. With
    /// [`cluster`](Self::cluster), this is ignored with a warning.
    pub fn learner(mut self) -> Self {
        self.settings.promote = false;
        self
    }

    /// Disables automatic rejoining for a node started with [`cluster`](Self::cluster).
    ///
    /// By default, a node that has lost its directory rejoins as soon as it learns that the cluster has
    /// removed it. With this setting, it rejoins only when `member replace` tells it to.
    pub fn rejoin_only_by_order(mut self) -> Self {
        self.settings.rejoins_automatically = false;
        self
    }

    /// Sets the `host:port` address to listen on for peers and clients. The default is this node's address in
    /// the list of nodes.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.settings.listen = Some(address.into());
        self
    }

    /// Adds a `host:port` address that serves clients, operators and monitors, but not other nodes.
    ///
    /// You can then use a firewall to restrict the [main address](Self::listen), which still serves
    /// everything, to the nodes. On the added address, the node forwards writes instead of pointing clients
    /// to the leader.
    pub fn listen_clients(mut self, address: impl Into<String>) -> Self {
        self.settings.listen_also.push((address.into(), Role::Operator));
        self
    }

    /// Keeps new gRPC connections to the [client address](Self::listen_clients) waiting until the node has caught up after
    /// its start, and while it waits for a lost state. Clients that list all nodes then send their calls to the others.
    ///
    /// Probes and other HTTP requests are still answered, and open connections are not affected. The main address never
    /// delays a connection, so without a client address the node refuses to start.
    ///
    /// This works for clients that wait for the server's HTTP/2 settings, as gRPC's own libraries do. A tonic client sends its
    /// calls immediately, and is served as without this setting.
    pub fn hold_back_grpc(mut self) -> Self {
        self.settings.takes_clients = Some(tokio::sync::watch::Sender::new(false));
        self
    }

    /// Adds a `host:port` address that serves only what a [monitor](Role::Monitor) may access: metrics,
    /// status and probes. It requires the same credentials as the main address.
    pub fn listen_metrics(mut self, address: impl Into<String>) -> Self {
        self.settings.listen_also.push((address.into(), Role::Monitor));
        self
    }

    /// Allows web pages from `origin`, such as `https://desk.example`, to make changes through the library's
    /// routes and those added with `routes_for`.
    ///
    /// By default, only the node's own pages and non-browser clients can do so. A node without credentials
    /// then also serves browsers over plain HTTP under the host name of `origin`.
    pub fn trust_origin(mut self, origin: impl Into<String>) -> Self {
        self.settings.trusted_origins.push(origin.into());
        self
    }

    /// Gives the members names, keyed by id. They appear in the status field `names`, on the status page and
    /// in the output of admin commands. `names` is called for every status request and must not block.
    ///
    /// A lone node with a member's name and address counts as that member without its directory, and is stopped, even if it
    /// has bootstrapped a cluster with another [`name`](Self::name).
    pub fn member_names(mut self, names: impl Fn() -> BTreeMap<u64, String> + Send + Sync + 'static) -> Self {
        self.settings.names = Some(Arc::new(names));
        self
    }

    /// Uses an already bound listener, such as one from a supervisor or from a test that binds port 0. Set
    /// the address for other nodes as usual; for a joining node, it defaults to the listener's address.
    pub fn listener(mut self, listener: TcpListener) -> Self {
        self.settings.listener = Some(listener);
        self
    }

    /// Adds a listener that serves everything the [main address](Self::listen) does.
    pub fn further_listener(mut self, listener: TcpListener) -> Self {
        self.settings.further_listeners.push(listener);
        self
    }

    /// Sets the `host:port` address at which other nodes reach a node that [joins](Self::join). Use it if
    /// that differs from the listening address, for example with `0.0.0.0` or port forwarding.
    ///
    /// With [`cluster`](Self::cluster), the list already has every node's address, and a different one here
    /// is ignored with a warning.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.settings.advertise = Some(address.into());
        self
    }

    /// Changes the Raft configuration, such as timeouts, limits and snapshot settings.
    pub fn config(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.settings.config);
        self
    }

    /// Uses a custom transport for messages to peers, instead of HTTP/2.
    ///
    /// Your server must pass incoming messages to [`RaftNode::raft`](crate::RaftNode::raft),
    /// [`RaftNode::formation_server`](crate::RaftNode::formation_server) and
    /// [`RaftNode::join_server`](crate::RaftNode::join_server). Requests forwarded to the leader and the
    /// admin routes still use HTTP at the node's address.
    pub fn network(mut self, network: impl NodeNetwork<C>) -> Self {
        self.network = Some(Arc::new(network));
        self
    }

    /// Changes the timeouts and limits of the HTTP/2 transport and the server.
    pub fn http(mut self, change: impl FnOnce(&mut HttpOptions, &mut ServerLimits)) -> Self {
        change(&mut self.settings.options, &mut self.settings.limits);
        self
    }

    /// Raises the number of requests that may be in progress on one HTTP/2 connection, from the default and minimum of 256.
    ///
    /// Each open gRPC stream counts. A client that has reached the limit waits without an error, so set this above the number of
    /// watches that share a channel.
    #[doc(alias = "max_concurrent_streams")]
    pub fn max_streams(mut self, streams: u32) -> Self {
        self.settings.max_streams = streams;
        self
    }

    /// Encrypts connections with other nodes and with clients, and requires all of them to present a
    /// certificate.
    ///
    /// Without TLS or a token, anyone who can reach the port can read and change everything. See
    /// [`TlsMode`](crate::TlsMode) for how to enable TLS on a running cluster.
    #[doc(alias = "mTLS")]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.settings.tls = Some(tls);
        self
    }

    /// Reports the expiry of the certificates for another port of your application in the node's metrics. The
    /// node does not use or reload these certificates.
    pub fn server_tls(mut self, tls: ServerTls) -> Self {
        self.settings.server_tls = Some(tls);
        self
    }

    /// Sets the resolver for the addresses of other nodes. The default is the system's name service.
    pub fn resolver(mut self, resolver: impl Resolver) -> Self {
        self.settings.resolver = Some(Arc::new(resolver));
        self
    }

    /// Changes how many snapshots this node sends and receives at once, and how fast it sends them.
    pub fn snapshot_transfers(mut self, change: impl FnOnce(&mut SnapshotLimits)) -> Self {
        change(&mut self.settings.snapshots);
        self
    }

    /// Requires clients and operators to send this token. Use it on networks without certificates.
    ///
    /// All nodes need the same token. They also send it to each other, and check it while the cluster
    /// [requires it](crate::RaftNode::set_token_required), as a cluster bootstrapped with a token does from
    /// the start. The node reloads the token file every ten seconds.
    pub fn token(mut self, token: Token) -> Self {
        self.settings.token = Some(token);
        self
    }

    /// Balances the leaders of the [other groups](crate::Node::groups) across the nodes. Set this on all
    /// nodes.
    ///
    /// Once a node has led a group for five minutes, it transfers leadership if another node is the
    /// [preferred leader](crate::multi::preferred_leader). Without this setting, a restarted node does not
    /// get its groups' leadership back.
    pub fn spread_leaders(mut self) -> Self {
        self.settings.spread_leaders = true;
        self
    }

    /// Tells the node which of your application's paths correspond to the admin routes `health`, `ready` and
    /// `status`.
    ///
    /// The node answers the first two itself if a request has no credentials. It answers all three while
    /// startup is waiting for another member's snapshot, because your routes do not exist yet.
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

    /// Uses `env` instead of tokio for the clock and for spawning tasks. Connections still use tokio.
    pub fn env(mut self, env: Env) -> Self {
        self.settings.env = Some(env);
        self
    }

    /// Bootstraps the cluster at `version`, for upgrade tests. It stays at that version until an operator
    /// [raises](crate::RaftNode::raise_version) it. Use the same value on all nodes. Requires the `testing`
    /// feature.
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
