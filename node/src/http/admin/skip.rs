//! The admin route that shows a failed command, and skips it. It needs an operator even for `GET`, because it shows data.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{Method, Uri};
use openraft_engine::LogId;
use serde::Deserialize;

use super::error::{AdminError, AdminErrorCode};
use super::queries::{Id, query};
use super::weak_node::WeakNode;
use crate::cluster::skip::assessment::FailedCommand;
use crate::cluster::skip::request::{SkipRequest, failed_command, skip_command};

const USAGE: &str = "?entry=LOG_ID, as in ?entry=T2-N1-57, and optionally &accept_loss=true";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SkipQuery {
    entry: Option<String>,
    #[serde(default)]
    accept_loss: bool,
}

/// `GET` answers `null` if no replica has stopped at a command. `POST` must name the entry.
pub(super) async fn skip(
    State(weak): State<WeakNode>,
    method: Method,
    group: Id,
    uri: Uri,
) -> Result<Json<Option<FailedCommand>>, AdminError> {
    let Ok(Path(group)) = group else {
        return Err(bad_query("specify the group by its number, as in groups/7/skip".to_owned()));
    };
    let SkipQuery { entry, accept_loss } = query(&uri, USAGE)?;
    let log_id = entry.map(|entry| entry.parse::<LogId<u64>>()).transpose();
    let log_id = log_id.map_err(|error| bad_query(error.to_string()))?;
    let node = weak.node()?;
    if method.is_safe() {
        return Ok(Json(failed_command(&node, group, log_id).await));
    }
    let Some(log_id) = log_id else { return Err(bad_query(format!("name the entry to skip with {USAGE}"))) };
    match skip_command(&node, group, SkipRequest { log_id, accepts_loss: accept_loss }).await {
        Ok(found) => Ok(Json(Some(found))),
        Err(error) => Err(AdminError::new(AdminErrorCode::ChangeRefused, error.into_reason())),
    }
}

fn bad_query(message: String) -> AdminError {
    AdminError::new(AdminErrorCode::BadQuery, message)
}
