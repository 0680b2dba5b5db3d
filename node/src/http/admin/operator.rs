//! The admin routes that need an operator: those that change something, and backups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{Method, Uri, header};
use axum::response::{IntoResponse, Response};
use openraft_adapters::engine::LogIdOptionExt;
use openraft_adapters::system::unix_seconds;
use openraft_client::api::{Code, GROUP_HEADER};
use openraft_client::{Consistency, ReadError, WriteError};
use openraft_engine::{BasicNode, ClusterId, ClusterVersion, MembershipChange};

use super::answers::{MembersAnswer, SnapshotAnswer, TokenAnswer, TransferAnswer, VersionAnswer};
use super::error::{AdminError, AdminErrorCode};
use super::queries::{
    BackupQuery, DeletionsQuery, ForceQuery, Id, RemoveQuery, ReplaceQuery, ResizeQuery, StoredQuery,
    group_move, group_recovery, id_of, new_node, query, to, transfer_target,
};
use super::weak_node::WeakNode;
use crate::backup::gather::{self, backup_of_group};
use crate::base::message::{LeaderRequest, VoterCheck};

use crate::cluster::removal::{self, Removal, change_unless_needed};
use crate::cluster::replacement::{Replacement, replace_member};
use crate::cluster::token::set_token_required;
use crate::host::replica::Replica;
use crate::observe::status::leader_elsewhere;
use crate::offline::backup::BackupError;
use crate::plan::admin::drain::{Drain, set_draining};
use crate::plan::admin::pins;
use crate::plan::admin::recover::{self};
use crate::plan::admin::resize::{self, Resize, ResizeRequest};
use crate::plan::admin::status::{PlannedGroup, plan_status};
use crate::plan::decide::recovery::lost::LostGroup;
use crate::request::submit;
use crate::safeguards::space::permit::{self, DeletionsAnswer};
use crate::safeguards::space::rebuild;

/// Converts the error of a membership change or a leader transfer into an answer of the admin routes.
fn admin_error(node: &Replica, error: WriteError, refused: AdminErrorCode) -> AdminError {
    let code = error.code();
    let reason = error.into_reason();
    let (code, message) = match code {
        Code::NotProposed | Code::Overloaded => (
            AdminErrorCode::NotProposed,
            format!(
                "no leader accepted the request in time: {reason}; nothing was changed, so it is safe to try \
                 again"
            ),
        ),
        Code::OutcomeUnknown => {
            (code.into(), format!("{reason}; it is safe to try again; {}", node.why_no_quorum()))
        }
        Code::Refused => (refused, reason),
        code => (code.into(), reason),
    };
    AdminError { code, message, leader: leader_elsewhere(node) }
}

/// Adds a node with the given store, or changes the address of a member.
pub(super) async fn add(
    State(weak): State<WeakNode>,
    id: Id,
    uri: Uri,
) -> Result<Json<MembersAnswer>, AdminError> {
    let id = id_of(id)?;
    let new = new_node(&uri)?;
    change(&weak, MembershipChange::AddLearners(BTreeMap::from([(id, new)])), VoterCheck::Ask).await
}

/// Removes a voter or a learner.
pub(super) async fn remove(
    State(weak): State<WeakNode>,
    id: Id,
    uri: Uri,
) -> Result<Json<MembersAnswer>, AdminError> {
    let id = id_of(id)?;
    let RemoveQuery { force, despite_groups } = query(&uri, "?force=true, ?despite_groups=true, or both")?;
    let node = weak.node()?;
    let removed = removal::remove(&node, Removal { id, force, despite_groups }).await;
    let log_index = removed.map_err(|error| admin_error(&node, error, AdminErrorCode::ChangeRefused))?;
    Ok(Json(MembersAnswer { log_index }))
}

/// Lets a node rejoin with a new store.
pub(super) async fn replace(
    State(weak): State<WeakNode>,
    id: Id,
    uri: Uri,
) -> Result<Json<Replacement>, AdminError> {
    let id = id_of(id)?;
    let ReplaceQuery { address } = query(&uri, "?address=HOST:PORT")?;
    let node = weak.node()?;
    let replaced = replace_member(&node, id, address.as_deref()).await;
    replaced.map(Json).map_err(|error| admin_error(&node, error, AdminErrorCode::ChangeRefused))
}

/// Starts draining a node (`POST`), cancels that (`DELETE`), or shows the progress (`GET`).
pub(super) async fn drain(
    State(weak): State<WeakNode>,
    method: Method,
    id: Id,
    uri: Uri,
) -> Result<Json<Drain>, AdminError> {
    let id = id_of(id)?;
    check_no_query(&uri)?;
    let node = weak.node()?;
    let drains = (!method.is_safe()).then_some(method == Method::POST);
    let progress = set_draining(&node, id, drains).await;
    progress.map(Json).map_err(|error| admin_error(&node, error, AdminErrorCode::ChangeRefused))
}

/// Starts a resize (`POST`), stops it (`DELETE`), or shows the progress (`GET`).
pub(super) async fn resize(
    State(weak): State<WeakNode>,
    method: Method,
    uri: Uri,
) -> Result<Json<Resize>, AdminError> {
    let request = match method {
        Method::POST => ResizeRequest::To(query::<ResizeQuery>(&uri, "?groups=N, from 1 to 16384")?.groups),
        _ => {
            check_no_query(&uri)?;
            if method.is_safe() { ResizeRequest::Status } else { ResizeRequest::Stop }
        }
    };
    let node = weak.node()?;
    resize::resize(&node, request)
        .await
        .map(Json)
        .map_err(|error| admin_error(&node, error, AdminErrorCode::ChangeRefused))
}

/// Moves a replica or the leadership of one group, and returns the group's updated plan.
pub(super) async fn move_group(
    State(weak): State<WeakNode>,
    group: Id,
    uri: Uri,
) -> Result<Json<Option<PlannedGroup>>, AdminError> {
    let (group, request) = group_move(group, &uri)?;
    let node = weak.node()?;
    pins::move_group(&node, group, request)
        .await
        .map_err(|error| admin_error(&node, error, AdminErrorCode::ChangeRefused))?;
    Ok(Json(
        plan_status(&node).and_then(|plan| plan.groups.into_iter().find(|planned| planned.group == group)),
    ))
}

/// Recovers groups that have lost their majority. `GET` only inspects them.
pub(super) async fn recover_groups(
    State(weak): State<WeakNode>,
    method: Method,
    uri: Uri,
) -> Result<Json<Vec<LostGroup>>, AdminError> {
    let request = group_recovery(&uri, !method.is_safe())?;
    let node = weak.node()?;
    recover::recover_groups(&node, request)
        .await
        .map(Json)
        .map_err(|error| admin_error(&node, error, AdminErrorCode::ChangeRefused))
}

fn check_no_query(uri: &Uri) -> Result<(), AdminError> {
    if uri.query().is_some() {
        let message = "this route takes no query string; use DELETE to undo the request";
        return Err(AdminError::new(AdminErrorCode::BadQuery, message));
    }
    Ok(())
}

/// Drops this node's replica of a group.
#[cfg(feature = "sled")]
pub(super) async fn discard(
    State(weak): State<WeakNode>,
    group: Id,
    uri: Uri,
) -> Result<Json<serde_json::Value>, AdminError> {
    use axum::extract::Path;

    use openraft_multi::GroupError;

    use crate::cluster::discard::{self, Discard};
    let Ok(Path(group)) = group else {
        let message = "specify the group by its number, as in groups/7/discard";
        return Err(AdminError::new(AdminErrorCode::BadQuery, message));
    };
    let ForceQuery { force } = query(&uri, "?force=true")?;
    let (code, error) = match discard::drop_replica(&*weak.node()?, Discard { group, force }).await {
        Ok(place) => return Ok(Json(serde_json::json!({ "kept_in": place.to_string_lossy() }))),
        Err(error @ GroupError::Stopped) => (AdminErrorCode::Stopped, error),
        Err(error @ GroupError::Failed { .. }) => (AdminErrorCode::OutcomeUnknown, error),
        Err(error) => (AdminErrorCode::ChangeRefused, error),
    };
    Err(AdminError::new(code, error.to_string()))
}

#[cfg(not(feature = "sled"))]
pub(super) async fn discard(_: State<WeakNode>) -> AdminError {
    AdminError::new(AdminErrorCode::ChangeRefused, crate::host::APPLICATION_MUST_DISCARD)
}

/// Promotes a learner that has caught up to voter.
pub(super) async fn promote(
    State(weak): State<WeakNode>,
    id: Id,
    uri: Uri,
) -> Result<Json<MembersAnswer>, AdminError> {
    let id = id_of(id)?;
    let ForceQuery { force } = query(&uri, "?force=true")?;
    change(&weak, MembershipChange::AddVoters(BTreeSet::from([id])), VoterCheck::skipped_if(force)).await
}

async fn change(
    weak: &WeakNode,
    change: MembershipChange<u64, BasicNode>,
    check: VoterCheck,
) -> Result<Json<MembersAnswer>, AdminError> {
    let node = weak.node()?;
    match change_unless_needed(&node, change, check).await {
        Ok(log_index) => Ok(Json(MembersAnswer { log_index })),
        Err(error) => Err(admin_error(&node, error, AdminErrorCode::ChangeRefused)),
    }
}

pub(super) async fn transfer(
    State(weak): State<WeakNode>,
    uri: Uri,
) -> Result<Json<TransferAnswer>, AdminError> {
    let to = transfer_target(&uri)?;
    let node = weak.node()?;
    match submit::request(&node, LeaderRequest::Transfer(to)).await {
        Ok(from) => Ok(Json(TransferAnswer { from })),
        Err(error) => Err(admin_error(&node, error, AdminErrorCode::TransferFailed)),
    }
}

pub(super) async fn raise_version(
    State(weak): State<WeakNode>,
    uri: Uri,
) -> Result<Json<VersionAnswer>, AdminError> {
    let to = to(&uri, "VERSION")?.map(ClusterVersion);
    let node = weak.node()?;
    match submit::request::<ClusterVersion>(&node, LeaderRequest::RaiseVersion(to)).await {
        Ok(version) => Ok(Json(VersionAnswer { cluster_version: version.0 })),
        Err(error) => Err(admin_error(&node, error, AdminErrorCode::ChangeRefused)),
    }
}

pub(super) async fn raise_app_version(
    State(weak): State<WeakNode>,
    uri: Uri,
) -> Result<Json<serde_json::Value>, AdminError> {
    let to = to(&uri, "VERSION")?;
    let node = weak.node()?;
    match submit::request::<u16>(&node, LeaderRequest::RaiseAppVersion(to)).await {
        Ok(version) => Ok(Json(serde_json::json!({ "app_version": version }))),
        Err(error) => Err(admin_error(&node, error, AdminErrorCode::ChangeRefused)),
    }
}

pub(super) async fn require_token(
    State(weak): State<WeakNode>,
    method: Method,
    uri: Uri,
) -> Result<Json<TokenAnswer>, AdminError> {
    check_no_query(&uri)?;
    let node = weak.node()?;
    let required = method == Method::POST;
    match set_token_required(&node, required).await {
        Ok(()) => Ok(Json(TokenAnswer { required })),
        Err(error) => Err(admin_error(&node, error, AdminErrorCode::ChangeRefused)),
    }
}

/// Streams a backup of the application's state in all groups, except those that the query leaves out.
pub(super) async fn backup(State(weak): State<WeakNode>, uri: Uri) -> Result<Response, AdminError> {
    let BackupQuery { stale, leave_out, group, group_id } =
        query(&uri, "?stale=true or ?leave_out=GROUP,GROUP")?;
    let node = weak.node()?;
    let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
    let taken = match (group, group_id.map(|id| u128::from_str_radix(&id, 16))) {
        (None, None) => gather::backup(&node, consistency, leave_out).await,
        (Some(group), Some(Ok(id))) if leave_out.is_empty() => {
            backup_of_group(&node, group, ClusterId(id), consistency).await
        }
        _ => {
            return Err(AdminError::new(
                AdminErrorCode::BadQuery,
                "a backup always covers all groups: do not specify one",
            ));
        }
    };
    match taken {
        Ok(pieces) => {
            let kind = [(header::CONTENT_TYPE, "application/octet-stream")];
            let group = group.map(|group| [(GROUP_HEADER, group.to_string())]);
            Ok((kind, group, Body::from_stream(pieces)).into_response())
        }
        Err(error) => Err(backup_error(&node, error)),
    }
}

fn backup_error(node: &Replica, error: BackupError) -> AdminError {
    let code = match &error {
        BackupError::Read(ReadError::Stopped(_)) => AdminErrorCode::Stopped,
        BackupError::Read(_) | BackupError::NoSnapshot { .. } => AdminErrorCode::NotReady,
        // Any other node would fail too.
        _ => AdminErrorCode::Refused,
    };
    let message = match error {
        BackupError::Read(ReadError::NotConfirmed { reason, .. }) => format!(
            "this node could not confirm that it is up to date: {reason}; a stale backup needs no leader"
        ),
        BackupError::Read(ReadError::NoMember { reason }) => format!(
            "this node is not a member of its cluster: {reason}; a stale backup saves the data that it still \
             has"
        ),
        error => error.to_string(),
    };
    AdminError { code, message, leader: leader_elsewhere(node) }
}

/// Records for the metrics that a backup has been stored, which only its receiver can know.
pub(super) async fn backup_stored(
    State(weak): State<WeakNode>,
    uri: Uri,
) -> Result<Json<serde_json::Value>, AdminError> {
    let StoredQuery { stored } = query(&uri, "?stored=SECONDS, the Unix time at which the backup started")?;
    // A time in the future would hide all later backups that fail.
    let stored = stored.min(unix_seconds());
    weak.node()?.host.counters.last_stored_backup_s.fetch_max(stored, Ordering::Relaxed);
    Ok(Json(serde_json::json!({ "stored": stored })))
}

/// Replaces this node's state of a group with a copy from another member.
pub(super) async fn rebuild_state(
    State(weak): State<WeakNode>,
    group: Id,
    uri: Uri,
) -> Result<Json<serde_json::Value>, AdminError> {
    let Ok(axum::extract::Path(group)) = group else {
        let message = "specify the group by its number, as in groups/7/rebuild-state";
        return Err(AdminError::new(AdminErrorCode::BadQuery, message));
    };
    check_no_query(&uri)?;
    match rebuild::rebuild_state(&*weak.node()?, group).await {
        Ok(()) => Ok(Json(serde_json::json!({ "group": group }))),
        Err(error) => Err(AdminError::new(AdminErrorCode::ChangeRefused, error.into_reason())),
    }
}

pub(super) async fn allow_deletions(
    State(weak): State<WeakNode>,
    uri: Uri,
) -> Result<Json<DeletionsAnswer>, AdminError> {
    let DeletionsQuery { seconds } = query(&uri, "?seconds=600")?;
    Ok(Json(permit::grant(&*weak.node()?, Duration::from_secs(seconds)).await))
}

/// Starts a snapshot on this node only. Responds immediately; the status shows when the snapshot is done.
pub(super) async fn snapshot(State(weak): State<WeakNode>) -> Result<Json<SnapshotAnswer>, AdminError> {
    let node = weak.node()?;
    let ordered = node.raft.trigger_snapshot().await;
    let ordered = ordered.map_err(|fatal| AdminError::new(AdminErrorCode::Stopped, fatal.to_string()))?;
    let metrics = node.raft.metrics();
    let applied_index = metrics.applied.index();
    let snapshot_index = metrics.snapshot.index();
    let message = match (ordered, snapshot_index) {
        (true, _) => "a snapshot is being built; the status shows when it is done".to_owned(),
        (false, Some(index)) if applied_index == Some(index) => {
            format!("nothing has been applied since the snapshot at log index {index}")
        }
        (false, _) => {
            "a snapshot is already being built or received, or nothing has been applied yet".to_owned()
        }
    };
    Ok(Json(SnapshotAnswer {
        node: node.raft.replica().node_id,
        ordered,
        message,
        applied_index,
        snapshot_index,
    }))
}
