//! One running replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft_adapters::{GroupRecord, GroupStage, LogIdOf, RaftTypeConfig, ReplicaOf, TaskHandle};
use openraft_core::join::{Admission, Joining};
use openraft_core::{Raft, RaftParts, StartError};
use openraft_engine::{ClusterId, ClusterVersion, MembershipChange, Misfit, Timestamp};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::GroupError;
use crate::arrival::Arrival;
use crate::asker::{Asked, Asker};
use crate::identity::GroupIdentity;
use crate::multi::Inner;
use crate::requests::Addressee;

/// Why the replica that has created a group does not start with an empty log. It would be a second group with the same id.
const LOG_IS_GONE: &str = "this node has created the group, and its log is gone. If other nodes have the group, give \
                                      this one a new store with `raftctl member replace`";

/// Why a replica is started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// A call creates the group now. Only then the replica writes the first membership.
    Founding,
    /// The group exists.
    Existing,
}

/// Whether a replica is joining its group, is a member, or was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It asks to be admitted, or waits for the log.
    Arriving,
    /// It is a member.
    Member,
    /// The group has refused it permanently, for this reason. It no longer asks.
    Excluded(String),
}

pub(crate) struct Running<C: RaftTypeConfig> {
    pub(crate) group: u64,
    pub(crate) raft: Raft<C>,
    pub(crate) identity: Arc<GroupIdentity<C>>,
    /// Admits other replicas while this one leads.
    pub(crate) admission: Admission<C>,
    /// Whether the log has said that this replica has failed.
    pub(crate) failure_is_logged: AtomicBool,
    asked: Arc<Asked>,
    arriving: Mutex<Arc<Arriving>>,
}

/// How far a replica is in becoming a member.
pub(crate) struct Arriving {
    pub(crate) standing: watch::Receiver<Standing>,
    /// What the replica waits for.
    pub(crate) waiting: watch::Receiver<String>,
    /// The task that asks for admission.
    task: Option<TaskHandle>,
}

impl Arriving {
    /// For replicas that are members. They share this value, because its channels take most of a kilobyte.
    pub(crate) fn done() -> Arc<Self> {
        let (standing, waiting) = (watch::channel(Standing::Member).1, watch::channel(String::new()).1);
        Arc::new(Self { standing, waiting, task: None })
    }
}

impl<C: RaftTypeConfig> Drop for Running<C> {
    fn drop(&mut self) {
        self.ask_no_more();
    }
}

impl<C: RaftTypeConfig> Running<C> {
    pub(crate) fn arriving(&self) -> Arc<Arriving> {
        self.arriving.lock().clone()
    }

    pub(crate) fn standing(&self) -> Standing {
        self.arriving().standing.borrow().clone()
    }

    /// If this replica has become a member, it shares `done` with the others from now on.
    pub(crate) fn end_arrival(&self, done: &Arc<Arriving>) {
        if self.standing() == Standing::Member {
            *self.arriving.lock() = done.clone();
        }
    }

    /// Whether this replica leads its group.
    pub(crate) fn leads(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.current_leader == Some(metrics.id)
    }

    /// The id of the group: the recorded one, or that of the group which the replica asks to admit it.
    pub(crate) fn group_id(&self) -> Option<ClusterId> {
        self.identity.group_id().or(self.asked.ended.get().copied())
    }

    /// Whether the membership of this replica names that one.
    pub(crate) fn knows(&self, replica: &ReplicaOf<C>) -> bool {
        self.raft.metrics().borrow().membership.membership.knows(replica)
    }

    /// Whether this replica knows that its group has removed it.
    pub(crate) fn was_removed(&self) -> bool {
        self.raft.metrics().borrow().removed
    }

    /// Whether this replica and its group disagree about what was written. It may have entries that no other one has, so its data
    /// stays when it is removed.
    pub(crate) fn may_be_last_copy(&self) -> bool {
        let misfit = self.raft.metrics().borrow().misfit;
        matches!(misfit, Some(Misfit::SetBack | Misfit::LostVote | Misfit::Contradicted))
    }

    /// If the group refuses this replica permanently and has never admitted it: what remains of its record.
    pub(crate) fn refused(&self) -> Option<GroupStage<C::Node>> {
        let destroyed = self.asked.ended.get().is_some();
        let refused = matches!(self.standing(), Standing::Excluded(_))
            && self.identity.record().group_id.is_none()
            && (destroyed || self.admitted().is_none());
        refused.then(|| {
            if destroyed { GroupStage::Destroyed { untold: Vec::new() } } else { GroupStage::Removed }
        })
    }

    /// Ends the requests to be admitted.
    pub(crate) fn ask_no_more(&self) {
        if let Some(task) = &self.arriving().task {
            task.abort();
        }
    }

    /// The entry that has admitted this replica, as far as it knows.
    pub(crate) fn admitted(&self) -> Option<LogIdOf<C>> {
        let (me, metrics) = (self.raft.replica(), self.raft.metrics());
        let metrics = metrics.borrow();
        let membership = &metrics.membership.membership;
        membership.nodes().get(&me.node_id).filter(|_| membership.knows(&me)).map(|member| member.admitted)
    }

    /// Whether neither an answer nor its log has told this replica that it was admitted. Either may come without the other.
    pub(crate) fn was_never_admitted(&self) -> bool {
        self.identity.record().group_id.is_none() && self.admitted().is_none()
    }

    /// When this replica last asked to be admitted.
    pub(crate) fn asked_at(&self) -> Option<Timestamp> {
        *self.asked.at.lock()
    }

    /// The other nodes in the membership of this replica.
    pub(crate) fn other_members(&self) -> Vec<Addressee<C>> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let others = metrics.membership.membership.nodes().iter().filter(|(id, _)| **id != metrics.id);
        others.map(|(id, member)| (Some(*id), member.node.clone())).collect()
    }

    /// The other members, as far as this replica knows.
    pub(crate) fn others(&self) -> Vec<Addressee<C>> {
        let others = self.other_members();
        match self.identity.record().stage.without_asked_group() {
            // Its log has not arrived yet.
            GroupStage::Joined { members, .. } if others.is_empty() => {
                members.into_iter().map(|node| (None, node)).collect()
            }
            _ => others,
        }
    }
}

/// Gives a new group its version while it has one member. Later, every member would have to answer.
async fn begin_with<C: RaftTypeConfig>(version: ClusterVersion, raft: &Raft<C>) -> Result<(), String> {
    if version > ClusterVersion::FIRST {
        raft.trigger().elect().await.map_err(|fatal| fatal.to_string())?;
        raft.wait(None).leader().await.map_err(|error| error.to_string())?;
        if let Err(error) = raft.raise_version(Some(version)).await {
            // Upkeep tries again.
            tracing::debug!(%version, %error, "a new group begins with the first version");
        }
    }
    Ok(())
}

impl<C: RaftTypeConfig> Inner<C> {
    /// Starts the replica that `record` describes. If it is not a member yet, it begins to ask for that.
    pub(crate) async fn start_replica(
        &self,
        group: u64,
        record: GroupRecord<C::Node>,
        start: Start,
    ) -> Result<Arc<Running<C>>, GroupError> {
        let parts = &self.parts;
        let failed = |cause: String| GroupError::Failed { group, reason: cause };
        let (stage, store) = (record.stage.clone().without_asked_group(), parts.store.clone());
        let identity =
            GroupIdentity::new(group, parts.node_id, parts.cluster_name.clone(), store.clone(), record);
        let identity = Arc::new(identity);
        let of_group = |network: &dyn openraft_adapters::RaftNetworkFactory<C>| {
            network.for_group(group).ok_or_else(|| failed("its network carries only one group".to_owned()))
        };
        let replica = identity.replica();
        let raft_parts = RaftParts {
            config: parts.config.clone(),
            replica,
            env: parts.env.clone(),
            network: of_group(&*parts.network)?,
            log: store.log(group),
            state_machine: (parts.state_machine)(group, store.snapshots(group)),
        };
        let started = Raft::try_start_group(raft_parts, &parts.budget, &self.sleepers).await;
        match &started {
            Ok(_) => {}
            Err(StartError::NoSnapshotYet { .. }) => {
                drop(self.lock().restoring.insert(group, identity.record()))
            }
            Err(_) => drop(self.lock().restoring.remove(&group)),
        }
        let raft = started.map_err(|error| failed(error.to_string()))?;
        raft.avoid_as_leaders(parts.undialled.clone());
        let joins = matches!(&stage, GroupStage::Joined { members, .. } if !members.is_empty());
        if start == Start::Founding {
            let alone = BTreeMap::from([(replica.node_id, (replica.store_id, parts.address.clone()))]);
            raft.initialize(alone).await.map_err(|error| failed(error.to_string()))?;
            identity.record_founded().await.map_err(|error| failed(error.to_string()))?;
            begin_with((parts.version)(), &raft).await.map_err(failed)?;
        } else if !joins && !raft.is_initialized() {
            // If it has stopped already, all the better.
            let _ = raft.shutdown().await;
            return Err(failed(LOG_IS_GONE.to_owned()));
        }
        let mut admission = Admission::new(identity.clone(), raft.clone());
        if let Some((network, show)) = &parts.probe {
            admission = admission.verify_by(of_group(&**network)?, *show);
        }
        // Before it asks anyone: the leader calls back.
        parts.mailboxes.open(group, Arc::new(raft.clone()));

        let asked = Arc::<Asked>::default();
        let arrival = match stage {
            // The log may have arrived before the answer. Until that one is recorded, the entry that admits this replica may not be
            // committed, and may be lost with the leader.
            GroupStage::Joined { members, promote }
                if joins && (!raft.is_initialized() || identity.record().group_id.is_none()) =>
            {
                let address = parts.address.clone();
                let asker = self.asker(group, members.clone(), &raft, &identity, &asked);
                let joining = Joining::new(identity.clone(), address.clone(), members, promote);
                Some(Arrival { joining, asker, address })
            }
            _ => None,
        };
        let arriving = Mutex::new(match arrival {
            None => self.arrived.clone(),
            Some(arrival) => {
                let ((told, standing), waiting) =
                    (watch::channel(Standing::Arriving), arrival.joining.waiting());
                let asking = async move { drop(told.send_replace(arrival.run().await)) };
                Arc::new(Arriving { standing, waiting, task: Some(parts.env.spawn("group-arrival", asking)) })
            }
        });
        Ok(Arc::new(Running {
            group,
            raft,
            identity,
            admission,
            failure_is_logged: AtomicBool::new(false),
            asked,
            arriving,
        }))
    }

    fn asker(
        &self,
        group: u64,
        members: Vec<C::Node>,
        raft: &Raft<C>,
        identity: &Arc<GroupIdentity<C>>,
        asked: &Arc<Asked>,
    ) -> Asker<C> {
        let (store, network, env) =
            (self.parts.store.clone(), self.parts.network.clone(), self.parts.env.clone());
        Asker {
            group,
            members,
            raft: raft.clone(),
            identity: identity.clone(),
            store,
            network,
            env,
            asked: asked.clone(),
        }
    }

    /// Tells a group the present address of this node, if the membership has another one. Gives up after an error; the next
    /// call tries again.
    pub(crate) async fn tell_address(&self, running: &Running<C>) {
        let (parts, me) = (&self.parts, running.identity.replica());
        let known = {
            let metrics = running.raft.metrics();
            let metrics = metrics.borrow();
            let membership = &metrics.membership.membership;
            let known = membership.nodes().get(&me.node_id).filter(|_| membership.knows(&me));
            known.filter(|member| member.node != parts.address).cloned()
        };
        let Some(known) = known else { return };
        let group = running.group;
        let others: Vec<C::Node> = running.others().into_iter().map(|(_, node)| node).collect();
        let told = if running.leads() || others.is_empty() {
            let change = MembershipChange::SetNodes(BTreeMap::from([(me.node_id, parts.address.clone())]));
            running.raft.change_membership(change).await.map(drop).map_err(|error| error.to_string())
        } else {
            let asker = self.asker(group, others.clone(), &running.raft, &running.identity, &running.asked);
            let identity = running.identity.clone();
            let joining = Joining::new(identity, parts.address.clone(), others, known.promote);
            let joined = parts.env.timeout(self.patience(), joining.join(&asker, &parts.env)).await;
            match joined {
                Ok(joined) => joined.map(drop).map_err(|error| error.to_string()),
                Err(_) => Err(joining.waiting().borrow().clone()),
            }
        };
        if let Err(error) = told {
            tracing::info!(group, error, "the group keeps the old address of this node for now");
        }
    }
}
