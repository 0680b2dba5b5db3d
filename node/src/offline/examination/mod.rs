//! [`Examination`] reports what a stopped node's directory holds, and which parts of it are corrupt. Operators read
//! the report, and a recovery is planned from it. Nothing here modifies the directory.
//!
//! | module | responsibility |
//! |---|---|
//! | `group` | The report on one group |
//! | `reading` | Fills that report from the group's snapshot and log |
//! | `state` | Adds the group's on-disk state |
//! | `history` | Tracks how the plan table changes along the log |
//! | `entries` | Lists individual log entries |

pub(crate) mod entries;
pub(crate) mod group;
pub(crate) mod history;
pub(crate) mod reading;
pub(crate) mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{GroupRecord, GroupStage, GroupStore, Identity, IdentityStore, StorageError};
use openraft_engine::{BasicNode, ClusterId};
use openraft_storage_sled::{OpenError, SledStore};
use serde::Serialize;

use self::group::{GroupExamination, LogFault};
use self::reading::{describe_fault, examine, has_ended};
use crate::base::any_types::Store;
use crate::base::requirements::GROUP;
use crate::bootstrap::rejoining::RejoinMarker;
use crate::safeguards::succession;
use crate::state::disk::database::StateOpener;

/// A report on the contents of a stopped node's directory.
///
/// [`read`](Self::read) reads every entry and snapshot, and verifies their checksums. It never modifies the
/// directory, even one written by an earlier release, and works on a read-only disk.
///
/// ```no_run
/// # async fn run() -> Result<(), openraft_node::ExaminationError> {
/// let found = openraft_node::Examination::read("/var/lib/counter").await?;
/// for group in &found.groups {
///     println!("group {}: {} entries, damaged: {:?}", group.group, group.entries, group.damage);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
#[doc(alias = "corrupt", alias = "fsck", alias = "doctor")]
pub struct Examination {
    /// The path of the directory.
    pub dir: PathBuf,
    /// The id of the node that ran on the directory.
    pub id: u64,
    /// The name of the node's cluster.
    pub cluster: String,
    /// The store id by which the cluster knows this directory.
    pub store_id: String,
    /// The cluster id. `None` if the node had not joined a cluster yet, or its database has lost the id.
    pub cluster_id: Option<String>,
    /// The node's groups. Group 0 belongs to the cluster as a whole.
    pub groups: Vec<GroupExamination>,
    /// Problems with the store as a whole, such as a log that has become shorter, or a database that is
    /// behind the log.
    pub damage: Vec<String>,
    /// Why no node can start on the directory even if its data is intact, and what to do about it. The causes
    /// are an unfinished recovery, a cluster that was replaced, or an unreadable record of such a replacement
    /// or of a `member replace`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<String>,
    /// The groups that the node knows to be destroyed, with their ids.
    #[serde(skip)]
    pub(crate) destroyed: BTreeMap<u64, Option<ClusterId>>,
}

/// Why a directory could not be examined.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExaminationError {
    /// The directory cannot be opened.
    #[error(transparent)]
    Directory(#[from] OpenError),
    /// Data that all groups share cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Examination {
    /// Reads everything in a stopped node's directory, except for a state in the application's own database.
    ///
    /// # Errors
    /// Fails if the directory has no store, or the store is in use or too corrupt to open. Any other
    /// corruption is reported in the result.
    pub async fn read(dir: impl AsRef<Path>) -> Result<Self, ExaminationError> {
        Self::read_with(dir, None).await
    }

    /// Like [`read`](Self::read), but uses `opener` to also read each state on disk as if taking a snapshot,
    /// so that the application can detect corruption. Each state is opened as a copy in the system's
    /// temporary directory, which needs enough free space for the largest one.
    ///
    /// # Errors
    /// The same as for [`read`](Self::read). Also fails if the application returns an error other than
    /// corruption.
    pub async fn read_with(
        dir: impl AsRef<Path>,
        opener: Option<&StateOpener>,
    ) -> Result<Self, ExaminationError> {
        let dir = dir.as_ref();
        let store = open(dir, SledStore::open_read_only).await??;
        let opener = opener.cloned().unwrap_or_else(StateOpener::of_any_tables);
        let mut examination = Self::of(dir, &store, Some(&opener)).await?;
        examination.obstacles = obstacles_to_starting(dir, &store);
        Ok(examination)
    }

    /// Reads everything in `store`, which was opened from `dir`. Leaves [`obstacles`](Self::obstacles) empty.
    pub(crate) async fn of(
        dir: &Path,
        store: &Store,
        opener: Option<&StateOpener>,
    ) -> Result<Self, StorageError> {
        let Identity { replica, cluster_name, cluster_id } = store.identity();
        let mut damage = store.damage();
        if damage.is_empty() && store.is_set_back() {
            damage.push(describe_fault(LogFault::SetBack).to_owned());
        }
        let records = match GroupStore::records(&**store) {
            Ok(records) => records,
            Err(error) => {
                damage.push(error.to_string());
                GroupRecords::new()
            }
        };
        // In ascending order, which `Self::group` relies on.
        let mut groups = Vec::new();
        for group in groups_to_examine(store, &records)? {
            let heeds_fence = true;
            groups.push(examine(store, group, records.get(&group), opener, heeds_fence).await?);
        }
        Ok(Self {
            dir: dir.to_owned(),
            id: replica.node_id,
            cluster: cluster_name,
            store_id: replica.store_id.to_string(),
            cluster_id: cluster_id.map(|id| id.to_string()),
            groups,
            damage,
            obstacles: Vec::new(),
            destroyed: destroyed_groups(&records),
        })
    }

    /// Whether anything is corrupt, missing, rolled back or contradicted.
    pub fn is_damaged(&self) -> bool {
        !self.damage.is_empty() || self.groups.iter().any(|group| !group.damage.is_empty())
    }

    /// Returns what the directory holds for the given group.
    pub fn group(&self, group: u64) -> Option<&GroupExamination> {
        let position = self.groups.binary_search_by_key(&group, |report| report.group).ok()?;
        Some(&self.groups[position])
    }

    /// Whether this node is the only voter in its cluster and in each of its groups.
    pub fn is_only_voter(&self) -> bool {
        let members = self.groups.iter().filter(|group| !group.has_ended).flat_map(|group| &group.members);
        let mut voters = members.filter(|member| member.voter).peekable();
        voters.peek().is_some() && voters.all(|member| member.id == self.id)
    }
}

type GroupRecords = BTreeMap<u64, GroupRecord<BasicNode>>;

/// Every group that has a log, a snapshot, or the record of a live replica.
fn groups_to_examine(store: &Store, records: &GroupRecords) -> Result<BTreeSet<u64>, StorageError> {
    let mut groups = BTreeSet::new();
    groups.extend(store.groups()?);
    groups.extend(store.snapshot_groups());
    for (group, record) in records {
        if !has_ended(record) {
            groups.insert(*group);
        }
    }
    // Group 0 has no record, and a rolled-back store may have lost its log altogether.
    if store.is_set_back() {
        groups.insert(GROUP);
    }
    Ok(groups)
}

fn destroyed_groups(records: &GroupRecords) -> BTreeMap<u64, Option<ClusterId>> {
    records
        .iter()
        .filter(|(_, record)| matches!(record.stage, GroupStage::Destroyed { .. }))
        .map(|(group, record)| (*group, record.group_id))
        .collect()
}

/// See [`Examination::obstacles`].
fn obstacles_to_starting(dir: &Path, store: &Store) -> Vec<String> {
    let mut obstacles = Vec::new();
    if store.is_recovering() {
        obstacles.push(OpenError::Recovering { dir: dir.to_owned() }.to_string());
    }
    if let Err(reason) = RejoinMarker::read(dir) {
        obstacles.push(reason);
    }
    if let Err(reason) = succession::check(dir, store.identity().replica.store_id) {
        obstacles.push(reason);
    }
    obstacles
}

/// Calls `open_store` for `dir` on a thread that may block. The outer error means that it panicked.
pub(crate) async fn open(
    dir: &Path,
    open_store: fn(&Path) -> Result<Store, OpenError>,
) -> Result<Result<Store, OpenError>, StorageError> {
    let path = dir.to_owned();
    let joined = spawn_blocking(move || open_store(&path)).await;
    joined.map_err(|error| StorageError::message(format!("opening {}", dir.display()), error))
}
