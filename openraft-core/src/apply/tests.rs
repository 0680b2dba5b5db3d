//! Tests of the lane that applies.

use std::time::Duration;

use openraft_adapters::Entry;
use openraft_adapters::engine::{LogId, SnapshotMeta, Timestamp};
use openraft_adapters::memory::{MemApp, MemDisk, MemStateMachine};

use super::*;
use crate::T;
use crate::apply::pending_writes::PendingWrite;
use crate::inbox::write_caller::WriteCaller;

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Nothing;

impl MemApp<T> for Nothing {
    fn apply(&mut self, _: LogIdOf<T>, _: &String) {}
}

/// The lane of an empty state machine.
fn applier() -> Applier<T> {
    Applier {
        machine: Box::new(MemStateMachine::<T, Nothing>::new()),
        in_use: false,
        missing: None,
        applied: None,
        membership: Some(StoredMembershipOf::<T>::default()),
        log: Arc::new(LogReader::new(MemDisk::<T>::new().open(), Inbox::new())),
        env: Env::tokio(),
        inbox: Inbox::new(),
        pending: PendingWrites::new(),
        batches: Batches { max_bytes: 1 << 20, state_hash_every: None },
        builder: None,
        using: Arc::new(oneshot::channel().0),
    }
}

/// Receives a snapshot that ends with `last`, and installs it.
async fn install(applier: &mut Applier<T>, last: LogId<u64>) -> Result<(), StorageError> {
    let mut other = MemStateMachine::<T, Nothing>::new();
    other.snapshot_builder(StoredMembershipOf::<T>::default()).await.unwrap().build().await.unwrap();
    let built = other.current_snapshot().await.unwrap().expect("just built");
    let meta = SnapshotMeta { last_log_id: Some(last), ..SnapshotMeta::default() };
    let mut sink = applier.machine.snapshot_sink(&meta).await.unwrap();
    sink.write_at(0, built.source.read_at(0, 1 << 20).await.unwrap()).await.unwrap();
    sink.finish().await.unwrap();
    applier.install_snapshot(meta).await
}

fn blanks(term: u64, indexes: std::ops::Range<u64>) -> EntryRange<T> {
    let blank = |index| Entry::new(LogId::new(term, 1, index), EntryPayload::Blank);
    EntryRange::from_entries(indexes.map(blank).collect())
}

#[tokio::test]
async fn writes_that_an_installed_snapshot_covers_are_answered_at_once_and_later_ones_wait() {
    let mut applier = applier();
    let deadline = Timestamp::ZERO + Duration::from_secs(5);
    let write = |index| {
        let (tx, rx) = oneshot::channel();
        (PendingWrite { log_id: LogId::new(1, 1, index), deadline, caller: WriteCaller::One(tx) }, rx)
    };
    let ((covered, mut told), (later, mut waits)) = (write(7), write(8));
    applier.pending.push(vec![covered, later]);
    install(&mut applier, LogId::new(2, 2, 7)).await.unwrap();
    assert!(matches!(*told.try_recv().unwrap().unwrap_err(), WriteError::OutcomeUnknown { .. }));
    assert!(waits.try_recv().is_err());
}

#[tokio::test]
async fn a_batch_that_does_not_follow_the_last_one_never_reaches_the_state_machine() {
    let mut applier = applier();
    applier.apply_batch(blanks(2, 0..5)).await.unwrap();
    let (gap, repeated, older_leader) = (blanks(2, 6..8), blanks(2, 4..8), blanks(1, 5..8));
    for entries in [gap, repeated, older_leader] {
        let at_once = applier.apply_now(entries.clone()).unwrap_err();
        let by_the_task = applier.apply_batch(entries).await.unwrap_err();
        assert_eq!(at_once, by_the_task);
        assert!(at_once.to_string().contains("do not follow what was applied last"), "{at_once}");
    }
    applier.apply_batch(blanks(2, 5..8)).await.unwrap();
}

#[tokio::test]
async fn a_snapshot_never_takes_the_state_back() {
    let mut applier = applier();
    applier.apply_batch(blanks(2, 0..5)).await.unwrap();
    for last in [LogId::new(2, 1, 3), LogId::new(3, 1, 3), LogId::new(3, 1, 4), LogId::new(1, 1, 9)] {
        install(&mut applier, last).await.expect_err("it ends before the state, or is of another history");
        assert_eq!(applier.machine.last_applied().await.unwrap(), Some(LogId::new(2, 1, 4)));
    }
    for last in [LogId::new(2, 1, 4), LogId::new(3, 1, 9)] {
        install(&mut applier, last).await.unwrap();
    }
    applier.apply_batch(blanks(3, 10..11)).await.unwrap();
}
