//! Assembles the status of a replica, and collects those of the other members.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft_adapters::engine::LogIdOptionExt;
use openraft_client::api::STATUS_PATH;
use openraft_engine::ClusterVersion;
use openraft_multi::Standing;

use super::failing_snapshots::waits_for_snapshots;
use crate::base::at_address::may_name_peers;
use crate::base::status::{Details, DiskStatus, FoundNode, MemberStatus, NodeStatus};
use crate::bootstrap::waiting::Waiting;
use crate::erased::metrics::Metrics;
use crate::host::MemberNames;
use crate::host::reasons::waits_for_state;
use crate::host::replica::Replica;
use crate::peers::whois::Found;
use crate::plan::admin::status::waits_for_plan;
use crate::safeguards::app_version::AppVersion;
use crate::safeguards::comparison::advice::{advice, differences};
use crate::safeguards::comparison::gaps::{self, gaps};
use crate::safeguards::dials::knowledge::Dials;
use crate::safeguards::dials::report::why_cut_off;
use crate::safeguards::space::shortages::space_wait_reasons;
use crate::safeguards::token::requirement::requires_token;

/// How long a member may take to send its status.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Extends the application's `details` with the members' names, if they have any.
pub(crate) fn with_names(details: Details, names: Option<MemberNames>) -> Details {
    let Some(names) = names else { return details };
    Arc::new(move || {
        let mut details = details();
        let names = names();
        if !names.is_empty() {
            let names = names.into_iter().map(|(id, name)| (id.to_string(), name));
            details.insert(openraft_client::api::MEMBER_NAMES.to_owned(), names.collect());
        }
        details
    })
}

/// See [`RaftNode::cluster_status`](crate::RaftNode::cluster_status).
pub(crate) fn cluster_status(node: &Replica) -> BoxFuture<'_, Vec<FoundNode>> {
    Box::pin(async move {
        let local = of(node);
        let others = local.members.iter().filter(|member| member.id != local.id);
        let others: Vec<_> = others.map(|member| (member.id, member.address.clone())).collect();
        let answers =
            node.host.forwarder.ask_members(others.clone(), STATUS_PATH, Some(STATUS_TIMEOUT)).await;
        let mut found: Vec<_> = others
            .into_iter()
            .zip(answers)
            .map(|((id, address), (_, answer))| found_at(id, address, answer))
            .collect();
        let position = local.members.iter().position(|member| member.id == local.id).unwrap_or(found.len());
        found.insert(
            position,
            FoundNode { id: local.id, address: local.address.clone(), status: Some(local), error: None },
        );
        found
    })
}

fn found_at(id: u64, address: String, answer: Found) -> FoundNode {
    let error = match answer {
        Found::Node(status) if status.id == id => {
            return FoundNode { id, address, status: Some(*status), error: None };
        }
        Found::Node(status) => format!("node {} responds at its address", status.id),
        Found::Nobody => "nothing is listening at its address".to_owned(),
        Found::Silent => "it is unreachable, or accepts connections but does not respond".to_owned(),
        Found::Closed => "it requires TLS or a token, and this node has none".to_owned(),
        Found::Unavailable(reason) => reason,
        Found::Other => "something other than a node is listening at its address".to_owned(),
    };
    FoundNode { id, address, status: None, error: Some(error) }
}

/// See [`RaftNode::status`](crate::RaftNode::status).
pub(crate) fn of(replica: &Replica) -> NodeStatus {
    let host = &replica.host;
    let metrics = replica.raft.metrics();
    let standing = replica.standing.borrow().clone();
    let mut status = NodeStatus {
        id: metrics.id,
        pid: openraft_adapters::system::process_id(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        known_version: Some(ClusterVersion::NEWEST.0),
        address: host.address.clone(),
        role: role(&metrics, &standing, &replica.waiting()).to_owned(),
        cluster: host.cluster_name.clone(),
        cluster_id: replica.cluster_id().map(|id| id.to_string()),
        store_id: replica.raft.replica().store_id.to_string(),
        memory_budget_bytes: host.config.memory_budget_bytes,
        memory_held_bytes: metrics.held_bytes,
        snapshot_transfers: host.transfers.list().into_iter().map(Into::into).collect(),
        uptime_s: host.env.now().since(host.started).as_secs(),
        writes: host.counters.writes(),
        write_time_us: host.counters.write_time_us(),
        stepped_down: metrics.stepped_down.map(|reason| format!("{reason:?}")),
        disk: host.budget.probe().status(),
        waiting_for: replica.waiting_for(&metrics, &standing),
        details: replica.group_0_details().map(|group_0| (group_0.details)()).unwrap_or_default(),
        ..NodeStatus::default()
    };
    AppVersion::on(host).add_to_status(&mut status.details);
    let replaced = host.replaced_clusters();
    if !replaced.is_empty() {
        status.details.insert("replaces".to_owned(), replaced.iter().map(ToString::to_string).collect());
    }
    add_conditions(&mut status, replica, &metrics);
    if standing == Standing::Member {
        add_raft_state(&mut status, replica, &metrics);
    } else if let Some(group_0) = replica.group_0_details() {
        // Until the node is a member, show the list that it was started with.
        for (&id, node) in &group_0.listed {
            status.members.push(MemberStatus {
                id,
                address: node.addr.clone(),
                voter: true,
                ..Default::default()
            });
        }
    }
    status
}

/// Adds what the replica is waiting for, and the state of its safeguards.
fn add_conditions(status: &mut NodeStatus, replica: &Replica, metrics: &Metrics) {
    let host = &replica.host;
    status.waiting_for.extend(status.disk.as_ref().and_then(DiskStatus::shortage));
    // A replica that has stopped already reports the cause.
    if let Some(cause) = host.budget.probe().failure()
        && metrics.fatal.is_none()
    {
        status
            .waiting_for
            .push(format!("for a restart, because its log or database accepts no more writes: {cause}"));
    }
    status.waiting_for.extend(space_wait_reasons(replica));
    status.waiting_for.extend(waits_for_snapshots(replica));
    status.waiting_for.extend(waits_for_state(&*replica.raft));
    status.waiting_for.extend(waits_for_plan(replica));
    if requires_token(replica) {
        status.details.insert(openraft_client::api::REQUIRES_TOKEN.to_owned(), true.into());
    }
    match replica.group_0_details() {
        Some(_) => status.waiting_for.extend(Dials::on(host).lock().waiting_for()),
        None => status.waiting_for.extend(why_cut_off(replica, metrics)),
    }
    if metrics.quarantine.is_none() && replica.group_0_details().is_some() {
        status.waiting_for.extend(replica.quarantine_advice_for_groups());
    }
    if replica.group_0_details().is_some() {
        status.waiting_for.extend(advice([(metrics.id, &differences(replica))]));
        let uncompared = gaps::describe([&gaps(host)]);
        if !uncompared.is_empty() {
            status.details.insert("uncompared".to_owned(), uncompared.into());
        }
    }
}

/// Adds the fields that only a member has.
fn add_raft_state(status: &mut NodeStatus, replica: &Replica, metrics: &Metrics) {
    status.cluster_version = Some(metrics.membership.membership.version().0);
    status.term = metrics.vote.term;
    status.leader = metrics.current_leader;
    status.leader_address = metrics.leader_address().map(str::to_owned);
    status.last_log_index = metrics.last_log.index();
    status.flushed_index = metrics.flushed.index();
    status.committed_index = metrics.committed.index();
    status.applied_index = metrics.applied.index();
    status.snapshot_index = metrics.snapshot.index();
    status.purged_index = metrics.purged.index();
    status.members = members(metrics);
    let traffic = replica.host.traffic.list();
    for member in &mut status.members {
        member.answer_us = traffic.get(&member.id).and_then(|sent| sent.append.answers.quantile(0.5));
    }
}

/// See [`RaftNode::leader_elsewhere`](crate::RaftNode::leader_elsewhere).
pub(crate) fn leader_elsewhere(node: &Replica) -> Option<String> {
    let metrics = node.raft.metrics();
    let address = metrics.leader_address()?;
    (metrics.follows() && may_name_peers()).then(|| address.to_owned())
}

/// The members. On the leader, this includes each follower's progress.
pub(crate) fn members(metrics: &Metrics) -> Vec<MemberStatus> {
    let membership = &metrics.membership.membership;
    let mut members = Vec::new();
    for (id, member) in membership.nodes() {
        let follower = metrics.followers.get(id);
        members.push(MemberStatus {
            id: *id,
            address: member.node.addr.clone(),
            voter: membership.is_voter(id),
            promote: member.promote,
            store_id: Some(member.store_id.to_string()),
            matched_index: follower.and_then(|follower| follower.matched.index()),
            reachable: follower.map(|follower| follower.reachable),
            known_version: follower.and_then(|follower| follower.known_version).map(|version| version.0),
            answer_us: None,
        });
    }
    members
}

fn role(metrics: &Metrics, standing: &Standing, waiting: &Waiting) -> &'static str {
    match standing {
        _ if metrics.fatal.is_some() => "stopped",
        Standing::Excluded(_) => "excluded",
        Standing::Arriving if waiting.reasons().is_empty() => "starting",
        Standing::Arriving => match waiting {
            Waiting::Bootstrapping(..) | Waiting::Alone(..) => "forming",
            Waiting::Joining(_) => "joining",
        },
        Standing::Member => crate::host::role::ReplicaRole::of(metrics).name(),
    }
}
