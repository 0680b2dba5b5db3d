//! An operator's calls to see a failed command and to skip it. Any member of the cluster can take them.

use openraft_client::WriteError;
use openraft_engine::LogId;
use serde::{Deserialize, Serialize};

use super::assessment::{
    FailedCommand, SkipState, assess, first_failed_entry, first_obstacle, newest_members, recovery_source,
};
use super::report::{Members, Reports, gather};
use crate::host::replica::Replica;

/// Which command to skip. A [`LogId`] converts into a request that accepts no loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipRequest {
    pub(crate) log_id: LogId<u64>,
    pub(crate) accepts_loss: bool,
}

impl SkipRequest {
    /// Skips the command at `log_id` even if another build may have applied and acknowledged it. Later commands may then
    /// have other results than their clients were told. See [`FailedCommand::may_be_acknowledged`].
    pub fn accepting_loss(log_id: LogId<u64>) -> Self {
        Self { log_id, accepts_loss: true }
    }
}

impl From<LogId<u64>> for SkipRequest {
    fn from(log_id: LogId<u64>) -> Self {
        Self { log_id, accepts_loss: false }
    }
}

/// See [`RaftNode::failed_command`](crate::RaftNode::failed_command). With `log_id`, this describes that entry, even if no
/// replica has stopped at it.
pub(crate) async fn failed_command(
    node: &Replica,
    group: u64,
    log_id: Option<LogId<u64>>,
) -> Option<FailedCommand> {
    let reports = reports_of(node, group).await;
    let log_id = log_id.or_else(|| first_failed_entry(&reports))?;
    Some(assess(group, log_id, &reports))
}

/// See [`RaftNode::skip_command`](crate::RaftNode::skip_command).
pub(crate) async fn skip_command(
    node: &Replica,
    group: u64,
    request: SkipRequest,
) -> Result<FailedCommand, WriteError> {
    let log_id = request.log_id;
    let mut reports = reports_of(node, group).await;
    let mut found = assess(group, log_id, &reports);
    if found.may_be_acknowledged && !request.accepts_loss {
        found.state = SkipState::Refused;
    }
    if matches!(found.state, SkipState::Skippable | SkipState::UnderWay) {
        tracing::warn!(group, %log_id, "asking the replicas to skip a command");
        let members = members_to_ask(node, log_id, &reports);
        reports.extend(gather(node, group, &members, Some(request)).await);
        found = assess(group, log_id, &reports);
        if found.state == SkipState::Skippable
            && let Some(obstacle) = first_obstacle(&reports)
        {
            found.state = SkipState::Refused;
            found.detail = obstacle;
        }
    }
    if found.state == SkipState::Refused {
        let reason = format!("cannot skip entry {log_id} of group {group}: {}", found.detail);
        return Err(WriteError::Refused { reason });
    }
    Ok(found)
}

/// Asks all members of the cluster, and then any others that the group has.
async fn reports_of(node: &Replica, group: u64) -> Reports {
    let cluster = Members::of(&node.raft.metrics());
    let mut reports = gather(node, group, &cluster, None).await;
    let mut others = newest_members(&reports);
    others.nodes.retain(|id, _| !cluster.nodes.contains_key(id));
    reports.extend(gather(node, group, &others, None).await);
    reports
}

fn members_to_ask(node: &Replica, log_id: LogId<u64>, reports: &Reports) -> Members {
    let Some(source) = recovery_source(reports, log_id) else { return newest_members(reports) };
    // A replica that has not started reports no membership.
    let mut members = Members::of(&node.raft.metrics());
    members.nodes.retain(|id, _| *id == source);
    for (store_id, _) in members.nodes.values_mut() {
        *store_id = reports[&source].store_id;
    }
    members
}
