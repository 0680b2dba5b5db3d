//! The admin route behind `raftctl usage`. It needs an operator, because it shows keys.

use axum::Json;
use axum::extract::{Request, State};
use openraft_client::shared::usage::{UsagePage, UsageRequest};

use super::error::{AdminError, AdminErrorCode};
use super::weak_node::WeakNode;
use crate::observe::cluster_usage::usage_page;
use crate::observe::usage::MAX_USAGE_REQUEST_BYTES;

/// This changes nothing. It is a `POST` because its cursor contains a key, which may be too long for a query string.
pub(super) async fn usage(
    State(weak): State<WeakNode>,
    request: Request,
) -> Result<Json<UsagePage>, AdminError> {
    let node = weak.node()?;
    let body = node.read_body(request.into_body(), MAX_USAGE_REQUEST_BYTES).await;
    let body = body.map_err(|error| bad_query(error.to_string()))?;
    let request: UsageRequest = serde_json::from_slice(&body).map_err(|error| {
        bad_query(format!("the body is not a valid usage request ({error}); send {{}} for the first page"))
    })?;
    request.query.check().map_err(|error| bad_query(error.to_string()))?;
    Ok(Json(usage_page(&node, request).await))
}

fn bad_query(message: String) -> AdminError {
    AdminError::new(AdminErrorCode::BadQuery, message)
}
