//! The leader's part in requiring the token: it first checks that every member has it.

use std::time::Duration;

use openraft_engine::{BasicNode, ChangePrecondition, ChangeRefused, HumanTime, Member, Replica};

use crate::base::deadline::before;
use crate::base::message::Outcome;
use crate::erased::bootstrap::AnyTokenNetwork;
use crate::erased::changed::changed;
use crate::erased::error::CallError;
use crate::erased::raft::AnyRaft;
use crate::host::Host;
use crate::peers::members::ask_each;
use crate::peers::whois;

pub(crate) const EARLIER_RELEASE: &str = "it runs an earlier release, which sends no token: upgrade it first";

/// Executes `LeaderRequest::SetTokenRequired` on the leader `raft`, taking about `within` at most.
pub(crate) async fn execute(raft: &dyn AnyRaft, host: &Host, required: bool, within: Duration) -> Outcome {
    let started = host.env.now();
    let me = raft.replica().node_id;
    let metrics = raft.metrics();
    let stored = &metrics.membership;
    if required {
        let network = match host.open().as_ref().map(|open| open.token_network.clone()) {
            Some(Ok(network)) => network,
            Some(Err(reason)) => {
                return Outcome::Refused(token_not_confirmed(&[format!("node {me}: {reason}")]));
            }
            None => return Outcome::NotTaken("the node has stopped".to_owned()),
        };
        let members = stored.membership.nodes();
        let timeout = whois::TIMEOUT.min(within / 2);
        let answers = ask_each(&host.env, metrics.other_members(), Some(timeout), |id, _| {
            objection(&*network, id, &members[&id])
        })
        .await;
        let mut objections = Vec::new();
        for (id, answer) in answers {
            match answer {
                Some(None) => {}
                Some(Some(objection)) => objections.push(objection),
                None => {
                    objections.push(format!("node {id}: it did not respond within {}", HumanTime(timeout)))
                }
            }
        }
        if !objections.is_empty() {
            return Outcome::Refused(token_not_confirmed(&objections));
        }
    }
    // Require an unchanged membership, because a node that joined in the meantime was not asked.
    let unchanged = stored.log_id.map(ChangePrecondition::Membership).into_iter().collect();
    match before(&host.env, started + within, raft.set_token_required(required, unchanged)).await {
        Ok(Err(CallError::Refused(changed @ ChangeRefused::Precondition { .. }))) => {
            Outcome::NotTaken(changed.to_string())
        }
        result => match changed(result, within) {
            Ok(_) => Outcome::done(&()),
            Err(failure) => failure,
        },
    }
}

/// Returns `None` if member `id` has shown that it sends this node's token, and otherwise the reason.
async fn objection(
    network: &dyn AnyTokenNetwork,
    id: u64,
    member: &Member<u64, BasicNode>,
) -> Option<String> {
    let reason = match network.compare_token(id, &member.node).await {
        Ok(Some(found)) if found == (Replica { node_id: id, store_id: member.store_id }) => return None,
        Ok(Some(found)) => format!("{found} responds at its address"),
        Ok(None) => EARLIER_RELEASE.to_owned(),
        // The error already names the node.
        Err(error) => return Some(error.to_string()),
    };
    Some(format!("node {id}: {reason}"))
}

pub(crate) fn token_not_confirmed(objections: &[String]) -> String {
    format!("not every member has presented the token: {}", objections.join("; "))
}
