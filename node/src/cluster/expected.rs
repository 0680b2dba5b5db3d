//! Admits only the nodes that the application expects, also if it gives one up while that joins.
//!
//! The application is asked before the admission, and again after it. An operator first changes the application's
//! state, and then removes the node. So either the second question sees that change, or the removal sees the node.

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

/// Says whether the node with this id may join.
pub(crate) type IsExpected =
    Box<dyn Fn(Arc<Replica>, u64) -> BoxFuture<'static, Result<bool, ReadError>> + Send + Sync>;

/// Answers nodes that ask to join.
pub(crate) struct OnlyExpected<C: NodeTypeConfig> {
    pub(crate) node: Weak<Replica>,
    pub(crate) is_expected: IsExpected,
    pub(crate) admission: Arc<dyn JoinServer<C>>,
}

#[async_trait]
impl<C: NodeTypeConfig> JoinServer<C> for OnlyExpected<C> {
    async fn join(&self, request: JoinRequest<u64, BasicNode>) -> JoinReply<BasicNode> {
        let joiner = request.from;
        // A voter only tells its address. Strangers get the usual answer.
        let is_asked = |node: &Arc<Replica>| {
            node.raft.is_initialized()
                && node.host.cluster_name == request.cluster_name
                && !node.raft.metrics().membership.membership.is_voter(&joiner.node_id)
        };
        let Some(node) = self.node.upgrade().filter(is_asked) else {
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

/// The answer to `joiner` if it is not expected. It is removed first if it was admitted, also by an earlier request. It
/// takes no entries before it knows of its admission, so it is only a learner.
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
