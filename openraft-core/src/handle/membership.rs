//! The methods of `Raft` that change the membership, and the cluster-wide settings that are stored in it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use openraft_adapters::{LogIdOf, RaftTypeConfig};
use openraft_engine::{
    ChangePrecondition, ChangeRefused, ClusterVersion, MembershipChange, NewNode, StoreId,
};
use tokio::sync::oneshot;

use crate::inbox::message::{RaftMsg, VoterCheck};
use crate::{ChangeMembershipError, Raft};

/// The channel on which the core replies to a change.
type ChangeCaller<C> = oneshot::Sender<Result<LogIdOf<C>, ChangeRefused<<C as RaftTypeConfig>::NodeId>>>;
/// The result that the caller of a change gets.
type ChangeResult<C> = Result<LogIdOf<C>, ChangeMembershipError<C>>;

impl<C: RaftTypeConfig> Raft<C> {
    /// Changes the membership (a conf change), from any set of voters to any other, by joint consensus
    /// (thesis 4.3). When this returns, the final membership is committed. Returns the log id of the entry
    /// that contains it. That membership may exclude this node. If the change would change nothing, nothing
    /// is written; it then returns `Ok` as soon as a quorum has confirmed that this node still leads.
    ///
    /// A change of voters does not stop the service: a majority of the present voters and a majority of the
    /// new voters must first answer the leader within `election_timeout_min_ms`. Otherwise the change is
    /// refused with [`ChangeRefused::VotersSilent`]. If the leader gets no answer from a majority of the
    /// present voters, it steps down, and the error is that this node does not lead.
    ///
    /// New voters must be learners that have caught up. To add a node, call
    /// [`add_learner`](Self::add_learner) with `promote`: the node then becomes a voter as soon as it has
    /// caught up.
    ///
    /// # Errors
    /// See [`ChangeMembershipError`]. Unless leadership was lost or the node has stopped, no change was
    /// begun.
    ///
    /// # Cancellation
    /// If the future is dropped, a change that has begun continues. If this node loses its leadership, the
    /// next leader completes it.
    #[doc(alias("conf change", "joint consensus", "reconfiguration"))]
    pub async fn change_membership(
        &self,
        change: MembershipChange<C::NodeId, C::Node>,
    ) -> Result<LogIdOf<C>, ChangeMembershipError<C>> {
        self.change_membership_if(change, Vec::new()).await
    }

    /// Like [`change_membership`](Self::change_membership), but only if all preconditions are met. They can
    /// name the entry with the present membership, the last entry of the log, or the leader. This allows
    /// compare-and-set.
    ///
    /// # Errors
    /// Like [`change_membership`](Self::change_membership). Also if a precondition is not met.
    pub async fn change_membership_if(
        &self,
        change: MembershipChange<C::NodeId, C::Node>,
        preconditions: Vec<ChangePrecondition<C::NodeId>>,
    ) -> Result<LogIdOf<C>, ChangeMembershipError<C>> {
        self.change_voters(change, preconditions, VoterCheck::Required).await
    }

    /// Like [`change_membership_if`](Self::change_membership_if), but the voters are not asked for an answer
    /// before the change begins.
    ///
    /// The change needs the same majorities as any other. If the new voters have no running majority, **the
    /// cluster accepts no writes and no further changes** until enough of them are started. Use this only if
    /// you know that they will be started.
    ///
    /// # Errors
    /// Like [`change_membership_if`](Self::change_membership_if), but never [`ChangeRefused::VotersSilent`].
    ///
    /// # Cancellation
    /// Like [`change_membership`](Self::change_membership).
    pub async fn force_membership_change(
        &self,
        change: MembershipChange<C::NodeId, C::Node>,
        preconditions: Vec<ChangePrecondition<C::NodeId>>,
    ) -> Result<LogIdOf<C>, ChangeMembershipError<C>> {
        self.change_voters(change, preconditions, VoterCheck::Skipped).await
    }

    async fn change_voters(
        &self,
        change: MembershipChange<C::NodeId, C::Node>,
        preconditions: Vec<ChangePrecondition<C::NodeId>>,
        check: VoterCheck,
    ) -> ChangeResult<C> {
        self.change(&|tx| RaftMsg::ChangeMembership {
            change: change.clone(),
            preconditions: preconditions.clone(),
            check,
            tx,
        })
        .await
    }

    /// Raises the cluster version, which tells newer releases what all members understand. With `None`,
    /// raises it to the newest version that this binary and all members support. When this returns, the entry
    /// with the new version is committed. From then on, no member can be downgraded to a release that does
    /// not support this version. If the cluster is already at the version, nothing is written.
    ///
    /// # Errors
    /// Like [`change_membership`](Self::change_membership). Also if a member does not answer or does not know
    /// the version.
    ///
    /// # Cancellation
    /// Like [`change_membership`](Self::change_membership).
    pub async fn raise_version(
        &self,
        to: Option<ClusterVersion>,
    ) -> Result<LogIdOf<C>, ChangeMembershipError<C>> {
        if let Some(agreed) = self.shared.token_version.get().and_then(|agreed| agreed()) {
            self.raise_agreed_version(agreed, true).await?;
        }
        self.change(&|tx| RaftMsg::RaiseVersion { to, tx }).await
    }

    /// For a new cluster whose [first raise](Self::raise_agreed_version) must also require the token. While
    /// `agreed` returns that raise's version, [`raise_version`](Self::raise_version) performs that raise
    /// first. Otherwise it could overtake it, and the token would never be required. If this was already set,
    /// changes nothing and returns `false`.
    pub fn require_token_with_first_raise(
        &self,
        agreed: Box<dyn Fn() -> Option<ClusterVersion> + Send + Sync>,
    ) -> bool {
        self.shared.token_version.set(agreed).is_ok()
    }

    /// Like [`raise_version`](Self::raise_version), for a new cluster. The caller has established during the
    /// bootstrap that all initial nodes support version `to`, so they need not respond now. Members that have
    /// joined since must respond. With `requires_token`, the same entry [requires the
    /// token](Self::set_token_required).
    ///
    /// # Errors
    /// Like [`raise_version`](Self::raise_version).
    ///
    /// # Cancellation
    /// Like [`change_membership`](Self::change_membership).
    pub async fn raise_agreed_version(
        &self,
        to: ClusterVersion,
        requires_token: bool,
    ) -> Result<LogIdOf<C>, ChangeMembershipError<C>> {
        self.change(&|tx| RaftMsg::RaiseAgreedVersion { to, requires_token, tx }).await
    }

    /// Commits whether nodes demand the cluster's token from each other. The caller makes sure that all
    /// members have it, and the server of each node acts on [`requires_token`](Self::requires_token).
    /// `openraft-node` does both.
    ///
    /// # Errors
    /// Like [`change_membership_if`](Self::change_membership_if). Also if the cluster's version is before
    /// [`ClusterVersion::TOKEN`].
    ///
    /// # Cancellation
    /// Like [`change_membership`](Self::change_membership).
    pub async fn set_token_required(
        &self,
        required: bool,
        preconditions: Vec<ChangePrecondition<C::NodeId>>,
    ) -> Result<LogIdOf<C>, ChangeMembershipError<C>> {
        self.change(&|tx| RaftMsg::SetTokenRequired { required, preconditions: preconditions.clone(), tx })
            .await
    }

    /// Raises the application version to `to`, unless it is already higher. The caller must make sure that
    /// all members support it, and refuse commands that need a higher one. `openraft-node` does both.
    ///
    /// # Errors
    /// Like [`change_membership_if`](Self::change_membership_if). Also if the cluster's version is before
    /// [`ClusterVersion::APP_VERSION`].
    ///
    /// # Cancellation
    /// Like [`change_membership`](Self::change_membership).
    pub async fn raise_app_version(
        &self,
        to: u16,
        preconditions: Vec<ChangePrecondition<C::NodeId>>,
    ) -> Result<LogIdOf<C>, ChangeMembershipError<C>> {
        self.change(&|tx| RaftMsg::RaiseAppVersion { to, preconditions: preconditions.clone(), tx }).await
    }

    /// Whether this node knows of a committed entry that requires the token from other nodes. What is in its
    /// store counts as soon as it has started. A change wakes [`wait_for_event`](Self::wait_for_event).
    pub fn requires_token(&self) -> bool {
        self.shared.requires_token.load(Ordering::Acquire)
    }

    /// Sends a change to the core. If the leadership has just begun, waits until the leader can accept
    /// changes, and sends it again.
    async fn change(&self, message: &(dyn Fn(ChangeCaller<C>) -> RaftMsg<C> + Sync)) -> ChangeResult<C> {
        loop {
            let (tx, rx) = oneshot::channel();
            self.send(message(tx))?;
            match rx.await {
                Ok(Ok(log_id)) => return Ok(log_id),
                Ok(Err(ChangeRefused::NotReady)) => self.wait_until_leader_is_ready().await?,
                Ok(Err(ChangeRefused::NotLeader { leader })) => return Err(self.forward_to(leader).into()),
                Ok(Err(refused)) => return Err(ChangeMembershipError::Refused(refused)),
                Err(_) => return Err(ChangeMembershipError::Fatal(self.cause().await)),
            }
        }
    }

    /// Adds the node `id`, which runs on the store `store_id`, as a learner: it receives the log but has no
    /// vote. With `promote`, it becomes a voter as soon as it has caught up. When this returns, the entry
    /// that adds it is committed. Calling it again with the same arguments returns `Ok`. Calling it with
    /// another `node` changes the node's address.
    ///
    /// # Errors
    /// Like [`change_membership`](Self::change_membership). If the node is already a member on another store,
    /// remove it first.
    #[doc(alias = "non-voter")]
    pub async fn add_learner(
        &self,
        id: C::NodeId,
        store_id: StoreId,
        node: C::Node,
        promote: bool,
    ) -> Result<LogIdOf<C>, ChangeMembershipError<C>> {
        let new = NewNode { store_id, node, promote };
        self.change_membership(MembershipChange::AddLearners(BTreeMap::from([(id, new)]))).await
    }

    /// Waits until the first entry of this leadership is committed, because the leader accepts no changes
    /// before. This takes one round of messages. Also returns when this node no longer leads.
    async fn wait_until_leader_is_ready(&self) -> Result<(), ChangeMembershipError<C>> {
        let ready = self.metrics_when(|metrics| {
            let leads = metrics.current_leader == Some(metrics.id);
            let committed = metrics.committed.map(|committed| committed.leader_id);
            !leads || metrics.fatal.is_some() || committed == Some(metrics.vote.leader_id())
        });
        ready.await.map_err(|_| ChangeMembershipError::Fatal(self.fatal()))
    }
}
