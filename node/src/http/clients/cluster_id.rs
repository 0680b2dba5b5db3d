//! The cluster id in requests and responses. It keeps a client that has used one cluster from being served by
//! another without noticing.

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

/// The cluster id as a header value, cached on first use.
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

/// An extractor that rejects clients of other clusters.
pub(super) struct OfThisCluster;

impl<A: Send + Sync> FromRequestParts<(WeakNode, A)> for OfThisCluster {
    type Rejection = Response;

    async fn from_request_parts(request: &mut Parts, (weak, _): &(WeakNode, A)) -> Result<Self, Response> {
        let node = weak.node().map_err(IntoResponse::into_response)?;
        refusal(&node.host, &request.headers).map_or(Ok(Self), Err)
    }
}

/// Adds the cluster id of `host` to a response.
pub(super) fn name(host: &Host, answer: &mut Response) {
    if let Some(own) = header(host) {
        answer.headers_mut().insert(CLUSTER_ID_HEADER, own.clone());
    }
}

fn refusal(host: &Host, headers: &HeaderMap) -> Option<Response> {
    let stated = headers.get(CLUSTER_ID_HEADER);
    let own = header(host);
    let theirs = match stated {
        Some(stated) => stated.as_bytes(),
        // A client of release 0.3.0 names its cluster only as the prefix of a group id.
        None => headers.get(GROUP_ID_HEADER)?.as_bytes().split(|byte| *byte == b'.').next()?,
    };
    if Some(theirs) == own.map(HeaderValue::as_bytes) {
        return None;
    }
    let Some(theirs) = str::from_utf8(theirs).ok().and_then(parse) else {
        let message =
            format!("the header {CLUSTER_ID_HEADER} must contain a cluster id that a node returned");
        return stated.map(|_| AdminError::new(AdminErrorCode::BadQuery, message).into_response());
    };
    let address = &host.address;
    let is_replaced = host.replaced_clusters().contains(&theirs);
    let message = match host.cluster_id() {
        None => {
            format!("the client has used cluster {theirs}, but the node at {address} is not in any cluster")
        }
        Some(own) if own == theirs => return None,
        // A client of release 0.3.0 learns its group's new id from the response.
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
    if is_replaced && let Some(stated) = stated {
        refusal.headers_mut().insert(REPLACES_HEADER, stated.clone());
    }
    Some(refusal)
}
