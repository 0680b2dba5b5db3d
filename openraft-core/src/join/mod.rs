//! Joining a cluster that already runs: an empty node asks any member, the leader adds it with an entry of
//! the log, and the node records the cluster id durably before it takes part.
//!
//! Every step can be retried. A node that is already a member with this store is readmitted immediately, so a
//! node that was killed at any point simply makes the same call again, until its log contains a membership. A
//! node id that belongs to another store is refused: the new store does not know the promises that the old
//! one made.
//!
//! A member that starts with another address asks in the same way. The leader writes the new address into the
//! membership if the member answers there and its store no longer answers at the old address (`reach`).

mod reach;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::{
    AUDIT_TARGET, Env, Identity, IdentityStore, JoinNetwork, JoinReply, JoinRequest, JoinServer,
    RaftNetworkFactory, RaftTypeConfig, ReplicaOf, StorageError,
};
use openraft_engine::{
    Backoff, ChangePrecondition, ChangeRefused, ClusterId, MembershipChange, NewNode, NodeId, Replica,
};
use tokio::sync::watch;

use crate::observe::role_log::is_secondary_group;
use crate::{ChangeMembershipError, Raft};
use reach::{Objection, Prober};

/// The backoff before the next member is asked.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
/// How long a member may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks the id and the address of a node that asks to join. The error is the reason to refuse it now.
type Condition<C> = Box<
    dyn Fn(&<C as RaftTypeConfig>::NodeId, &<C as RaftTypeConfig>::Node) -> Result<(), String> + Send + Sync,
>;

/// A member's side of joining: it serves join requests, and admits the nodes if it is the leader.
pub struct Admission<C: RaftTypeConfig> {
    identity: Arc<dyn IdentityStore<C>>,
    raft: Raft<C>,
    condition: Option<Condition<C>>,
    prober: Option<Prober<C>>,
    keeps_removed_out: bool,
}

impl<C: RaftTypeConfig> fmt::Debug for Admission<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admission").field("me", &self.raft.replica()).finish_non_exhaustive()
    }
}

impl<C: RaftTypeConfig> Admission<C> {
    /// Serves join requests on the node that has this `identity` and runs as `raft`. The node need not belong
    /// to a cluster yet. This owns a handle, so it keeps the node running until it is dropped.
    pub fn new(identity: Arc<dyn IdentityStore<C>>, raft: Raft<C>) -> Self {
        Self { identity, raft, condition: None, prober: None, keeps_removed_out: false }
    }

    /// Makes the leader check addresses before it writes them into the membership. A new node must answer at
    /// its address, over `network`. If a member gives another address, its store must no longer answer at the
    /// old one, and must have every entry that it acknowledged to the leader. Without this call, addresses
    /// are not checked. `network` must connect only to the address that it is given. `show` formats an
    /// address for messages.
    pub fn verify_by(
        mut self,
        network: Arc<dyn RaftNetworkFactory<C>>,
        show: fn(&C::Node) -> String,
    ) -> Self {
        self.prober = Some(Prober { network, show });
        self
    }

    /// Admits only nodes for which `condition` returns `Ok`. It gets the id and the address. If it returns an
    /// error, the node gets this reason, waits, and asks again. The member that was asked calls `condition`
    /// for every request. It must not block.
    pub fn admit_if(
        mut self,
        condition: impl Fn(&C::NodeId, &C::Node) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.condition = Some(Box::new(condition));
        self
    }

    /// Refuses any non-member that already has a log. Otherwise a node that has missed its own removal would
    /// be added again when it announces a new address. This needs [`verify_by`](Self::verify_by), and a
    /// transport on which a node accepts no entries until it knows that it was admitted.
    #[doc(hidden)]
    pub fn keep_removed_out(mut self, keeps_removed_out: bool) -> Self {
        self.keeps_removed_out = keeps_removed_out;
        self
    }

    /// The precondition for changing the address of `requester`, so that a concurrent removal is not undone.
    fn membership_precondition(&self, requester: ReplicaOf<C>) -> Vec<ChangePrecondition<C::NodeId>> {
        let stored = self.raft.metrics().borrow().membership.clone();
        match stored.log_id {
            Some(log_id) if self.keeps_removed_out && stored.membership.knows(&requester) => {
                vec![ChangePrecondition::Membership(log_id)]
            }
            _ => Vec::new(),
        }
    }

    /// The reason to refuse a request permanently, as far as any member can tell.
    fn objection(
        &self,
        me: &Identity<C::NodeId>,
        cluster_id: ClusterId,
        request: &JoinRequest<C::NodeId, C::Node>,
    ) -> Option<String> {
        let requester = request.from;
        if request.cluster_name != me.cluster_name {
            return Some(format!(
                "this is cluster {:?}, not {:?}: use the same cluster name on every node",
                me.cluster_name, request.cluster_name
            ));
        }
        if let Some(theirs) = request.cluster_id.filter(|theirs| *theirs != cluster_id) {
            return Some(format!(
                "your directory belongs to cluster {theirs}, but this is cluster {cluster_id}: use the \
                 addresses of that cluster, or another directory"
            ));
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = &metrics.membership.membership;
        // If several nodes have moved, they may have each other's old addresses. The leader checks which node
        // answers where.
        if self.prober.is_some() && membership.knows(&requester) {
            return None;
        }
        let mut others = membership.nodes().iter().filter(|(id, _)| **id != requester.node_id);
        let (id, _) = others.find(|(_, member)| member.node == request.node)?;
        Some(format!(
            "node {id} of this cluster already has the address that you advertise: give every node its own \
             address"
        ))
    }

    /// Whether a committed membership already contains this node as requested. If so, any member may confirm
    /// it. Referring to the leader would not work: the requester itself may be the leader, having missed the
    /// reply to an earlier request.
    fn has_admitted(&self, requester: ReplicaOf<C>, node: &C::Node, promote: bool) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = &metrics.membership.membership;
        if !membership.knows(&requester) {
            return false;
        }
        let is_as_requested = membership.nodes().get(&requester.node_id).is_some_and(|member| {
            member.node == *node
                && (!promote || member.promote || membership.voter_ids().contains(&requester.node_id))
        });
        is_as_requested && metrics.membership.log_id <= metrics.committed
    }

    /// Whether this node leads, and the membership in force requires the token.
    fn leads_and_requires_token(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.current_leader == Some(metrics.id) && metrics.membership.membership.requires_token()
    }

    /// Checks the requester's address, if this node is the leader.
    async fn verify(&self, requester: ReplicaOf<C>, node: &C::Node) -> Result<(), Objection> {
        let Some(prober) = &self.prober else { return Ok(()) };
        let known = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow();
            if metrics.current_leader != Some(metrics.id) {
                return Ok(());
            }
            metrics.membership.membership.nodes().get(&requester.node_id).cloned()
        };
        match known {
            Some(member) if member.store_id != requester.store_id || member.node == *node => Ok(()),
            Some(member) => reach::has_moved(&self.raft, prober, requester, &member, node).await,
            None if self.keeps_removed_out => reach::is_new(&self.raft, prober, requester, node).await,
            None => reach::answers(&self.raft, prober, requester, node).await,
        }
    }
}

/// The refusal for a requester that has the same node id as this node.
fn own_id_refusal<NID: NodeId>(me: &Replica<NID>, requester: &Replica<NID>) -> String {
    let id = me.node_id;
    if me == requester {
        format!("node {id} tried to join through itself: give it the address of an existing member")
    } else {
        format!("this is node {id} itself: give the new node another id")
    }
}

#[async_trait]
impl<C: RaftTypeConfig> JoinServer<C> for Admission<C> {
    async fn join(&self, request: JoinRequest<C::NodeId, C::Node>) -> JoinReply<C::Node> {
        let me = self.identity.identity();
        let required_token = self.raft.requires_token();
        if request.from.node_id == me.replica.node_id {
            return JoinReply::Refused { reason: own_id_refusal(&me.replica, &request.from) };
        }
        let cluster_id = match me.cluster_id {
            Some(cluster_id) if self.raft.is_initialized() => cluster_id,
            _ => {
                let reason =
                    "it is not in a cluster yet; bootstrap a cluster first, then have more nodes join";
                return JoinReply::NotNow { reason: reason.to_owned() };
            }
        };
        if let Some(reason) = self.objection(&me, cluster_id, &request) {
            return JoinReply::Refused { reason };
        }
        let JoinRequest { from, node, promote, .. } = request;
        if let Some(Err(reason)) = self.condition.as_ref().map(|admits| admits(&from.node_id, &node)) {
            return JoinReply::NotNow { reason };
        }
        if self.has_admitted(from, &node, promote) {
            return JoinReply::Admitted { cluster_id };
        }
        let unchanged = self.membership_precondition(from);
        match self.verify(from, &node).await {
            Ok(()) => {}
            Err(Objection::Temporary(reason)) => return JoinReply::NotNow { reason },
            Err(Objection::Permanent(reason)) => return JoinReply::Refused { reason },
        }
        // The server accepted this request without checking its token. It will check the retry.
        if !required_token && self.leads_and_requires_token() {
            return JoinReply::NotNow {
                reason: "the cluster has just started requiring its token".to_owned(),
            };
        }
        let new = NewNode { store_id: from.store_id, node, promote };
        let change = MembershipChange::AddLearners([(from.node_id, new)].into());
        match self.raft.change_membership_if(change, unchanged).await {
            Ok(log_id) => {
                let group = self.raft.group();
                if is_secondary_group(group) {
                    tracing::info!(node = %from, %log_id, promote, group, "a replica has joined");
                } else {
                    tracing::info!(target: AUDIT_TARGET, node = %from, %log_id, promote, group, "a node has joined");
                }
                JoinReply::Admitted { cluster_id }
            }
            Err(ChangeMembershipError::NotLeader(forward)) => match forward.leader {
                Some((_, node)) => JoinReply::AskLeader { node },
                None => JoinReply::NotNow { reason: "it has no leader".to_owned() },
            },
            Err(ChangeMembershipError::Refused(ChangeRefused::Invalid(invalid))) => {
                JoinReply::Refused { reason: invalid.to_string() }
            }
            Err(error) => JoinReply::NotNow { reason: error.to_string() },
        }
    }
}

/// Why a node cannot join. These errors are permanent. [`Joining::waiting`] reports the conditions that a
/// node merely waits for.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// A member refuses this node.
    #[error("the cluster refuses this node: {reason}")]
    Refused {
        /// Why, and what to do.
        reason: String,
    },
    /// The cluster id could not be recorded.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A new node's side of joining: it sends requests until it is admitted.
pub struct Joining<C: RaftTypeConfig> {
    identity: Arc<dyn IdentityStore<C>>,
    node: C::Node,
    members: Vec<C::Node>,
    promote: bool,
    group: Option<u64>,
    waiting: watch::Sender<String>,
}

impl<C: RaftTypeConfig> fmt::Debug for Joining<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Joining").field("members", &self.members).finish_non_exhaustive()
    }
}

impl<C: RaftTypeConfig> Joining<C> {
    /// Prepares the node with this `identity` to join. The other nodes reach it at `node`. It needs a reply
    /// from only one of `members`. With `promote`, it becomes a voter as soon as it has caught up.
    ///
    /// # Panics
    /// If `members` is empty.
    pub fn new(
        identity: Arc<dyn IdentityStore<C>>,
        node: C::Node,
        members: Vec<C::Node>,
        promote: bool,
    ) -> Self {
        assert!(!members.is_empty(), "a node needs the address of a member to join");
        let waiting = watch::Sender::new("no member was asked yet".to_owned());
        Self { identity, node, members, promote, group: None, waiting }
    }

    /// Adds the group to log events, as [`StartOptions::group`](crate::StartOptions::group) does.
    #[must_use]
    pub fn group(self, group: u64) -> Self {
        Self { group: Some(group), ..self }
    }

    /// A channel that reports what the node is waiting for, as text for an operator.
    pub fn waiting(&self) -> watch::Receiver<String> {
        self.waiting.subscribe()
    }

    /// Asks one member after the other, and the leader if a member names it, until this node is admitted.
    /// Then records the cluster id durably and returns it. From then on, the leader sends the log.
    ///
    /// Call this whenever the log contains no membership, even if a cluster id is recorded: the node may have
    /// crashed before the log arrived. This has no time limit. [`waiting`](Self::waiting) says what the node
    /// is waiting for.
    ///
    /// # Errors
    /// See [`JoinError`].
    ///
    /// # Cancellation
    /// The future may be dropped at any time. If the node was admitted already, a later call is admitted
    /// again.
    pub async fn join(&self, network: &dyn JoinNetwork<C>, env: &Env) -> Result<ClusterId, JoinError> {
        let mut members = self.members.iter().enumerate().cycle();
        let mut reasons = Reasons::new(self.members.len());
        let mut leader: Option<C::Node> = None;
        let mut backoff = BACKOFF;
        loop {
            let is_redirected = leader.is_some();
            let (slot, asked) = match leader.take() {
                Some(leader) => (self.members.len(), leader),
                None => {
                    let (slot, member) = members.next().expect("the list of members is repeated for ever");
                    (slot, member.clone())
                }
            };
            let reason = match env.timeout(ANSWER_TIMEOUT, network.join(&asked, self.request())).await {
                Ok(Ok(JoinReply::Admitted { cluster_id })) => {
                    self.identity.record_cluster(cluster_id).await?;
                    let group = self.group;
                    if is_secondary_group(group) {
                        tracing::info!(group_id = %cluster_id, group, "the group has admitted this replica");
                    } else {
                        tracing::info!(%cluster_id, group, "the cluster has admitted this node");
                    }
                    self.waiting.send_replace("for the log, which the leader will send".to_owned());
                    return Ok(cluster_id);
                }
                Ok(Ok(JoinReply::Refused { reason })) => return Err(JoinError::Refused { reason }),
                // This node led before it was removed or lost its directory, and the member does not know
                // that yet. If this node asked itself, it would be permanently refused.
                Ok(Ok(JoinReply::AskLeader { node })) if node == self.node => {
                    "a member still considers this node the leader".to_owned()
                }
                Ok(Ok(JoinReply::AskLeader { node })) => {
                    leader = Some(node);
                    if !is_redirected {
                        reasons.forget(slot);
                        continue;
                    }
                    // Back off, in case two members keep redirecting to each other.
                    "the leader is changing".to_owned()
                }
                Ok(Ok(JoinReply::NotNow { reason })) => format!("a member replied: {reason}"),
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("a member did not answer within {ANSWER_TIMEOUT:?}"),
            };
            reasons.publish(slot, reason, &self.waiting, self.group);
            env.sleep(backoff.next_pause()).await;
        }
    }

    fn request(&self) -> JoinRequest<C::NodeId, C::Node> {
        let Identity { replica, cluster_name, cluster_id } = self.identity.identity();
        JoinRequest {
            from: replica,
            node: self.node.clone(),
            cluster_name,
            cluster_id,
            promote: self.promote,
        }
    }
}

/// For each member, why its last reply did not admit this node. An extra slot is for the leader that a member
/// has redirected to.
struct Reasons(Vec<Option<String>>);

impl Reasons {
    fn new(members: usize) -> Self {
        Self(vec![None; members + 1])
    }

    fn forget(&mut self, member: usize) {
        self.0[member] = None;
    }

    /// Records the `reason` of one member, and publishes all reasons to `waiting` if they have changed.
    fn publish(
        &mut self,
        member: usize,
        reason: String,
        waiting: &watch::Sender<String>,
        group: Option<u64>,
    ) {
        self.0[member] = Some(reason);
        let reason = self.0.iter().flatten().map(String::as_str).collect::<Vec<_>>().join("; ");
        waiting.send_if_modified(|before| {
            let is_new = *before != reason;
            if is_new {
                let what = if is_secondary_group(group) { "a group" } else { "a cluster" };
                tracing::info!(reason, group, "joining {what}: not admitted yet");
                *before = reason;
            }
            is_new
        });
    }
}
