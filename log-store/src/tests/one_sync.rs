//! A round without a vote has one sync. The last block of its segment names it, and the files follow.

use std::time::Duration;

use openraft_adapters::DefaultIds;
use openraft_adapters::system::thread::sleep;
use openraft_adapters::{RaftLogStorage, flushed};
use rustix::io::Errno;

use super::damage::{the_group, written};
use super::disk::{Call, MemoryDisk};
use super::model::{Model, entries, vote};
use super::{open, start, start_demanding, write};
use crate::disk::HIGH_WATER_FILES;
use crate::group::Work;
use crate::high_water_mark::RoundId;
use crate::mark::Mark;
use crate::record::{HEAD, Seed};
use crate::sectors::{BLOCK, SECTOR};
use crate::writer::Writer;

const OF_A_FILE: Call = Call::Sync { evidence: true };

fn append(writer: &mut Writer<DefaultIds>, indexes: std::ops::Range<u64>) {
    indexes.for_each(|index| write(writer, 7, Work::Append(Box::new(entries(1, index..index + 1, 100)))));
}

fn mark_of(disk: &MemoryDisk) -> Mark {
    start_demanding(disk, 9).unwrap().shared.mark()
}

/// Returns a call after which the segments are as they are now, with their last blocks.
fn going_back(disk: &MemoryDisk) -> impl Fn() + '_ {
    let before = disk.segment_files();
    move || before.iter().for_each(|(id, old)| disk.change(*id, |bytes| bytes.copy_from_slice(old)))
}

/// Like [`going_back`], but the last blocks stay.
fn losing_rounds(disk: &MemoryDisk) -> impl Fn() + '_ {
    let before = disk.segment_files();
    move || {
        for (id, old) in &before {
            let end = old.len() - BLOCK;
            disk.change(*id, |bytes| bytes[..end].copy_from_slice(&old[..end]));
        }
    }
}

#[test]
fn appends_sync_no_file_of_the_evidence_and_either_names_all_but_the_newest() {
    let disk = MemoryDisk::new(1);
    let mut writer = start(&disk, 1).unwrap();
    append(&mut writer, 0..1);
    disk.fail(OF_A_FILE, u64::MAX, Errno::IO);
    append(&mut writer, 1..20);
    let named = HIGH_WATER_FILES.map(|id| {
        let mut record = [0; HEAD];
        disk.again().open(id).unwrap().read(&mut record, 0).unwrap();
        RoundId::decode(&record).unwrap().round
    });
    assert_eq!(named, [20, 19]);
}

#[test]
fn a_file_names_a_vote_durably_before_it_is_acknowledged() {
    for seed in 0..30 {
        let disk = MemoryDisk::new(seed);
        let mut writer = start(&disk, 1).unwrap();
        append(&mut writer, 0..1 + seed % 2);
        writer.journal.high_water_mark.sync().unwrap();
        let go_back = going_back(&disk);
        let work = [vote(2), Work::Remove, Work::Mark(Mark::LostVotes)].into_iter().nth(seed as usize % 3);
        write(&mut writer, 7, work.unwrap());
        disk.restart();
        go_back();
        assert_eq!(mark_of(&disk), Mark::RolledBack, "seed {seed}");
    }
}

#[test]
fn the_last_block_shows_the_loss_of_a_vote_whose_file_is_lost_too() {
    for lost in HIGH_WATER_FILES {
        let disk = MemoryDisk::new(7);
        let mut writer = start(&disk, 1).unwrap();
        append(&mut writer, 0..2);
        let lose_rounds = losing_rounds(&disk);
        write(&mut writer, 7, vote(2));
        lose_rounds();
        disk.lose(lost);
        assert_eq!(mark_of(&disk), Mark::RolledBack);
    }
}

#[test]
fn a_segment_without_a_name_in_its_last_block_is_continued_and_gets_one() {
    let first = MemoryDisk::new(8);
    append(&mut start(&first, 1).unwrap(), 0..3);
    let disk = first.without_evidence();
    let mut writer = start(&disk, 2).unwrap();
    let lose_rounds = losing_rounds(&disk);
    append(&mut writer, 3..10);
    assert_eq!(writer.journal.newest, Some(1));
    assert_eq!(mark_of(&disk.copy()), Mark::None);

    lose_rounds();
    HIGH_WATER_FILES.into_iter().for_each(|id| disk.lose(id));
    assert_eq!(start(&disk, 3).unwrap().shared.mark(), Mark::RolledBack);
}

#[test]
fn a_last_block_that_is_lost_torn_or_unreadable_costs_nothing() {
    let harms: [fn(&MemoryDisk, u64, usize); 3] = [
        |disk, id, at| disk.change(id, |bytes| bytes[at..].fill(0)),
        |disk, id, at| disk.change(id, |bytes| bytes[at + HEAD / 2..][..SECTOR].fill(0xFF)),
        |disk, id, at| disk.spoil(id, at / BLOCK),
    ];
    for harm in harms {
        let disk = MemoryDisk::new(2);
        let (model, newest, _) = written(&disk);
        harm(&disk, newest, disk.segment_files()[&newest].len() - BLOCK);
        let writer = start_demanding(&disk, 2).unwrap();
        assert_eq!((writer.shared.mark(), Model::of(&the_group(&writer))), (Mark::None, model));
    }
}

#[test]
fn a_name_counts_only_in_the_use_of_the_file_that_has_written_it() {
    let disk = MemoryDisk::new(3);
    let mut writer = start(&disk, 1).unwrap();
    append(&mut writer, 0..3);
    let segment = &writer.journal.segments[&1];
    let earlier = Seed { tag: !segment.seed.tag, ..segment.seed };
    for (seed, mark) in [(earlier, Mark::None), (segment.seed, Mark::RolledBack)] {
        let (copy, name) = (disk.copy(), RoundId { segment: 1, round: 4 }.seal(seed));
        let at = segment.file.len() as usize - BLOCK;
        copy.change(segment.file.id(), |bytes| bytes[at..][..HEAD].copy_from_slice(&name));
        assert_eq!(mark_of(&copy), mark);
    }
}

#[test]
fn a_writer_that_waits_for_room_syncs_the_files_first() {
    for seed in 0..10 {
        let disk = MemoryDisk::new(seed);
        let mut writer = start(&disk, 1).unwrap();
        append(&mut writer, 0..1);
        let go_back = going_back(&disk);
        append(&mut writer, 1..3);
        // Otherwise it would go on waiting.
        writer.shared.queue.close();
        // One does not fit into the segment.
        let (call, bytes) =
            [(Call::Write { evidence: false }, 1), (Call::Create, 100_000)][seed as usize % 2];
        disk.fail(call, 1, Errno::NOSPC);
        writer.round(&[(the_group(&writer), Work::Append(Box::new(entries(1, 3..4, bytes))))]).unwrap_err();
        disk.restart();
        go_back();
        assert_eq!(mark_of(&disk), Mark::RolledBack, "seed {seed}");
    }
}

#[test]
fn on_a_full_disk_that_copies_on_write_the_files_wait_for_room_too() {
    let disk = MemoryDisk::new(5);
    let mut writer = start(&disk, 1).unwrap();
    append(&mut writer, 0..3);
    disk.set_room(0);
    disk.fail(OF_A_FILE, u64::MAX, Errno::NOSPC);
    let shared = writer.shared.clone();
    let synced = std::thread::scope(|scope| {
        let syncing = scope.spawn(|| writer.sync_high_water_mark());
        sleep(Duration::from_millis(100));
        disk.fail(OF_A_FILE, 0, Errno::NOSPC);
        disk.set_room(10 << 20);
        syncing.join().unwrap()
    });
    synced.unwrap();

    append(&mut writer, 3..4);
    disk.set_room(0);
    disk.fail(OF_A_FILE, u64::MAX, Errno::NOSPC);
    shared.queue.close();
    let error = writer.round(&[(the_group(&writer), vote(2))]).unwrap_err().to_string();
    assert!(error.contains("0 bytes free"), "{error}");
}

#[test]
fn a_sync_of_the_files_that_fails_as_room_returns_is_reported() {
    let disk = MemoryDisk::new(9);
    let mut writer = start(&disk, 1).unwrap();
    append(&mut writer, 0..3);
    disk.deny_room(1);
    // Only once: a second sync would succeed, although the names are not durable.
    disk.fail(OF_A_FILE, 1, Errno::IO);
    assert!(!writer.sync_high_water_mark().unwrap_err().is_shortage);
}

#[test]
fn a_segment_that_is_cut_after_a_power_failure_is_set_back() {
    let disk = MemoryDisk::new(6);
    let mut writer = start(&disk, 1).unwrap();
    append(&mut writer, 0..30);
    // The power failure keeps none of the unsynced names, so the files name only a round before the cut.
    let synced = RoundId { segment: 1, round: 1 }.encode();
    HIGH_WATER_FILES
        .into_iter()
        .for_each(|id| disk.change(id, |bytes| bytes[..HEAD].copy_from_slice(&synced)));
    disk.set_len(writer.journal.segments[&1].file.id(), BLOCK);
    assert_eq!(mark_of(&disk), Mark::RolledBack);
}

#[tokio::test]
async fn a_store_that_is_closed_syncs_the_files() {
    for seed in 0..10 {
        let disk = MemoryDisk::new(seed);
        append(&mut start(&disk, 1).unwrap(), 0..1);
        let (go_back, store) = (going_back(&disk), open(&disk));
        flushed(|io| store.log(7).append(entries(1, 1..2, 10), io)).await.unwrap();
        drop(store);
        disk.restart();
        go_back();
        assert_eq!(mark_of(&disk), Mark::RolledBack, "seed {seed}");
    }
}

#[tokio::test]
async fn an_idle_store_syncs_the_files_and_stops_if_that_fails() {
    let disk = MemoryDisk::new(4);
    append(&mut start(&disk, 1).unwrap(), 0..1);
    let store = open(&disk);
    disk.fail(OF_A_FILE, 1, Errno::IO);
    flushed(|io| store.log(7).append(entries(1, 1..2, 10), io)).await.unwrap();
    let failure = (0..6_000).find_map(|_| {
        sleep(Duration::from_millis(10));
        store.failure()
    });
    let later = flushed(|io| store.log(7).append(entries(1, 2..3, 10), io)).await;
    assert_eq!(later, Err(failure.unwrap()));
}
