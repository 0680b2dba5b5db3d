//! Announces this node's new address to a group.

use std::collections::BTreeMap;

use openraft_adapters::RaftTypeConfig;
use openraft_core::join::Joining;
use openraft_engine::MembershipChange;

use crate::erased::parts::Parts;
use crate::running::join_requests::JoinRequester;
use crate::running::replica::Running;

/// Announces this node's current address to a group whose membership has a different one. Gives up after an
/// error; the next call tries again.
pub(crate) async fn announce_address<C: RaftTypeConfig>(parts: &Parts<C>, running: &Running<C>) {
    let me = running.identity.replica();
    let known = {
        let metrics = running.raft.metrics();
        let metrics = metrics.borrow();
        let membership = &metrics.membership.membership;
        if !membership.knows(&me) {
            return;
        }
        membership.nodes().get(&me.node_id).filter(|member| member.node != parts.address).cloned()
    };
    let Some(known) = known else { return };
    let group = running.group;
    let others: Vec<C::Node> = running.others().into_iter().map(|(_, node)| node).collect();
    let announced = if running.leads() || others.is_empty() {
        let change = MembershipChange::SetNodes(BTreeMap::from([(me.node_id, parts.address.clone())]));
        running.raft.change_membership_if(change, Vec::new()).await.map_err(|error| error.message)
    } else {
        let requester = JoinRequester::new(
            parts,
            group,
            others.clone(),
            &running.raft,
            &running.identity,
            &running.asked,
        );
        let identity = running.identity.clone();
        let joining = Joining::new(identity, parts.address.clone(), others, known.promote).group(group);
        let joined = parts.env.timeout(parts.call_timeout(), joining.join(&requester, &parts.env)).await;
        match joined {
            Ok(joined) => joined.map(drop).map_err(|error| error.to_string()),
            Err(_) => Err(joining.waiting().borrow().clone()),
        }
    };
    if let Err(error) = announced {
        tracing::info!(group, error, "could not update this node's address in the group yet");
    }
}
