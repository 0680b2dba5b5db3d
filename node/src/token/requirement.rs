//! Whether nodes demand the token from each other: how an operator orders it, and how a node follows what is committed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use openraft_client::WriteError;
use openraft_core::{ChangeMembershipError, Fatal, Raft, RaftMetrics};
use openraft_engine::{
    BasicNode, ChangePrecondition, ChangeRefused, ClusterVersion, HumanTime, LogId, Member, Replica,
};
use openraft_network_http::{HttpNetwork, RaftSlot};

use crate::arrival::versions::Versions;
use crate::host::{Host, Phase};
use crate::order::carry_out::{Order, Outcome, changed};
use crate::order::whois::{self, Found};
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

/// The network that sends this node's token to its peers, or why there is none.
pub(crate) type TokenNetwork<C> = Result<HttpNetwork<C>, &'static str>;

const EARLIER_RELEASE: &str = "it runs an earlier release, which sends no token: upgrade it first";

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Sets whether nodes demand the [token](crate::NodeBuilder::token) from each other. While they do, a node without it can
    /// neither join nor start as a member. Each node follows as soon as it learns that the entry is committed. Every node accepts
    /// this.
    ///
    /// # Errors
    /// Like [`change_members`](Self::change_members). To require the token is also refused unless every member answers and sends
    /// the same token as the leader, and the cluster has [`ClusterVersion::TOKEN`].
    ///
    /// # Cancellation
    /// If the future is dropped, the setting may still change.
    pub async fn set_token_required(&self, required: bool) -> Result<(), WriteError> {
        if self.replica.group().is_some() {
            let reason = "this is a setting of the whole cluster: ask the node, not one of its groups";
            return Err(WriteError::Refused { reason: reason.to_owned() });
        }
        // An earlier release would take the order for a command of another application.
        if let Some(address) = self.status().leader_address
            && let Found::Node(leader) = self.host().forwarder.whois(&address).await
            && leader.known_version < Some(ClusterVersion::TOKEN.0)
        {
            return Err(WriteError::Refused {
                reason: not_shown(&[format!("node {}: {EARLIER_RELEASE}", leader.id)]),
            });
        }
        self.order(Order::SetTokenRequired(required)).await
    }

    /// Whether this node demands the token from other nodes.
    pub fn requires_token(&self) -> bool {
        self.replica.group().is_none()
            && self.host().token.is_demanded(self.raft(), &self.raft().metrics().borrow())
    }
}

/// What a node knows of the setting, besides what its replica of the group 0 says. The methods take that replica, and its metrics.
pub(crate) struct Requirement<C: NodeTypeConfig> {
    versions: Arc<Versions<C>>,
    /// The membership in force at the start. A store learns only with its next write that an entry is committed, so this one counts
    /// as committed until another is in force.
    found: Option<LogId<u64>>,
    /// Whether the node may be joining. If not, a membership without its id is one after its removal.
    joins: bool,
    has_stopped_the_node: AtomicBool,
}

impl<C: NodeTypeConfig> Requirement<C> {
    /// Call this before the server starts.
    pub(crate) fn new(raft: &Raft<C>, versions: Arc<Versions<C>>, joins: bool) -> Arc<Self> {
        let found = raft.metrics().borrow().membership.log_id;
        Arc::new(Self { versions, found, joins, has_stopped_the_node: AtomicBool::new(false) })
    }

    fn is_demanded(&self, raft: &Raft<C>, metrics: &RaftMetrics<C>) -> bool {
        if metrics.membership.log_id == self.found {
            return self.is_stated(raft, metrics);
        }
        // Read the plan first: it ends after the entry was committed.
        self.versions.plans_to_require_token() || raft.requires_token()
    }

    /// Like [`is_demanded`](Self::is_demanded), by the membership in force, committed or not. While this holds, a node does not run
    /// without a token.
    pub(crate) fn is_stated(&self, raft: &Raft<C>, metrics: &RaftMetrics<C>) -> bool {
        let stated = &metrics.membership.membership;
        let me = raft.replica();
        // The core does not know of its removal any more if it has started from a snapshot that covers it.
        let is_removed = !self.joins && !stated.nodes().contains_key(&me.node_id);
        self.versions.plans_to_require_token()
            || if stated.knows(&me) || is_removed { stated.requires_token() } else { raft.requires_token() }
    }

    pub(crate) fn has_stopped_the_node(&self) -> bool {
        self.has_stopped_the_node.load(Ordering::Relaxed)
    }
}

/// Makes the server hand out no data without the token while the membership in force requires it, whether or not that names this
/// node. A node that joins has the whole state before it learns of its admission.
pub(crate) fn guard_data<C: NodeTypeConfig>(raft: &Raft<C>, slot: &RaftSlot<C>) {
    let metrics = raft.metrics();
    slot.demand_token_for_data(move || metrics.borrow().membership.membership.requires_token());
}

/// Makes the server of `node` demand the token, from now on, whenever it is required. The future ends with the node.
pub(crate) fn demand_when_required<C: NodeTypeConfig>(
    node: &RaftNode<C>,
    slot: RaftSlot<C>,
) -> impl Future<Output = ()> + Send + use<C> {
    let (raft, token) = (node.raft().clone(), node.host().token.clone());
    let draining = node.host().reached(Phase::Draining);
    let mut demanded = node.requires_token();
    slot.demand_token(demanded);
    let following = async move {
        loop {
            let plan_changed = token.versions.plan_changed();
            tokio::select! {
                biased;
                changed = raft.wait_for_event(|metrics| token.is_demanded(&raft, metrics) != demanded) => match changed {
                    Ok(()) => demanded = !demanded,
                    Err(_) => return,
                },
                () = plan_changed => continue,
            }
            slot.demand_token(demanded);
            let id = raft.replica().node_id;
            tracing::info!(
                id,
                "other nodes {} the token",
                if demanded { "now need" } else { "no longer need" }
            );
        }
    };
    async move {
        tokio::select! {
            biased;
            () = draining => {}
            () = following => {}
        }
    }
}

/// Stops `node`, which has no token, if it learns that it needs one. It may have been restarted without the token before the entry
/// reached it. The future ends with the node.
pub(crate) fn stop_when_required<C: NodeTypeConfig>(
    node: &RaftNode<C>,
) -> impl Future<Output = ()> + Send + use<C> {
    let (raft, token, weak) = (node.raft().clone(), node.host().token.clone(), node.downgrade());
    let closing = node.host().reached(Phase::Closing);
    async move {
        let needed = tokio::select! {
            biased;
            () = closing => false,
            needed = raft.wait_for_event(|metrics| token.is_stated(&raft, metrics)) => needed.is_ok(),
        };
        if needed && let Some(node) = weak.upgrade() {
            tracing::error!(id = raft.replica().node_id, "{}", Fatal::NoToken);
            token.has_stopped_the_node.store(true, Ordering::Relaxed);
            // The result is the error above.
            let _ = node.shutdown().await;
        }
    }
}

/// Carries out [`Order::SetTokenRequired`] on the leader `raft`, in about `within`.
pub(crate) async fn carry_out<C: NodeTypeConfig>(
    raft: &Raft<C>,
    host: &Host<C>,
    required: bool,
    within: Duration,
) -> Outcome {
    let (begun, me) = (host.env.now(), raft.replica().node_id);
    let stored = raft.metrics().borrow().membership.clone();
    if required {
        let network = match host.open().as_ref().map(|open| open.token_network.clone()) {
            Some(Ok(network)) => network,
            Some(Err(reason)) => return Outcome::Refused(not_shown(&[format!("node {me}: {reason}")])),
            None => return Outcome::NotTaken("the node has ended".to_owned()),
        };
        let others = stored.membership.nodes().iter().filter(|(id, _)| **id != me);
        let patience = whois::WITHIN.min(within / 2);
        let asked: Vec<_> =
            others.map(|(id, member)| objection(host, &network, *id, member, patience)).collect();
        let objections: Vec<String> = join_all(asked).await.into_iter().flatten().collect();
        if !objections.is_empty() {
            return Outcome::Refused(not_shown(&objections));
        }
    }
    // A node that has joined meanwhile was not asked.
    let unchanged = stored.log_id.map(ChangePrecondition::Membership).into_iter().collect();
    let left = within.saturating_sub(host.env.now().since(begun));
    match host.env.timeout(left, raft.set_token_required(required, unchanged)).await {
        Ok(Err(ChangeMembershipError::Refused(changed @ ChangeRefused::Precondition { .. }))) => {
            Outcome::NotTaken(changed.to_string())
        }
        result => changed(result, within).map_or_else(|outcome| outcome, |_| Outcome::done(&())),
    }
}

/// Why the member `id` has not shown that it sends the token of this node; `None` if it has.
async fn objection<C: NodeTypeConfig>(
    host: &Host<C>,
    network: &HttpNetwork<C>,
    id: u64,
    member: &Member<u64, BasicNode>,
    within: Duration,
) -> Option<String> {
    let reason = match host.env.timeout(within, network.compare_token(id, &member.node)).await {
        Ok(Ok(Some(found))) if found == (Replica { node_id: id, store_id: member.store_id }) => return None,
        Ok(Ok(Some(found))) => format!("{found} is at its address"),
        Ok(Ok(None)) => EARLIER_RELEASE.to_owned(),
        // It names the node.
        Ok(Err(error)) => return Some(error.to_string()),
        Err(_) => format!("it has not answered within {}", HumanTime(within)),
    };
    Some(format!("node {id}: {reason}"))
}

fn not_shown(objections: &[String]) -> String {
    format!("not every member has shown the token: {}", objections.join("; "))
}
