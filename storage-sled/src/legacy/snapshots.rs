//! Snapshots in sled, where formats 3 to 5 of the directory keep them. This release reads them when it moves
//! them into files, and writes them only to go back to an earlier release.
//!
//! A snapshot has a number, a manifest, and its content in chunks of the same size. Each group has a small
//! value with the number of its current snapshot.

use std::path::Path;
use std::sync::Arc;

use openraft_adapters::{RaftTypeConfig, SnapshotMetaOf};

use crate::db::format::{self, Corruption};
use crate::db::tree::Tree;
use crate::directory::disk::Disk;
use crate::directory::error::OpenError;
use crate::snapshot::dir as snapshot_dir;
use crate::snapshot::file::{FileWriter, Manifest};

/// Why a snapshot in sled cannot be read.
#[derive(Debug, thiserror::Error)]
enum OldSnapshotError {
    #[error("database error: {0}")]
    Sled(#[from] sled::Error),
    #[error("{0}")]
    Corrupt(#[from] Corruption),
}

/// The total size of the current snapshots in bytes, counting only those whose manifest can be read.
pub(crate) fn bytes<C: RaftTypeConfig>(db: &Tree) -> u64 {
    let current = db.scan_prefix(format::snapshot_current_prefix()).map_while(Result::ok);
    let found = current.filter_map(|(key, value)| find::<C>(db, format::number(&key, 0)?, &key, &value).ok());
    found.map(|(_, manifest)| manifest.len).fold(0, u64::saturating_add)
}

/// Copies each group's current snapshot from the store in `dir` into a file under `place`. A snapshot with a
/// corrupt manifest is lost, so its group needs one from another member. Corrupt content stays corrupt.
pub(crate) fn upgrade<C: RaftTypeConfig>(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    place: &Path,
    db: &Tree,
) -> Result<(), OpenError> {
    let io = |error| move_failed(dir, error);
    // Remove files left by an interrupted upgrade, because an earlier release may have written to sled since.
    snapshot_dir::remove(place).and_then(|()| disk.create_dir(&snapshot_dir::dir(place))).map_err(io)?;
    for item in db.scan_prefix(format::snapshot_current_prefix()) {
        let (key, value) = item.map_err(|error| OpenError::damaged(dir, error))?;
        let group = format::number(&key, 0).unwrap_or(u64::MAX);
        let (number, manifest) = match find::<C>(db, group, &key, &value) {
            Ok(found) => found,
            Err(OldSnapshotError::Corrupt(corruption)) => {
                tracing::error!(dir = %dir.display(), group, damage = %corruption, "ignoring a corrupt snapshot");
                // An empty file also reads as a snapshot with a corrupt manifest.
                disk.create(&snapshot_dir::path(place, group, 1), None).map_err(io)?;
                continue;
            }
            Err(error) => return Err(OpenError::damaged(dir, error)),
        };
        tracing::info!(
            dir = %dir.display(),
            group,
            bytes = manifest.len,
            "copying a snapshot from sled into a file"
        );
        let mut file = FileWriter::create(disk.clone(), snapshot_dir::path(place, group, 1)).map_err(io)?;
        copy_content(db, dir, (group, number), manifest.len, manifest.chunk_bytes, &mut file)?;
        file.finish::<C>(manifest.meta).and_then(|file| file.install()).map_err(io)?;
    }
    Ok(())
}

/// Copies the `len` bytes of snapshot `number` of `group` from its chunks into `file`.
fn copy_content(
    db: &Tree,
    dir: &Path,
    (group, number): (u64, u64),
    len: u64,
    chunk_bytes: u64,
    file: &mut FileWriter,
) -> Result<(), OpenError> {
    for chunk in 0..len.div_ceil(chunk_bytes) {
        let key = format::snapshot_chunk(group, number, chunk);
        let value = db.get(&key).map_err(|error| OpenError::damaged(dir, error))?.unwrap_or_default();
        let size = (len - chunk * chunk_bytes).min(chunk_bytes) as usize;
        match format::unseal(&key, &value) {
            Ok(content) if content.len() == size => file.write(content),
            _ => {
                let mut content = value.get(format::SEAL_BYTES..).unwrap_or_default().to_vec();
                content.resize(size, 0);
                file.write_corrupt(&content)
            }
        }
        .map_err(|error| move_failed(dir, error))?;
    }
    Ok(())
}

fn move_failed(dir: &Path, error: std::io::Error) -> OpenError {
    OpenError::io(dir, "moving a snapshot from sled into a file", error)
}

/// The number and the manifest of the current snapshot, which `key` and `value` point to.
fn find<C: RaftTypeConfig>(
    db: &Tree,
    group: u64,
    key: &[u8],
    value: &[u8],
) -> Result<(u64, Manifest<C>), OldSnapshotError> {
    let number: u64 = format::unseal_value(key, value)?;
    let keys =
        format::snapshot_manifest(group, number, 0)..=format::snapshot_manifest(group, number, u64::MAX);
    let bytes = format::unseal_parts(db.range(keys))??;
    Ok((number, Manifest::decode(&bytes)?))
}

/// Turns a snapshot into the keys and values of sled.
pub(crate) struct OldSnapshot {
    group: u64,
    chunk_bytes: usize,
    chunks: u64,
    len: u64,
}

/// The number that every snapshot gets. During a downgrade, sled contains no other snapshots.
const NUMBER: u64 = 1;

impl OldSnapshot {
    pub(crate) fn new(group: u64, chunk_bytes: usize) -> Self {
        Self { group, chunk_bytes, chunks: 0, len: 0 }
    }

    /// The content size of every chunk but the last.
    pub(crate) fn chunk_bytes(&self) -> usize {
        self.chunk_bytes
    }

    pub(crate) fn add(&mut self, chunk: &[u8], put: &mut impl FnMut(Vec<u8>, Vec<u8>)) {
        let key = format::snapshot_chunk(self.group, NUMBER, self.chunks);
        let value = format::seal(&key, &[chunk]);
        put(key, value);
        self.chunks += 1;
        self.len += chunk.len() as u64;
    }

    pub(crate) fn finish<C: RaftTypeConfig>(
        self,
        meta: SnapshotMetaOf<C>,
        put: &mut impl FnMut(Vec<u8>, Vec<u8>),
    ) {
        let manifest = Manifest::<C> { meta, len: self.len, chunk_bytes: self.chunk_bytes as u64 };
        let encoded = format::encode(&manifest);
        let parts = format::seal_parts(&encoded, self.chunk_bytes, |part| {
            format::snapshot_manifest(self.group, NUMBER, part)
        });
        for (key, value) in parts {
            put(key, value);
        }
        let key = format::snapshot_current(self.group);
        let value = format::seal_value(&key, &NUMBER);
        put(key, value);
    }
}
