//! Backup files: their format, how they are verified, and how a new cluster is restored from one.
//!
//! | module | responsibility |
//! |---|---|
//! | `format` | The bytes of one group's backup |
//! | `bundle` | The backups of several groups in one file |
//! | `missing` | The groups that a partial backup leaves out |
//! | `restore` | The public API for restoring |
//! | `building` | Writes the restored node's store |
//! | `target` | Moves that store into the node's directory, safely across crashes |
//! | `make` | Writes a backup without a cluster |
//! | `origin` | A backup's metadata, for applications that save their state in their own format |
//!
//! Taking a backup from a running cluster is in `crate::backup`.

#[cfg(feature = "sled")]
mod building;
pub(crate) mod bundle;
pub(crate) mod format;
#[cfg(feature = "sled")]
pub(crate) mod make;
pub(crate) mod missing;
#[cfg(feature = "sled")]
pub(crate) mod origin;
#[cfg(feature = "sled")]
mod restore;
#[cfg(feature = "sled")]
mod target;

use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use openraft_adapters::StorageError;
use openraft_adapters::system::fs::File;
use openraft_adapters::system::thread::spawn_blocking;
use openraft_client::ReadError;
use openraft_core::Fatal;
use openraft_engine::LogId;
#[cfg(feature = "sled")]
use openraft_storage_sled::OpenError;

use self::bundle::Manifest;
use self::format::{GroupContent, Head, InvalidBackup};
use self::missing::{Completeness, MissingGroup};
#[cfg(feature = "sled")]
pub use self::restore::Restore;
use crate::base::pipe::CHUNK_BYTES;

/// Why a backup could not be taken or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The node could not confirm that it has every acknowledged write.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The node could not take or read a snapshot.
    #[error("the node could not provide a snapshot: {reason}")]
    NoSnapshot {
        /// The cause of the failure.
        reason: String,
    },
    /// The cluster has groups, and the backup would or might miss one of them, or cannot leave out those that
    /// were named.
    #[error("{reason}")]
    HasGroups {
        /// Which groups are affected, and which nodes hold them.
        reason: String,
    },
    /// The backup file could not be read, or the directory could not be written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The path of the file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The file is not a backup, or is incomplete or corrupt. Nothing was restored.
    #[error("{} cannot be restored: {reason}", file.display())]
    Damaged {
        /// The path of the file.
        file: PathBuf,
        /// What is wrong with the file, and what to do about it.
        reason: String,
    },
    /// The file is a partial backup, and the caller has not accepted that. Nothing was restored.
    #[error("{} cannot be restored: {reason}", file.display())]
    Partial {
        /// The path of the file.
        file: PathBuf,
        /// Which groups it leaves out, and how to accept that.
        reason: String,
    },
    /// The application could not produce the state to restore. Nothing was restored.
    #[error("{reason}")]
    State {
        /// The application's error.
        reason: String,
    },
    /// The directory for the new node cannot be used.
    #[error("{reason}")]
    Directory {
        /// What is wrong, and what to do about it.
        reason: String,
    },
    /// The new directory could not be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

#[cfg(feature = "sled")]
impl From<OpenError> for BackupError {
    fn from(error: OpenError) -> Self {
        Self::Directory { reason: error.to_string() }
    }
}

impl From<Fatal> for BackupError {
    fn from(fatal: Fatal) -> Self {
        Self::Read(fatal.into())
    }
}

/// A backup file that has been verified to be intact.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// The path of the file.
    pub file: PathBuf,
    /// The name of the cluster that the backup was taken from.
    pub cluster: String,
    /// The last entry of group 0 that the backup includes.
    pub last_log_id: LogId<u64>,
    /// The total size of the application's snapshots across all groups, in bytes.
    pub bytes: u64,
    /// The groups in the backup besides group 0, in ascending order. Each was captured at a different moment.
    pub groups: Vec<u64>,
    /// The groups that were [left out](crate::RaftNode::backup_leaving_out), in ascending order. If there are any, this
    /// is a partial backup, and restoring it needs `Restore::accept_missing_groups`.
    pub missing_groups: Vec<MissingGroup>,
    /// Whether the cluster required a token. If so, the restored node needs a token to start, though it may
    /// be a new one.
    pub requires_token: bool,
    /// The cluster's application version. The restored node starts only with a build that supports this
    /// version.
    pub app_version: u16,
    /// When the backup started, in seconds since 1970, by the clock of the node that provided it. `None` for
    /// a backup from release 0.2.0.
    pub taken_at: Option<u64>,
    /// Whether the backup was taken without consulting a leader. If so, it may lack writes made before it
    /// started.
    pub is_stale: bool,
    /// The head of each group, in ascending order. The first is that of group 0.
    heads: Vec<Head>,
}

impl Backup {
    /// Reads the whole file and verifies its checksum.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is not a backup, is incomplete or corrupt, or was written by a newer
    /// release.
    pub async fn open(file: impl AsRef<Path>) -> Result<Self, BackupError> {
        Self::open_with_progress(file, |_| ()).await
    }

    /// Like [`open`](Self::open), and calls `progress` with the size of each piece that it has read.
    ///
    /// # Errors
    /// The same as for [`open`](Self::open).
    pub async fn open_with_progress(
        file: impl AsRef<Path>,
        progress: impl Fn(usize) + Send + 'static,
    ) -> Result<Self, BackupError> {
        let file = file.as_ref().to_owned();
        run_blocking(move || {
            Self::read(file, Completeness::Optional, &mut |_, piece| {
                progress(piece.len());
                Ok(())
            })
        })
        .await
    }

    /// Like [`open`](Self::open), but also passes the snapshots to `content`, before they are verified. Blocks.
    fn read(
        file: PathBuf,
        completeness: Completeness,
        content: GroupContent<'_>,
    ) -> Result<Self, BackupError> {
        let result = File::open_uncached(&file).and_then(|opened| {
            bundle::read(BufReader::with_capacity(CHUNK_BYTES, opened), completeness, content)
        });
        match result {
            Ok(Ok(manifest)) => Ok(Self::from_manifest(file, manifest)),
            Ok(Err(reason @ InvalidBackup::Partial { .. })) => {
                Err(BackupError::Partial { file, reason: reason.to_string() })
            }
            Ok(Err(reason)) => Err(BackupError::Damaged { file, reason: reason.to_string() }),
            Err(source) => Err(BackupError::Io { path: file, source }),
        }
    }

    /// The first head describes the cluster.
    fn from_manifest(file: PathBuf, manifest: Manifest) -> Self {
        let Manifest { heads, missing } = manifest;
        debug_assert!(
            heads.is_sorted_by(|left, right| left.group < right.group),
            "the groups are not in ascending order: {heads:?}"
        );
        let first = &heads[0];
        Self {
            file,
            cluster: first.cluster.clone(),
            last_log_id: first.last_log_id,
            bytes: heads.iter().map(|head| head.bytes).sum(),
            groups: heads[1..].iter().map(|head| head.group).collect(),
            missing_groups: missing,
            requires_token: first.requires_token,
            app_version: first.app_version,
            taken_at: first.taken_at,
            is_stale: first.is_stale,
            heads,
        }
    }
}

/// Runs `work` on a thread that may block. A panic there becomes an error.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    match spawn_blocking(work).await {
        Ok(result) => result,
        Err(panic) => Err(StorageError::new("processing a backup", &panic).into()),
    }
}
