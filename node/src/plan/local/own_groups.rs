//! Records in group 0 which nodes have groups outside the plan.
//!
//! The application creates such groups, and only their members know about them. Without this record, a backup that cannot
//! reach those members would conclude that the cluster has no such groups.
//!
//! Each node writes only its own row. A row that is set for too long is harmless, but one that is missing is not. So a
//! node does not rely on its row while an earlier edit that clears it may still take effect.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft_adapters::PlanTable;
use openraft_client::{Consistency, ReadError, WriteError};
use openraft_engine::{ClusterVersion, LogId, StoreId};

use super::{Planning, submit};
use crate::erased::groups::AnyGroupStatus;
use crate::host::replica::Replica;
use crate::plan::stored::layout::Layout;
use crate::plan::stored::rows::{self, GROUP, OWN_GROUPS};

/// How often a node checks whether its groups or the table have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a call by the application waits for the record. It is short because groups must work without group 0.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two attempts within that time.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// What a node knows about its own row.
pub(crate) struct Record {
    /// Whether an edit that clears the row may have taken effect unnoticed, or still may. It starts out true, because such
    /// an edit may date from before a restart. Whoever writes the row holds this lock.
    may_be_cleared: tokio::sync::Mutex<bool>,
    /// Whether a call by the application has timed out since the row was last accurate. If so, later calls do not wait:
    /// the application may create thousands of groups while group 0 has no leader.
    has_timed_out: AtomicBool,
}

impl Default for Record {
    fn default() -> Self {
        Self { may_be_cleared: true.into(), has_timed_out: false.into() }
    }
}

/// Why this node's row is not up to date yet.
#[derive(Debug, thiserror::Error)]
enum RecordError {
    #[error("the node is not a member of the cluster")]
    NotAMember,
    #[error("the cluster has not reached cluster version {}", ClusterVersion::PLAN)]
    ClusterTooOld,
    #[error("{0}")]
    Confirm(ReadError),
    #[error("{0}")]
    Submit(WriteError),
    #[error("the node's record or its groups changed during the update")]
    ChangedMeanwhile,
    #[error("no leader responded")]
    NoResponse,
}

/// Everything on which the row's correct value depends. While none of it changes, the row needs no update.
struct Inputs {
    table: PlanTable,
    groups_revision: u64,
    membership: Option<LogId<u64>>,
}

impl Inputs {
    fn is_same_as(&self, other: &Self) -> bool {
        self.table.is_same_as(&other.table)
            && self.groups_revision == other.groups_revision
            && self.membership == other.membership
    }
}

/// Keeps this node's row up to date. Ends when the node closes.
pub(crate) async fn run(node: &Replica, planning: &Planning) {
    let mut last_recorded: Option<Inputs> = None;
    loop {
        node.host.env.sleep(CHECK_INTERVAL).await;
        let Some(groups_revision) = node.host.groups().map(|groups| groups.revision()) else { return };
        let inputs = Inputs {
            table: planning.tables.table(0),
            groups_revision,
            membership: node.raft.metrics().membership.log_id,
        };
        let is_unchanged = last_recorded.as_ref().is_some_and(|recorded| recorded.is_same_as(&inputs));
        if is_unchanged || check_may_write(node).is_err() {
            continue;
        }

        let mut may_be_cleared = planning.own_groups.may_be_cleared.lock().await;
        match update_row(node, planning, &mut may_be_cleared).await {
            Ok(()) => last_recorded = Some(inputs),
            Err(error) => {
                let reason = error.to_string();
                tracing::debug!(reason, "it is not recorded yet whether this node has groups");
            }
        }
    }
}

/// Waits briefly until group 0 records that this node has groups. Call this before returning a replica to the application.
pub(crate) async fn record_own_groups(node: &Replica) {
    let Some(planning) = Planning::on(&node.host) else { return };
    let has_timed_out = &planning.own_groups.has_timed_out;
    if has_timed_out.load(Ordering::Relaxed) {
        return;
    }

    let env = &node.host.env;
    let mut last_error = RecordError::NoResponse;
    let attempts = async {
        // A cluster that has just been bootstrapped gets its version a moment later.
        while let Err(error) = ensure_row(node, planning).await {
            last_error = error;
            env.sleep(RETRY_PAUSE).await;
        }
    };
    if env.timeout(RECORD_TIMEOUT, Box::pin(attempts)).await.is_ok() {
        return;
    }

    let has_warned = has_timed_out.swap(true, Ordering::Relaxed);
    if !has_warned {
        tracing::warn!(
            id = node.raft.replica().node_id,
            reason = last_error.to_string(),
            "group 0 has not yet recorded that this node has unplanned groups. Until it does, a backup that \
             cannot reach this node may miss them"
        );
    }
}

/// Whether any member may have groups outside the plan, as far as this node has applied group 0.
pub(crate) fn may_have_own_groups(node: &Replica) -> bool {
    // An application that supplies its own state machine keeps no plan table.
    let Some(planning) = Planning::on(&node.host) else { return node.host.groups().is_some() };
    let table = planning.tables.table(0);
    let members = node.raft.metrics().membership;
    members.membership.nodes().iter().any(|(id, member)| is_row_set(&table, *id, member.store_id))
}

/// Whether `table` says that this node has groups outside the plan. The row counts only for the store that wrote it.
fn is_row_set(table: &PlanTable, node_id: u64, store: StoreId) -> bool {
    rows::read(table, (OWN_GROUPS, node_id)) == Some(Some(store))
}

fn check_may_write(node: &Replica) -> Result<(), RecordError> {
    let members = node.raft.metrics().membership;
    if !members.membership.knows(&node.raft.replica()) {
        return Err(RecordError::NotAMember);
    }
    if members.membership.version() < ClusterVersion::PLAN {
        return Err(RecordError::ClusterTooOld);
    }
    Ok(())
}

/// One attempt for [`record_own_groups`]. If the row is reliably set, this avoids listing all groups.
async fn ensure_row(node: &Replica, planning: &Planning) -> Result<(), RecordError> {
    check_may_write(node)?;
    let me = node.raft.replica();
    let mut may_be_cleared = planning.own_groups.may_be_cleared.lock().await;
    if !*may_be_cleared && is_row_set(&planning.tables.table(0), me.node_id, me.store_id) {
        return Ok(());
    }
    update_row(node, planning, &mut may_be_cleared).await
}

/// Succeeds once the row in this node's table is accurate. The application's calls then wait for the record again.
async fn update_row(
    node: &Replica,
    planning: &Planning,
    may_be_cleared: &mut bool,
) -> Result<(), RecordError> {
    if !RowState::read(node, &planning.tables.table(0)).is_accurate(*may_be_cleared) {
        confirm_and_write_row(node, planning, may_be_cleared).await?;
    }
    planning.own_groups.has_timed_out.store(false, Ordering::Relaxed);
    Ok(())
}

/// Catches up with group 0, and writes the row at most once if it is still inaccurate.
async fn confirm_and_write_row(
    node: &Replica,
    planning: &Planning,
    may_be_cleared: &mut bool,
) -> Result<(), RecordError> {
    // A stale table may lack the row, or the plan that says which groups are planned.
    node.confirm(Consistency::Linearizable).await.map_err(RecordError::Confirm)?;
    let before = planning.tables.table(0);
    let state = RowState::read(node, &before);
    if state.is_accurate(*may_be_cleared) {
        return Ok(());
    }

    let me = node.raft.replica();
    let key = (OWN_GROUPS, me.node_id);
    let value = if state.has_own_groups { Some(me.store_id) } else { None };
    if value.is_none() {
        // Set this first: the edit may take effect even if this future fails or is dropped.
        *may_be_cleared = true;
    }
    submit(node, vec![rows::write(&before, key, &value)]).await.map_err(RecordError::Submit)?;

    node.confirm(Consistency::Linearizable).await.map_err(RecordError::Confirm)?;
    let after = planning.tables.table(0);
    if after.generation(key) != before.generation(key) {
        // Every edit still in flight names an earlier generation, so it will fail.
        *may_be_cleared = false;
    }
    if RowState::read(node, &after).is_accurate(*may_be_cleared) {
        Ok(())
    } else {
        Err(RecordError::ChangedMeanwhile)
    }
}

/// What this node's row says, and what it should say.
#[derive(Clone, Copy, Debug)]
struct RowState {
    has_own_groups: bool,
    is_set: bool,
}

impl RowState {
    fn read(node: &Replica, table: &PlanTable) -> Self {
        let me = node.raft.replica();
        Self {
            has_own_groups: has_own_groups(node, table),
            is_set: is_row_set(table, me.node_id, me.store_id),
        }
    }

    /// A row that a pending edit may clear must be written again, which makes that edit fail.
    fn is_accurate(self, may_be_cleared: bool) -> bool {
        if self.has_own_groups { self.is_set && !may_be_cleared } else { !self.is_set }
    }
}

fn has_own_groups(node: &Replica, table: &PlanTable) -> bool {
    let layout = Layout::of(table);
    node.host.group_statuses().iter().any(|(group, status)| {
        let is_destroyed = matches!(status, AnyGroupStatus::Destroyed);
        !is_destroyed && !layout.as_ref().is_some_and(|layout| belongs_to_plan(table, layout, *group))
    })
}

/// This includes a group that a resize has removed, because its replicas are about to be deleted.
fn belongs_to_plan(table: &PlanTable, layout: &Layout, group: u64) -> bool {
    layout.groups().contains(&group) || (layout.moves.is_some() && table.get((GROUP, group)).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_row_is_accurate_only_if_no_pending_edit_may_clear_it() {
        // The last column is the result without and with such an edit.
        let table = [
            (RowState { has_own_groups: true, is_set: true }, [true, false]),
            (RowState { has_own_groups: true, is_set: false }, [false, false]),
            (RowState { has_own_groups: false, is_set: true }, [false, false]),
            (RowState { has_own_groups: false, is_set: false }, [true, true]),
        ];
        for (state, expected) in table {
            assert_eq!([state.is_accurate(false), state.is_accurate(true)], expected, "{state:?}");
        }
    }
}
