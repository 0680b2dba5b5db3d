//! The peer: three nodes of the published `openraft` in one process, everything in memory, or with logs on
//! disk.
//!
//! It is configured for speed as its documentation advises: entries that are cheap to clone, logs read under
//! one lock, a network without copies, and large batches.

mod disk_log;
mod log;
mod machine;
mod network;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use futures::TryStreamExt;
use openraft::raft::WriteOption;
use openraft::storage::RaftLogStorage;
use openraft::{BasicNode, Config, Raft, SnapshotPolicy};
use openraft_bench::cell::{Cell, Measured};
use openraft_bench::groups::{Cost, Group, Groups};
use openraft_bench::load::closed_loop;
use serde::{Deserialize, Serialize};

use disk_log::DiskLog;
use log::LogStore;
use machine::Machine;
use network::Network;

openraft::declare_raft_types!(
    /// Proposals are bytes, and replies are empty.
    pub(crate) Types:
        D = Proposal,
        R = (),
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
);

type Node = Raft<Types, Machine>;

/// Bytes that the log, the followers and the state machine share. An empty value allocates nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Proposal(Option<Arc<[u8]>>);

impl Proposal {
    fn new(bytes: usize) -> Self {
        Self((bytes > 0).then(|| vec![0; bytes].into()))
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.as_ref().map_or(0, |bytes| bytes.len()))
    }
}

/// The same timing and the same snapshots as on our side; batches as large as there are writes.
fn config(snapshots: bool) -> Config {
    let ours = openraft_core::Config::default();
    let snapshot_every = ours.snapshot_every_entries.filter(|_| snapshots);
    Config {
        heartbeat_interval: ours.heartbeat_interval_ms,
        election_timeout_min: ours.election_timeout_min_ms,
        election_timeout_max: ours.election_timeout_max_ms,
        max_payload_entries: 4_096,
        snapshot_policy: snapshot_every.map_or(SnapshotPolicy::Never, SnapshotPolicy::LogsSinceLast),
        max_in_snapshot_log_to_keep: ours.snapshot_keep_entries,
        // Never send a snapshot instead of entries.
        replication_lag_threshold: u64::MAX,
        ..Config::default()
    }
}

/// The indexes in `range`.
fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let begin = match range.start_bound() {
        Bound::Included(&index) => index,
        Bound::Excluded(&index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&index) => index + 1,
        Bound::Excluded(&index) => index,
        Bound::Unbounded => u64::MAX,
    };
    begin..end
}

/// The nodes of a cluster.
struct Nodes(BTreeMap<u64, Node>);

/// Starts a cluster whose nodes have these logs.
async fn start<L: RaftLogStorage<Types>>(logs: Vec<L>, config: Config) -> Nodes {
    let config = Arc::new(config.validate().expect("the configuration holds together"));
    let network = Network::new(1..=logs.len() as u64);
    let mut rafts = BTreeMap::new();
    for (id, log) in (1..).zip(logs) {
        let raft = Raft::new(id, config.clone(), network.clone(), log, Machine::default());
        let raft = raft.await.expect("a new node starts");
        network.register(id, raft.clone());
        rafts.insert(id, raft);
    }
    let members: BTreeMap<u64, _> =
        rafts.keys().map(|&id| (id, BasicNode::new(format!("node {id}")))).collect();
    rafts[&1].initialize(members).await.expect("the node is new");
    Nodes(rafts)
}

impl Group for Nodes {
    type Leader = Node;

    async fn leader(&self) -> Node {
        let one = &self.0[&1];
        let led = one.wait(None).metrics(|metrics| metrics.current_leader.is_some(), "a leader").await;
        let leader = &self.0[&led.ok().and_then(|metrics| metrics.current_leader).expect("just waited for")];
        // The leader refuses writes until a quorum has answered it.
        leader.wait(None).leader_with_quorum_acked(None, "its lease").await.expect("nothing stops the node");
        leader.clone()
    }

    async fn write(leader: &Node) {
        leader.client_write(Proposal::new(16)).await.expect("the leader leads on");
    }
}

/// Measures many groups in this process.
pub(crate) async fn measure_groups(groups: Groups) -> Cost {
    let nodes = groups.nodes;
    groups.measure_started_by(|_| start(in_memory(nodes), config(true))).await
}

fn in_memory(nodes: u64) -> Vec<LogStore> {
    (0..nodes).map(|_| LogStore::default()).collect()
}

/// Starts the cluster of `cell`.
async fn start_cell(cell: &Cell) -> Nodes {
    let config = config(cell.snapshots);
    match &cell.disk {
        None => start(in_memory(cell.nodes), config).await,
        Some(disk) => {
            let open = |id: u64| {
                DiskLog::open(&disk.join(id.to_string()), cell.clients).expect("the directory is empty")
            };
            start((1..=cell.nodes).map(open).collect(), config).await
        }
    }
}

/// Measures one cell in this process.
pub(crate) fn measure(cell: &Cell) -> Measured {
    let runtime = cell.flavour.runtime();
    let outcome = runtime.block_on(async {
        let leader = start_cell(cell).await.leader().await;
        let (payload, batch) = (cell.payload, cell.batch);
        closed_loop(cell.load(), |_| {
            let raft = leader.clone();
            move || {
                let raft = raft.clone();
                async move {
                    if batch == 1 {
                        raft.client_write(Proposal::new(payload)).await.expect("the leader leads on");
                        return 1;
                    }
                    let proposals = (0..batch).map(|_| Proposal::new(payload));
                    let mut written = raft
                        .client_write_many(proposals, WriteOption::default())
                        .await
                        .expect("the node runs on");
                    while let Some(answer) = written.try_next().await.expect("the node runs on") {
                        answer.expect("the leader leads on");
                    }
                    batch as u64
                }
            }
        })
        .await
    });
    let measured = cell.measured(&outcome);
    // What is still under way ends with the process.
    runtime.shutdown_background();
    measured
}
