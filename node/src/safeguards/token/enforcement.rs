//! How a node follows the setting: its server demands the token, or it stops because it has none.

use std::sync::Arc;

use openraft_core::{Fatal, Raft};
use openraft_network_http::RaftSlot;

use super::requirement::{TokenRequirement, requires_token};
use super::{joining, removal};
use crate::base::requirements::NodeTypeConfig;
use crate::host::Phase;
use crate::host::replica::Replica;
use crate::safeguards::shutdown;

/// Tells the server whether to demand the token from other nodes.
pub(crate) type DemandToken = Box<dyn Fn(bool) + Send>;

/// Makes the server hand out no data without the token while the membership in force requires it, whether or
/// not that names this node. A node that joins has the whole state before it learns of its admission.
pub(crate) fn guard_data<C: NodeTypeConfig>(raft: &Raft<C>, slot: &RaftSlot<C>) {
    let metrics = raft.metrics();
    slot.demand_token_for_data(move || metrics.borrow().membership.membership.requires_token());
}

/// Makes the server of `node` demand the token, from now on, whenever it is required. The future ends with the node.
pub(crate) fn demand_when_required(
    node: &Replica,
    demand: DemandToken,
    to_join: joining::ToJoin,
) -> impl Future<Output = ()> + Send + use<> {
    let (raft, token) = (node.raft.clone(), TokenRequirement::on(&node.host).clone());
    let draining = node.host.reached(Phase::Draining);
    let (presumption, noting) = (joining::presumption(node, to_join), removal::note(node));
    let mut demanded = presumption.is_some() || requires_token(node);
    demand(demanded);
    let following = async move {
        if let Some(presumption) = presumption {
            presumption.await;
            demanded = raft.metrics_meet(&mut |metrics| token.is_demanded(&*raft, metrics));
            demand(demanded);
        }
        loop {
            let plan_changed = token.versions.plan_changed();
            tokio::select! {
                biased;
                changed = raft.wait_for_event(|metrics| token.is_demanded(&*raft, metrics) != demanded) => match changed {
                    Ok(()) => demanded = !demanded,
                    Err(_) => return,
                },
                () = plan_changed => continue,
            }
            demand(demanded);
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
            _ = futures::future::join(following, noting) => {}
        }
    }
}

/// Stops `node`, which has no token, if it learns that it needs one. It may have been restarted without the
/// token before the entry reached it. The future ends with the node.
pub(crate) fn stop_when_required(node: &Arc<Replica>) -> impl Future<Output = ()> + Send + use<> {
    let (raft, token, weak) =
        (node.raft.clone(), TokenRequirement::on(&node.host).clone(), Arc::downgrade(node));
    let closing = node.host.reached(Phase::Closing);
    async move {
        let needed = tokio::select! {
            biased;
            () = closing => false,
            needed = raft.wait_for_event(|metrics| token.is_stated(&*raft, metrics)) => needed.is_ok(),
        };
        if needed && let Some(node) = weak.upgrade() {
            tracing::error!(id = raft.replica().node_id, "{}", Fatal::NoToken);
            node.host.stopped_for.get_or_init(|| Fatal::NoToken);
            // The result is the error above.
            let _ = shutdown::run(&node).await;
        }
    }
}
