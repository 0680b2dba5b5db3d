//! Nodes of this library in one process: the state machine and the network are in memory, and usually the
//! logs too.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use openraft_adapters::memory::{MemApp, MemDisk, MemRouter, MemStateMachine};
use openraft_adapters::{Env, LogIdOf, declare_raft_types};
use openraft_core::{Config, Raft, RaftParts, ReadPolicy};
use openraft_engine::{BasicNode, Replica, StoreId};
use openraft_storage_sled::{SledOptions, SledStore};
use serde::{Deserialize, Serialize};

use crate::cell::{Cell, Measured, Operation};
use crate::load::closed_loop;

declare_raft_types!(
    /// Proposals are bytes, and nothing is answered.
    pub Types: D = Vec<u8>
);

/// Counts what it is given.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Count(u64);

impl MemApp<Types> for Count {
    fn apply(&mut self, _: LogIdOf<Types>, _: &Vec<u8>) {
        self.0 += 1;
    }
}

/// The number of a node's group, if it has no others.
const ONLY_GROUP: u64 = 0;

/// The member that leads now.
///
/// # Panics
/// If a member has stopped.
pub async fn leader(members: &BTreeMap<u64, Raft<Types>>) -> Raft<Types> {
    let one = members.values().next().expect("a cluster has members");
    let known = one.wait(None).leader().await.expect("nothing stops the node");
    members[&known.current_leader.expect("just waited for")].clone()
}

/// The address of a node.
pub(crate) fn address(node_id: u64) -> BasicNode {
    BasicNode::new(format!("node {node_id}"))
}

/// Opens a store on disk for each of so many nodes.
///
/// # Errors
/// If one cannot be opened.
pub async fn open_stores(nodes: u64, disk: &Path) -> Result<Vec<Arc<SledStore<Types>>>, String> {
    let mut stores = Vec::new();
    for id in 1..=nodes {
        let dir = disk.join(id.to_string());
        let open = move || SledStore::open(&dir, SledOptions::new(id, "bench"));
        let store = tokio::task::spawn_blocking(open).await.map_err(|e| e.to_string())?;
        stores.push(store.map_err(|e| e.to_string())?);
    }
    Ok(stores)
}

/// Starts the cluster of `cell`.
pub(crate) async fn start_cell(cell: &Cell) -> Raft<Types> {
    let mut config = Config { lease_reads: true, ..Config::default() };
    if !cell.snapshots {
        (config.snapshot_every_entries, config.snapshot_every_bytes) = (None, None);
    }
    let stores = match &cell.disk {
        Some(disk) => open_stores(cell.nodes, disk).await.expect("the directory is empty"),
        None => Vec::new(),
    };
    let router = MemRouter::new();
    let nodes: BTreeMap<u64, _> =
        (1..=cell.nodes).map(|id| (id, (StoreId(id.into()), address(id)))).collect();
    let mut rafts = BTreeMap::new();
    for (&node_id, &(store_id, _)) in &nodes {
        let env = Env::tokio();
        let parts = RaftParts {
            config: config.clone(),
            replica: Replica { node_id, store_id },
            env: env.clone(),
            network: Arc::new(router.factory(node_id, env)),
            log: match stores.get(node_id as usize - 1) {
                Some(store) => store.log(ONLY_GROUP),
                None => MemDisk::new().open(),
            },
            state_machine: Box::new(MemStateMachine::<Types, Count>::new()),
        };
        let raft = Raft::start(parts).await.expect("its log can be used");
        router.register(node_id, Arc::new(raft.clone()));
        raft.initialize(nodes.clone()).await.expect("the list is the same on all nodes");
        rafts.insert(node_id, raft);
    }
    leader(&rafts).await
}

/// Measures one cell in this process.
pub fn measure(cell: &Cell) -> Measured {
    let runtime = cell.flavour.runtime();
    let work = async {
        let leader = start_cell(cell).await;
        let (payload, batch, operation) = (cell.payload, cell.batch, cell.operation);
        closed_loop(cell.load(), |_| {
            let raft = leader.clone();
            move || {
                let raft = raft.clone();
                async move {
                    match operation {
                        Operation::Write if batch > 1 => {
                            let writes = vec![vec![0; payload]; batch];
                            raft.client_write_many(writes).await.expect("the leader leads on");
                            return batch as u64;
                        }
                        Operation::Write => {
                            raft.client_write(vec![0; payload]).await.expect("the leader leads on");
                            return 1;
                        }
                        Operation::ReadIndex => raft.ensure_linearizable(ReadPolicy::ReadIndex).await,
                        Operation::ReadLease => raft.ensure_linearizable(ReadPolicy::Lease).await,
                    }
                    .expect("the leader leads on");
                    1
                }
            }
        })
        .await
    };
    let outcome = runtime.block_on(work);
    let measured = cell.measured(&outcome);
    // What is still under way ends with the process.
    runtime.shutdown_background();
    measured
}
