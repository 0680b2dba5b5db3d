//! Groups that share the log do not disturb each other, and a read that meets a write sees one state of the
//! log.

use openraft_adapters::engine::LogId;
use openraft_adapters::{RaftLogStorage, flushed};

use super::disk::MemoryDisk;
use super::model::{Model, T, entries, vote};
use super::{group, open, start, write};
use crate::group::Work;
use crate::queue::Submission;

#[tokio::test]
async fn a_gap_is_refused_and_stops_only_its_own_group() {
    let store = open(&MemoryDisk::new(1));
    let (log, other) = (store.log(1), store.log(2));
    flushed(|io| log.append(entries(1, 0..2, 10), io)).await.unwrap();
    let error = flushed(|io| log.append(entries(1, 3..4, 10), io)).await.unwrap_err().to_string();
    assert!(error.contains("the next entry must have index 2"), "{error}");
    let error = flushed(|io| log.append(entries(1, 2..3, 10), io)).await.unwrap_err().to_string();
    assert!(
        error.contains("the next entry must have index 2"),
        "the log stops with the first cause: {error}"
    );
    flushed(|io| other.append(entries(1, 0..5, 10), io)).await.unwrap();
    assert_eq!(other.log_state().await.unwrap().last_log_id, Some(LogId::new(1, 1, 4)));
}

#[test]
fn committed_hints_that_wait_belong_to_their_groups() {
    let writer = start(&MemoryDisk::new(2), 1).unwrap();
    let queue = &writer.shared.queue;
    let submit = |id, work| queue.submit(Submission { group: group(&writer, id), work, flushed: None });
    for (id, index) in [(1, 5), (2, 7), (2, 8)] {
        submit(id, Work::Committed(LogId::new(1, 1, index)));
    }
    submit(1, vote(1));
    let waiting = queue.take(None).unwrap();
    let hints: Vec<_> = waiting
        .iter()
        .filter_map(|one| match one.work {
            Work::Committed(committed) => Some((one.group.id, committed.index)),
            _ => None,
        })
        .collect();
    assert_eq!(hints, [(1, 5), (2, 8)], "only an older hint of the same group is replaced");
}

#[tokio::test]
async fn a_commit_hint_is_stored_without_a_later_write_unless_the_disk_is_full() {
    for is_full in [false, true] {
        let (disk, hint) = (MemoryDisk::new(3), LogId::new(1, 1, 2));
        let store = open(&disk);
        flushed(|io| store.log(7).append(entries(1, 0..3, 10), io)).await.unwrap();
        is_full.then(|| disk.set_room(0));
        store.log(7).save_committed(hint);
        drop(store);
        disk.restart();
        let found = open(&disk).log(7).log_state().await.unwrap();
        assert_eq!((found.last_log_id, found.committed), (Some(hint), (!is_full).then_some(hint)));
    }
}

#[test]
fn a_read_during_which_the_log_is_replaced_returns_the_new_one() {
    let disk = MemoryDisk::new(3);
    let mut writer = start(&disk, 1).unwrap();
    let read = group(&writer, 1);
    // They lie in several segments, so that the read takes several steps.
    (0..100)
        .for_each(|index| write(&mut writer, 1, Work::Append(Box::new(entries(1, index..index + 1, 1_000)))));
    disk.during_next_read(move || {
        write(&mut writer, 1, Work::Truncate(0));
        write(&mut writer, 1, Work::Append(Box::new(entries(2, 0..100, 1_000))));
    });
    let mut expected = Model::default();
    expected.change(&Work::Append(Box::new(entries(2, 0..100, 1_000))));
    let found = crate::log::read::<T>(&read, 0..100, u64::MAX, || true).unwrap();
    let mut model = Model::default();
    model.change(&Work::Append(Box::new(found)));
    assert!(model == expected, "{:?}", model.entries.iter().map(|(log_id, _)| log_id).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_round_is_unfinished_unless_it_has_become_durable() {
    let disk = MemoryDisk::new(4);
    let store = open(&disk);
    flushed(|io| store.log(1).append(entries(1, 0..1, 10), io)).await.unwrap();
    assert_eq!(store.unfinished_round(), None);
    disk.power_for(0);
    flushed(|io| store.log(1).append(entries(1, 1..2, 10), io)).await.unwrap_err();
    assert_eq!(store.unfinished_round(), Some(2));
}
