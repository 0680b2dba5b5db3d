//! [`Restore`] creates the directory of a new cluster's first node, from a backup file or an application's own data.
//!
//! Every kind of restore wraps its input in a [`Source`] and calls [`Restore::run`]. That claims the directory
//! (`target`), builds the store in it (`building`), and moves the store into place only if the whole source was intact.

use std::fmt;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft_adapters::ClientSessions;
use openraft_adapters::system::fs::{self, Entry};
use openraft_engine::{ClusterId, ClusterVersion};

use super::building::{self, Source};
use super::bundle::Manifest;
use super::format::{GroupContent, Head};
use super::missing::Completeness;
use super::origin::BackupOrigin;
use super::target::Target;
use super::{Backup, BackupError, run_blocking};
use crate::base::any_types::AnyTypes;
use crate::base::check;
use crate::base::pipe::CHUNK_BYTES;
use crate::state::disk::database::StateOpener;
use crate::state::disk::error::StateError;

/// How many clusters a caller may name as replaced. A store remembers only the last 32, and that must also cover the
/// clusters that the backup lists.
const NAMED_CLUSTERS_MAX: usize = 16;

#[derive(Debug, thiserror::Error)]
#[error("at most {NAMED_CLUSTERS_MAX} clusters can be named as replaced")]
struct TooManyClusters;

/// Creates the data directory for the only member of a new cluster, reading its source only once. Start the node on it,
/// and let other nodes [`join`](crate::NodeBuilder::join).
///
/// Restore on one machine only. Each restore creates a cluster with its own id, and nodes of different clusters reject each
/// other. The directory becomes usable only after the whole source has been verified. After an error, anything that was
/// created is removed. After a crash or a cancellation no node starts on it, and you can repeat the restore.
///
/// ```no_run
/// # async fn restore(opener: openraft_node::StateOpener) -> Result<(), openraft_node::BackupError> {
/// let restore = openraft_node::Restore::new("data-1", 1, "10.0.0.1:7001").into_states(&opener);
/// let backup = restore.read_backup("monday.backup").await?;
/// println!("restored {} bytes", backup.bytes);
/// # Ok(())
/// # }
/// ```
#[must_use]
pub struct Restore {
    dir: PathBuf,
    pub(super) id: u64,
    pub(super) address: String,
    pub(super) name: Option<String>,
    /// The clusters to replace in addition to those that the backup lists.
    also_replaced: Vec<ClusterId>,
    completeness: Completeness,
    pub(super) opener: Option<StateOpener>,
    pub(super) progress: Arc<dyn Fn(usize) + Send + Sync>,
}

impl fmt::Debug for Restore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Restore").field("dir", &self.dir).field("id", &self.id).finish_non_exhaustive()
    }
}

impl Restore {
    /// Restores node `id` into `dir`, which must not exist, or be a directory in which a node would start empty.
    /// `address` is the `host:port` at which other nodes will reach this one.
    pub fn new(dir: impl Into<PathBuf>, id: u64, address: impl Into<String>) -> Self {
        Self {
            dir: dir.into(),
            id,
            address: address.into(),
            name: None,
            also_replaced: Vec::new(),
            completeness: Completeness::Required,
            opener: None,
            progress: Arc::new(|_| ()),
        }
    }

    /// Sets the cluster name that the node will pass to [`name`](crate::NodeBuilder::name). The default is the old
    /// cluster's name.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Makes the new cluster also replace the clusters in `others` (at most 16). Their clients switch to the new cluster,
    /// and their nodes stop if they find it while they have no leader. Use this for clusters that the backup
    /// [does not know about](Backup::cluster_ids), such as an earlier restore of the same file.
    pub fn replacing(self, others: &[ClusterId]) -> Self {
        Self { also_replaced: others.to_vec(), ..self }
    }

    /// Accepts a backup that [leaves out groups](Backup::missing_groups). By default, such a file is refused.
    ///
    /// A missing group of the plan stays down, and its slots are refused, until
    /// [`recover_groups`](crate::RaftNode::recover_groups) restarts it empty. A missing group outside the plan does not
    /// exist in the new cluster, so [`Groups::lead`](crate::Groups::lead) creates an empty one.
    pub fn accept_missing_groups(self) -> Self {
        Self { completeness: Completeness::Optional, ..self }
    }

    /// Loads the data straight into the on-disk states that `opener` creates, so the node starts at once. Otherwise the
    /// data is stored as snapshots, which the node loads at its first start; an on-disk state then needs twice the space.
    ///
    /// Your application's `restore` sees the data before its checksum is known. It must fail or return on any input.
    pub fn into_states(self, opener: &StateOpener) -> Self {
        Self { opener: Some(opener.clone()), ..self }
    }

    /// Calls `progress` with the size of each piece that is restored. It must not block.
    pub fn on_progress(self, progress: impl Fn(usize) + Send + Sync + 'static) -> Self {
        Self { progress: Arc::new(progress), ..self }
    }

    /// Restores all groups in the backup `file`, which may be a pipe. Returns what the file contained.
    ///
    /// # Errors
    /// Like [`Backup::open`]. Also fails if the directory is not empty or cannot be written, if the application
    /// rejects the data, or if the backup is partial and that was not [accepted](Self::accept_missing_groups).
    pub async fn read_backup(self, file: impl AsRef<Path>) -> Result<Backup, BackupError> {
        let file = file.as_ref().to_owned();
        let completeness = self.completeness;
        self.run(Box::new(move |content| Backup::read(file, completeness, content))).await
    }

    /// Restores a state that was saved at `origin` in a format of your own, or that comes from
    /// [another system](BackupOrigin::elsewhere). This needs no temporary backup. The result has no `file`.
    ///
    /// `state` runs on a thread that may block, and must write what your application's `restore` reads. If it returns an
    /// error, nothing is restored, so it can verify its own checksum last.
    ///
    /// # Errors
    /// [`BackupError::State`] if `state` fails. Otherwise like [`read_backup`](Self::read_backup).
    pub async fn write_state(
        self,
        origin: &BackupOrigin,
        state: impl FnOnce(&mut dyn Write) -> Result<(), StateError> + Send + 'static,
    ) -> Result<Backup, BackupError> {
        let head = origin.0.clone();
        self.run(Box::new(move |content| stream_state(head, state, content))).await
    }

    async fn run(self, source: Source) -> Result<Backup, BackupError> {
        self.check_arguments()?;
        let dir = self.dir.clone();
        let target = run_blocking(move || Target::prepare(&dir)).await?;
        let built = building::build(&self, &target.unfinished(), source).await;
        run_blocking(move || finish_or_abandon(built, &target)).await
    }

    fn check_arguments(&self) -> Result<(), BackupError> {
        check_cluster_count(&self.also_replaced)
            .map_err(|error| BackupError::Directory { reason: error.to_string() })?;
        check::reachable(&format!("node {}", self.id), &self.address)
            .map_err(|error| BackupError::Directory { reason: error.into_reason() })
    }

    /// The clusters that the new one replaces, oldest first. Those that the caller named count as the newest.
    pub(super) fn replaced_clusters(&self, backup: &Backup) -> Vec<ClusterId> {
        let mut replaced = backup.cluster_ids().to_vec();
        for named in &self.also_replaced {
            replaced.retain(|listed| listed != named);
            replaced.push(*named);
        }
        replaced
    }
}

fn check_cluster_count(named: &[ClusterId]) -> Result<(), TooManyClusters> {
    if named.len() > NAMED_CLUSTERS_MAX {
        return Err(TooManyClusters);
    }
    Ok(())
}

/// Moves the store into place if it was built. Cleans up if either step has failed. Blocks.
fn finish_or_abandon(built: Result<Backup, BackupError>, target: &Target) -> Result<Backup, BackupError> {
    let result = built.and_then(|backup| target.finish().map(|()| backup));
    if result.is_err() {
        target.abandon();
    }
    result
}

/// The [`Source`] of [`Restore::write_state`]: presents what `state` writes as a backup of one group. Blocks.
fn stream_state(
    head: Head,
    state: impl FnOnce(&mut dyn Write) -> Result<(), StateError>,
    content: GroupContent<'_>,
) -> Result<Backup, BackupError> {
    let mut out = BufWriter::with_capacity(CHUNK_BYTES, ContentWriter { head: &head, content, bytes: 0 });
    write_group(&mut out, &head, state).map_err(|error| BackupError::State { reason: error.to_string() })?;
    let head_with_length = Head { bytes: out.get_ref().bytes, ..head.clone() };
    Ok(Backup::from_manifest(PathBuf::new(), Manifest::single(head_with_length)))
}

fn write_group(
    out: &mut BufWriter<ContentWriter<'_, '_>>,
    head: &Head,
    state: impl FnOnce(&mut dyn Write) -> Result<(), StateError>,
) -> Result<(), StateError> {
    // A snapshot starts with the client sessions, and the application's own data has none.
    let no_sessions = ClientSessions::<AnyTypes>::new().encode(ClusterVersion(head.cluster_version));
    out.get_mut().begin_group()?;
    out.write_all(&no_sessions)?;
    state(out)?;
    out.flush()?;
    Ok(())
}

/// Passes everything that is written to a [`GroupContent`] callback, as the content of one group.
struct ContentWriter<'a, 'c> {
    head: &'a Head,
    content: GroupContent<'c>,
    /// How many bytes were written so far.
    bytes: u64,
}

impl ContentWriter<'_, '_> {
    fn begin_group(&mut self) -> io::Result<()> {
        debug_assert_eq!(self.bytes, 0, "group {} has already begun", self.head.group);
        (self.content)(self.head, &[])
    }
}

impl Write for ContentWriter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(CHUNK_BYTES)];
        // An empty piece would begin another group.
        if !piece.is_empty() {
            (self.content)(self.head, piece)?;
        }
        self.bytes += piece.len() as u64;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Backup {
    /// The ids of the clusters that a [restore](Self::restore) replaces, oldest first: those that the
    /// backed-up cluster had itself replaced, followed by its own. Empty for a backup from release 0.3.0 or
    /// earlier, and for data from another system.
    pub fn cluster_ids(&self) -> &[ClusterId] {
        &self.heads[0].cluster_ids
    }

    /// Creates the data directory for the only member of a new cluster, with all the groups in the backup.
    /// [`Restore`] explains the arguments, and is faster because it reads the file only once.
    ///
    /// # Errors
    /// Fails if the directory is not empty or cannot be written, if the file has changed since it was
    /// opened, or if the backup is [partial](Restore::accept_missing_groups). Anything that the call created is then
    /// removed.
    ///
    /// # Cancellation
    /// Cancelling has the same effect as a crash: no node will start on a half-restored directory. Repeat the
    /// call.
    pub async fn restore(
        &self,
        dir: impl AsRef<Path>,
        id: u64,
        address: &str,
        name: Option<&str>,
    ) -> Result<(), BackupError> {
        self.restore_replacing(dir, id, address, name, &[]).await
    }

    /// Like [`restore`](Self::restore), but the new cluster also [replaces](Restore::replacing) the clusters in `others`.
    ///
    /// # Errors
    /// The same as for [`restore`](Self::restore). Also fails if `others` is too long.
    ///
    /// # Cancellation
    /// The same as for [`restore`](Self::restore).
    pub async fn restore_replacing(
        &self,
        dir: impl AsRef<Path>,
        id: u64,
        address: &str,
        name: Option<&str>,
        others: &[ClusterId],
    ) -> Result<(), BackupError> {
        check_cluster_count(others).map_err(|error| self.cannot_restore(&error.to_string()))?;
        let cluster_name = name.unwrap_or(&self.cluster);
        let restore = Restore::new(dir.as_ref(), id, address).name(cluster_name).replacing(others);
        restore.check_arguments()?;
        if matches!(fs::entry(&self.file), Ok(Entry::Dir | Entry::Other)) {
            return Err(self.cannot_restore(
                "it must be a regular file, because it is read twice: save it to a file first",
            ));
        }
        let backup = self.clone();
        restore.run(Box::new(move |content| backup.read_again(content))).await?;
        Ok(())
    }

    /// The [`Source`] of [`restore`](Self::restore). Fails if the file is no longer the backup that was opened. Blocks.
    fn read_again(&self, content: GroupContent<'_>) -> Result<Self, BackupError> {
        let current = Self::read(self.file.clone(), Completeness::Required, content)?;
        if current != *self {
            return Err(self.cannot_restore(
                "the file was replaced by another backup after it was checked: run the restore again",
            ));
        }
        Ok(current)
    }

    fn cannot_restore(&self, reason: &str) -> BackupError {
        BackupError::Damaged { file: self.file.clone(), reason: reason.to_owned() }
    }
}
