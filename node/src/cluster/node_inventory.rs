//! `NodeInventory`: the store and the replicas of one node, as it reports them to another member.

use std::collections::{BTreeMap, BTreeSet};

use openraft_client::SlotSet;
use openraft_client::api::GROUPS_PATH;
use openraft_engine::{ClusterId, ClusterVersion, LogId, ServerState, StoreId};
use serde::{Deserialize, Serialize};

use super::placement;
use super::skip::report::own_stops;
use crate::erased::groups::AnyGroupStatus;
use crate::host::group_info::{self, GroupInfo, GroupLoad};
use crate::host::quarantine::Quarantine;
use crate::host::replica::Replica;
use crate::host::role::ReplicaRole;
use crate::peers::forward::Forwarder;
use crate::peers::whois::Found;
use crate::safeguards::comparison::advice::{Differences, differences};
use crate::safeguards::comparison::gaps::{Gaps, gaps};
use crate::safeguards::dials::knowledge::Dials;
use crate::safeguards::failed_commands::Stop;
use crate::safeguards::overdue::{OverdueDeadlines, OverdueTables};
use crate::safeguards::problems::{Problems, Severity};
use crate::safeguards::space::Capacity;
use crate::safeguards::space::shortages::{self, Shortages};

/// The path at which a node serves its [`NodeInventory`]. Releases 0.1.0 and 0.2.0 do not have it.
pub(crate) const NODE_INVENTORY_PATH: &str = "/node/v1/holdings";

/// A node's store and replicas.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeInventory {
    pub(crate) id: u64,
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) store_id: StoreId,
    /// Whether its core has stopped.
    pub(crate) stopped: bool,
    /// Why it is quarantined in group 0.
    #[serde(rename = "unfit")]
    pub(crate) quarantine: Option<Quarantine>,
    /// Whether it leads group 0. Release 0.4.0 does not report this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) leads: bool,
    /// The end of its log of group 0. Release 0.4.0 does not report this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_log: Option<LogId<u64>>,
    /// Whether it can move its files aside and rejoin automatically.
    pub(crate) can_rejoin: bool,
    pub(crate) groups: Vec<HeldReplica>,
    /// Messages about the leaders that it cannot dial, and the members that it has found in a second cluster.
    #[serde(default)]
    pub(crate) lost_leaders: Vec<String>,
    /// The groups in which its state differs from another replica's.
    #[serde(default)]
    pub(crate) differences: Differences,
    /// The groups in which its state cannot be compared.
    #[serde(default, skip_serializing_if = "Gaps::is_empty")]
    pub(crate) uncompared: Gaps,
    #[serde(default)]
    pub(crate) shortages: Shortages,
    /// The deadlines that are not expiring in the groups that it leads. Release 0.5.0 does not report them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) overdue: OverdueTables,
    /// The problems that its application has reported, by severity. Release 0.5.0 has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) reported_faults: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) reported_warnings: Vec<String>,
    /// The commands at which its replicas have stopped. Release 0.5.0 does not report them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) stops: Vec<Stop>,
    /// Whether its replicas have [`received_bytes`](HeldReplica::received_bytes). Those of release 0.3.0 do not.
    #[serde(default, rename = "tells_transfers")]
    pub(crate) reports_transfers: bool,
    /// Whether its application has keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_keys: bool,
    /// Whether it runs release 0.1.0 or 0.2.0.
    #[serde(skip)]
    pub(crate) of_an_earlier_release: bool,
}

/// A node's replica of a group. If the replica has failed, or its node runs release 0.2.0, only `info` is known. A
/// halted replica also has its ids.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HeldReplica {
    pub(crate) info: GroupInfo,
    pub(crate) group_id: Option<ClusterId>,
    pub(crate) store_id: Option<StoreId>,
    /// The log id of its membership entry. Release 0.3.0 does not report it.
    #[serde(default)]
    pub(crate) membership: Option<LogId<u64>>,
    /// The cluster version in that membership. Release 0.5.0 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_version: Option<ClusterVersion>,
    /// The store of each member.
    pub(crate) stores: BTreeMap<u64, StoreId>,
    /// The address of each member, if that differs from the member's address in the cluster.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) elsewhere: BTreeMap<u64, String>,
    pub(crate) voter_sets: Vec<BTreeSet<u64>>,
    /// Whether its own log says that a plan created the group.
    #[serde(default)]
    pub(crate) is_planned: bool,
    /// How many groups that plan had.
    #[serde(default)]
    pub(crate) plan_size: Option<u16>,
    #[serde(default)]
    pub(crate) last_log: Option<LogId<u64>>,
    #[serde(rename = "unfit")]
    pub(crate) quarantine: Option<Quarantine>,
    /// How many bytes of a snapshot it has received so far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) received_bytes: Option<u64>,
    /// Release 0.3.0 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) load: Option<GroupLoad>,
    /// Whether it refuses its slots, until it is reconciled with the plan.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) awaits_slots: bool,
    /// Only a recovery asks for this.
    #[serde(skip)]
    pub(crate) checked: Checked,
}

/// A node's response when it is asked to check how much of a replica is readable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Checked {
    /// It was not asked, or the replica is neither running nor halted.
    #[default]
    Unknown,
    /// It runs release 0.3.0 or earlier, which cannot check a replica.
    EarlierRelease,
    NotYet,
    /// The read has failed, but the store does not consider that corruption.
    Failed(String),
    Read(Readable),
}

/// A [`ReplicaCheck`](openraft_multi::ReplicaCheck), which explains the fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Readable {
    pub(crate) store_id: StoreId,
    pub(crate) last: Option<LogId<u64>>,
    pub(crate) damage: Option<String>,
    pub(crate) is_member: bool,
    pub(crate) is_unsaved: bool,
    /// Empty on release 0.4.0.
    #[serde(default)]
    pub(crate) lineage: Vec<LogId<u64>>,
    /// The slots for which its state has rows. Release 0.4.0 does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) copies: Option<SlotSet>,
    /// The slots of which it has rows that its group has deleted, or has begun to. Release 0.5.0 has none.
    #[serde(default, skip_serializing_if = "SlotSet::is_empty")]
    pub(crate) deleted_slots: SlotSet,
}

impl HeldReplica {
    /// Records the result of a check. After a successful one, the log only counts as far as it is readable.
    pub(crate) fn record_check(&mut self, checked: Checked) {
        self.checked = match checked {
            Checked::Read(read) if Some(read.store_id) != self.store_id => Checked::NotYet,
            // The response was lost: a node that really runs an earlier release does not report `membership`.
            Checked::EarlierRelease if self.membership.is_some() => Checked::NotYet,
            // It was running when the inventory was taken.
            Checked::Unknown if self.store_id.is_some() => Checked::NotYet,
            checked => checked,
        };
        if let Checked::Read(read) = &self.checked {
            self.last_log = read.last;
        }
    }

    pub(crate) fn readable(&self) -> Option<&Readable> {
        if let Checked::Read(read) = &self.checked { Some(read) } else { None }
    }

    fn of(group: u64, status: AnyGroupStatus) -> Self {
        let mut held = Self::default();
        if let AnyGroupStatus::Running(replica) = &status {
            let metrics = replica.raft.metrics();
            let membership = &metrics.membership.membership;
            held.group_id = replica.group_id;
            held.store_id = Some(replica.raft.replica().store_id);
            held.membership = metrics.membership.log_id;
            held.cluster_version = Some(membership.version());
            held.elsewhere =
                membership.nodes().iter().map(|(id, member)| (*id, member.node.addr.clone())).collect();
            held.stores = membership.nodes().iter().map(|(id, member)| (*id, member.store_id)).collect();
            held.voter_sets = membership.voters().to_vec();
            held.last_log = metrics.last_log;
            held.quarantine = Quarantine::of(&metrics);
        } else if let AnyGroupStatus::Halted { replica, .. } = &status {
            held.group_id = Some(replica.group_id);
            held.store_id = Some(replica.store_id);
            held.last_log = replica.last_log_id;
        } else if let AnyGroupStatus::Failed { is_contradicted: true, .. } = status {
            held.quarantine = Some(Quarantine::Contradicted);
        }
        Self { info: group_info::info(group, status), ..held }
    }

    pub(crate) fn role(&self) -> ReplicaRole {
        ReplicaRole::named(&self.info.role)
    }

    /// Whether it is running as a member of its group, and is not quarantined.
    pub(crate) fn is_active_member(&self) -> bool {
        self.quarantine.is_none() && self.role().is_member()
    }

    /// Whether it has applied its whole log without seeing the plan open the group for data.
    pub(crate) fn was_never_open(&self) -> bool {
        let has_applied_all = self.last_log.is_some_and(|last| self.info.applied_index >= Some(last.index));
        self.is_active_member() && has_applied_all && !self.is_planned
    }

    /// Whether it may have data of its group.
    pub(crate) fn has_data(&self) -> bool {
        self.role().may_have_data()
    }
}

impl NodeInventory {
    /// Asks the node at `address`. `None` if no node responds there, or it has not finished starting.
    pub(crate) async fn at(forwarder: &Forwarder, address: &str) -> Option<Self> {
        match forwarder.ask(address, NODE_INVENTORY_PATH).await {
            Found::Node(node_inventory) => Some(*node_inventory),
            Found::Other => Self::of_an_earlier_release(forwarder, address).await,
            Found::Nobody | Found::Silent | Found::Closed | Found::Unavailable(_) => None,
        }
    }

    async fn of_an_earlier_release(forwarder: &Forwarder, address: &str) -> Option<Self> {
        let Found::Node(status) = forwarder.whois(address).await else { return None };
        let role = ReplicaRole::named(&status.role);
        let groups: Vec<GroupInfo> = match forwarder.ask(address, GROUPS_PATH).await {
            _ if role == ReplicaRole::Starting => return None,
            Found::Node(groups) => *groups,
            // Release 0.1.0 has no groups.
            Found::Other => Vec::new(),
            Found::Nobody | Found::Silent | Found::Closed | Found::Unavailable(_) => return None,
        };
        Some(Self {
            id: status.id,
            cluster_id: status.cluster_id.as_deref().and_then(parse_hex).map(ClusterId),
            store_id: StoreId(parse_hex(&status.store_id)?),
            stopped: role == ReplicaRole::Stopped,
            groups: groups.into_iter().map(|info| HeldReplica { info, ..HeldReplica::default() }).collect(),
            of_an_earlier_release: true,
            ..Self::default()
        })
    }

    /// Whether the node and all its replicas are running, and none is quarantined or has diverged from the majority.
    pub(crate) fn is_intact(&self) -> bool {
        let has_failed_replica =
            self.groups.iter().any(|held| matches!(held.role(), ReplicaRole::Failed | ReplicaRole::Stopped));
        let is_outvoted = self.differences.values().any(|difference| difference.is_outvoted());
        !self.stopped && !is_outvoted && self.quarantined_groups().next().is_none() && !has_failed_replica
    }

    /// Why the node must not be replaced, if a leader has contradicted it in some group.
    pub(crate) fn replacement_blocker(&self) -> Option<String> {
        let (group, quarantine) =
            self.quarantined_groups().find(|(_, quarantine)| *quarantine == Quarantine::Contradicted)?;
        Some(quarantine.advice(self.id, &format!("group {group}"), false))
    }

    /// The groups in which the node is quarantined, including group 0, each with the reason.
    fn quarantined_groups(&self) -> impl Iterator<Item = (u64, Quarantine)> {
        let groups = self.groups.iter().filter_map(|held| Some((held.info.group, held.quarantine?)));
        self.quarantine.map(|quarantine| (0, quarantine)).into_iter().chain(groups)
    }
}

fn parse_hex(hex: &str) -> Option<u128> {
    u128::from_str_radix(hex, 16).ok()
}

/// This node's own inventory.
pub(crate) fn of(node: &Replica) -> NodeInventory {
    let statuses = node.host.group_statuses();
    let plan = placement::on(&node.host);
    let incoming = node.host.transfers.list().into_iter().filter(|transfer| !transfer.sends);
    let received: BTreeMap<u64, u64> = incoming.map(|transfer| (transfer.group, transfer.bytes)).collect();
    let loads = Capacity::loads(&node.host);
    let mut groups = Vec::new();
    for (group, status) in statuses {
        // Read the replica before the plan, so that the plan's table has at least the entries that are reported as
        // applied.
        let mut held = HeldReplica::of(group, status);
        if let Some(plan) = plan {
            held.plan_size = plan.size_known_by(group);
            held.is_planned = plan.is_open(group);
            held.awaits_slots = plan.awaits_slots(group);
        }
        held.received_bytes = received.get(&group).copied();
        held.load = loads.get(&group).copied();
        groups.push(held);
    }
    let replica = node.raft.replica();
    let cluster_id = node.cluster_id();
    let metrics = node.raft.metrics();
    let members = metrics.membership.membership.nodes();
    for held in &mut groups {
        held.elsewhere
            .retain(|id, address| members.get(id).is_none_or(|member| member.node.addr != *address));
    }
    NodeInventory {
        id: replica.node_id,
        cluster_id,
        store_id: replica.store_id,
        stopped: metrics.fatal.is_some(),
        quarantine: Quarantine::of(&metrics),
        leads: metrics.state == ServerState::Leader,
        last_log: metrics.last_log,
        can_rejoin: node.host.rejoining.is_possible(),
        groups,
        lost_leaders: Dials::on(&node.host).lock().faults(),
        differences: differences(node),
        uncompared: gaps(&node.host),
        shortages: shortages::of(node),
        overdue: OverdueDeadlines::on(&node.host).0.lock().clone(),
        reported_faults: Problems::on(&node.host).messages(Severity::Fault),
        reported_warnings: Problems::on(&node.host).messages(Severity::Warning),
        stops: own_stops(node),
        reports_transfers: true,
        has_keys: plan.is_some_and(|plan| plan.has_keys()),
        of_an_earlier_release: false,
    }
}

#[cfg(feature = "routes")]
#[cfg(test)]
mod tests {
    use axum::routing::get;
    use axum::{Json, Router};
    use openraft_adapters::Env;
    use openraft_network_http::Dialer;

    use super::*;
    use crate::NodeStatus;
    use crate::api::STATUS_PATH;
    use crate::peers::whois::TIMEOUT;

    /// What is found at a node that has only a status with this `role`, and `groups` if its release has them.
    async fn found(role: &str, groups: Option<Vec<GroupInfo>>) -> Option<NodeInventory> {
        let (role, store_id) = (role.to_owned(), StoreId(0xab).to_string());
        let status = Json(NodeStatus { id: 2, role, store_id, ..NodeStatus::default() });
        let mut node = Router::new().route(STATUS_PATH, get(move || async { status }));
        if let Some(groups) = groups {
            node = node.route(GROUPS_PATH, get(move || async { Json(groups) }));
        }
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(
            axum::serve(listener, node.fallback(crate::http::admin::error::unknown_route)).into_future(),
        );
        NodeInventory::at(
            &Forwarder::new(Env::tokio(), Dialer::new(None, TIMEOUT), None, Default::default()),
            &address,
        )
        .await
    }

    #[tokio::test]
    async fn a_node_of_an_earlier_release_is_asked_for_its_status_and_its_groups() {
        let seven = GroupInfo { group: 7, ..GroupInfo::default() };
        let node = found("follower", Some(vec![seven.clone()])).await.unwrap();
        assert_eq!((node.id, node.store_id, node.can_rejoin), (2, StoreId(0xab), false));
        assert_eq!(node.groups[0].info, seven);
        assert!(found("follower", None).await.unwrap().groups.is_empty());
        assert!(found("starting", None).await.is_none(), "its groups are not known yet");
    }
}
