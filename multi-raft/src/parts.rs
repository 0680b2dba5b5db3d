//! `MultiParts`: what an application provides to the groups of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use openraft_adapters::{
    Env, GroupNetwork, GroupStore, MailboxMap, RaftNetworkFactory, RaftStateMachine, RaftTypeConfig,
    ReplicaOf, SnapshotStore,
};
use openraft_core::{Config, Raft, SharedBudget, Sleepers};
use openraft_engine::{ClusterId, ClusterVersion, StoreId};

/// The node's own group, which this crate does not manage.
pub(crate) const OWN_GROUP: u64 = 0;
/// How long an idle group is quiescent, in milliseconds.
#[doc(alias("quiesce", "hibernate"))]
pub const REST_MS: u64 = 240_000;

/// Creates the state machine of a group, from the group number and the store for its snapshots. Snapshots
/// must be as durable as the log: the node also has idle groups take one, and then purges their logs.
pub type StateMachines<C> =
    Box<dyn Fn(u64, Arc<dyn SnapshotStore<C>>) -> Box<dyn RaftStateMachine<C>> + Send + Sync>;

/// See [`MultiParts::on_start`].
pub type OnStart<C> = Arc<dyn Fn(u64, Option<ClusterId>, &Raft<C>) -> Box<dyn Send + Sync> + Send + Sync>;

/// See [`MultiParts::admits`].
pub type Admits<C> = Arc<dyn Fn(u64, ClusterId, ReplicaOf<C>) -> Result<(), String> + Send + Sync>;

/// The network of a node with several groups. Every type that implements these two traits implements this
/// one.
pub trait MultiNetwork<C: RaftTypeConfig>: RaftNetworkFactory<C> + GroupNetwork<C> {}

impl<C: RaftTypeConfig, T: RaftNetworkFactory<C> + GroupNetwork<C>> MultiNetwork<C> for T {}

/// The parts that all groups of a node share. Begin with [`new`](MultiParts::new), and change what you need.
#[non_exhaustive]
pub struct MultiParts<C: RaftTypeConfig> {
    /// The id of this node.
    pub node_id: C::NodeId,
    /// The address at which other nodes reach this one.
    pub address: C::Node,
    /// Keeps logs, snapshots and records of all groups.
    pub store: Arc<dyn GroupStore<C>>,
    /// Sends messages to other nodes. It must support multiple groups.
    pub network: Arc<dyn MultiNetwork<C>>,
    /// Where the network's server finds the replicas.
    pub mailboxes: Arc<dyn MailboxMap<C>>,
    /// Makes the state machine of each group.
    pub state_machine: StateMachines<C>,
    /// The name of the cluster of nodes. Nodes with different names refuse each other. Default "openraft".
    pub cluster_name: String,
    /// The configuration of every group. By default, idle groups quiesce for four minutes
    /// ([`Config::rest_ms`]), and exchange almost no messages. The nodes monitor each other instead.
    pub config: Config,
    /// How many groups of this node may campaign at the same time. Default 64. After a restart, the others
    /// wait, or their messages would delay each other so much that no leader could keep its leadership.
    pub campaigns_at_once: usize,
    /// How many heartbeats per second the groups that this node leads may send before they skip commit
    /// notices and idle ones quiesce early. Default 1,000.
    pub heartbeats_per_second: u32,
    /// The memory for the entries of all groups together. Default 64 MiB. Each group also has the limit in
    /// `config`.
    pub budget: SharedBudget,
    /// Whether this node hands over groups that [another node should lead](crate::preferred_leader), once it
    /// has led them for five minutes. Set it on all nodes. Default: no. See also
    /// [`MultiRaft::spread_leaders`](crate::MultiRaft::spread_leaders).
    pub spread_leaders: bool,
    /// Returns the node that should lead a group when leaders are spread. If it returns `None`, or a node
    /// that is not a voter, the [preferred leader](crate::preferred_leader) is used. It must not block.
    /// Default: `None`.
    pub chosen_leader: Arc<dyn Fn(u64) -> Option<C::NodeId> + Send + Sync>,
    /// Returns the nodes to which others cannot connect. When leaders are spread, these get no group, and all
    /// replicas [avoid them](openraft_core::Raft::avoid_as_leaders). It must not block. Default: none.
    pub undialled: Arc<dyn Fn() -> BTreeSet<C::NodeId> + Send + Sync>,
    /// Returns the current cluster version. A new group starts at it, and existing groups follow a few
    /// seconds later, so a single admin request raises them all. Default: always the first version.
    pub version: Arc<dyn Fn() -> ClusterVersion + Send + Sync>,
    /// Returns the nodes of the cluster, or `None` while this node does not know them yet.
    /// [`MultiRaft::lead`](crate::MultiRaft::lead) asks them before it creates a group, and so does a replica
    /// that has lost contact with all members of its group. Default: no nodes, so that `lead` treats a group
    /// as new whenever this node has no replica of it.
    #[allow(clippy::type_complexity)]
    pub members: Arc<dyn Fn() -> Option<BTreeMap<C::NodeId, C::Node>> + Send + Sync>,
    /// Called when a replica has started, with its group number and, if known, the group's id. The returned
    /// value is dropped with the replica. It must not block. Default: none.
    pub on_start: Option<OnStart<C>>,
    /// Decides whether the group with this number and id may admit a new replica. After an error, the replica
    /// waits and retries. It must not block. Default: every replica may join.
    pub admits: Admits<C>,
    /// Decides whether a replica that its group has removed may delete its data, given its group number,
    /// store id and next log index. If not, it is asked again later. It must not block. Default: always.
    pub may_delete_removed: Arc<dyn Fn(u64, StoreId, u64) -> bool + Send + Sync>,
    /// Says whether a group that this node creates may have had an earlier history, which was lost in a
    /// restore or a recovery. If so, it begins after a [cut](openraft_adapters::HistoryCut). It must not
    /// block. Default: no group has.
    pub may_have_history: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    /// The clock, and the way to start tasks. Default: tokio's.
    pub env: Env,
    /// With this, a leader checks that a node answers at its address before it writes the address into the
    /// membership. The network must connect only to the address that it is given. The function formats an
    /// address for messages.
    #[allow(clippy::type_complexity)]
    pub probe: Option<(Arc<dyn RaftNetworkFactory<C>>, fn(&C::Node) -> String)>,
}

impl<C: RaftTypeConfig> MultiParts<C> {
    /// Parts with the default configuration.
    ///
    /// # Panics
    /// If it is called outside a tokio runtime.
    pub fn new(
        node_id: C::NodeId,
        address: C::Node,
        store: Arc<dyn GroupStore<C>>,
        network: Arc<dyn MultiNetwork<C>>,
        mailboxes: Arc<dyn MailboxMap<C>>,
        state_machine: StateMachines<C>,
    ) -> Self {
        Self {
            node_id,
            address,
            store,
            network,
            mailboxes,
            state_machine,
            cluster_name: "openraft".to_owned(),
            budget: SharedBudget::new(Config::default().memory_budget_bytes),
            config: Config { rest_ms: Some(REST_MS), ..Config::default() },
            campaigns_at_once: Sleepers::CAMPAIGNS_AT_ONCE,
            heartbeats_per_second: Sleepers::HEARTBEATS_PER_SECOND,
            spread_leaders: false,
            chosen_leader: Arc::new(|_| None),
            undialled: Arc::new(BTreeSet::new),
            version: Arc::new(|| ClusterVersion::FIRST),
            members: Arc::new(|| Some(BTreeMap::new())),
            on_start: None,
            admits: Arc::new(|_, _, _| Ok(())),
            may_delete_removed: Arc::new(|_, _, _| true),
            may_have_history: Arc::new(|_| false),
            env: Env::tokio(),
            probe: None,
        }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for MultiParts<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MultiParts").field("node_id", &self.node_id).finish_non_exhaustive()
    }
}
