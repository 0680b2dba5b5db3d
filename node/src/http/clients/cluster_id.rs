//! The id of the cluster in requests and answers. A client that has used one cluster is not served by another one
//! without its knowledge.

use std::sync::OnceLock;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::{IntoResponse, Response};
use openraft_client::api::{CLUSTER_ID_HEADER, GROUP_ID_HEADER, REPLACES_HEADER};

use super::group_id::parse;
use crate::host::Host;
use crate::http::admin::error::{AdminError, AdminErrorCode};
use crate::http::admin::weak_node::WeakNode;

/// The id of the cluster as a header, once an answer has needed it.
#[derive(Default)]
pub(crate) struct ClusterHeader(OnceLock<HeaderValue>);

/// The id of the node's cluster, if it is in one.
fn header(host: &Host) -> Option<&HeaderValue> {
    let ClusterHeader(known) = host.features.get();
    known.get().or_else(|| {
        let value = host.cluster_id()?.to_string().parse().ok()?;
        Some(known.get_or_init(|| value))
    })
}

/// As an argument of a route, it refuses the clients of other clusters.
pub(super) struct OfThisCluster;

impl<A: Send + Sync> FromRequestParts<(WeakNode, A)> for OfThisCluster {
    type Rejection = Response;

    async fn from_request_parts(request: &mut Parts, (weak, _): &(WeakNode, A)) -> Result<Self, Response> {
        let node = weak.node().map_err(IntoResponse::into_response)?;
        refusal(&node.host, &request.headers).map_or(Ok(Self), Err)
    }
}

/// Names the cluster of `host` in an answer.
pub(super) fn name(host: &Host, answer: &mut Response) {
    if let Some(own) = header(host) {
        answer.headers_mut().insert(CLUSTER_ID_HEADER, own.clone());
    }
}

fn refusal(host: &Host, headers: &HeaderMap) -> Option<Response> {
    let (stated, own) = (headers.get(CLUSTER_ID_HEADER), header(host));
    // A client of release 0.3.0 names its cluster only in the id of a group.
    let of_group = || headers.get(GROUP_ID_HEADER)?.as_bytes().split(|byte| *byte == b'.').next();
    let theirs = stated.map(HeaderValue::as_bytes).or_else(of_group)?;
    if Some(theirs) == own.map(HeaderValue::as_bytes) {
        return None;
    }
    let Some(theirs) = str::from_utf8(theirs).ok().and_then(parse) else {
        let message =
            format!("the header {CLUSTER_ID_HEADER} must contain a cluster id that a node returned");
        return stated.map(|_| AdminError::new(AdminErrorCode::BadQuery, message).into_response());
    };
    let (address, is_replaced) = (&host.address, host.replaced_clusters().contains(&theirs));
    let message = match host.cluster_id() {
        None => {
            format!("the client has used cluster {theirs}, but the node at {address} is not in any cluster")
        }
        Some(own) if own == theirs => return None,
        // That client takes the new id of its group from the answer.
        Some(_) if is_replaced && stated.is_none() => return None,
        Some(own) if is_replaced => {
            format!("cluster {own} has replaced cluster {theirs} in a restore or recovery")
        }
        Some(own) => format!(
            "the client has used cluster {theirs}, but the node at {address} is in cluster {own}, which has \
             different data: correct the addresses, or restart the client to use that cluster"
        ),
    };
    let mut refusal = AdminError::new(AdminErrorCode::NotReady, message).into_response();
    name(host, &mut refusal);
    if let Some(stated) = stated.filter(|_| is_replaced) {
        refusal.headers_mut().insert(REPLACES_HEADER, stated.clone());
    }
    Some(refusal)
}
