//! A killed process loses nothing that was completed. Power failures are simulated where the files are
//! written: in `openraft-log-store`, and in `src/testing/cuts.rs` for sled.

use std::sync::{Arc, Mutex};

use openraft_adapters::engine::Vote;
use openraft_adapters::{IoFlushed, flushed};
use openraft_test_support::files::copy_dir;

use crate::support::{open, run};

#[tokio::test]
async fn a_kill_at_any_completion_loses_nothing_completed() {
    let dir = tempfile::tempdir().unwrap();
    let copies = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let log = store.log(1);
    let completed = Arc::new(Mutex::new(0));
    for n in 0..12 {
        let (from, to, completed) =
            (dir.path().to_owned(), copies.path().join(n.to_string()), completed.clone());
        // All are submitted at once; each completion takes a copy while the later ones are queued or half
        // done.
        let io = IoFlushed::new(move |result| {
            result.unwrap();
            copy_dir(&from, &to);
            *completed.lock().unwrap() += 1;
        });
        log.append(run(1, n * 10..n * 10 + 10, 3_000), io);
    }
    flushed(|io| log.save_vote(Vote::new(1, 1).into(), io)).await.unwrap();
    assert_eq!(*completed.lock().unwrap(), 12);
    for n in 0..12 {
        let state = open(&copies.path().join(n.to_string())).log(1).log_state().await.unwrap();
        let last = state.last_log_id.unwrap().index;
        assert!(last >= n * 10 + 9 && last % 10 == 9, "after completion {n} the log ends with {last}");
    }
}
