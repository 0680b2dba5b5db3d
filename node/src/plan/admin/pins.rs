//! An operator's request to move one group's replica or leader.
//!
//! The request *pins* the group before it moves anything, so that the balancer does not undo the move. It is idempotent.

use openraft_adapters::PlanEdit;
use openraft_client::WriteError;
use openraft_engine::ClusterVersion;

use super::attempts::attempts;
use super::{NO_PLAN_TO_MOVE_GROUPS, refused};
use crate::host::replica::Replica;
use crate::plan::local::calls::ask;
use crate::plan::local::{Planning, needs_version};
use crate::plan::stored::messages::Call;
use crate::plan::stored::rows::{self, GroupRow, NODE, NodeState, PIN, Pin};
use crate::plan::stored::view::PlanView;
use crate::request::reachability::can_reach;

/// How many edits a request submits at most. An edit fails if its rows have changed since they were read.
const WRITES_MAX: u32 = 5;

/// An operator's request to move a planned group. Pass it to [`Node::move_group`](crate::Node::move_group).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupMove {
    /// Moves a replica. The new replica is added before the old one is removed.
    Replica {
        /// The node that gives up its replica.
        from: u64,
        /// The node that receives the new replica.
        to: u64,
    },
    /// Makes this voter the preferred leader: from now on, it leads the group whenever it can.
    Leader(u64),
    /// Unpins the group, so that the plan may move it again to balance the nodes.
    Release,
}

/// The next thing that a request must do.
enum MoveStep {
    /// Submit this edit, and then decide again.
    Write(PlanEdit),
    /// The pin names this node as the preferred leader, so transfer leadership to it.
    TransferLeadership(u64),
    Done,
}

#[derive(Debug, thiserror::Error)]
enum MoveRefusal {
    #[error("{}", needs_version("moving a group"))]
    ClusterVersionTooLow,
    #[error("the plan has no group {group}")]
    UnknownGroup { group: u64 },
    #[error("node {node} is not a voter of group {group}")]
    NotAVoter { node: u64, group: u64 },
    #[error("node {node} has no replica of group {group}")]
    SourceHasNoReplica { node: u64, group: u64 },
    #[error("node {node} already has a replica of group {group}")]
    TargetHasReplica { node: u64, group: u64 },
    #[error(
        "node {node} cannot take the replica: it is not a member, is draining or drained, or has a \
         failed replica of this group"
    )]
    TargetUnavailable { node: u64 },
    #[error("the replicas of group {group} are moving: wait until the move finishes")]
    AlreadyMoving { group: u64 },
}

/// Implements [`Node::move_group`](crate::Node::move_group).
pub(crate) async fn move_group(node: &Replica, group: u64, request: GroupMove) -> Result<(), WriteError> {
    let planning = Planning::on(&node.host).ok_or_else(|| refused(NO_PLAN_TO_MOVE_GROUPS))?;
    for attempt in attempts(WRITES_MAX) {
        let view = attempt.read_plan(node, planning).await?.ok_or_else(|| refused(NO_PLAN_TO_MOVE_GROUPS))?;
        let step = next_step(&view, group, request).map_err(refused)?;
        if attempt.is_first() {
            check_target_responds(node, &view, request).await?;
        }
        match step {
            MoveStep::Write(edit) => attempt.submit(node, vec![edit]).await?,
            MoveStep::TransferLeadership(to) => return transfer_leadership(node, &view, group, to).await,
            MoveStep::Done => return Ok(()),
        }
    }
    Err(WriteError::OutcomeUnknown {
        reason: "the group's plan record kept changing during the request: try again".to_owned(),
    })
}

async fn check_target_responds(
    node: &Replica,
    view: &PlanView,
    request: GroupMove,
) -> Result<(), WriteError> {
    let target = match request {
        GroupMove::Replica { to, .. } | GroupMove::Leader(to) => to,
        GroupMove::Release => return Ok(()),
    };
    let Some(store_id) = view.store_of(target) else { return Ok(()) };
    let member = openraft_engine::Replica { node_id: target, store_id };
    if !can_reach(&*node.raft, &node.host, member).await {
        return Err(refused(format!("node {target} is not responding")));
    }
    Ok(())
}

async fn transfer_leadership(node: &Replica, view: &PlanView, group: u64, to: u64) -> Result<(), WriteError> {
    let transferred = Box::pin(ask::<()>(node, view, group, Call::Transfer(to))).await;
    // The pin is already written, so a failure here does not mean that the request had no effect.
    transferred.map_err(|cause| WriteError::OutcomeUnknown {
        reason: format!(
            "node {to} is recorded as the preferred leader and will take over when it can: {cause}"
        ),
    })
}

fn next_step(view: &PlanView, group: u64, request: GroupMove) -> Result<MoveStep, MoveRefusal> {
    let row = validate(view, group, request)?;

    // The pin comes first, so that the balancer does not undo the move.
    let current_pin = view.pin(group);
    let wanted_pin = match request {
        GroupMove::Release => Pin::default(),
        GroupMove::Leader(to) => Pin { leader: Some(to), is_by_operator: true },
        GroupMove::Replica { .. } => Pin { is_by_operator: true, ..current_pin },
    };
    if wanted_pin != current_pin {
        return Ok(MoveStep::Write(rows::write(&view.table, (PIN, group), &wanted_pin)));
    }

    Ok(match request {
        GroupMove::Release => MoveStep::Done,
        GroupMove::Leader(to) => MoveStep::TransferLeadership(to),
        GroupMove::Replica { from, to } if is_move_recorded(&row, from, to) => MoveStep::Done,
        GroupMove::Replica { from, to } => {
            let edit = view.set_group(group, &row.with_replica_moved(from, to));
            // The edit must fail if the target has started draining in the meantime.
            MoveStep::Write(edit.relying_on(&view.table, (NODE, to)))
        }
    })
}

/// Checks that `request` is possible or already recorded, and returns the group's row.
fn validate(view: &PlanView, group: u64, request: GroupMove) -> Result<GroupRow, MoveRefusal> {
    if view.members.membership.version() < ClusterVersion::SLOTS {
        return Err(MoveRefusal::ClusterVersionTooLow);
    }
    // A removed group keeps its row, so the row alone is not enough.
    if !view.layout.groups().contains(&group) {
        return Err(MoveRefusal::UnknownGroup { group });
    }
    let row = view.group(group).ok_or(MoveRefusal::UnknownGroup { group })?;
    match request {
        GroupMove::Release => {}
        GroupMove::Leader(to) => {
            if !row.wanted.contains(&to) || !view.is_in_place(&row, to) {
                return Err(MoveRefusal::NotAVoter { node: to, group });
            }
        }
        GroupMove::Replica { from, to } => validate_replica_move(view, group, &row, from, to)?,
    }
    Ok(row)
}

fn validate_replica_move(
    view: &PlanView,
    group: u64,
    row: &GroupRow,
    from: u64,
    to: u64,
) -> Result<(), MoveRefusal> {
    if is_move_recorded(row, from, to) {
        return Ok(());
    }
    if !row.wanted.contains(&from) {
        return Err(MoveRefusal::SourceHasNoReplica { node: from, group });
    }
    if row.wanted.contains(&to) {
        return Err(MoveRefusal::TargetHasReplica { node: to, group });
    }
    if view.state_of(to) != Some(NodeState::Up) || row.declined.contains(&to) {
        return Err(MoveRefusal::TargetUnavailable { node: to });
    }
    if !view.is_settled(row) || row.recovery.is_some() {
        return Err(MoveRefusal::AlreadyMoving { group });
    }
    Ok(())
}

/// Whether the plan already wants the result of this move, after an earlier attempt or a duplicate request.
fn is_move_recorded(row: &GroupRow, from: u64, to: u64) -> bool {
    row.wanted.contains(&to) && !row.wanted.contains(&from)
}
