//! Backups: the state of an application as one file with a checksum, and a new cluster from such a file.
//!
//! A backup is a line that names the format, a line of JSON ([`Head`]), the content of a snapshot, and a line with the SHA-256
//! of all that. The head states the length, so that a part is known as a part.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use openraft_adapters::{SnapshotSource, StorageError};
use openraft_core::Fatal;
use openraft_engine::{ClusterVersion, LogId};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::pipe::CHUNK_BYTES;
use crate::{Consistency, NodeTypeConfig, RaftNode, ReadError};

#[cfg(feature = "sled")]
use {
    crate::any_types::AnyTypes,
    crate::{GROUP, check},
    openraft_adapters::{IdentityStore, SnapshotMetaOf, flushed},
    openraft_engine::{BasicNode, Membership, StoredMembership},
    openraft_storage_sled::{OpenError, SledOptions, SledStore},
    std::fs,
};

/// The first line of every backup of this format.
const FIRST_LINE: &str = "openraft backup 1\n";
/// The separator between the content and its checksum.
const CHECKSUM: &str = "\nsha256 ";
/// The checksum's line, with the end of the content's last one.
const CHECKSUM_BYTES: usize = CHECKSUM.len() + 64 + 1;
/// A head has some hundred bytes; the name of a cluster at most 1 KiB, in JSON up to six times as much.
const MAX_HEAD_BYTES: u64 = 16 << 10;
/// How long to wait before looking again whether a snapshot is done.
const PAUSE: Duration = Duration::from_millis(100);
/// How often a snapshot is ordered before its failure is reported: the first may have been begun too early.
const TRIES: u32 = 3;

/// What a backup says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    cluster: String,
    cluster_version: u16,
    last_log_id: LogId<u64>,
    bytes: u64,
}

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

impl<C: NodeTypeConfig> RaftNode<C> {
    /// The state of the application as a backup, in pieces. By default it has every write that was acknowledged before the call;
    /// with [`Consistency::Stale`], what this node has. The node takes a snapshot for it if the one that it has is older.
    ///
    /// [`Backup`] reads and restores what these bytes are when they are written to a file.
    ///
    /// # Errors
    /// See [`BackupError`]. If the stream returns an error, the backup is incomplete, and a restore refuses it.
    pub async fn backup(
        &self,
        consistency: Consistency,
    ) -> Result<BoxStream<'static, Result<Bytes, StorageError>>, BackupError> {
        self.confirm_read(consistency).await?;
        let raft = self.raft();
        let mut metrics = raft.metrics();
        let wanted = metrics.borrow().applied;
        let mut tries = 0;
        while metrics.borrow().snapshot < wanted {
            if raft.trigger().snapshot().await? {
                tries += 1;
            }
            if tries > TRIES {
                let reason = "it could not write one; its log says why".to_owned();
                return Err(BackupError::NoSnapshot { reason });
            }
            // An error: the node has ended, which the next order reports.
            let done = metrics.wait_for(|metrics| metrics.snapshot >= wanted);
            let _ = self.inner.env.timeout(PAUSE, done).await;
        }
        let snapshot = raft.current_snapshot().await?;
        let Some((snapshot, last_log_id)) =
            snapshot.and_then(|found| found.meta.last_log_id.map(|last| (found, last)))
        else {
            return Err(BackupError::NoSnapshot { reason: "nothing was written yet".to_owned() });
        };
        let head = Head {
            cluster: self.inner.cluster_name.clone(),
            // The content has the form of this version.
            cluster_version: snapshot.meta.membership.membership.version().0,
            last_log_id,
            bytes: snapshot.source.len(),
        };
        Ok(encoded(&head, snapshot.source.into()))
    }
}

/// A backup's bytes, in pieces.
fn encoded(head: &Head, source: Arc<dyn SnapshotSource>) -> BoxStream<'static, Result<Bytes, StorageError>> {
    let first = first_lines(head);
    let hasher = Sha256::new().chain_update(&first);
    let begin = stream::iter([Ok(Bytes::from(first))]);
    let rest = stream::unfold(Some((source, 0, hasher)), |state| async move {
        let (source, offset, mut hasher) = state?;
        if offset == source.len() {
            return Some((Ok(Bytes::from(last_line(hasher))), None));
        }
        match source.read_at(offset, CHUNK_BYTES).await {
            Ok(piece) if piece.is_empty() => {
                let reason = format!("the snapshot ends at byte {offset} of {}", source.len());
                Some((Err(StorageError::message("reading a snapshot for a backup", reason)), None))
            }
            Ok(piece) => {
                hasher.update(&piece);
                let next = (source, offset + piece.len() as u64, hasher);
                Some((Ok(piece), Some(next)))
            }
            Err(error) => Some((Err(error), None)),
        }
    });
    begin.chain(rest).boxed()
}

fn first_lines(head: &Head) -> String {
    let head = serde_json::to_string(head).expect("names and numbers are JSON");
    format!("{FIRST_LINE}{head}\n")
}

fn last_line(hasher: Sha256) -> String {
    let hex: String = hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{CHECKSUM}{hex}\n")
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
    version: ClusterVersion,
    /// Where the snapshot begins.
    offset: u64,
}

impl Backup {
    /// Reads the whole file and compares it with its checksum.
    ///
    /// # Errors
    /// If it cannot be read, is no backup, is only a part of one, or a newer release wrote it.
    pub async fn open(file: impl AsRef<Path>) -> Result<Self, BackupError> {
        let file = file.as_ref().to_owned();
        blocking(move || {
            let failed = |source| BackupError::Io { path: file.clone(), source };
            let opened = File::open(&file).map_err(failed)?;
            let found = read(BufReader::with_capacity(CHUNK_BYTES, opened)).map_err(failed)?;
            found
                .map(|(head, offset)| Self {
                    cluster: head.cluster,
                    last_log_id: head.last_log_id,
                    bytes: head.bytes,
                    version: ClusterVersion(head.cluster_version),
                    offset,
                    file: file.clone(),
                })
                .map_err(|reason| BackupError::Damaged { file: file.clone(), reason })
        })
        .await
    }

    /// Makes the directory of a node that is the only member of a new cluster, with the state of the backup. Start the node on
    /// it, and let others [`join`](crate::NodeBuilder::join). The cluster has an id of its own: nodes of the old one and it
    /// refuse each other.
    ///
    /// `dir` must be empty or not there; it appears when it is complete. `address` is where others will find the node,
    /// `host:port`. `name` is what the node gives to [`name`](crate::NodeBuilder::name); without one, that of the old cluster.
    ///
    /// # Errors
    /// If the directory holds something, or cannot be written.
    #[cfg(feature = "sled")]
    pub async fn restore(
        &self,
        dir: impl AsRef<Path>,
        id: u64,
        address: &str,
        name: Option<&str>,
    ) -> Result<(), BackupError> {
        check::reachable(&format!("node {id}"), address)
            .map_err(|error| BackupError::Directory { reason: error.into_reason() })?;
        let dir = dir.as_ref().to_owned();
        let mut aside = dir.clone().into_os_string();
        aside.push(".restoring");
        let aside = PathBuf::from(aside);
        let (to, partial) = (dir.clone(), aside.clone());
        blocking(move || prepare(&to, &partial)).await?;

        let options = SledOptions::new(id, name.unwrap_or(&self.cluster));
        let path = aside.clone();
        let store = blocking(move || Ok(SledStore::<AnyTypes>::open(&path, options)?)).await?;
        self.fill(&store, id, BasicNode::new(address)).await?;
        drop(store);
        blocking(move || {
            let renamed = fs::rename(&aside, &dir).and_then(|()| match dir.parent() {
                Some(parent) if !parent.as_os_str().is_empty() => File::open(parent)?.sync_all(),
                _ => File::open(".")?.sync_all(),
            });
            renamed.map_err(|source| BackupError::Io { path: dir, source })
        })
        .await
    }

    /// Writes the snapshot into a new store, and what makes a cluster of its node.
    #[cfg(feature = "sled")]
    async fn fill(&self, store: &SledStore<AnyTypes>, id: u64, node: BasicNode) -> Result<(), BackupError> {
        let member = [(id, store.identity().replica.store_id, node.clone())];
        let membership = Membership::new_initial(member).with_version(self.version);
        let meta = SnapshotMetaOf::<AnyTypes> {
            last_log_id: Some(self.last_log_id),
            membership: StoredMembership::new(self.last_log_id, membership),
            snapshot_id: self.last_log_id.to_string(),
        };
        let mut writer = store.snapshots(GROUP).writer(meta);
        let (file, offset, bytes) = (self.file.clone(), self.offset, self.bytes);
        let (chunks, mut content) = tokio::sync::mpsc::channel(4);
        let reading = tokio::task::spawn_blocking(move || -> io::Result<()> {
            let mut input = File::open(file)?;
            io::Seek::seek(&mut input, io::SeekFrom::Start(offset))?;
            let mut left = bytes;
            while left > 0 {
                let mut piece = vec![0; left.min(CHUNK_BYTES as u64) as usize];
                input.read_exact(&mut piece)?;
                left -= piece.len() as u64;
                if chunks.blocking_send(Bytes::from(piece)).is_err() {
                    // Writing failed, which says more.
                    break;
                }
            }
            Ok(())
        });
        while let Some(piece) = content.recv().await {
            writer.write(piece).await?;
        }
        let read = reading.await.map_err(|panic| StorageError::new("reading a backup", &panic))?;
        read.map_err(|source| BackupError::Io { path: self.file.clone(), source })?;
        writer.finish().await?;
        flushed(|io| store.log(GROUP).purge(self.last_log_id, io)).await?;
        store.found_new_cluster(node).await?;
        Ok(())
    }
}

/// Sees to it that `dir` can take a restored node, and that nothing is left at `partial`.
#[cfg(feature = "sled")]
fn prepare(dir: &Path, partial: &Path) -> Result<(), BackupError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| BackupError::Io { path, source }
    };
    let holds = match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(failed(dir)(error)),
    };
    if holds {
        let reason = format!(
            "{} is not empty: a restored node needs an empty or a new directory. Move the old one away first",
            dir.display()
        );
        return Err(BackupError::Directory { reason });
    }
    // A restore that was cut short left it.
    match fs::remove_dir_all(partial) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(partial)(error)),
        _ => Ok(()),
    }
}

/// The head of a backup and where its content begins, or why it is no whole backup.
///
/// # Errors
/// If it cannot be read.
fn read(mut input: impl BufRead) -> io::Result<Result<(Head, u64), String>> {
    let mut first = Vec::new();
    input.by_ref().take(FIRST_LINE.len() as u64).read_to_end(&mut first)?;
    if first != FIRST_LINE.as_bytes() {
        let other = first.starts_with(b"openraft backup ");
        return Ok(Err(if other {
            "a newer release wrote it: restore it with that release".to_owned()
        } else {
            "it is not a backup of this library".to_owned()
        }));
    }
    let mut line = Vec::new();
    input.by_ref().take(MAX_HEAD_BYTES).read_until(b'\n', &mut line)?;
    let head: Head = match serde_json::from_slice(&line) {
        Ok(head) => head,
        Err(error) => return Ok(Err(format!("its second line is damaged: {error}"))),
    };
    if head.cluster_version > ClusterVersion::NEWEST.0 {
        return Ok(Err(format!(
            "its cluster had version {}, and this program knows versions up to {}: restore it with a newer release",
            head.cluster_version,
            ClusterVersion::NEWEST
        )));
    }
    let offset = (first.len() + line.len()) as u64;
    let mut hasher = Sha256::new().chain_update(&first).chain_update(&line);
    let (mut piece, mut left) = (vec![0; CHUNK_BYTES], head.bytes);
    while left > 0 {
        let most = left.min(CHUNK_BYTES as u64) as usize;
        let length = input.read(&mut piece[..most])?;
        if length == 0 {
            let held = head.bytes - left;
            return Ok(Err(format!(
                "it is only a part of a backup: it has {held} of the {} bytes of the state. Copy it again, or take an \
                 earlier one",
                head.bytes
            )));
        }
        hasher.update(&piece[..length]);
        left -= length as u64;
    }
    let mut last = Vec::new();
    input.take(CHECKSUM_BYTES as u64 + 1).read_to_end(&mut last)?;
    let expected = last_line(hasher);
    Ok(if last == expected.as_bytes() {
        Ok((head, offset))
    } else if last.len() < CHECKSUM_BYTES {
        Err("it is only a part of a backup: its end is missing. Copy it again, or take an earlier one"
            .to_owned())
    } else {
        Err("it is damaged: its checksum does not match. Copy it again, or take an earlier one".to_owned())
    })
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|panic| Err(StorageError::new("working on a backup", &panic).into()))
}

/// For `fuzzing`: a whole backup, decoded and written again.
pub(crate) fn decode(input: &[u8]) -> Result<Vec<u8>, String> {
    let (head, offset) = read(input).map_err(|error| error.to_string())??;
    Ok(file_of(&head, &input[offset as usize..][..head.bytes as usize]))
}

/// For `fuzzing`: backups that this release writes.
pub(crate) fn samples() -> Vec<Vec<u8>> {
    let sample = |cluster: &str, content: &[u8]| {
        let head = Head {
            cluster: cluster.to_owned(),
            cluster_version: ClusterVersion::NEWEST.0,
            last_log_id: LogId::new(4, 3, u64::MAX),
            bytes: content.len() as u64,
        };
        file_of(&head, content)
    };
    vec![sample("shop", b"some state"), sample("a\n\"b\"", b"")]
}

fn file_of(head: &Head, content: &[u8]) -> Vec<u8> {
    let first = first_lines(head);
    let hasher = Sha256::new().chain_update(&first).chain_update(content);
    [first.as_bytes(), content, last_line(hasher).as_bytes()].concat()
}
