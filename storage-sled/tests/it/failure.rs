//! After a failed write: later submissions fail with the first cause, and opening again helps.

use openraft_adapters::engine::Vote;
use openraft_adapters::flushed;

use crate::support::{append, id, open, read_all, run};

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
