//! Backups: the state of an application as one file with a checksum, and a new cluster from such a file.
//!
//! `take` gets a backup from a running node, and `format` has its bytes. `restore` makes a store from it,
//! which `target` puts into the node's directory.

pub(crate) mod format;
#[cfg(feature = "sled")]
mod restore;
mod take;
#[cfg(feature = "sled")]
mod target;

use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use openraft_adapters::StorageError;
use openraft_adapters::system::fs::File;
use openraft_adapters::system::thread::spawn_blocking;
use openraft_client::ReadError;
use openraft_core::Fatal;
use openraft_engine::{ClusterVersion, LogId};
#[cfg(feature = "sled")]
use openraft_storage_sled::OpenError;

use crate::app::pipe::CHUNK_BYTES;

/// Why there is no backup, or why it was not restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The node could not make sure that it has every acknowledged write.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The node could not take a snapshot, or not read it.
    #[error("the node has no snapshot to give: {reason}")]
    NoSnapshot {
        /// Why.
        reason: String,
    },
    /// The cluster has groups. A backup holds only the group 0, so their data would be missing from it.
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
    /// The last entry whose effect is in it.
    pub last_log_id: LogId<u64>,
    /// The length of the application's snapshot in it.
    pub bytes: u64,
    /// Whether its cluster required the token. Then the restored node starts only with one, which may be a
    /// new one.
    pub requires_token: bool,
    /// The version of the application in its cluster. The restored node starts only with a program that knows it.
    pub app_version: u16,
    version: ClusterVersion,
}

impl Backup {
    /// Reads the whole file and compares it with its checksum.
    ///
    /// # Errors
    /// If it cannot be read, is no backup, is only a part of one, or a newer release wrote it.
    pub async fn open(file: impl AsRef<Path>) -> Result<Self, BackupError> {
        let file = file.as_ref().to_owned();
        on_disk(move || Self::read(file, &mut |_| Ok(()))).await
    }

    /// Like [`open`](Self::open), and passes the snapshot to `content` in pieces. Blocks.
    fn read(file: PathBuf, content: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> Result<Self, BackupError> {
        let found = File::open(&file)
            .and_then(|opened| format::read(BufReader::with_capacity(CHUNK_BYTES, opened), content));
        match found {
            Ok(Ok(format::Head {
                cluster,
                cluster_version,
                requires_token,
                app_version,
                last_log_id,
                bytes,
            })) => Ok(Self {
                file,
                cluster,
                last_log_id,
                bytes,
                requires_token,
                app_version,
                version: ClusterVersion(cluster_version),
            }),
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
        .unwrap_or_else(|panic| Err(StorageError::new("working on a backup", &panic).into()))
}
