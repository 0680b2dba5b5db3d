//! The status of a node, and the reason if it cannot serve.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{FutureExt, join_all};
use openraft_adapters::NetworkError;
use openraft_adapters::engine::LogIdOptionExt;
use openraft_core::{RaftMetrics, ReadIndexError, ReadPolicy, ServerState};
use openraft_engine::{BasicNode, ClusterVersion, Member};
use openraft_multi::{GroupStatus, Standing};
use openraft_network_http::SnapshotTransfer;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::arrival::task::Waiting;
use crate::host::Phase;
use crate::http::access::may_name_peers;
use crate::members::census::advice_for_groups;
use crate::members::misfit::{self, Unfit, votes_alone};
use crate::order::whois::Found;
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

/// How many committed entries may wait to be applied on a node that calls itself ready.
const READY_LAG_ENTRIES: u64 = 1_000;
/// The time limit of the readiness check, in which the node must reach the leader and apply the committed entries.
const READY_WITHIN: Duration = Duration::from_secs(1);

/// What an application adds to its node's status.
pub(crate) type Details = Arc<dyn Fn() -> Map<String, Value> + Send + Sync>;
/// What a node has written to its disk, if its store tells.
pub(crate) type DiskCounters = Arc<dyn Fn() -> Option<DiskStatus> + Send + Sync>;

/// A node's own view of itself and its cluster. An index is `None` if there is no such entry yet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node.
    pub id: u64,
    /// Its process.
    pub pid: u32,
    /// The library's version.
    pub version: String,
    /// The newest version of a cluster that the library knows.
    #[serde(default)]
    pub known_version: Option<u16>,
    /// The version of the cluster, once there is one: what all members may make use of.
    #[serde(default)]
    pub cluster_version: Option<u16>,
    /// Where peers and clients reach the node.
    pub address: String,
    /// `starting`, `forming`, `joining`, `learner`, `follower`, `pre-candidate`, `candidate`, `leader`, `removed`,
    /// `excluded` or `stopped`.
    pub role: String,
    /// The term of the vote in force.
    pub term: u64,
    /// Who leads, as far as the node knows.
    pub leader: Option<u64>,
    /// Where the leader is found.
    pub leader_address: Option<String>,
    /// The last entry accepted, flushed or not.
    pub last_log_index: Option<u64>,
    /// The last entry durable on this node.
    pub flushed_index: Option<u64>,
    /// The last entry known to be committed.
    pub committed_index: Option<u64>,
    /// The last entry applied here.
    pub applied_index: Option<u64>,
    /// The last entry that the snapshot covers.
    pub snapshot_index: Option<u64>,
    /// The last entry dropped from the log.
    pub purged_index: Option<u64>,
    /// The snapshots that the node sends to others or receives from them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshot_transfers: Vec<TransferStatus>,
    /// The members of the cluster, or the listed nodes while it forms.
    pub members: Vec<MemberStatus>,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id, once it is formed or joined.
    pub cluster_id: Option<String>,
    /// The store that the node runs on.
    pub store_id: String,
    /// The memory budget, in bytes.
    pub memory_budget_bytes: u64,
    /// How much of it is held.
    pub memory_held_bytes: u64,
    /// How long the node has run, in seconds.
    pub uptime_s: u64,
    /// How many writes the node has carried out as the leader, since it was started.
    #[serde(default)]
    pub writes: u64,
    /// How long they took together, from the proposal to the answer, in microseconds.
    #[serde(default)]
    pub write_time_us: u64,
    /// Why the node last stopped leading, if it gave up its leadership itself. `docs/troubleshooting.md` explains the causes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stepped_down: Option<String>,
    /// What the node has written to its log files; `None` if its store does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskStatus>,
    /// What the node waits for, in sentences; empty when it serves.
    pub waiting_for: Vec<String>,
    /// What the application adds, beside the rest.
    #[serde(flatten)]
    pub details: Map<String, Value>,
}

/// The disk of a node, and what the node has written to its log files since it was started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStatus {
    /// How often it made the disk write everything (`fdatasync`).
    pub syncs: u64,
    /// How many bytes it wrote.
    pub bytes: u64,
    /// The longest time that a sync took, in microseconds.
    pub longest_sync_us: u64,
    /// How many bytes are left on the disk; 0 if it has no inodes left.
    pub free_bytes: u64,
    /// If less is left, the node writes no snapshot, and its log grows.
    pub needed_bytes: u64,
}

impl DiskStatus {
    /// What the node waits for if the disk is nearly full.
    fn shortage(&self) -> Option<String> {
        let short = self.free_bytes < self.needed_bytes;
        let (free, needed) = (self.free_bytes >> 20, self.needed_bytes >> 20);
        let or_inodes = if self.free_bytes == 0 { " (or no inodes)" } else { "" };
        short.then(|| {
            format!(
                "for room on its disk: {free} MiB are left{or_inodes}, and below {needed} it writes no snapshot, so that its log grows"
            )
        })
    }
}

/// Why a node with a leader has not caught up in time. `is_writing` says whether some of its entries are not durable yet.
fn why_behind(disk: Option<&DiskStatus>, is_writing: bool) -> String {
    let cause = match disk.and_then(DiskStatus::shortage) {
        Some(shortage) => format!("it waits {shortage}"),
        None if is_writing => "its disk has not written all its entries, and may be slow or stuck".to_owned(),
        None => "it is catching up, or has lost its leader".to_owned(),
    };
    format!("the node did not have everything that is committed within a second: {cause}")
}

/// A node of the cluster, as another one finds it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FoundNode {
    /// The id of the node.
    pub id: u64,
    /// Where the others reach it.
    pub address: String,
    /// What it says of itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<NodeStatus>,
    /// Why it has no status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A snapshot on its way between two nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferStatus {
    /// The other node.
    pub peer: String,
    /// Whether this node sends the snapshot; otherwise it receives it.
    pub sends: bool,
    /// The id of the snapshot.
    pub snapshot: String,
    /// How many bytes were sent or have arrived.
    pub bytes: u64,
    /// The length of the snapshot in bytes.
    pub length: u64,
    /// How often the connection broke.
    pub breaks: u64,
    /// Whether the connection is broken now, and the transfer waits to continue.
    pub broken: bool,
    /// How many seconds ago the transfer began.
    pub age_s: u64,
}

impl From<SnapshotTransfer> for TransferStatus {
    fn from(transfer: SnapshotTransfer) -> Self {
        Self {
            peer: transfer.peer,
            sends: transfer.sends,
            snapshot: transfer.snapshot_id,
            bytes: transfer.bytes,
            length: transfer.length,
            breaks: transfer.breaks,
            broken: transfer.broken,
            age_s: transfer.age.as_secs(),
        }
    }
}

/// One member of the cluster, or one listed node while it forms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The node.
    pub id: u64,
    /// Where it is found.
    pub address: String,
    /// Whether it votes.
    pub voter: bool,
    /// Whether a node that does not vote becomes a voter by itself once it has caught up.
    #[serde(default)]
    pub promote: bool,
    /// The store that counts for this node, once the cluster is formed.
    pub store_id: Option<String>,
    /// What is known to be durable there; only the leader knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub matched_index: Option<u64>,
    /// Whether it answers; only the leader knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reachable: Option<bool>,
    /// The newest version of a cluster that it has shown to know; only the leader knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_version: Option<u16>,
    /// Its median time to answer, in microseconds, rounded up by at most a factor of two. Only nodes that send it
    /// messages know this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer_us: Option<u64>,
}

/// How long a member may take to send its status.
const ASKED_WITHIN: Duration = Duration::from_secs(1);

impl<C: NodeTypeConfig> RaftNode<C> {
    /// What this node and each member of its cluster say of themselves. This node asks the members all at once, and waits for a
    /// second at most. While it is no member itself, it comes last.
    pub async fn cluster_status(&self) -> Vec<FoundNode> {
        let own = self.status();
        let myself =
            FoundNode { id: own.id, address: own.address.clone(), status: Some(own.clone()), error: None };
        let asked = own.members.iter().map(async |member| {
            let (id, address) = (member.id, member.address.clone());
            if id == own.id {
                return myself.clone();
            }
            let found = self.host().env.timeout(ASKED_WITHIN, self.host().forwarder.whois(&address)).await;
            let error = match found.unwrap_or(Found::Silent) {
                Found::Node(status) if status.id == id => {
                    return FoundNode { id, address, status: Some(*status), error: None };
                }
                Found::Node(status) => format!("node {} is at its address", status.id),
                Found::Nobody => "nobody listens at its address".to_owned(),
                Found::Silent => "it accepts connections and says nothing, or cannot be reached".to_owned(),
                Found::Closed => "it requires TLS or a token, and this node has none".to_owned(),
                Found::Unavailable(reason) => reason,
                Found::Other => "something else is at its address".to_owned(),
            };
            FoundNode { id, address, status: None, error: Some(error) }
        });
        let mut found = join_all(asked.map(FutureExt::boxed)).await;
        if found.iter().all(|node| node.id != own.id) {
            found.push(myself);
        }
        found
    }

    /// The node's view of itself and its cluster.
    pub fn status(&self) -> NodeStatus {
        let (replica, host) = (&self.replica, self.host());
        let metrics = replica.raft.metrics().borrow().clone();
        let standing = replica.standing.borrow().clone();
        let mut status = NodeStatus {
            id: metrics.id,
            pid: std::process::id(),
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
            stepped_down: metrics.stepped_down.map(|why| format!("{why:?}")),
            disk: (host.disk)(),
            waiting_for: self.waiting_for(&metrics, &standing),
            details: replica.own().map(|own| (own.details)()).unwrap_or_default(),
            ..NodeStatus::default()
        };
        status.waiting_for.extend(status.disk.as_ref().and_then(DiskStatus::shortage));
        status.waiting_for.extend(self.waits_for_snapshots());
        match replica.own() {
            Some(_) => status.waiting_for.extend(host.dials.lock().waiting_for()),
            None => status.waiting_for.extend(self.why_cut_off(&metrics)),
        }
        if metrics.misfit.is_none() && replica.own().is_some() {
            status.waiting_for.extend(self.misfits_in_groups());
        }
        if standing != Standing::Member {
            let listed = replica.own().into_iter().flat_map(|own| &own.listed);
            let listed = listed.map(|(id, node)| (*id, node.addr.clone()));
            let listed =
                listed.map(|(id, address)| MemberStatus { id, address, voter: true, ..Default::default() });
            status.members = listed.collect();
            return status;
        }
        status.cluster_version = Some(metrics.membership.membership.version().0);
        status.term = metrics.vote.term;
        status.leader = metrics.current_leader;
        status.leader_address = metrics.current_leader.and_then(|id| address_of(&metrics, id));
        status.last_log_index = metrics.last_log.index();
        status.flushed_index = metrics.flushed.index();
        status.committed_index = metrics.committed.index();
        status.applied_index = metrics.applied.index();
        status.snapshot_index = metrics.snapshot.index();
        status.purged_index = metrics.purged.index();
        status.members = members(&metrics);
        let traffic = host.traffic.list();
        for member in &mut status.members {
            member.answer_us = traffic.get(&member.id).and_then(|sent| sent.append.answers.quantile(0.5));
        }
        status
    }

    /// Why this node takes no part in its cluster or group, if it does not, and what to do.
    fn misfit(&self, metrics: &RaftMetrics<C>) -> Option<String> {
        misfit::advice(metrics, self.replica.group())
    }

    /// The same for the node's other groups.
    pub(crate) fn misfits_in_groups(&self) -> Vec<String> {
        let groups = self.groups().map(|groups| groups.groups()).unwrap_or_default();
        let misfits = groups.into_iter().filter_map(|(group, status)| {
            let GroupStatus::Running(replica) = status else { return None };
            let metrics = replica.raft.metrics();
            let metrics = metrics.borrow();
            Some((group, Unfit::of(&metrics)?, votes_alone(&metrics)))
        });
        advice_for_groups(self.replica().node_id, misfits)
    }

    /// If this replica knows a leader and has no connection to it: the reason.
    fn why_cut_off(&self, metrics: &RaftMetrics<C>) -> Option<String> {
        self.host().dials.lock().why_cut_off(metrics.current_leader?)
    }

    /// Why the node should be sent no requests, if it should not.
    pub fn why_not_ready(&self) -> Option<String> {
        let metrics = self.raft().metrics().borrow().clone();
        if let Some(fatal) = &metrics.fatal {
            return Some(self.host().why_stopped(fatal.clone()).to_string());
        }
        if *self.host().phase.borrow() >= Phase::Closing {
            return Some("the node is shutting down".to_owned());
        }
        if let Some(reason) = self.why_no_member().or_else(|| self.misfit(&metrics)) {
            return Some(reason);
        }
        if metrics.current_leader.is_none() {
            return Some(self.why_no_leader());
        }
        if let Some(reason) = self.why_cut_off(&metrics) {
            return Some(reason);
        }
        let (committed, applied) = (metrics.committed.next_index(), metrics.applied.next_index());
        (committed > applied + READY_LAG_ENTRIES).then(|| {
            format!("the node has {} committed entries to apply before it is up to date", committed - applied)
        })
    }

    /// As [`why_not_ready`](Self::why_not_ready), but asks the leader: a node is ready if it has, within a second, everything that
    /// was committed when this was called.
    ///
    /// # Errors
    /// Why it is not, in words for an operator.
    pub async fn check_ready(&self) -> Result<(), String> {
        if let Some(reason) = self.why_not_ready() {
            return Err(reason);
        }
        let read = self.raft().ensure_linearizable(ReadPolicy::Follower);
        match self.host().env.timeout(READY_WITHIN, read).await {
            // An overloaded node counts as ready: it tells its clients to wait.
            Ok(Ok(_) | Err(ReadIndexError::Overloaded)) => Ok(()),
            Ok(Err(error)) => Err(self.with_the_missing(format!("the leader is not reached: {error}"))),
            Err(_) => Err(self.why_not_ready().unwrap_or_else(|| {
                let disk = (self.host().disk)();
                let metrics = self.raft().metrics();
                let metrics = metrics.borrow();
                why_behind(disk.as_ref(), metrics.flushed < metrics.last_log)
            })),
        }
    }

    /// If the node is no member and cannot become one by itself: the reason. Then it can neither serve nor forward
    /// requests.
    pub fn why_no_member(&self) -> Option<String> {
        if let Standing::Excluded(reason) = &*self.replica.standing.borrow() {
            return Some(reason.clone());
        }
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow();
        if let Some(group) = self.replica.group().filter(|_| metrics.removed) {
            return Some(format!(
                "node {} was removed from the group {group}; it may join again",
                metrics.id
            ));
        }
        metrics.removed.then(|| {
            let nodes = metrics.membership.membership.nodes();
            let others = nodes.iter().filter(|(id, _)| **id != metrics.id);
            let addresses: Vec<&str> = others.map(|(_, member)| member.node.addr.as_str()).collect();
            format!(
                "node {0} was removed from its cluster; ask one of {1}. To use it again, run `raftctl member replace {0}` with its \
                 address among the endpoints",
                metrics.id,
                addresses.join(", ")
            )
        })
    }

    /// Why this node knows no leader.
    pub fn why_no_leader(&self) -> String {
        if let Some(misfit) = self.misfit(&self.raft().metrics().borrow()) {
            return misfit;
        }
        match &*self.replica.standing.borrow() {
            Standing::Arriving => self.replica.waiting().sentence(),
            _ => format!("no leader is known; {}", self.why_no_quorum()),
        }
    }

    /// What a quorum is, and who is missing, as far as this node knows.
    pub fn why_no_quorum(&self) -> String {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow();
        if let Some(too_far) = self.too_far() {
            return too_far;
        }
        let quorum = quorum_sentence(&metrics);
        match self.missing(&metrics) {
            missing if missing.is_empty() => quorum,
            missing => {
                format!(
                    "{quorum}; {}. Start those nodes, or repair the network to them. If too many are permanently lost, see \
                     docs/recovery.md",
                    missing.join("; ")
                )
            }
        }
    }

    /// The node whose answers take longer than the election timeouts allow, if there is one.
    fn too_far(&self) -> Option<String> {
        let config = &self.host().config;
        let (min, max) = (config.election_timeout_min_ms, config.election_timeout_max_ms);
        let round_trips = self.host().troubles.as_ref()?.round_trips();
        let (id, time) = round_trips.into_iter().max_by_key(|(_, time)| *time)?;
        let time = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        (time >= min).then(|| {
            format!(
                "an answer from node {id} takes {time} ms, and nobody can be elected with election timeouts of {min} to {max} \
                 ms: on all nodes, raise the lower one to {} ms or more, and the upper one to twice that",
                time.saturating_mul(4)
            )
        })
    }

    /// Adds the unreachable members to `reason`, because they are usually the cause.
    pub(crate) fn with_the_missing(&self, reason: String) -> String {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow();
        match self.missing(&metrics) {
            missing if missing.is_empty() => reason,
            missing => format!("{reason}; {}", missing.join("; ")),
        }
    }

    /// The peers that this replica cannot reach, or that refuse its messages.
    fn troubles(&self) -> BTreeMap<u64, NetworkError> {
        let group = self.replica.group().unwrap_or(0);
        self.host().troubles.as_ref().map(|troubles| troubles.of_group(group)).unwrap_or_default()
    }

    /// The members that the network cannot reach or that do not answer the leader, each with the reason if it is known.
    fn missing(&self, metrics: &RaftMetrics<C>) -> Vec<String> {
        let troubles = self.troubles();
        let silent = |id: &u64| metrics.followers.get(id).is_some_and(|follower| !follower.reachable);
        let nodes = metrics.membership.membership.nodes();
        let others = nodes.keys().filter(|id| **id != metrics.id);
        let missing = others.filter_map(|id| match troubles.get(id) {
            Some(error) => Some(error.to_string()),
            None => silent(id).then(|| format!("no answer comes from node {id}")),
        });
        missing.collect()
    }

    /// Where the leader is found, if it is known and is another node. `None` in a route that answers a request at the
    /// [address for clients](crate::NodeBuilder::listen_clients): that client may be unable to reach the leader there.
    pub fn leader_elsewhere(&self) -> Option<String> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow();
        let leader = metrics.current_leader.filter(|id| *id != metrics.id && may_name_peers())?;
        address_of(&metrics, leader)
    }

    fn waiting_for(&self, metrics: &RaftMetrics<C>, standing: &Standing) -> Vec<String> {
        match (&metrics.fatal, standing) {
            (Some(fatal), _) => vec![self.host().why_stopped(fatal.clone()).to_string()],
            (None, Standing::Excluded(reason)) => vec![reason.clone()],
            (None, Standing::Arriving) => match self.replica.waiting().sentences() {
                sentences if sentences.is_empty() => vec![self.replica.waiting().sentence()],
                sentences => sentences,
            },
            (None, Standing::Member) if metrics.removed => Vec::new(),
            (None, Standing::Member) if metrics.misfit.is_some() => {
                self.misfit(metrics).into_iter().collect()
            }
            (None, Standing::Member) if metrics.current_leader.is_none() => {
                vec![format!("for a leader; {}", self.too_far().unwrap_or_else(|| quorum_sentence(metrics)))]
            }
            (None, Standing::Member) => {
                let troubles = self.troubles();
                let waits = metrics.followers.iter().filter_map(|(id, follower)| match troubles.get(id) {
                    _ if !follower.reachable => Some(format!("for node {id}, from which no answer comes")),
                    Some(NetworkError::Refused { reason, .. }) => Some(format!("for node {id}: {reason}")),
                    _ => None,
                });
                let damaged = metrics.damaged.map(|index| {
                    let remedy = match metrics.membership.membership.nodes().len() {
                        1 => "no other member has it. Stop the node and run `raftctl recover DIR`, or restore a backup",
                        _ => "it asks the other members for it",
                    };
                    format!("for entry {index} of its log, which is damaged on its disk: {remedy}")
                });
                waits.chain(damaged).collect()
            }
        }
    }
}

/// The members with what the leader knows of them.
pub(crate) fn members<C: NodeTypeConfig>(metrics: &RaftMetrics<C>) -> Vec<MemberStatus> {
    let membership = &metrics.membership.membership;
    let member = |(id, member): (&u64, &Member<u64, BasicNode>)| {
        let follower = metrics.followers.get(id);
        MemberStatus {
            id: *id,
            address: member.node.addr.clone(),
            voter: membership.is_voter(id),
            promote: member.promote,
            store_id: Some(member.store_id.to_string()),
            matched_index: follower.and_then(|f| f.matched.index()),
            reachable: follower.map(|f| f.reachable),
            known_version: follower.and_then(|f| f.known_version).map(|version| version.0),
            answer_us: None,
        }
    };
    membership.nodes().iter().map(member).collect()
}

fn address_of<C: NodeTypeConfig>(metrics: &RaftMetrics<C>, id: u64) -> Option<String> {
    metrics.membership.membership.nodes().get(&id).map(|member| member.node.addr.clone())
}

fn quorum_sentence<C: NodeTypeConfig>(metrics: &RaftMetrics<C>) -> String {
    let voters = metrics.membership.membership.voter_ids();
    let names: Vec<String> = voters.iter().map(u64::to_string).collect();
    format!(
        "{} of the nodes {} must run, on the directories they were formed with, and reach one another",
        voters.len() / 2 + 1,
        names.join(", ")
    )
}

fn role<C: NodeTypeConfig>(metrics: &RaftMetrics<C>, standing: &Standing, waiting: &Waiting) -> &'static str {
    match standing {
        _ if metrics.fatal.is_some() => "stopped",
        Standing::Excluded(_) => "excluded",
        Standing::Arriving if waiting.sentences().is_empty() => "starting",
        Standing::Arriving => match waiting {
            Waiting::Forming(..) => "forming",
            Waiting::Joining(_) => "joining",
        },
        Standing::Member => role_of(metrics),
    }
}

/// The role of a member.
pub(crate) fn role_of<C: NodeTypeConfig>(metrics: &RaftMetrics<C>) -> &'static str {
    match metrics.state {
        _ if metrics.fatal.is_some() => "stopped",
        _ if metrics.removed => "removed",
        ServerState::Learner => "learner",
        ServerState::Follower => "follower",
        ServerState::PreCandidate => "pre-candidate",
        ServerState::Candidate => "candidate",
        ServerState::Leader => "leader",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_with_too_little_room_for_a_snapshot_is_told() {
        let disk = |free_mib: u64| DiskStatus {
            free_bytes: free_mib << 20,
            needed_bytes: 20 << 20,
            ..DiskStatus::default()
        };
        assert_eq!(disk(20).shortage(), None);
        let told = disk(19).shortage().unwrap();
        assert!(told.starts_with("for room on its disk: 19 MiB are left, and below 20"), "{told}");
        let earlier: DiskStatus =
            serde_json::from_str(r#"{"syncs":1,"bytes":2,"longest_sync_us":3}"#).unwrap();
        assert_eq!((earlier.syncs, earlier.shortage()), (1, None), "a node that does not say it");
    }

    #[test]
    fn a_node_that_is_behind_names_its_disk_if_that_is_full_or_has_not_written() {
        let disk = |free_bytes| DiskStatus { free_bytes, needed_bytes: 100, ..DiskStatus::default() };
        for (free, is_writing, words) in [
            (0, true, "0 MiB are left (or no inodes)"),
            (99, false, "for room on its disk"),
            (100, true, "slow or stuck"),
            (100, false, "catching up"),
        ] {
            let said = why_behind(Some(&disk(free)), is_writing);
            assert!(said.contains(words), "{said}");
        }
    }
}
