//! Admits only the nodes that the application expects, even if it stops expecting one while that node is joining.
//!
//! The application is asked before the admission, and again after it. An operator first changes the application's
//! state, and then removes the node. So either the second check sees that change, or the removal sees the node.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use futures::future::BoxFuture;
use openraft_adapters::{JoinReply, JoinRequest, JoinServer};
use openraft_client::ReadError;
use openraft_engine::BasicNode;

use crate::base::message::{LeaderRequest, VoterCheck, removal};
use crate::base::requirements::NodeTypeConfig;
use crate::host::replica::Replica;
use crate::request::submit;

/// Returns whether the node with this id may join.
pub(crate) type IsExpected =
    Box<dyn Fn(Arc<Replica>, u64) -> BoxFuture<'static, Result<bool, ReadError>> + Send + Sync>;

/// Wraps the handler for join requests.
pub(crate) struct OnlyExpected<C: NodeTypeConfig> {
    pub(crate) node: Weak<Replica>,
    pub(crate) is_expected: IsExpected,
    pub(crate) admission: Arc<dyn JoinServer<C>>,
}

#[async_trait]
impl<C: NodeTypeConfig> JoinServer<C> for OnlyExpected<C> {
    async fn join(&self, request: JoinRequest<u64, BasicNode>) -> JoinReply<BasicNode> {
        let joiner = request.from;
        let Some(node) = self.node.upgrade().filter(|node| needs_check(node, &request)) else {
            return self.admission.join(request).await;
        };
        if let Some(refusal) = objection(&self.is_expected, &node, joiner).await {
            return refusal;
        }
        match self.admission.join(request).await {
            admitted @ JoinReply::Admitted { .. } => {
                objection(&self.is_expected, &node, joiner).await.unwrap_or(admitted)
            }
            other => other,
        }
    }
}

/// Whether the application must be asked about `request`. A voter only reports its address, and nodes of other
/// clusters get the usual reply.
fn needs_check(node: &Replica, request: &JoinRequest<u64, BasicNode>) -> bool {
    node.raft.is_initialized()
        && node.host.cluster_name == request.cluster_name
        && !node.raft.metrics().membership.membership.is_voter(&request.from.node_id)
}

/// The reply to `joiner` if it is not expected. If it was already admitted, by this request or an earlier one, it is
/// removed first. It accepts no entries before it learns of its admission, so it can only be a learner.
async fn objection(
    is_expected: &IsExpected,
    node: &Arc<Replica>,
    joiner: openraft_engine::Replica<u64>,
) -> Option<JoinReply<BasicNode>> {
    let id = joiner.node_id;
    match is_expected(node.clone(), id).await {
        Ok(true) => return None,
        Ok(false) => {}
        Err(error) => return Some(JoinReply::NotNow { reason: error.to_string() }),
    }
    if node.raft.metrics().membership.membership.knows(&joiner)
        && let Err(error) =
            submit::request::<Option<u64>>(node, LeaderRequest::change(removal(id), VoterCheck::Ask)).await
    {
        return Some(JoinReply::NotNow { reason: format!("node {id} is being removed: {error}") });
    }
    Some(JoinReply::Refused {
        reason: format!(
            "node {id} is not expected: it was never added, or was removed while joining. Add it first"
        ),
    })
}
