//! `Resources`: what uses a node's disk, memory and open files, and how much is left.

use openraft_adapters::system::limits::open_files;
use serde::{Deserialize, Serialize};

use crate::base::process::resident_bytes;
use crate::budget::disk::Purpose;
use crate::budget::memory::Memory;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::safeguards::space::{Capacity, shortages};

/// A node's resource budget: what uses each resource, and how much is left.
///
/// It is served at `GET /node/v1/resources`. "Sizing" in `docs/limits.md` explains the shares.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Resources {
    /// The node's id.
    pub id: u64,
    /// Disk space, or `None` if the store does not report it.
    pub disk: Option<DiskResources>,
    /// Memory.
    pub memory: MemoryResources,
    /// Open files.
    pub files: FileResources,
}

/// The disk space in a node's [`Resources`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DiskResources {
    /// Free space on the file system.
    pub free_bytes: u64,
    /// The total size of the states that report one. In-memory states take this space as snapshots.
    pub state_bytes: u64,
    /// The size of the log's files, for all groups.
    pub log_bytes: u64,
    /// Above this size, the node purges the oldest entries.
    pub log_share_bytes: u64,
    /// The free space that new data must leave, so that the node can still apply, checkpoint and delete.
    pub reserve_bytes: u64,
    /// The space left for new data, including reusable space in the states' files once the disk is nearly
    /// full. At 0, this node no longer counts towards the quorum that a command needs to add data.
    pub for_new_data_bytes: u64,
    /// The space left for splits and rebalancing.
    pub for_background_bytes: u64,
    /// How long each write waits because a snapshot transfer keeps the log above its share.
    pub write_delay_ms: u64,
}

/// The memory in a node's [`Resources`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemoryResources {
    /// The [memory limit](crate::NodeBuilder::memory_limit), if there is one.
    pub limit_bytes: Option<u64>,
    /// The resident memory of the whole process, if the system reports it.
    pub resident_bytes: Option<u64>,
    /// Queued writes, and entries that are not yet both flushed and applied, in all groups.
    pub entry_bytes: u64,
    /// The limit for `entry_bytes`. Group 0 has one half, and any other groups share the second.
    pub entry_share_bytes: u64,
    /// Changes that the tables have not flushed yet.
    pub table_bytes: u64,
    /// The limit for `table_bytes`, or `None` if the node has no tables.
    pub table_share_bytes: Option<u64>,
    /// The most that the memory limit allows for sled's cache and the open tables' page caches together.
    /// Their own settings may allow less, and their actual size is not measured. `None` without a memory
    /// limit.
    pub cache_share_bytes: Option<u64>,
}

/// The open files in a node's [`Resources`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct FileResources {
    /// The [limit on open files](crate::NodeBuilder::open_file_limit), if there is one.
    pub limit: Option<u64>,
    /// The files and sockets that the whole process has open, if the system reports them.
    pub open: Option<u64>,
    /// The node's replicas, excluding group 0.
    pub replicas: u64,
    /// New groups are refused beyond this many replicas. `None` if replicas keep no files open, or there is
    /// no limit.
    pub replica_limit: Option<u64>,
    /// How many connections the node may accept.
    pub connection_limit: u64,
}

/// See [`RaftNode::resources`](crate::RaftNode::resources).
pub(crate) fn resources(node: &Replica) -> Resources {
    let files = node.host.budget.files;
    let replicas = node.host.replica_count();
    Resources {
        id: node.raft.replica().node_id,
        disk: disk(&node.host),
        memory: memory(node, replicas),
        files: FileResources {
            limit: files.limit,
            open: open_files(),
            replicas,
            replica_limit: files.replica_limit(),
            connection_limit: files.connection_limit(replicas),
        },
    }
}

/// This node's resources, followed by those of the members that answer within a second.
#[cfg(feature = "routes")]
pub(crate) async fn resources_of_all(node: &Replica) -> Vec<Resources> {
    use crate::peers::whois::Found;

    let members = node.raft.metrics().other_members();
    let within = Some(super::status::STATUS_TIMEOUT);
    let answers = node.host.forwarder.ask_members::<Resources>(members, "/node/v1/resources", within).await;
    let others = answers.into_iter().filter_map(|(id, found)| match found {
        Found::Node(resources) if resources.id == id => Some(*resources),
        _ => None,
    });
    [resources(node)].into_iter().chain(others).collect()
}

fn disk(host: &Host) -> Option<DiskResources> {
    let disk = host.budget.disk()?;
    let space = shortages::space(host)?;
    Some(DiskResources {
        free_bytes: disk.free,
        state_bytes: Capacity::on(host).states.iter().flat_map(|states| states.sizes()).sum(),
        log_bytes: disk.log,
        log_share_bytes: host.budget.log_share(&disk),
        reserve_bytes: disk.floor(Purpose::NewData),
        for_new_data_bytes: space.for_new_data(),
        for_background_bytes: space.allowance(Purpose::Move, None),
        write_delay_ms: host.budget.write_delay().as_millis() as u64,
    })
}

fn memory(node: &Replica, replicas: u64) -> MemoryResources {
    let Memory { limit, main_cache, extra_cache, store_cache, .. } = node.host.budget.memory;
    let metrics = node.raft.metrics();
    let in_groups: u64 = node.host.running_groups().map(|(_, raft)| raft.metrics().held_bytes).sum();
    #[cfg(feature = "sled")]
    let tables = node.host.budget.tables.get().map(|(pool, share)| (pool.used_bytes(), *share));
    #[cfg(not(feature = "sled"))]
    let tables: Option<(u64, u64)> = None;
    let page_caches =
        tables.map_or(0, |_| main_cache.saturating_add(extra_cache + node.host.budget.group_cache_bytes()));
    MemoryResources {
        limit_bytes: limit,
        resident_bytes: resident_bytes(),
        entry_bytes: metrics.held_bytes + in_groups,
        entry_share_bytes: metrics.held_bytes_limit.saturating_mul(if replicas == 0 { 1 } else { 2 }),
        table_bytes: tables.map_or(0, |(used, _)| used),
        table_share_bytes: tables.map(|(_, share)| share),
        cache_share_bytes: limit.map(|_| store_cache.saturating_add(page_caches)),
    }
}
