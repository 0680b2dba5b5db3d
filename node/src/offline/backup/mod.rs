//! Backups as files: the state of an application with a checksum, and a new cluster from such a file.
//!
//! `format` has the bytes of one group, and `bundle` those of all groups in one file. `restore` makes a store from it, which
//! `target` puts into the node's directory. `make` writes one without a cluster, and `origin` is what such a backup says of itself.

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
use crate::base::pipe::CHUNK_BYTES;

/// Why there is no backup, or why it was not restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The node could not make sure that it has every acknowledged write.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The node could not take a snapshot, or not read it.
    #[error("the node could not provide a snapshot: {reason}")]
    NoSnapshot {
        /// Why.
        reason: String,
    },
    /// The cluster has groups, and one of them would or might be missing from the backup.
    #[error("{reason}")]
    HasGroups {
        /// Which groups, and on which nodes.
        reason: String,
    },
    /// The file cannot be read, or the directory not be written.
    #[error("{}: {source}", path.display())]
    Io {
        /// Which.
        path: PathBuf,
        /// What the system answered.
        source: io::Error,
    },
    /// The file is no backup, or not a whole one. Nothing was restored.
    #[error("{} cannot be restored: {reason}", file.display())]
    Damaged {
        /// Which.
        file: PathBuf,
        /// What is wrong with it, and what to do.
        reason: String,
    },
    /// The directory for the new node cannot be used.
    #[error("{reason}")]
    Directory {
        /// Why, and what to do.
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

/// A backup in a file, found whole.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// The file.
    pub file: PathBuf,
    /// The name of the cluster that it was taken from.
    pub cluster: String,
    /// The last entry of the group 0 whose effect is in it.
    pub last_log_id: LogId<u64>,
    /// The length of the application's snapshots in it, of all groups together.
    pub bytes: u64,
    /// The other groups in it, in ascending order. Each was saved at a moment of its own.
    pub groups: Vec<u64>,
    /// Whether its cluster required the token. Then the restored node starts only with one, which may be a
    /// new one.
    pub requires_token: bool,
    /// The version of the application in its cluster. The restored node starts only with a program that knows it.
    pub app_version: u16,
    /// When it began, in seconds since 1970 by the clock of the node that gave it. `None` if it is of release 0.2.0.
    pub taken_at: Option<u64>,
    /// Whether no leader was asked, so that it may lack writes from before that time.
    pub is_stale: bool,
    /// Of all groups.
    heads: Vec<Head>,
}

impl Backup {
    /// Reads the whole file and compares it with its checksum.
    ///
    /// # Errors
    /// If it cannot be read, is no backup, is only a part of one, or a newer release wrote it.
    pub async fn open(file: impl AsRef<Path>) -> Result<Self, BackupError> {
        let file = file.as_ref().to_owned();
        on_disk(move || Self::read(file, &mut |_, _| Ok(()))).await
    }

    /// Like [`open`](Self::open), and passes the snapshots to `content` in pieces. Blocks.
    fn read(file: PathBuf, content: GroupContent<'_>) -> Result<Self, BackupError> {
        let found = File::open(&file)
            .and_then(|opened| bundle::read(BufReader::with_capacity(CHUNK_BYTES, opened), content));
        match found {
            Ok(Ok(heads)) => {
                let Head { cluster, requires_token, app_version, taken_at, is_stale, last_log_id, .. } =
                    heads[0].clone();
                let bytes = heads.iter().map(|head| head.bytes).sum();
                let groups = heads[1..].iter().map(|head| head.group).collect();
                Ok(Self {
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
                })
            }
            Ok(Err(reason)) => Err(BackupError::Damaged { file, reason }),
            Err(source) => Err(BackupError::Io { path: file, source }),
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
