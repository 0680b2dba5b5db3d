//! `MultiRaft`: the groups of one node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use litemap::LiteMap;
use openraft_adapters::{
    Env, GroupNetwork, GroupQuestion, GroupRecord, GroupStage, GroupStore, MailboxMap, RaftNetworkFactory,
    RaftStateMachine, RaftTypeConfig, SnapshotStore,
};
use openraft_core::{Config, Fatal, Raft, RaftMetrics, SharedBudget, Sleepers};
use openraft_engine::{ClusterId, ClusterVersion, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};

use crate::changes::Changes;
use crate::desk::Desk;
use crate::farewell::Farewell;
use crate::replica::{Arriving, Running, Standing};
use crate::survey::Survey;
use crate::{GroupError, MultiError, stuck_disk, upkeep};

/// The group that a node has without this crate.
pub(crate) const OWN_GROUP: u64 = 0;
/// How long an idle group rests.
pub const REST_MS: u64 = 240_000;
/// How many replicas are started, stopped or handed over at the same time.
pub(crate) const AT_ONCE: usize = 64;

/// Makes the state machine of a group. It is given the group and the place for its snapshots. Snapshots must be as durable as
/// the log: the node also lets idle groups take one, and then purges their logs.
pub type StateMachines<C> =
    Box<dyn Fn(u64, Arc<dyn SnapshotStore<C>>) -> Box<dyn RaftStateMachine<C>> + Send + Sync>;

/// The network of a node with several groups. Every type that implements these two traits implements this one.
pub trait MultiNetwork<C: RaftTypeConfig>: RaftNetworkFactory<C> + GroupNetwork<C> {}

impl<C: RaftTypeConfig, T: RaftNetworkFactory<C> + GroupNetwork<C>> MultiNetwork<C> for T {}

/// The parts that all groups of a node share. Begin with [`new`](MultiParts::new), and change what must be different.
#[non_exhaustive]
pub struct MultiParts<C: RaftTypeConfig> {
    /// The id of this node.
    pub node_id: C::NodeId,
    /// The address at which other nodes reach this one.
    pub address: C::Node,
    /// Keeps logs, snapshots and records of all groups.
    pub store: Arc<dyn GroupStore<C>>,
    /// Sends messages to other nodes. It must carry several groups.
    pub network: Arc<dyn MultiNetwork<C>>,
    /// Where the network's server finds the replicas.
    pub mailboxes: Arc<dyn MailboxMap<C>>,
    /// Makes the state machine of each group.
    pub state_machine: StateMachines<C>,
    /// The name of the cluster of nodes. Nodes with different names refuse each other. Default "openraft".
    pub cluster_name: String,
    /// The configuration of every group. By default, idle groups rest for four minutes ([`Config::rest_ms`]): they exchange next to
    /// nothing. The nodes watch each other instead.
    pub config: Config,
    /// How many groups of this node campaign at the same time. Default 64. After a restart, the others wait: their messages would delay
    /// each other until no leader could stay.
    pub campaigns_at_once: usize,
    /// How many heartbeats the groups that this node leads may send in a second, before they leave out notices of commits and idle ones
    /// rest early. Default 1,000.
    pub heartbeats_per_second: u32,
    /// The memory for the entries of all groups together. Default 64 MiB. Each group also has the limit in `config`.
    pub budget: SharedBudget,
    /// Whether this node hands over groups that [another node should lead](crate::preferred_leader), once it has led them for five
    /// minutes. Set it on all nodes. Default: no. See also [`MultiRaft::spread_leaders`].
    pub spread_leaders: bool,
    /// Returns the nodes to which others cannot connect. When leaders are spread, these get no group, and all replicas
    /// [avoid them](openraft_core::Raft::avoid_as_leaders). It must not block. Default: none.
    pub undialled: Arc<dyn Fn() -> BTreeSet<C::NodeId> + Send + Sync>,
    /// Returns the version that the cluster of nodes has now. A new group begins with it, and the others follow it some seconds
    /// later. So one order of an operator raises all. Default: always the first version.
    pub version: Arc<dyn Fn() -> ClusterVersion + Send + Sync>,
    /// Returns the nodes of the cluster, or `None` while this node does not know them yet. [`MultiRaft::lead`] asks them before it
    /// creates a group. Default: no nodes, so that `lead` takes every group for new of which this node has no replica.
    #[allow(clippy::type_complexity)]
    pub members: Arc<dyn Fn() -> Option<BTreeMap<C::NodeId, C::Node>> + Send + Sync>,
    /// The clock, and the way to start tasks. Default: tokio's.
    pub env: Env,
    /// With this, a leader checks that a node answers at its address before it writes the address into the membership. The
    /// network must connect only to the address that it is given. The function formats an address for messages.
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
            undialled: Arc::new(BTreeSet::new),
            version: Arc::new(|| ClusterVersion::FIRST),
            members: Arc::new(|| Some(BTreeMap::new())),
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

/// The groups of one node. Cheap to clone; all clones are the same. When the last clone is dropped, all replicas stop.
pub struct MultiRaft<C: RaftTypeConfig> {
    pub(crate) inner: Arc<Inner<C>>,
}

impl<C: RaftTypeConfig> Clone for MultiRaft<C> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for MultiRaft<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = self.inner.lock().running.len();
        write!(f, "MultiRaft(node {}, {groups} groups)", self.inner.parts.node_id)
    }
}

/// A node's replica of a group.
#[non_exhaustive]
pub struct GroupReplica<C: RaftTypeConfig> {
    /// The replica itself.
    pub raft: Raft<C>,
    /// The random id of the group. `None` until the group has admitted the replica.
    pub group_id: Option<ClusterId>,
    /// Whether the replica is joining, a member, or refused. The channel reports every change.
    pub standing: watch::Receiver<Standing>,
    /// While the replica arrives: what it waits for, as a text for an operator.
    pub waiting: watch::Receiver<String>,
}

impl<C: RaftTypeConfig> fmt::Debug for GroupReplica<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupReplica({}, {:?})", self.raft.replica(), *self.standing.borrow())
    }
}

/// Why the replica with these metrics has stopped, if nobody has asked it to.
pub(crate) fn failure<C: RaftTypeConfig>(metrics: &RaftMetrics<C>) -> Option<Fatal> {
    metrics.fatal.clone().filter(|fatal| *fatal != Fatal::Stopped)
}

impl<C: RaftTypeConfig> GroupReplica<C> {
    /// Why the replica has stopped by itself, if it has. For example, its state machine has panicked. The next start of the node
    /// starts it again.
    pub fn failure(&self) -> Option<Fatal> {
        failure(&self.raft.metrics().borrow())
    }

    fn of(running: &Running<C>) -> Self {
        let arriving = running.arriving();
        Self {
            raft: running.raft.clone(),
            group_id: running.identity.record().group_id,
            standing: arriving.standing.clone(),
            waiting: arriving.waiting.clone(),
        }
    }
}

/// What a node has of a group.
#[non_exhaustive]
pub enum GroupStatus<C: RaftTypeConfig> {
    /// A replica that was started. It may have [failed](GroupReplica::failure) since.
    Running(GroupReplica<C>),
    /// A replica that could not be started, or whose data could not be removed. If it only lacks its snapshot, the node keeps
    /// asking the other members for one.
    Failed {
        /// The cause.
        reason: String,
    },
    /// Nothing: the group was destroyed.
    Destroyed,
}

impl<C: RaftTypeConfig> fmt::Debug for GroupStatus<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Running(replica) => f.debug_tuple("Running").field(replica).finish(),
            Self::Failed { reason } => f.debug_tuple("Failed").field(reason).finish(),
            Self::Destroyed => f.write_str("Destroyed"),
        }
    }
}

pub(crate) struct Inner<C: RaftTypeConfig> {
    pub(crate) parts: MultiParts<C>,
    /// A random number, by which other nodes notice that this process has started again.
    pub(crate) process: u128,
    /// When the groups were started.
    pub(crate) started: Timestamp,
    pub(crate) changes: Changes,
    /// The groups that have nothing to do.
    pub(crate) sleepers: Sleepers,
    /// Whether a task asks the members of groups with which this node has lost touch.
    pub(crate) asks_members: AtomicBool,
    /// Whether a write of the store has taken longer than the stall timeout, and is still not finished.
    pub(crate) disk_is_stuck: AtomicBool,
    /// Shared by all replicas that are members.
    pub(crate) arrived: Arc<Arriving>,
    groups: Mutex<Groups<C>>,
}

pub(crate) struct Groups<C: RaftTypeConfig> {
    pub(crate) running: LiteMap<u64, Arc<Running<C>>>,
    pub(crate) failed: BTreeMap<u64, String>,
    /// The records of the failed replicas that wait for the snapshot of another member.
    pub(crate) restoring: BTreeMap<u64, GroupRecord<C::Node>>,
    /// The records of groups that were destroyed.
    pub(crate) destroyed: BTreeMap<u64, GroupRecord<C::Node>>,
    /// The records that the start has found of replicas whose data must go. It may not be gone yet.
    pub(crate) leftovers: BTreeMap<u64, GroupRecord<C::Node>>,
    /// The ids of the groups of which this node was a member, and is none now.
    pub(crate) former: BTreeMap<u64, ClusterId>,
    /// The groups that this node is about to create.
    pub(crate) founding: BTreeSet<u64>,
    /// The nodes that have lately not said whether they have a new group, and until when they count as silent.
    pub(crate) silent: BTreeMap<C::NodeId, Timestamp>,
    /// The groups whose leader may have failed lately.
    pub(crate) doubted: BTreeSet<u64>,
    /// The last group without a leader that has asked whether it is still a member.
    pub(crate) asked_last: u64,
    /// Replicas that have left lately.
    pub(crate) left: Vec<Farewell<C>>,
    /// How often `running` has changed.
    pub(crate) starts_and_stops: u64,
    pub(crate) survey: Option<Arc<Survey<C>>>,
}

impl<C: RaftTypeConfig> Drop for Inner<C> {
    fn drop(&mut self) {
        // The network's server has a handle of each replica.
        let groups = self.groups.get_mut();
        for group in groups.running.keys() {
            self.parts.mailboxes.close(*group);
        }
    }
}

impl<C: RaftTypeConfig> Inner<C> {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Groups<C>> {
        self.groups.lock()
    }

    /// How long a call waits for a group's leader.
    pub(crate) fn patience(&self) -> Duration {
        Duration::from_millis(self.parts.config.write_timeout_ms)
    }

    /// Fails if this number can have no running replica here.
    pub(crate) fn may_have(&self, group: u64) -> Result<(), GroupError> {
        let groups = self.lock();
        match group {
            OWN_GROUP => Err(GroupError::Reserved),
            _ if groups.destroyed.contains_key(&group) => Err(GroupError::Destroyed { group }),
            _ => match groups.failed.get(&group) {
                Some(reason) => Err(GroupError::Failed { group, reason: reason.clone() }),
                None => Ok(()),
            },
        }
    }

    /// Fails if no replica may be created or removed on this node.
    pub(crate) fn may_change(&self, group: u64) -> Result<(), GroupError> {
        if self.parts.store.is_set_back() { Err(GroupError::SetBack { group }) } else { Ok(()) }
    }

    /// Carries out `work` on a task of its own, so that it is finished even if the caller gives up. No other call changes the
    /// group meanwhile.
    pub(crate) async fn carry_out<T: Send + 'static>(
        self: &Arc<Self>,
        group: u64,
        work: impl Future<Output = Result<T, GroupError>> + Send + 'static,
    ) -> Result<T, GroupError> {
        self.may_change(group)?;
        let change = self.changes.begin(group)?;
        let (tell, told) = oneshot::channel();
        self.parts.env.spawn("group-change", async move {
            let result = work.await;
            drop(change);
            // The caller may have given up.
            let _ = tell.send(result);
        });
        told.await.unwrap_or(Err(GroupError::Stopped))
    }

    /// Like [`carry_out`](Self::carry_out), for a change of a replica that the caller has found before. Changes nothing if that one
    /// was removed since: another replica of the group may be in its place.
    pub(crate) async fn change<T: Send + 'static>(
        self: &Arc<Self>,
        group: u64,
        replica: Weak<Running<C>>,
        work: impl Future<Output = Result<T, GroupError>> + Send + 'static,
    ) -> Result<T, GroupError> {
        let inner = self.clone();
        let work = async move {
            let present = inner.lock().running.get(&group).map(Arc::downgrade);
            match present {
                Some(present) if present.ptr_eq(&replica) => work.await,
                _ => Err(GroupError::NoReplica { group }),
            }
        };
        self.carry_out(group, work).await
    }
}

/// Does `work` for each item, for a limited number of them at the same time.
pub(crate) async fn for_each<T, F: Future<Output = ()> + Send>(
    items: impl IntoIterator<Item = T>,
    mut work: impl FnMut(T) -> F,
) {
    stream::iter(items).map(|item| work(item).boxed()).buffer_unordered(AT_ONCE).collect::<()>().await;
}

impl<C: RaftTypeConfig> MultiRaft<C> {
    /// Starts the groups of which the store has a replica. A replica that cannot be started does not prevent the others from
    /// starting; see [`groups`](Self::groups). One that has lost its snapshot starts later, when another member has sent one.
    /// [`lead`](Self::lead), [`join`](Self::join) and [`create`](Self::create) wait for that.
    ///
    /// # Errors
    /// If the store cannot say which groups there are, or the network carries only one.
    pub async fn start(parts: MultiParts<C>) -> Result<Self, MultiError> {
        if parts.network.for_group(OWN_GROUP + 1).is_none() {
            return Err(MultiError::Network);
        }
        let (records, logged) = (parts.store.records()?, parts.store.logged_groups()?);
        let groups = Groups {
            running: LiteMap::new(),
            failed: BTreeMap::new(),
            restoring: BTreeMap::new(),
            destroyed: BTreeMap::new(),
            leftovers: BTreeMap::new(),
            former: BTreeMap::new(),
            founding: BTreeSet::new(),
            silent: BTreeMap::new(),
            doubted: BTreeSet::new(),
            asked_last: OWN_GROUP,
            left: Vec::new(),
            starts_and_stops: 0,
            survey: None,
        };
        let process = parts.store.draw()?;
        let (changes, groups) = (Changes::default(), Mutex::new(groups));
        let sleepers =
            Sleepers::with_limits(parts.env.clone(), parts.campaigns_at_once, parts.heartbeats_per_second);
        let ((asks_members, disk_is_stuck), arrived) = (Default::default(), Arriving::done());
        let inner = Arc::new(Inner {
            started: parts.env.now(),
            parts,
            process,
            changes,
            sleepers,
            asks_members,
            disk_is_stuck,
            arrived,
            groups,
        });
        inner.restart_all(records, logged).await;
        inner.parts.mailboxes.answer_by(Arc::new(Desk(Arc::downgrade(&inner))));
        upkeep::spawn(&inner);
        crate::watch::spawn(&inner);
        stuck_disk::spawn(&inner);
        crate::restoring::spawn(&inner);
        Ok(Self { inner })
    }

    /// Creates the group `group` with this node as its only member, and waits until it leads. If this node has a replica of
    /// the group already, returns that one. So a program may call this at every start.
    ///
    /// Before it creates the group, the node asks the other [members of its cluster](MultiParts::members) whether they have one with
    /// this number. It waits at most a second for those that do not answer. If only they have the group, this creates a twin: an
    /// empty group with the same number and another id. A twin does no harm to the first group. [`destroy`](Self::destroy) it, and
    /// [`join`](Self::join) the first.
    ///
    /// # Errors
    /// [`GroupError::Exists`] if another member has the group or is creating it, or if this node has left it and is not alone in
    /// its cluster. Of two nodes that call this at the same time, one gets this error. For the others, see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the group is created anyway.
    pub async fn lead(&self, group: u64) -> Result<Raft<C>, GroupError> {
        self.inner.restored(group).await?;
        self.inner.may_have(group)?;
        if let Some(raft) = self.group(group) {
            return Ok(raft);
        }
        let inner = self.inner.clone();
        self.inner.carry_out(group, async move { inner.found(group).await }).await
    }

    /// Creates a replica of the group `group`, and asks `members` to admit it. One that answers is enough. Returns when the
    /// replica has received the membership; it becomes a voter by itself as soon as it has caught up. This may take any time,
    /// for example while no member runs: use a timeout of your own. [`groups`](Self::groups) says what the replica waits for.
    /// If this node has a replica of the group already, returns that one. But if that one knows none of `members`, and they say
    /// that it is no member any more, a new replica takes its place.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the replica continues to ask, also after a restart. [`leave`](Self::leave) ends this.
    pub async fn join(&self, group: u64, members: Vec<C::Node>) -> Result<Raft<C>, GroupError> {
        self.join_as(group, members, true).await
    }

    /// Like [`join`](Self::join), but the replica stays a learner: it receives the log and has no vote.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// Like [`join`](Self::join).
    pub async fn join_as_learner(&self, group: u64, members: Vec<C::Node>) -> Result<Raft<C>, GroupError> {
        self.join_as(group, members, false).await
    }

    async fn join_as(&self, group: u64, members: Vec<C::Node>, promote: bool) -> Result<Raft<C>, GroupError> {
        self.inner.restored(group).await?;
        match self.inner.may_have(group) {
            Err(GroupError::Destroyed { .. }) => self.inner.check_outlives_twin(group, &members).await?,
            other => other?,
        }
        if members.is_empty() {
            let reason = "give the address of at least one member".to_owned();
            return Err(GroupError::Refused { group, reason });
        }
        if let Some(present) = self.inner.running(group) {
            // If the caller knows only other members than the replica, the group may have gone on without it.
            let known = present.others();
            let is_new =
                |node: &C::Node| *node != self.inner.parts.address && known.iter().all(|it| it.1 != *node);
            if present.identity.record().group_id.is_some() && !present.leads() && members.iter().all(is_new)
            {
                let members = members.iter().map(|node| (None, node.clone())).collect();
                self.inner.changes.until_stopped(self.inner.check_member(&present, members)).await?;
                self.inner.may_have(group)?;
            }
        }
        let present = self.inner.running(group);
        let running = match present {
            Some(running) => running,
            None => {
                let inner = self.inner.clone();
                let stage = GroupStage::Joined { members, promote };
                let work = async move { inner.create(group, None, stage).await };
                self.inner.carry_out(group, work).await?
            }
        };
        let mut standing = running.arriving().standing.clone();
        let settled = standing.wait_for(|standing| *standing != Standing::Arriving).await;
        match settled.map(|standing| standing.clone()) {
            Ok(Standing::Excluded(reason)) => {
                self.inner.forget_if_never_admitted(&running).await;
                Err(GroupError::Refused { group, reason })
            }
            Ok(_) => Ok(running.raft.clone()),
            Err(_) => Err(GroupError::NoReplica { group }),
        }
    }

    /// Removes this node from the group, and then its replica with all data. It may join again, as a new replica. The last
    /// voter cannot leave: [`destroy`](Self::destroy) the group instead.
    ///
    /// If the replica had asked to join shortly before, such a request may arrive late. The node sees to it for half a minute that
    /// the group does not keep it for that. If the node dies meanwhile, it may stay in the membership as a learner: remove it there.
    ///
    /// # Errors
    /// See [`GroupError`]. After [`GroupError::Timeout`], the replica still runs, and may have been removed from the membership.
    ///
    /// # Cancellation
    /// If the future is dropped, the node leaves anyway.
    pub async fn leave(&self, group: u64) -> Result<(), GroupError> {
        let mut running = self.running(group)?;
        let (inner, replica) = (self.inner.clone(), Arc::downgrade(&running));
        let work = async move {
            loop {
                let admitted = running.admitted();
                match inner.ask_leader(&running, GroupQuestion::Leave).await {
                    // None of the nodes that it has asked can have admitted it.
                    Err(GroupError::NoReplica { .. }) if admitted.is_none() => {}
                    asked => asked?,
                }
                match inner.remove_unless_admitted(&running, GroupStage::Removed, admitted).await? {
                    None => return Ok(()),
                    Some(again) => running = again,
                }
            }
        };
        self.inner.change(group, replica, work).await
    }

    /// Ends the whole group and removes its data on all nodes. Its number is refused from then on. Nodes that do not run now
    /// remove their replica when they run again. Another group with the same number is not affected, and they may still join it.
    ///
    /// # Errors
    /// See [`GroupError`]. After [`GroupError::Timeout`], the group may have ended.
    ///
    /// # Cancellation
    /// If the future is dropped, the group may still be destroyed.
    pub async fn destroy(&self, group: u64) -> Result<(), GroupError> {
        let running = self.running(group)?;
        let (inner, replica) = (self.inner.clone(), Arc::downgrade(&running));
        let work = async move {
            inner.ask_leader(&running, GroupQuestion::Destroy).await?;
            if inner.lock().destroyed.contains_key(&group) {
                return Ok(());
            }
            // Another node led.
            inner.remove(&running, GroupStage::Destroyed { untold: Vec::new() }).await
        };
        self.inner.change(group, replica, work).await
    }

    fn running(&self, group: u64) -> Result<Arc<Running<C>>, GroupError> {
        self.inner.may_have(group)?;
        self.inner.running(group).ok_or(GroupError::NoReplica { group })
    }

    /// This node's replica of a group, if it runs.
    pub fn group(&self, group: u64) -> Option<Raft<C>> {
        self.inner.lock().running.get(&group).map(|running| running.raft.clone())
    }

    /// This node's replica of a group, with its [`Standing`].
    pub fn replica(&self, group: u64) -> Option<GroupReplica<C>> {
        self.inner.lock().running.get(&group).map(|running| GroupReplica::of(running))
    }

    /// All groups of which this node has a replica or had one when the group was destroyed.
    pub fn groups(&self) -> BTreeMap<u64, GroupStatus<C>> {
        let groups = self.inner.lock();
        let mut all = BTreeMap::new();
        all.extend(groups.destroyed.keys().map(|group| (*group, GroupStatus::Destroyed)));
        all.extend(
            groups
                .failed
                .iter()
                .map(|(group, reason)| (*group, GroupStatus::Failed { reason: reason.clone() })),
        );
        all.extend(
            groups
                .running
                .iter()
                .map(|(group, running)| (*group, GroupStatus::Running(GroupReplica::of(running)))),
        );
        all
    }

    /// A number that grows when a replica of this node starts or stops, when it learns of another leader or membership, and when one
    /// of its followers begins or ceases to answer. Writes do not change it. If your program looks at all groups regularly, read
    /// this first: while it stays the same, you need not look again.
    pub fn revision(&self) -> u64 {
        self.inner.revision(&self.inner.lock())
    }

    /// Tells all groups the present address of this node, if they know another one. Call this after a start at a new address,
    /// once other nodes reach this one there.
    pub async fn tell_address(&self) {
        let running: Vec<_> = self.inner.lock().running.values().cloned().collect();
        for_each(running, |running| {
            let inner = self.inner.clone();
            async move { inner.tell_address(&running).await }
        })
        .await;
    }

    /// Stops all replicas. Those that lead hand over first. When this returns, the store may be closed.
    pub async fn shutdown(&self) {
        self.inner.changes.stop();
        self.stop_all().await;
        // A change that was under way may have started another replica.
        self.inner.changes.all_ended().await;
        self.stop_all().await;
    }

    async fn stop_all(&self) {
        let running: Vec<_> = self.inner.lock().running.values().cloned().collect();
        for_each(running, |running| {
            let inner = self.inner.clone();
            async move { inner.stop(&running).await }
        })
        .await;
    }
}
