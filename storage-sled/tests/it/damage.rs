//! Damaged values: reported with group, index and file, never served, never skipped.

use std::path::Path;

use bytes::Bytes;
use openraft_adapters::{ReadError, SnapshotMetaOf};
use openraft_storage_sled::{OpenError, SledSnapshots, SledStore};

use crate::support::{T, append, meta, open, options, run};
use crate::upgrade::in_format;

/// Flips a bit of the only snapshot. `place` gets the length of its file.
fn flip(dir: &Path, place: impl Fn(usize) -> usize) {
    let file = std::fs::read_dir(dir.join("snapshots")).unwrap().next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&file).unwrap();
    let at = place(bytes.len());
    bytes[at] ^= 4;
    std::fs::write(&file, bytes).unwrap();
}

#[tokio::test]
async fn segments_that_are_gone_are_damage_and_no_new_beginning() {
    for (number, whole_dir) in [(6, false), (6, true), (7, false), (7, true)] {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()));
        in_format(dir.path(), number).await;
        let segments = dir.path().join("log");
        std::fs::remove_dir_all(&segments).unwrap();
        if !whole_dir {
            std::fs::create_dir(&segments).unwrap();
        }
        match SledStore::<T>::open(dir.path(), options()) {
            Ok(store) => assert!(number == 7 && store.is_set_back()),
            Err(error) => assert!(number == 6 && matches!(error, OpenError::Damaged { .. }), "{error}"),
        }
    }
}

#[tokio::test]
async fn a_damaged_entry_is_reported_with_group_and_file_and_is_never_served() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).log(9);
    append(&log, run(1, 0..10, 30)).await;
    append(&log, run(1, 10..20, 30)).await;
    let segment = std::fs::read_dir(dir.path().join("log")).unwrap().map(|entry| entry.unwrap().path());
    let segment = segment.filter(|path| path.extension().is_some()).min().unwrap();
    let mut bytes = std::fs::read(&segment).unwrap();
    let at = bytes.windows(20).position(|found| found == [15; 20]).unwrap();
    bytes[at] ^= 4;
    std::fs::write(&segment, bytes).unwrap();
    let reader = log.reader();
    let Err(ReadError::Storage(error)) = reader.read(12..18, u64::MAX).await else { panic!("it was served") };
    let words = error.to_string();
    assert!(words.contains("group 9") && words.contains(&segment.display().to_string()), "{words}");
    assert_eq!(reader.read(0..10, u64::MAX).await.unwrap().len(), 10);
}

#[tokio::test]
async fn a_damaged_chunk_of_a_snapshot_is_an_error_where_it_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let content = vec![1; 200_000];
    open(dir.path()).snapshots(9).write(meta(5), content.into()).await.unwrap();
    flip(dir.path(), |_| 140_000);
    let source = open(dir.path()).snapshots(9).current().unwrap().source;
    assert_eq!(source.read_at(0, 10_000).await.unwrap().len(), 10_000);
    let error = source.read_at(0, 200_000).await.unwrap_err();
    assert!(error.to_string().contains("chunk 2") && error.to_string().contains("group 9"), "{error}");
}

#[tokio::test]
async fn a_snapshot_with_a_damaged_description_is_lost_and_the_next_one_is_whole() {
    let dir = tempfile::tempdir().unwrap();
    for number in 1..4 {
        open(dir.path()).snapshots(9).write(meta(number), vec![1; 50_000].into()).await.unwrap();
    }
    // An opening waits until the snapshot before the last one is removed.
    drop(open(dir.path()));
    flip(dir.path(), |len| len - 20);
    let store = open(dir.path());
    assert!(store.snapshots(9).current().is_none());
    let content = vec![2; 20_000];
    store.snapshots(9).write(meta(3), content.clone().into()).await.unwrap();
    drop(store);
    for _ in 0..2 {
        let source = open(dir.path()).snapshots(9).current().expect("it was written").source;
        assert_eq!(source.read_at(0, 50_000).await.unwrap(), content);
    }
}

/// Receives a snapshot as if from another node.
async fn receive(snapshots: &SledSnapshots<T>, meta: &SnapshotMetaOf<T>, content: Bytes) {
    let mut sink = snapshots.sink(meta);
    sink.write_at(0, content).await.unwrap();
    sink.finish().await.unwrap();
}

#[tokio::test]
async fn an_older_snapshot_is_installed_only_in_place_of_one_that_could_not_be_read() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).snapshots(9).write(meta(5), vec![1; 200_000].into()).await.unwrap();
    flip(dir.path(), |_| 140_000);
    let snapshots = open(dir.path()).snapshots(9);
    let content = Bytes::from(vec![2; 1_000]);
    receive(&snapshots, &meta(3), content.clone()).await;
    let error = snapshots.install(&meta(3)).await.unwrap_err();
    assert!(error.to_string().contains("the current snapshot is newer"), "{error}");
    assert!(snapshots.current().unwrap().source.read_at(0, 200_000).await.is_err());
    receive(&snapshots, &meta(3), content.clone()).await;
    snapshots.install(&meta(3)).await.unwrap();
    drop(snapshots);
    let current = open(dir.path()).snapshots(9).current().unwrap();
    assert_eq!((current.meta, current.source.read_at(0, 1_000).await.unwrap()), (meta(3), content));
}

#[tokio::test]
async fn a_received_snapshot_replaces_a_damaged_one_with_the_same_description() {
    let dir = tempfile::tempdir().unwrap();
    let content = Bytes::from(vec![1; 200_000]);
    open(dir.path()).snapshots(9).write(meta(5), content.clone()).await.unwrap();
    flip(dir.path(), |_| 140_000);
    let snapshots = open(dir.path()).snapshots(9);
    receive(&snapshots, &meta(5), content.clone()).await;
    for _ in 0..2 {
        snapshots.install(&meta(5)).await.unwrap();
        assert_eq!(snapshots.current().unwrap().source.read_at(0, 200_000).await.unwrap(), content);
    }
    drop(snapshots);
    let current = open(dir.path()).snapshots(9).current().unwrap();
    assert_eq!(current.source.read_at(0, 200_000).await.unwrap(), content);
}
