//! What an upgrade test does inside a node's program. Each function takes the node's replica of group 0.
//!
//! An error is the reason why the test has to wait and try again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft_engine::LogIdOptionExt;

use super::comparison::{GroupKey, HashKind, ReplicaReport};
use crate::base::message::LeaderRequest;
use crate::cluster::node_inventory;
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;
use crate::host::role::ReplicaRole;
use crate::plan::admin::resize::{Resize, ResizeRequest, resize};
use crate::plan::admin::status::plan_status;
use crate::plan::local::Planning;
use crate::request::submit;
use crate::safeguards::app_version::AppVersion;
use crate::safeguards::comparison::Comparisons;

/// How long a node waits for its snapshots.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why one of the node's replicas has stopped, if one has.
pub(super) fn replica_failure(node: &Replica) -> Option<String> {
    if let Some(fatal) = node.raft.metrics().fatal {
        return Some(fatal.to_string());
    }
    let replicas = node.group_list();
    let failed = replicas.iter().find(|replica| ReplicaRole::named(&replica.role) == ReplicaRole::Failed)?;
    Some(format!("its replica of group {} has stopped: {}", failed.group, failed.waiting_for))
}

/// Succeeds once the node knows a leader, and the groups of any plan are in place.
pub(super) async fn check_ready(node: Replica) -> Result<(), String> {
    if node.raft.metrics().current_leader.is_none() {
        return Err("group 0 has no leader".to_owned());
    }
    if !Planning::on(&node.host).is_some_and(|planning| planning.has_plan()) {
        return Ok(());
    }
    let plan = plan_status(&node).ok_or("the plan has not started")?;
    match plan.groups.iter().find(|group| !group.is_settled) {
        Some(unsettled) => Err(format!("group {} is not in place", unsettled.group)),
        None => Ok(()),
    }
}

/// The number of groups in the plan, if the application can resize them.
pub(super) async fn resizable_groups(node: Replica) -> Result<Option<u16>, String> {
    match Planning::on(&node.host) {
        Some(planning) if planning.can_move_slots() => {
            Ok(planning.layout().map(|layout| layout.slots.groups))
        }
        _ => Ok(None),
    }
}

pub(super) async fn request_resize(node: Replica, request: ResizeRequest) -> Result<Resize, String> {
    resize(&node, request).await.map_err(|error| error.to_string())
}

/// Raises the cluster's application version to the one that this node supports, and returns it.
pub(super) async fn raise_app_version(node: Replica) -> Result<u16, String> {
    let known = AppVersion::on(&node.host).known();
    if known == 0 {
        return Ok(0);
    }
    submit::request(&node, LeaderRequest::RaiseAppVersion(Some(known)))
        .await
        .map_err(|error| error.to_string())
}

/// Has each replica take a snapshot of what it has applied. It gives up on a slow one, which then replays its log.
pub(super) async fn take_snapshots(node: Replica) -> Result<(), String> {
    let env = &node.host.env;
    let deadline = env.now() + SNAPSHOT_TIMEOUT;
    for raft in running_replicas(&node).into_values() {
        let applied = raft.metrics().applied;
        // A resize may have removed the replica in the meantime.
        while raft.metrics().snapshot < applied
            && env.now() < deadline
            && raft.trigger_snapshot().await.is_ok()
        {
            env.sleep(SNAPSHOT_POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Hashes the state of each replica that has applied an entry.
pub(super) async fn report_replicas(node: Replica) -> Result<Vec<ReplicaReport>, String> {
    let mut groups = vec![GroupKey { number: 0, id: None }];
    for held in node_inventory::of(&node).groups {
        if held.info.group != 0 && held.is_active_member() {
            groups.push(GroupKey { number: held.info.group, id: held.group_id });
        }
    }
    let running = running_replicas(&node);
    let mut reports = Vec::new();
    for group in groups {
        if let Some(raft) = running.get(&group.number)
            && let Some(report) = report_replica(&node, group, &**raft).await
        {
            reports.push(report);
        }
    }
    Ok(reports)
}

async fn report_replica(node: &Replica, group: GroupKey, raft: &dyn AnyRaft) -> Option<ReplicaReport> {
    let metrics = raft.metrics();
    if metrics.applied.is_none() || raft.state_loss().is_some() {
        return None;
    }
    let (hashes, stored) = raft.hash_state().await?;
    // The node knows the kind only once it has hashed a state.
    let kind = if Comparisons::on(&node.host).uses_table_hash.load(Ordering::Relaxed) {
        HashKind::Tables
    } else {
        HashKind::Application { version: AppVersion::on(&node.host).known() }
    };
    Some(ReplicaReport {
        node: metrics.id,
        group,
        committed: metrics.committed.max(metrics.applied).index()?,
        members: stored.membership.nodes().keys().copied().collect(),
        kind,
        hashes,
    })
}

fn running_replicas(node: &Replica) -> BTreeMap<u64, Arc<dyn AnyRaft>> {
    let mut running = BTreeMap::from([(0, node.raft.clone())]);
    running.extend(node.host.running_groups());
    running
}
