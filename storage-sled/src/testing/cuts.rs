//! Power failures while sled is written: whatever subset of the unsynced blocks survives, the database opens
//! in the state before a round or after it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use openraft_adapters::IoFlushed;

use super::test_disk::copy;
use crate::db::format;
use crate::db::queue::{Submission, Work};
use crate::opening::SledOptions;
use crate::store::SledStore;

openraft_adapters::declare_raft_types!(T: D = Vec<u8>);

const BLOCK: usize = 4096;
const NOTES: usize = 40;

fn open(dir: &Path) -> Arc<SledStore<T>> {
    let options = SledOptions { segment_size_bytes: 1 << 20, ..SledOptions::new(1, "cuts") };
    SledStore::open(dir, options).unwrap()
}

/// Replaces all notes in one round: some are long, others short.
fn notes(value: u8) -> Work {
    let note = |n: usize| {
        let key = format::app(&format!("note {n}"));
        let content = vec![value; if n.is_multiple_of(4) { 5_000 } else { 50 }];
        let value = format::seal(&key, &[&content]);
        (key, Some(value))
    };
    Work::Keys((0..NOTES).map(note).collect())
}

/// The value that all notes have.
fn found(dir: &Path) -> u8 {
    let store = open(dir);
    assert!(!store.is_set_back(), "{:?}", store.damage());
    let values = (0..NOTES).map(|n| store.get_app(&format!("note {n}")).unwrap().unwrap());
    let values: BTreeSet<u8> = values.flatten().collect();
    assert_eq!(values.len(), 1, "the notes of two rounds: {values:?}");
    values.into_iter().next().unwrap()
}

/// A completion that copies the directory while the writer stands still, and then does `next`.
fn copying(from: &Path, to: &Path, next: impl FnOnce() + Send + 'static) -> Option<IoFlushed> {
    let (from, to): (PathBuf, PathBuf) = (from.to_owned(), to.to_owned());
    Some(IoFlushed::new(move |result| {
        result.unwrap();
        copy(&from, &to);
        next();
    }))
}

/// A sequence of numbers from a seed.
fn next(seed: &mut u64) -> u64 {
    *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    *seed >> 33
}

#[test]
fn a_power_cut_that_keeps_any_of_the_unsynced_blocks_leaves_a_round_whole_or_undone() {
    let (dir, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = open(dir.path());
    let (mut seed, mut seen) = (11, BTreeSet::new());
    for round in 0..20 {
        // Enough in between that segments fill, are freed and are used again.
        for _ in 0..10 {
            store.handle.shared.queue.submit(Submission { work: notes(255), flushed: None });
        }
        let (before, after) = (copies.path().join("before"), copies.path().join("after"));
        let (tell, told) = mpsc::channel();
        let second = copying(dir.path(), &after, move || tell.send(()).unwrap());
        let shared = store.handle.shared.clone();
        // Submitted from there, the second is the whole of the next round, with one barrier at its end.
        let first = copying(dir.path(), &before, move || {
            shared.queue.submit(Submission { work: notes(round + 1), flushed: second });
        });
        store.handle.shared.queue.submit(Submission { work: notes(round), flushed: first });
        told.recv().unwrap();

        let (a, b) = (fs::read(before.join("db")).unwrap(), fs::read(after.join("db")).unwrap());
        for _ in 0..5 {
            let (density, mut image) = (next(&mut seed) % 100, a.clone());
            for (at, block) in (0..).step_by(BLOCK).zip(b.chunks(BLOCK)) {
                if next(&mut seed) % 100 < density {
                    image.resize(image.len().max(at + block.len()), 0);
                    image[at..at + block.len()].copy_from_slice(block);
                }
            }
            let cut = tempfile::tempdir().unwrap();
            copy(&before, cut.path());
            fs::write(cut.path().join("db"), image).unwrap();
            let found = found(cut.path());
            assert!([round, round + 1].contains(&found), "round {round}: {found}");
            seen.insert(found - round);
        }
    }
    assert!(seen.contains(&0), "some images had lost the round");
}

#[test]
fn submissions_that_gather_share_one_barrier() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let shared = store.handle.shared.clone();
    let (tell, told) = mpsc::channel();
    let before = store.metrics().barriers;
    let first = IoFlushed::new(move |_| {
        for n in 0..50u8 {
            let tell = tell.clone();
            let flushed = Some(IoFlushed::new(move |result| tell.send(result).unwrap()));
            let work = Work::Keys(vec![(vec![3, n], Some(vec![n]))]);
            shared.queue.submit(Submission { work, flushed });
        }
    });
    let work = Work::Keys(vec![(vec![3], Some(vec![1]))]);
    store.handle.shared.queue.submit(Submission { work, flushed: Some(first) });
    (0..50).for_each(|_| told.recv().unwrap().unwrap());
    assert_eq!(store.metrics().barriers - before, 2, "one for the first, one for all others");
}
