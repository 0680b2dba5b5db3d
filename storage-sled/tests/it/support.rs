//! Helpers for the tests: types, shortcuts for writing and reading, and direct access to the sled database.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use openraft_adapters::engine::{LogId, Membership, SnapshotMeta, StoreId, StoredMembership};
use openraft_adapters::flushed;
use openraft_adapters::{Entry, EntryPayload, EntryRange, RaftLogStorage, SnapshotMetaOf};
use openraft_storage_sled::{SledOptions, SledStore};

openraft_adapters::declare_raft_types!(
    /// Proposals of bytes.
    pub(crate) T: D = bytes::Bytes
);

pub(crate) const SEGMENT: usize = 1 << 20;

/// Small segments, so that everything that depends on their size happens early.
pub(crate) fn options() -> SledOptions<u64> {
    SledOptions { segment_size_bytes: SEGMENT, ..SledOptions::new(1, "test") }
}

pub(crate) fn open(dir: &Path) -> Arc<SledStore<T>> {
    SledStore::open(dir, options()).unwrap()
}

/// sled itself, on the directory of a store that is closed.
pub(crate) fn raw(dir: &Path) -> sled::Db {
    let config = sled::Config::new().path(dir).segment_size(SEGMENT).flush_every_ms(None);
    loop {
        match config.open() {
            Ok(db) => return db,
            // The store's threads may still be letting go.
            Err(sled::Error::Io(e)) if e.to_string().contains("could not acquire lock") => {
                std::thread::yield_now()
            }
            Err(e) => panic!("{e}"),
        }
    }
}

pub(crate) fn id(term: u64, index: u64) -> LogId<u64> {
    LogId::new(term, 1, index)
}

pub(crate) fn normal(term: u64, index: u64, bytes: usize) -> Entry<T> {
    Entry::new(id(term, index), EntryPayload::Normal(vec![index as u8; bytes].into()))
}

pub(crate) fn run(term: u64, indexes: std::ops::Range<u64>, bytes: usize) -> EntryRange<T> {
    EntryRange::from_entries(indexes.map(|index| normal(term, index, bytes)).collect())
}

pub(crate) async fn append(log: &Arc<dyn RaftLogStorage<T>>, entries: EntryRange<T>) {
    flushed(|io| log.append(entries, io)).await.unwrap();
}

/// Index and length of every proposal from `first` to the end of the log.
pub(crate) async fn read_all(log: &Arc<dyn RaftLogStorage<T>>, first: u64) -> Vec<(u64, usize)> {
    let Some(last) = log.log_state().await.unwrap().last_log_id else { return Vec::new() };
    let entries = log.reader().read(first..last.index + 1, u64::MAX).await.unwrap();
    let len = |entry: &Entry<T>| match &entry.payload {
        EntryPayload::Normal(data) => {
            assert!(*data == vec![entry.log_id.index as u8; data.len()], "entry {}", entry.log_id);
            data.len()
        }
        _ => 0,
    };
    entries.iter().map(|entry| (entry.log_id.index, len(entry))).collect()
}

pub(crate) fn meta(last: u64) -> SnapshotMetaOf<T> {
    let membership = Membership::new_initial([(1, StoreId(7), Default::default())]);
    SnapshotMeta {
        last_log_id: Some(id(1, last)),
        membership: StoredMembership::new(id(0, 0), membership),
        snapshot_id: format!("snapshot-{last}"),
    }
}

pub(crate) fn blobs(dir: &Path) -> usize {
    std::fs::read_dir(dir.join("blobs")).unwrap().count()
}

/// What a directory takes on the disk, while nobody writes to it.
pub(crate) fn bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).unwrap().map(Result::unwrap);
    let of = |entry: std::fs::DirEntry| {
        if entry.file_type().unwrap().is_dir() {
            bytes(&entry.path())
        } else {
            entry.metadata().unwrap().len()
        }
    };
    entries.map(of).sum()
}

/// A directory and everything in it, each with the time of its last change and the checksum of its content.
pub(crate) fn files(path: &Path) -> BTreeMap<PathBuf, (SystemTime, u32)> {
    let changed = std::fs::metadata(path).unwrap().modified().unwrap();
    let content = crc32fast::hash(&std::fs::read(path).unwrap_or_default());
    let below = std::fs::read_dir(path).into_iter().flatten().flat_map(|entry| files(&entry.unwrap().path()));
    below.chain([(path.to_owned(), (changed, content))]).collect()
}

/// The line of the marker that says which releases may open the directory.
pub(crate) fn format(dir: &Path) -> String {
    let text = std::fs::read_to_string(dir.join("openraft-store")).unwrap();
    text.lines().find(|line| line.starts_with("format: ")).unwrap().to_owned()
}

/// Changes the format in the marker, and its checksum, as another release would.
pub(crate) fn state_format(dir: &Path, number: u32) {
    let marker = dir.join("openraft-store");
    let text = std::fs::read_to_string(&marker).unwrap().replace(&format(dir), &format!("format: {number}"));
    let (text, _) = text.split_once("checksum: ").unwrap();
    std::fs::write(&marker, format!("{text}checksum: {:08x}\n", crc32fast::hash(text.as_bytes()))).unwrap();
}
