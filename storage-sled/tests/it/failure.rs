//! After a failed write: later submissions fail with the first cause, and opening again helps.

use openraft_adapters::engine::Vote;
use openraft_adapters::flushed;
use openraft_storage_sled::{SledOptions, SledStore};

use crate::support::{T, append, copy, id, meta, open, read_all, run};

#[tokio::test]
async fn a_refused_write_ends_all_writing_to_its_log_with_the_first_cause_and_harms_no_other_group() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let (log, other) = (store.log(1), store.log(2));
    append(&log, run(1, 0..5, 10)).await;
    flushed(|io| log.purge(id(1, 2), io)).await.unwrap();
    let first = flushed(|io| log.truncate(1, io)).await.unwrap_err();
    assert_eq!(flushed(|io| log.append(run(1, 5..6, 10), io)).await.unwrap_err(), first);
    flushed(|io| other.save_vote(Vote::new(1, 1).into(), io)).await.unwrap();
    append(&other, run(1, 0..5, 10)).await;
    assert_eq!(read_all(&log, 3).await.len(), 2, "what it holds can be read");
    assert_eq!(store.failure(), None);
    drop((store, log, other));
    let store = open(dir.path());
    assert_eq!((read_all(&store.log(1), 3).await.len(), read_all(&store.log(2), 0).await.len()), (2, 5));
    append(&store.log(1), run(1, 5..6, 10)).await;
}

#[tokio::test]
async fn a_gap_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).log(1);
    let error = flushed(|io| log.append(run(1, 1..2, 10), io)).await.unwrap_err();
    assert!(error.to_string().contains("must have index 0"), "{error}");
}

#[tokio::test]
async fn a_completion_that_panics_harms_nobody_else() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).log(1);
    log.save_vote(
        Vote::new(1, 1).into(),
        openraft_adapters::IoFlushed::new(|_| panic!("of the caller's own")),
    );
    flushed(|io| log.save_vote(Vote::new(2, 1).into(), io)).await.unwrap();
}

/// Needs a directory on a disk of some 60 MiB, named in SMALL_DISK: a full disk cannot be had without the privilege to
/// mount one. `.ci/run` mounts it where it may.
#[tokio::test]
#[ignore = "needs a small disk"]
async fn on_a_full_disk_nothing_more_is_acknowledged_until_there_is_room() {
    let dir = std::path::PathBuf::from(std::env::var_os("SMALL_DISK").expect("SMALL_DISK names a directory"));
    let (filler, dir) = (dir.join("filler"), dir.join("store"));
    let store = SledStore::<T>::open(&dir, SledOptions::new(1, "small")).unwrap();
    let log = store.log(1);
    std::fs::write(&filler, vec![1; 30 << 20]).unwrap();
    let mut acknowledged = 0;
    // The log has used all the room when it does not answer any more. It may also be slow, which does no harm here.
    let waiting = loop {
        let entries = run(1, acknowledged..acknowledged + 10, 10_000);
        let mut append = Box::pin(flushed(|io| log.append(entries, io)));
        match tokio::time::timeout(std::time::Duration::from_secs(10), &mut append).await {
            Ok(result) => result.unwrap(),
            Err(_) => break append,
        }
        acknowledged += 10;
    };
    println!("full after {acknowledged} entries");
    // What a start finds on the full disk.
    let copied = tempfile::tempdir().unwrap();
    copy(&dir, copied.path());
    let found = SledStore::<T>::open(copied.path(), SledOptions::new(1, "small")).unwrap();
    assert_eq!(read_all(&found.log(1), 0).await.len() as u64, acknowledged);
    let snapshots = store.snapshots(1);
    let refused = snapshots.write(meta(3), vec![1; 1 << 20].into()).await.unwrap_err().to_string();
    assert!(refused.contains("writing a snapshot") && refused.contains("MiB left"), "{refused}");
    assert_eq!(store.failure(), None);
    std::fs::remove_file(&filler).unwrap();
    snapshots.write(meta(3), vec![1; 1 << 20].into()).await.unwrap();
    waiting.await.unwrap();
    assert_eq!(read_all(&log, 0).await.len() as u64, acknowledged + 10);
}
