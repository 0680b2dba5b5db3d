//! `MultiRaft`: the public handle. It adds the application's types to the calls in `groups`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use openraft_adapters::{GroupStore, IdsOf, LogIdOf, RaftLogStorage, RaftTypeConfig, SnapshotStore};
use openraft_core::Raft;
use openraft_engine::{ClusterId, StoreId};
use tokio::sync::oneshot;

use crate::erased::reading::ReplicaCheck;
use crate::error::{GroupError, MultiError};
use crate::groups::{self, Groups};
use crate::lifecycle::halting::{self, Halted, HaltedReplica, KeepAnyCut, KeepCut};
use crate::lifecycle::joining::JoinAs;
use crate::parts::{MultiParts, OWN_GROUP};
use crate::running::status::{GroupReplica, GroupStatus};

/// The Raft groups (shards) of one node. Cheap to clone; all clones share the same groups. When the last
/// clone is dropped, all replicas stop.
#[doc(alias("shard", "partition"))]
pub struct MultiRaft<C: RaftTypeConfig> {
    groups: Arc<dyn Groups<IdsOf<C>>>,
    store: Arc<dyn GroupStore<C>>,
}

impl<C: RaftTypeConfig> Clone for MultiRaft<C> {
    fn clone(&self) -> Self {
        Self { groups: self.groups.clone(), store: self.store.clone() }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for MultiRaft<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = self.groups.replicas().lock().all_running().count();
        write!(f, "MultiRaft(node {}, {groups} groups)", self.groups.replicas().parts.node_id)
    }
}

impl<C: RaftTypeConfig> MultiRaft<C> {
    /// Starts every group that has a replica in the store. A replica that cannot be started does not prevent
    /// the others from starting; see [`groups`](Self::groups). One that has lost its snapshot starts later,
    /// when another member has sent one. [`lead`](Self::lead), [`join`](Self::join) and
    /// [`create`](Self::create) wait for that.
    ///
    /// # Errors
    /// If the store cannot list its groups, or the transport supports only one group.
    pub async fn start(parts: MultiParts<C>) -> Result<Self, MultiError> {
        if parts.network.for_group(OWN_GROUP + 1).is_none() {
            return Err(MultiError::Network);
        }
        let store = parts.store.clone();
        Ok(Self { groups: groups::start(parts.erased()).await?, store })
    }

    /// Creates the group `group` with this node as its only member, and waits until it leads. If this node
    /// already has a replica of the group, returns that one, so an application may call this at every start.
    ///
    /// Before it creates the group, the node asks the other [members of its cluster](MultiParts::members)
    /// whether they have one with this number. It waits at most a second for those that do not respond. If
    /// only they have the group, this creates a duplicate: an empty group with the same number and a
    /// different id. A duplicate does not harm the original group. [`destroy`](Self::destroy) it, and
    /// [`join`](Self::join) the original.
    ///
    /// # Errors
    /// [`GroupError::Exists`] if another member has the group or is creating it, or if this node has left it
    /// and is not alone in its cluster. Of two nodes that call this at the same time, one gets this error.
    /// For the others, see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the group is created anyway.
    pub async fn lead(&self, group: u64) -> Result<Raft<C>, GroupError> {
        Ok(self.groups.lead(group).await?.typed().clone())
    }

    /// Creates the group `group` with these voters. Call it on each of them, with the same list, in any
    /// order. It returns when the group has as many voters as the list. There is no time limit, and all
    /// listed nodes must be running, so apply your own timeout. If this node already has a replica of the
    /// group, it returns that one immediately, so an application may call this at every start.
    ///
    /// The [`preferred_leader`](crate::preferred_leader) [leads](Self::lead) the new group, and the others
    /// [join](Self::join) it. It does so only after all others have answered that they have no replica. So a
    /// node that has lost its disk does not create a second group while another listed node has the first.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, a replica that was created stays, and continues to join.
    pub async fn create(
        &self,
        group: u64,
        voters: BTreeMap<C::NodeId, C::Node>,
    ) -> Result<Raft<C>, GroupError> {
        Ok(self.groups.create(group, voters).await?.typed().clone())
    }

    /// Creates a replica of the group `group`, and asks `members` to admit it. One responsive member is
    /// enough. Returns when the replica has received the membership; it is promoted to voter automatically
    /// once it has caught up. There is no time limit, even while no member is running, so apply your own
    /// timeout. [`groups`](Self::groups) says what the replica is waiting for. If this node already has a
    /// replica of the group, returns that one. But if that replica knows none of `members`, and they report
    /// that it is no longer a member, a new replica replaces it.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the replica continues to ask, also after a restart. [`leave`](Self::leave)
    /// ends this.
    pub async fn join(&self, group: u64, members: Vec<C::Node>) -> Result<Raft<C>, GroupError> {
        Ok(self.groups.join(group, members, JoinAs::Voter).await?.typed().clone())
    }

    /// Like [`join`](Self::join), but the replica stays a learner: it receives the log and has no vote.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// Like [`join`](Self::join).
    pub async fn join_as_learner(&self, group: u64, members: Vec<C::Node>) -> Result<Raft<C>, GroupError> {
        Ok(self.groups.join(group, members, JoinAs::Learner).await?.typed().clone())
    }

    /// Removes this node from the group, and then its replica with all data. It may join again, as a new
    /// replica. The last voter cannot leave: [`destroy`](Self::destroy) the group instead.
    ///
    /// If the replica asked to join shortly before, such a request may arrive late and add it again. For half
    /// a minute, the node keeps making sure that the group has removed it. If the node dies meanwhile, it may
    /// stay in the membership as a learner: remove it there.
    ///
    /// # Errors
    /// See [`GroupError`]. After [`GroupError::Timeout`], the replica still runs, and may have been removed
    /// from the membership.
    ///
    /// # Cancellation
    /// If the future is dropped, the node leaves anyway.
    pub async fn leave(&self, group: u64) -> Result<(), GroupError> {
        self.groups.leave(group).await
    }

    /// Destroys the whole group and removes its data on all nodes. Its number is refused from then on. Nodes
    /// that are down remove their replica when they come back. Another group with the same number is not
    /// affected, and they may still join it.
    ///
    /// A node that has missed its own removal from the group learns of the destruction from the members that
    /// it knows. If those have all left too, it needs [`MultiParts::members`] to find another node. Without
    /// that, it keeps its replica until you [`discard`](Self::discard) it.
    ///
    /// # Errors
    /// See [`GroupError`]. After [`GroupError::Timeout`], the group may have ended.
    ///
    /// # Cancellation
    /// If the future is dropped, the group may still be destroyed.
    pub async fn destroy(&self, group: u64) -> Result<(), GroupError> {
        self.groups.destroy(group).await
    }

    /// Drops this node's replica of a group in whatever state it is: running, stopped, or failed at its
    /// start. Unlike [`leave`](Self::leave), this needs no leader. For the group it is as if this node had
    /// lost its disk: **without this voter, it may have no majority.**
    ///
    /// The replica may be the last copy. So `keep` gets its log and its snapshots after it has stopped, and
    /// they are removed only if that succeeds. Returns what `keep` returns. The node then asks the group to
    /// remove the replica from its membership, for an hour at most or until it restarts. After that removal,
    /// the node may join again.
    ///
    /// # Errors
    /// [`GroupError::Refused`] with the error of `keep`: then the replica is started again. For the others,
    /// see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the replica is dropped anyway.
    pub async fn discard<T, F>(
        &self,
        group: u64,
        keep: impl FnOnce(Arc<dyn RaftLogStorage<C>>, Arc<dyn SnapshotStore<C>>) -> F + Send + 'static,
    ) -> Result<T, GroupError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send,
    {
        let store = self.store.clone();
        let (tx, rx) = oneshot::channel();
        let keep = async move {
            let kept = keep(store.log(group), store.snapshots(group)).await?;
            // The caller may have given up.
            let _ = tx.send(kept);
            Ok(())
        };
        self.groups.discard(group, Box::pin(keep)).await?;
        Ok(rx.await.expect("a replica is discarded only after `keep` has succeeded"))
    }

    /// Creates a replica with the store id `store_id`, in the group with the id `group_id`. The replica asks
    /// `members` to admit it as a voter, but this call does not wait for that. If `members` is empty, it is
    /// the first replica of a new group, and no other node is asked whether that group exists.
    ///
    /// This is for a caller that records both ids elsewhere first. **Choose each store id at random, and the
    /// id of a new group too, and never reuse one in a second call:** the second replica would not know the
    /// votes of the first.
    ///
    /// # Errors
    /// [`GroupError::Exists`] if this node has a replica. For the others, see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the replica is created anyway.
    pub async fn create_assigned(
        &self,
        group: u64,
        group_id: ClusterId,
        store_id: StoreId,
        members: Vec<C::Node>,
    ) -> Result<(), GroupError> {
        self.groups.create_assigned(group, group_id, store_id, members, JoinAs::Voter).await
    }

    /// Like [`create_assigned`](Self::create_assigned), but a replica that joins stays a learner until the
    /// caller promotes it.
    ///
    /// # Errors
    /// Those of `create_assigned`.
    ///
    /// # Cancellation
    /// If the future is dropped, the replica is created anyway.
    pub async fn create_assigned_learner(
        &self,
        group: u64,
        group_id: ClusterId,
        store_id: StoreId,
        members: Vec<C::Node>,
    ) -> Result<(), GroupError> {
        self.groups.create_assigned(group, group_id, store_id, members, JoinAs::Learner).await
    }

    /// **Deletes this node's replica** if its group has the id `group_id`, without asking any other node. The
    /// group number stays available. This is for a group that was abandoned before it received any data.
    ///
    /// # Errors
    /// [`GroupError::NoReplica`] if no such replica runs. For the others, see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the replica is deleted anyway.
    pub async fn drop_abandoned(&self, group: u64, group_id: ClusterId) -> Result<(), GroupError> {
        self.groups.drop_abandoned(group, group_id).await
    }

    /// Deletes this node's replica if it has neither entries nor a snapshot, without asking anybody. The
    /// group may have admitted it as a learner: remove it there.
    ///
    /// # Errors
    /// [`GroupError::Refused`] if it has data. For the others, see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the replica is deleted anyway.
    pub async fn drop_empty(&self, group: u64) -> Result<(), GroupError> {
        self.groups.drop_empty(group).await
    }

    /// Asks the group whether this node's replica is still a member, and deletes it if a leader confirms that
    /// it is not. A replica that has joined checks this automatically. One that is still joining does not: it
    /// only asks to be admitted.
    ///
    /// # Cancellation
    /// If the future is dropped, the replica may still be deleted.
    pub async fn drop_if_removed(&self, group: u64) {
        self.groups.drop_if_removed(group).await;
    }

    /// Reads the log, the snapshot and the on-disk state of this node's replica, and reports how much of it a
    /// recovery can keep. The replica may be running or halted.
    ///
    /// A running replica repairs any corruption that this finds, as after any read: from other members, or
    /// with a snapshot of its state. This waits up to ten seconds for that. If its snapshot or its on-disk
    /// state is unusable, and its log is intact from the first entry on, the replica rebuilds its state from
    /// that log. It is restarted for this, even if it was waiting for a snapshot.
    ///
    /// # Errors
    /// [`GroupError::NoReplica`] if no replica runs or is halted. For the others, see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, a repair continues.
    pub async fn check(&self, group: u64) -> Result<ReplicaCheck<LogIdOf<C>>, GroupError> {
        self.groups.check(group).await
    }

    /// Makes this node's replica of the group with the id `group_id` [refuse clients](Raft::refuse_clients),
    /// and stop accepting messages from other members. It keeps its state until it is [halted](Self::halt) or
    /// the node stops. This does not wait for anything, and does nothing if no such replica is running.
    pub fn close(&self, group: u64, group_id: ClusterId) {
        halting::close(self.groups.replicas(), group, group_id);
    }

    /// [Checks](Self::check) this node's replica of the group with the id `group_id`, and then stops it
    /// **permanently**, even across restarts. It is listed as failed from then on. [`refound`](Self::refound)
    /// or [`discard`](Self::discard) it. This is the first step in the recovery of a group, and may be
    /// retried. From the first call on, the replica is [closed](Self::close), even if it keeps running.
    ///
    /// # Errors
    /// [`GroupError::NoReplica`] if no such replica is running or halted. [`GroupError::Timeout`] if it keeps
    /// running, because stopping it would [lose entries](ReplicaCheck::is_unsaved). [`GroupError::Failed`] if
    /// the halt could not be made durable, or the data cannot be read: [`halted`](Self::halted) then says how
    /// much of it can.
    ///
    /// # Cancellation
    /// If the future is dropped, the replica is halted anyway.
    pub async fn halt(&self, group: u64, group_id: ClusterId) -> Result<(), GroupError> {
        self.groups.halt(group, group_id).await
    }

    /// Starts this node's replica of a group again, if it has [failed](crate::GroupReplica::failure), or could not start.
    /// Does nothing to a replica that is running.
    ///
    /// # Errors
    /// [`GroupError::NoReplica`] if there is no such replica, and the error of the start if that fails.
    #[doc(hidden)]
    pub async fn restart_failed(&self, group: u64) -> Result<(), GroupError> {
        self.groups.restart_failed(group).await
    }

    /// Whether this node's replica of a group could not start, and its log is
    /// [contradicted](openraft_engine::Misfit::Contradicted). A running replica reports that in its metrics.
    pub fn has_failed_contradicted(&self, group: u64) -> bool {
        self.groups.replicas().lock().has_failed_contradicted(group)
    }

    /// This node's replica of a group, if it is halted.
    pub fn halted(&self, group: u64) -> Option<HaltedReplica<LogIdOf<C>>> {
        self.groups.replicas().lock().halted(group).map(Halted::to_public)
    }

    /// Disaster recovery after the loss of a quorum: makes the halted replica of the group with the id `old`
    /// the only member of a new group with the same number. Its whole log counts as committed. **Entries that
    /// only other replicas have are lost**, and so is everything after the [last readable
    /// entry](HaltedReplica::last_log_id). Choose both new ids at random, and record them elsewhere first:
    /// after a crash, retry the call with the same ones.
    ///
    /// # Errors
    /// [`GroupError::NoReplica`] if no such replica is halted. For the others, see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the group is founded anyway.
    #[doc(alias("disaster recovery", "quorum loss", "unsafe recovery"))]
    pub async fn refound(
        &self,
        group: u64,
        old: ClusterId,
        group_id: ClusterId,
        store_id: StoreId,
    ) -> Result<(), GroupError> {
        self.groups.refound(group, old, group_id, store_id, None).await
    }

    /// Like [`refound`](Self::refound), but truncates a corrupt log only after `keep` has succeeded, which
    /// can use the chance to copy the entries.
    ///
    /// # Errors
    /// [`GroupError::Failed`] with the error of `keep`: then the replica stays halted. For the others, see
    /// `refound`.
    ///
    /// # Cancellation
    /// If the future is dropped, the group is founded anyway.
    pub async fn refound_keeping(
        &self,
        group: u64,
        old: ClusterId,
        group_id: ClusterId,
        store_id: StoreId,
        keep: KeepCut<C>,
    ) -> Result<(), GroupError> {
        let keep: KeepAnyCut<IdsOf<C>> = Box::new(|log, since| keep(log.typed(), since));
        self.groups.refound(group, old, group_id, store_id, Some(keep)).await
    }

    /// This node's replica of a group, if it runs.
    pub fn group(&self, group: u64) -> Option<Raft<C>> {
        self.groups.replicas().lock().running(group).map(|running| running.raft.typed().clone())
    }

    /// This node's replica of a group, with its [`Standing`](crate::Standing).
    pub fn replica(&self, group: u64) -> Option<GroupReplica<C>> {
        self.groups.replicas().lock().running(group).map(|running| GroupReplica::of(running))
    }

    /// All groups of which this node has a replica, or had one when the group was destroyed. A replica is
    /// listed from before its first record is written until its data is gone.
    pub fn groups(&self) -> BTreeMap<u64, GroupStatus<C>> {
        self.groups.replicas().lock().statuses()
    }

    /// A counter that increases when a replica of this node starts or stops, when it learns of a new leader
    /// or membership, and when one of its followers becomes reachable or unreachable. Writes do not change
    /// it. If your application scans all groups regularly, read this first: while it stays the same, you need
    /// not scan them again.
    pub fn revision(&self) -> u64 {
        let replicas = self.groups.replicas();
        replicas.revision(&replicas.lock())
    }

    /// What this node's replicas have done, including those that are gone. It wakes none of them.
    #[doc(hidden)]
    pub fn totals(&self) -> openraft_core::GroupTotals {
        self.groups.replicas().totals()
    }

    /// Whether this node lacks processor time, so that its groups have extended their timeouts. If your application creates
    /// many groups, it should slow down meanwhile.
    pub fn is_starved(&self) -> bool {
        !self.groups.replicas().min_timeout().is_zero()
    }

    /// Rebalances leaders: transfers each group that this node leads but another node [should
    /// lead](crate::preferred_leader), if that node responds, has caught up and is not
    /// [undialled](MultiParts::undialled). Returns how many groups have a new leader. With
    /// [`MultiParts::spread_leaders`], nodes do this automatically.
    ///
    /// # Cancellation
    /// If the future is dropped, some groups may still get another leader.
    #[doc(alias = "rebalance")]
    pub async fn spread_leaders(&self) -> usize {
        self.groups.spread_leaders().await
    }

    /// Announces this node's current address to all groups that have a different one. Call this after
    /// starting at a new address, once other nodes can reach this one there.
    pub async fn tell_address(&self) {
        self.groups.announce_address().await;
    }

    /// Stops all replicas. Leaders transfer their leadership first. When this returns, the store may be
    /// closed.
    pub async fn shutdown(&self) {
        self.groups.shutdown().await;
    }
}
