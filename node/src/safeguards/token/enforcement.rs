//! Enforces the token requirement. A node that has the token makes its server demand it whenever it is required. A node
//! that has none stops as soon as it is required.

use std::sync::Arc;

use futures::future::{BoxFuture, join};
use openraft_core::{Fatal, Raft};
use openraft_network_http::RaftSlot;

use super::requirement::{TokenRequirement, requires_token};
use super::{joining, removal};
use crate::base::requirements::NodeTypeConfig;
use crate::erased::raft::AnyRaft;
use crate::host::Phase;
use crate::host::replica::Replica;
use crate::safeguards::shutdown;

/// Tells the server whether to demand the token from other nodes.
pub(crate) type DemandToken = Box<dyn Fn(bool) + Send>;

/// Makes the server refuse to hand out data without the token while the membership in effect requires it, even if that
/// membership does not contain this node. A joining node has the whole state before it learns of its admission.
pub(crate) fn guard_data<C: NodeTypeConfig>(raft: &Raft<C>, slot: &RaftSlot<C>) {
    let metrics = raft.metrics();
    slot.demand_token_for_data(move || metrics.borrow().membership.membership.requires_token());
}

/// Makes the server of `node` demand the token whenever it is required. The current setting takes effect before this
/// returns. The future follows later changes, and ends with the node.
pub(crate) fn demand_when_required(
    node: &Replica,
    demand: DemandToken,
    to_join: joining::JoinTarget,
) -> impl Future<Output = ()> + Send + use<> {
    let draining = node.host.reached(Phase::Draining);
    let presumption = joining::presumption(node, to_join);
    let record_removal = removal::record_when_removed(node);

    let is_demanded = presumption.is_some() || requires_token(node);
    demand(is_demanded);
    let requirement = TokenRequirement::on(&node.host).clone();
    let follow_changes = follow_requirement(node.raft.clone(), requirement, demand, presumption, is_demanded);
    async move {
        tokio::select! {
            biased;
            () = draining => {}
            _ = join(follow_changes, record_removal) => {}
        }
    }
}

/// Passes each change of the requirement to `demand`, until the core stops. `is_demanded` is the server's current setting,
/// which stays in effect until a joining node's `presumption` is over.
async fn follow_requirement(
    raft: Arc<dyn AnyRaft>,
    requirement: Arc<TokenRequirement>,
    demand: DemandToken,
    presumption: Option<BoxFuture<'static, ()>>,
    mut is_demanded: bool,
) {
    if let Some(presumption) = presumption {
        presumption.await;
        is_demanded = raft.metrics_meet(&mut |metrics| requirement.is_demanded(&*raft, metrics));
        demand(is_demanded);
    }
    loop {
        // The requirement also depends on the plan for the first version raise, so check again when that changes.
        let plan_changed = requirement.versions.plan_changed();
        let changed = tokio::select! {
            biased;
            changed = raft.wait_for_event(|metrics| requirement.is_demanded(&*raft, metrics) != is_demanded) => changed,
            () = plan_changed => continue,
        };
        if changed.is_err() {
            return;
        }
        is_demanded = !is_demanded;
        demand(is_demanded);
        tracing::info!(
            id = raft.replica().node_id,
            "other nodes {} the token",
            if is_demanded { "now need" } else { "no longer need" }
        );
    }
}

/// Stops `node`, which has no token, when it learns that it needs one. This happens if it was restarted without the token
/// before that entry reached it. The future ends with the node.
pub(crate) fn stop_when_required(node: &Arc<Replica>) -> impl Future<Output = ()> + Send + use<> {
    let raft = node.raft.clone();
    let requirement = TokenRequirement::on(&node.host).clone();
    let weak_node = Arc::downgrade(node);
    let closing = node.host.reached(Phase::Closing);
    async move {
        let is_required = tokio::select! {
            biased;
            () = closing => false,
            stated = raft.wait_for_event(|metrics| requirement.is_stated(&*raft, metrics)) => stated.is_ok(),
        };
        if is_required && let Some(node) = weak_node.upgrade() {
            tracing::error!(id = raft.replica().node_id, "{}", Fatal::NoToken);
            node.host.stopped_for.get_or_init(|| Fatal::NoToken);
            // The shutdown returns the error that was just logged.
            let _ = shutdown::run(&node).await;
        }
    }
}
