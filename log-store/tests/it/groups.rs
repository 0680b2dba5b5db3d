//! Many groups on one store, with its threads and real files.

use std::path::Path;
use std::sync::mpsc;

use openraft_adapters::engine::{LogId, Vote};
use openraft_adapters::{Entry, EntryPayload, EntryRange, IoFlushed, RaftLogStorage, flushed};
use openraft_log_store::{LogOptions, LogStore, OpenError};

use crate::T;

fn open(dir: &Path) -> LogStore<T> {
    LogStore::open(dir, LogOptions::default()).unwrap()
}

fn entries(group: u64, indexes: std::ops::Range<u64>) -> EntryRange<T> {
    let entry = |index: u64| {
        let data = [group.to_le_bytes(), index.to_le_bytes()].concat();
        Entry::new(LogId::new(1, 1, index), EntryPayload::Normal(data.repeat(20).into()))
    };
    EntryRange::from_entries(indexes.map(entry).collect())
}

const GROUPS: u64 = 300;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_write_at_once_and_each_finds_its_own_log_again() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut writing = Vec::new();
    for group in 0..GROUPS {
        let log = store.log(group);
        writing.push(tokio::spawn(async move {
            for first in (0..60).step_by(3) {
                flushed(|io| log.append(entries(group, first..first + 3), io)).await.unwrap();
            }
            flushed(|io| log.purge(LogId::new(1, 1, group % 50), io)).await.unwrap();
        }));
    }
    for task in writing {
        task.await.unwrap();
    }
    assert!(store.metrics().rounds < GROUPS * 21, "groups share rounds");
    drop(store);

    let store = open(dir.path());
    assert_eq!(store.groups(), (0..GROUPS).collect::<Vec<_>>());
    for group in 0..GROUPS {
        let (log, first) = (store.log(group), group % 50 + 1);
        let found = log.reader().read(first..60, u64::MAX).await.unwrap();
        assert_eq!(found.encoded().concat(), entries(group, first..60).encoded().concat(), "group {group}");
    }
}

#[test]
fn all_that_gathers_during_a_round_is_the_next_round() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let ((begun, has_begun), (go_on, may_go_on)) = (mpsc::channel(), mpsc::channel::<()>());
    // The writer's thread waits in this completion.
    let first = IoFlushed::new(move |result| {
        result.unwrap();
        begun.send(()).unwrap();
        may_go_on.recv().unwrap();
    });
    store.log(1).save_vote(Vote::new(1, 1).into(), first);
    has_begun.recv().unwrap();
    let (tell, told) = mpsc::channel();
    for group in 0..100 {
        let tell = tell.clone();
        store
            .log(group)
            .append(entries(group, 0..1), IoFlushed::new(move |result| tell.send(result).unwrap()));
    }
    let before = store.metrics().rounds;
    go_on.send(()).unwrap();
    for _ in 0..100 {
        told.recv().unwrap().unwrap();
    }
    assert_eq!(store.metrics().rounds, before + 1);
}

#[test]
fn a_directory_is_open_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let error = LogStore::<T>::open(dir.path(), LogOptions::default()).unwrap_err();
    assert!(matches!(error, OpenError::InUse { .. }), "{error}");
    drop(store);
    open(dir.path());
}

#[test]
fn a_log_that_is_missing_is_created_only_if_that_is_allowed() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let mut options = LogOptions::default();
    options.create_if_missing = false;
    let missing = || LogStore::<T>::open(&log, options.clone()).unwrap_err();
    assert!(matches!(missing(), OpenError::Missing { .. }));
    assert!(!log.exists());
    drop(open(&log));
    drop(LogStore::<T>::open(&log, options.clone()).unwrap());
    // A node that had voted must not start as if it never had.
    for file in std::fs::read_dir(&log).unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    assert!(matches!(missing(), OpenError::Missing { .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_during_a_truncation_never_mixes_two_logs() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).log(1);
    let of_term = |term, indexes: std::ops::Range<u64>| {
        let entry = |index| {
            Entry::new(LogId::new(term, 1, index), EntryPayload::Normal(vec![term as u8; 30_000].into()))
        };
        EntryRange::<T>::from_entries(indexes.map(entry).collect())
    };
    flushed(|io| log.append(of_term(1, 0..80), io)).await.unwrap();
    let reader = log.reader();
    let reading = tokio::spawn(async move {
        let mut last = 1;
        while last < 40 {
            // Just truncated, the log ends before what is asked for.
            let Ok(entries) = reader.read(10..80, u64::MAX).await else { continue };
            let terms: Vec<u64> = entries.iter().map(|entry| entry.log_id.leader_id.term).collect();
            assert_eq!(terms, [terms[0]; 70]);
            last = terms[0];
        }
    });
    for term in 2..=40 {
        flushed(|io| log.truncate(10, io)).await.unwrap();
        flushed(|io| log.append(of_term(term, 10..45), io)).await.unwrap();
        flushed(|io| log.append(of_term(term, 45..80), io)).await.unwrap();
    }
    reading.await.unwrap();
}

#[tokio::test]
async fn a_log_opens_for_a_program_that_knows_other_proposals() {
    openraft_adapters::declare_raft_types!(Other: D = (bool, String));
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).log(1);
    flushed(|io| log.append(entries(1, 0..10), io)).await.unwrap();
    let before = log.log_state().await.unwrap();
    drop(log);
    let log = LogStore::<Other>::open(dir.path(), LogOptions::default()).unwrap().log(1);
    assert_eq!(format!("{:?}", log.log_state().await.unwrap()), format!("{before:?}"));
    let error = log.reader().read(0..1, 0).await.unwrap_err().to_string();
    assert!(error.contains("cannot be decoded as"), "{error}");
    // As after an application has changed its commands, once a snapshot covers the old ones.
    flushed(|io| log.purge(LogId::new(1, 1, 9), io)).await.unwrap();
}
