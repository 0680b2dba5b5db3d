//! The real directory: read without a change, put back into the form of 0.2.0, and used by several users.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use openraft_adapters::engine::{LogId, Vote};
use openraft_adapters::{Entry, EntryPayload, EntryRange, RaftLogStorage, flushed};
use openraft_log_store::{LogOptions, LogStore, OpenError};

use crate::T;

fn open(dir: &Path) -> Result<LogStore<T>, OpenError> {
    LogStore::open(dir, LogOptions::default())
}

fn read_only(dir: &Path) -> Result<LogStore<T>, OpenError> {
    LogStore::open_read_only(dir, LogOptions::default())
}

fn entry(index: u64) -> EntryRange<T> {
    let payload = EntryPayload::Normal(vec![index as u8; 400_000].into());
    EntryRange::from_entries(vec![Entry::new(LogId::new(1, 1, index), payload)])
}

/// A log of group 1 whose entries 0 and 1 are in the first file, and 2 is in the second.
async fn two_segments() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap().log(1);
    for index in 0..3 {
        flushed(|io| log.append(entry(index), io)).await.unwrap();
    }
    dir
}

fn cut_second_file(dir: &Path) {
    fs::File::options().write(true).open(dir.join("00000002.segment")).unwrap().set_len(16).unwrap();
}

fn files(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, SystemTime)> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths
        .map(|path| (path.clone(), (fs::read(&path).unwrap(), path.metadata().unwrap().modified().unwrap())))
        .collect()
}

#[tokio::test]
async fn a_store_that_is_only_read_shows_entries_and_losses_and_changes_nothing() {
    let dir = two_segments().await;
    let dir = dir.path();
    let sound = read_only(dir).unwrap();
    assert!(sound.damage().is_empty() && !sound.has_lost_votes() && sound.has_evidence());
    assert_eq!(sound.log(1).reader().read(0..3, u64::MAX).await.unwrap().len(), 3);
    drop(sound);

    cut_second_file(dir);
    ["lock", "evidence-0"].iter().for_each(|name| fs::remove_file(dir.join(name)).unwrap());
    let before = files(dir);
    let store = read_only(dir).unwrap();
    let log = store.log(1);
    assert!(store.is_set_back() && log.log_state().await.unwrap().vote.is_set_back());
    assert!(store.damage()[0].to_string().contains("segment 2"), "{:?}", store.damage());
    let writes = [
        flushed(|io| log.save_vote(Vote::new(2, 1).into(), io)).await,
        flushed(|io| log.append(entry(2), io)).await,
        store.remove(1).await,
        store.forget_lost_votes().await,
        store.mark_set_back().await,
    ];
    for error in writes.map(Result::unwrap_err) {
        assert!(error.to_string().contains("opened read-only"), "{error}");
    }
    assert_eq!(log.reader().read(0..2, u64::MAX).await.unwrap().len(), 2);
    drop((log, store));
    assert!(files(dir) == before);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_long_log_keeps_few_files_open_and_notices_a_deleted_one() {
    let dir = tempfile::tempdir().unwrap();
    let dir = &dir.path().canonicalize().unwrap();
    let open_files = || {
        let targets =
            fs::read_dir("/proc/self/fd").unwrap().filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
        targets.filter(|target| target.starts_with(dir)).count()
    };
    for first in [0, 30] {
        let store = open(dir).unwrap();
        store.fit_into(0);
        let log = store.log(1);
        for index in first..first + 30 {
            flushed(|io| log.append(entry(index), io)).await.unwrap();
        }
        for index in 0..first + 30 {
            assert_eq!(log.reader().read(index..index + 1, u64::MAX).await.unwrap().len(), 1);
        }
        assert!(open_files() <= 17, "{} files are open", open_files());
        if first > 0 {
            assert!(fs::read_dir(dir).unwrap().count() > 30);
            fs::remove_file(dir.join("00000001.segment")).unwrap();
            let error = log.reader().read(0..1, u64::MAX).await.unwrap_err().to_string();
            assert!(error.contains("has lost entries 0..1"), "{error}");
        }
    }
}

#[test]
fn readers_and_a_writer_exclude_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let (empty, log) = (dir.path(), dir.path().join("log"));
    for dir in [empty, &log] {
        assert!(matches!(read_only(dir), Err(OpenError::Missing { .. })));
    }
    assert!(files(empty).is_empty());
    let writer = open(&log).unwrap();
    assert!(matches!(read_only(&log), Err(OpenError::InUse { .. })));
    drop(writer);
    let _readers = [read_only(&log).unwrap(), read_only(&log).unwrap()];
    assert!(matches!(open(&log), Err(OpenError::InUse { .. })));
}

#[tokio::test]
async fn the_evidence_is_removed_only_from_a_log_that_has_lost_nothing() {
    let dir = two_segments().await;
    let dir = dir.path();
    LogStore::<T>::remove_evidence(dir).unwrap();
    let is_of_0_2_0 =
        |path: &PathBuf| path.ends_with("lock") || path.extension().is_some_and(|it| it == "segment");
    assert!(files(dir).keys().all(is_of_0_2_0));
    let store = open(dir).unwrap();
    assert!(store.has_evidence() && !store.has_lost_votes());
    drop(store);
    cut_second_file(dir);
    assert!(matches!(LogStore::<T>::remove_evidence(dir), Err(OpenError::LostWrites { .. })));
    assert!(open(dir).unwrap().is_set_back());
}
