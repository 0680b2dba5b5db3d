//! The requests that the slot driver sends to the plan and to the groups, each with the type of its reply.
//!
//! A request to a group names the id that `view` has for it, so a group that was recovered since then does not answer.
//! All reads are linearizable. A request that fails is always a [`Retry`]: only replies make the driver wait or give up.

use std::ops::RangeInclusive;

use openraft_adapters::PlanEdit;
use openraft_engine::ClusterVersion;
use serde::de::DeserializeOwned;

use super::error::{Retry, StepError};
use crate::host::replica::Replica;
use crate::plan::local::{Planning, calls, submit};
use crate::plan::stored::copying::Cursor;
use crate::plan::stored::messages::{Call, Part, Sizes, Survey, TableQuery, Update, UpdateRequest};
use crate::plan::stored::view::PlanView;

fn request_failed(reason: impl ToString) -> StepError {
    Retry::RequestFailed(reason.to_string()).into()
}

/// Commits `edits` in group 0. Each is a compare-and-set, so success does not mean that it has taken effect.
pub(super) async fn edit_plan(node: &Replica, edits: Vec<PlanEdit>) -> Result<(), StepError> {
    submit(node, edits).await.map_err(request_failed)
}

/// The plan, with everything that was committed before this call.
pub(super) async fn confirmed_plan(node: &Replica) -> Result<PlanView, StepError> {
    let planning = Planning::on(&node.host).ok_or(Retry::PlanningDisabled)?;
    let view = planning.confirmed_view(node).await.map_err(request_failed)?;
    view.ok_or(Retry::NoPlan.into())
}

/// Reads the owned slots of `group`.
pub(super) async fn survey(node: &Replica, view: &PlanView, group: u64) -> Result<Survey, StepError> {
    edit_group(node, view, group, Vec::new()).await
}

/// Reads the owned slots of `group`, and its leftovers.
pub(super) async fn inspect(node: &Replica, view: &PlanView, group: u64) -> Result<Survey, StepError> {
    calls::inspect(node, view, group).await.map_err(request_failed)
}

/// Adds the leftovers of `group` to its `survey`.
pub(super) async fn with_leftovers(
    node: &Replica,
    view: &PlanView,
    group: u64,
    survey: Survey,
) -> Result<Survey, StepError> {
    calls::with_leftovers(node, view, group, survey).await.map_err(request_failed)
}

/// Like [`inspect`], but also succeeds on release 0.4.0, which does not report leftovers.
pub(super) async fn inspect_any_release(
    node: &Replica,
    view: &PlanView,
    group: u64,
) -> Result<Survey, StepError> {
    calls::inspect_any_release(node, view, group).await.map_err(request_failed)
}

/// Commits `edits` in `group`, and reads its owned slots afterwards. Those show whether the edits have taken effect.
pub(super) async fn edit_group(
    node: &Replica,
    view: &PlanView,
    group: u64,
    edits: Vec<PlanEdit>,
) -> Result<Survey, StepError> {
    calls::survey(node, view, group, edits).await.map_err(request_failed)
}

/// Whether `group` has committed this cluster version.
pub(super) async fn has_version(
    node: &Replica,
    view: &PlanView,
    group: u64,
    version: ClusterVersion,
) -> Result<bool, StepError> {
    calls::ask(node, view, group, Call::HasVersion(version.0)).await.map_err(request_failed)
}

/// Raises `group` to application version `at_least`, and returns the version that its commands see from now on.
pub(super) async fn app_version(
    node: &Replica,
    view: &PlanView,
    group: u64,
    at_least: u16,
) -> Result<u16, StepError> {
    calls::ask(node, view, group, Call::AppVersion { at_least }).await.map_err(request_failed)
}

/// Why the rows of `group` cannot move, if there is a reason. A group without tables answers only this query.
pub(super) async fn obstacle(
    node: &Replica,
    view: &PlanView,
    group: u64,
) -> Result<Option<String>, StepError> {
    query(node, view, group, TableQuery::Obstacle).await
}

pub(super) async fn has_rows(
    node: &Replica,
    view: &PlanView,
    group: u64,
    slots: RangeInclusive<u16>,
) -> Result<bool, StepError> {
    query(node, view, group, TableQuery::HasRows(slots)).await
}

/// Whether the application in `group` uses the default hash, which covers all writes.
pub(super) async fn hashes_writes(node: &Replica, view: &PlanView, group: u64) -> Result<bool, StepError> {
    query(node, view, group, TableQuery::HashesWrites).await
}

/// The first slots of a range, as many as fit into a size limit.
pub(super) struct Prefix {
    /// Zero if the first slot alone exceeds the limit.
    pub(super) slot_count: u16,
    pub(super) bytes: u64,
}

/// The longest prefix of `slots` whose rows in `group` take at most `max_bytes`.
pub(super) async fn weigh(
    node: &Replica,
    view: &PlanView,
    group: u64,
    slots: RangeInclusive<u16>,
    max_bytes: u64,
) -> Result<Prefix, StepError> {
    let (slot_count, bytes) = query(node, view, group, TableQuery::Weigh(slots, max_bytes)).await?;
    Ok(Prefix { slot_count, bytes })
}

/// The bytes per slot in the page of rows that starts at `cursor`, and where the next page starts.
pub(super) async fn measure_page(
    node: &Replica,
    view: &PlanView,
    group: u64,
    slots: RangeInclusive<u16>,
    cursor: Cursor,
) -> Result<Sizes, StepError> {
    query(node, view, group, TableQuery::Measure(slots, cursor)).await
}

/// The rows that `group` has frozen in the epoch of `view`, from byte `offset` on.
pub(super) async fn export(
    node: &Replica,
    view: &PlanView,
    group: u64,
    offset: u64,
) -> Result<Part, StepError> {
    query(node, view, group, TableQuery::Export { epoch: view.layout.epoch(), offset }).await
}

/// The next part of an early copy. `None` if the journal is gone, or no longer has the requested position.
pub(super) async fn update(
    node: &Replica,
    view: &PlanView,
    group: u64,
    request: UpdateRequest,
) -> Result<Option<Update>, StepError> {
    query(node, view, group, TableQuery::Update(request)).await
}

async fn query<T: DeserializeOwned>(
    node: &Replica,
    view: &PlanView,
    group: u64,
    query: TableQuery,
) -> Result<T, StepError> {
    calls::query_tables(node, view, group, query).await.map_err(request_failed)
}
