//! `Examination`: everything that the directory of a stopped node holds. `reading` reads it once, and
//! `state` a state on disk. `history` notes how the plan table changes on the way. `entries` lists a log.

pub(crate) mod entries;
pub(crate) mod group;
pub(crate) mod history;
pub(crate) mod reading;
pub(crate) mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{GroupRecord, GroupStage, GroupStore, Identity, IdentityStore, StorageError};
use openraft_engine::ClusterId;
use openraft_storage_sled::{OpenError, SledStore};
use serde::Serialize;

use self::group::{GroupExamination, LogFault};
use self::reading::{examine, has_ended};
use crate::arrival::rejoining::RejoinNote;
use crate::base::any_types::Store;
use crate::base::requirements::GROUP;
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
    /// The groups of which the node knows that they have ended, with their ids.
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
        let found = Self::of(dir, &store, Some(&opener)).await?;
        let obstacles = [
            store.is_recovering().then(|| OpenError::Recovering { dir: dir.to_owned() }.to_string()),
            RejoinNote::read(dir).err(),
            succession::check(dir, store.identity().replica.store_id).err(),
        ];
        Ok(Self { obstacles: obstacles.into_iter().flatten().collect(), ..found })
    }

    /// Reads everything in `store`, which was opened from `dir`.
    pub(crate) async fn of(
        dir: &Path,
        store: &Store,
        opener: Option<&StateOpener>,
    ) -> Result<Self, StorageError> {
        let Identity { replica, cluster_name, cluster_id } = store.identity();
        let mut damage = store.damage();
        if damage.is_empty() && store.is_set_back() {
            damage.push(reading::describe(LogFault::SetBack).to_owned());
        }
        let records = GroupStore::records(&**store).unwrap_or_else(|error| {
            damage.push(error.to_string());
            Default::default()
        });
        let mut numbers: BTreeSet<u64> = store.groups()?.into_iter().chain(store.snapshot_groups()).collect();
        numbers.extend(records.iter().filter(|(_, record)| !has_ended(record)).map(|(group, _)| group));
        // Its log may be gone altogether.
        numbers.extend(store.is_set_back().then_some(GROUP));
        let mut groups = Vec::new();
        for group in numbers {
            groups.push(examine(store, group, records.get(&group), opener, true).await?);
        }
        let destroyed = |(group, record): (&u64, &GroupRecord<_>)| {
            matches!(record.stage, GroupStage::Destroyed { .. }).then_some((*group, record.group_id))
        };
        Ok(Self {
            dir: dir.to_owned(),
            id: replica.node_id,
            cluster: cluster_name,
            store_id: replica.store_id.to_string(),
            cluster_id: cluster_id.map(|id| id.to_string()),
            groups,
            damage,
            obstacles: Vec::new(),
            destroyed: records.iter().filter_map(destroyed).collect(),
        })
    }

    /// Whether anything is corrupt, missing, rolled back or contradicted.
    pub fn is_damaged(&self) -> bool {
        !self.damage.is_empty() || self.groups.iter().any(|group| !group.damage.is_empty())
    }

    /// Returns what the directory holds for the given group.
    pub fn group(&self, group: u64) -> Option<&GroupExamination> {
        let at = self.groups.binary_search_by_key(&group, |found| found.group).ok()?;
        Some(&self.groups[at])
    }

    /// Whether this node is the only voter in its cluster and in each of its groups.
    pub fn is_only_voter(&self) -> bool {
        let members = self.groups.iter().filter(|group| !group.has_ended).flat_map(|group| &group.members);
        let mut voters = members.filter(|member| member.voter).peekable();
        voters.peek().is_some() && voters.all(|member| member.id == self.id)
    }
}

/// Opens `dir` with `how`, on a thread that may block.
pub(crate) async fn open(
    dir: &Path,
    how: fn(&Path) -> Result<Store, OpenError>,
) -> Result<Result<Store, OpenError>, StorageError> {
    let path = dir.to_owned();
    let opened = spawn_blocking(move || how(&path)).await;
    opened.map_err(|error| StorageError::message(format!("opening {}", dir.display()), error))
}
