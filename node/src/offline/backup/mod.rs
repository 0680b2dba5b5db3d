//! Backups as files: the state of an application with a checksum, and a new cluster from such a file.
//!
//! `format` has the bytes of one group, and `bundle` those of all groups in one file. `restore` has `building` make a store
//! from it, which `target` puts into the node's directory. `make` writes one without a cluster, and `origin` is what such a backup says of itself.

#[cfg(feature = "sled")]
mod building;
pub(crate) mod bundle;
pub(crate) mod format;
#[cfg(feature = "sled")]
mod make;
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

use self::format::{GroupContent, Head};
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
    /// The cluster has groups, and the backup would or might miss one of them.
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
    /// Of all groups.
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
        let mut count = move |_: &Head, piece: &[u8]| {
            progress(piece.len());
            Ok(())
        };
        on_disk(move || Self::read(file, &mut count)).await
    }

    /// Like [`open`](Self::open), and passes the snapshots to `content` in pieces. Blocks.
    fn read(file: PathBuf, content: GroupContent<'_>) -> Result<Self, BackupError> {
        let found = File::open_uncached(&file)
            .and_then(|opened| bundle::read(BufReader::with_capacity(CHUNK_BYTES, opened), content));
        match found {
            Ok(Ok(heads)) => Ok(Self::of(file, heads)),
            Ok(Err(reason)) => Err(BackupError::Damaged { file, reason }),
            Err(source) => Err(BackupError::Io { path: file, source }),
        }
    }

    fn of(file: PathBuf, heads: Vec<Head>) -> Self {
        let Head { cluster, requires_token, app_version, taken_at, is_stale, last_log_id, .. } =
            heads[0].clone();
        let bytes = heads.iter().map(|head| head.bytes).sum();
        let groups = heads[1..].iter().map(|head| head.group).collect();
        Self {
            file,
            cluster,
            last_log_id,
            bytes,
            groups,
            requires_token,
            app_version,
            taken_at,
            is_stale,
            heads,
        }
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    spawn_blocking(work)
        .await
        .unwrap_or_else(|panic| Err(StorageError::new("processing a backup", &panic).into()))
}
