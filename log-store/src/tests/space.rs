//! The log's files follow its share of the disk, and shrink on request.

use std::sync::atomic::Ordering::Relaxed;

use openraft_adapters::DefaultIds;
use openraft_adapters::engine::LogId;

use super::disk::MemoryDisk;
use super::model::{Model, entries};
use super::{group, open, start, write};
use crate::group::Work;
use crate::writer::Writer;

/// Group 1 writes 600 kB. Group 2 has one small entry after each 50 kB.
fn interleaved(disk: &MemoryDisk) -> Writer<DefaultIds> {
    let mut writer = start(disk, 1).unwrap();
    for index in 0..600 {
        write(&mut writer, 1, Work::Append(Box::new(entries(1, index..index + 1, 1_000))));
        if index % 50 == 0 {
            write(&mut writer, 2, Work::Append(Box::new(entries(1, index / 50..index / 50 + 1, 100))));
        }
    }
    writer
}

fn purge_group_1(writer: &mut Writer<DefaultIds>) {
    write(writer, 1, Work::Purge(LogId::new(1, 1, 599)));
}

#[test]
fn shrinking_frees_the_segments_that_a_few_entries_pin_and_then_writes_nothing() {
    let disk = MemoryDisk::new(1);
    let mut writer = interleaved(&disk);
    purge_group_1(&mut writer);
    let before = Model::of(&group(&writer, 2));
    assert!(disk.bytes() > 500_000, "{}", disk.bytes());
    write(&mut writer, 0, Work::Shrink(1 << 20));
    assert!(disk.bytes() < 70_000, "{}", disk.bytes());
    let counters = &writer.shared.clone().counters;
    assert_eq!(
        counters.file_bytes.load(Relaxed),
        disk.segment_files().values().map(|it| it.len() as u64).sum::<u64>()
    );
    let rounds = counters.rounds.load(Relaxed);
    write(&mut writer, 0, Work::Shrink(1 << 20));
    assert_eq!(counters.rounds.load(Relaxed), rounds);
    drop(writer);
    assert_eq!(Model::of(&group(&start(&disk, 2).unwrap(), 2)), before);
}

#[test]
fn a_power_failure_at_any_step_of_shrinking_loses_nothing() {
    for operations in 0.. {
        let disk = MemoryDisk::new(operations);
        let mut writer = interleaved(&disk);
        purge_group_1(&mut writer);
        let before = Model::of(&group(&writer, 2));
        disk.power_for(operations);
        // It fails if the power does.
        let _ = writer.round(&[(group(&writer, 0), Work::Shrink(1 << 20))]);
        let was_cut = disk.is_off();
        drop(writer);
        disk.restart();
        let writer = start(&disk, 2).unwrap();
        assert_eq!((Model::of(&group(&writer, 2)), writer.journal.mark), (before, crate::mark::Mark::None));
        if !was_cut {
            return assert!(operations > 3);
        }
    }
}

#[test]
fn shrinking_on_a_full_disk_changes_nothing_and_does_not_wait() {
    let disk = MemoryDisk::new(1);
    let mut writer = interleaved(&disk);
    purge_group_1(&mut writer);
    writer.journal.spares.remove_above(0);
    let newest = writer.journal.newest;
    disk.full_for(u64::MAX);
    write(&mut writer, 0, Work::Shrink(1 << 20));
    write(&mut writer, 2, Work::Append(Box::new(entries(1, 12..13, 100))));
    assert_eq!(writer.journal.newest, newest);
}

#[test]
fn no_segment_takes_more_than_an_eighth_of_the_share() {
    let disk = MemoryDisk::new(1);
    let mut writer = start(&disk, 1).unwrap();
    writer.shared.share.store(300_000, Relaxed);
    for index in 0..600 {
        write(&mut writer, 1, Work::Append(Box::new(entries(1, index..index + 1, 1_000))));
    }
    assert_eq!(disk.segment_files().values().map(Vec::len).max(), Some(32 << 10));
}

#[test]
fn the_oldest_entries_are_those_beyond_the_bytes_to_keep() {
    let disk = MemoryDisk::new(1);
    drop(interleaved(&disk));
    let store = open(&disk);
    assert_eq!(store.oldest_entries(u64::MAX), []);
    let [(1, end), (2, end_of_small)] = store.oldest_entries(200_000)[..] else { panic!("not both groups") };
    assert!((400..560).contains(&end) && end_of_small == end.div_ceil(50), "{end}, {end_of_small}");
    assert!(store.oldest_entries(0)[0].1 < 600, "the newest segment stays");
}

#[test]
fn purged_segments_are_reused_within_their_limit_and_returned_by_shrinking() {
    for (spares, share, is_reused) in
        [(1 << 20, u64::MAX, true), (0, u64::MAX, false), (1 << 20, 600_000, false)]
    {
        let disk = MemoryDisk::new(1);
        let mut writer = start(&disk, 1).unwrap();
        writer.shared.spare_bytes.store(spares, Relaxed);
        writer.shared.share.store(share, Relaxed);
        let mut newest_files = Vec::new();
        for interval in 0..4 {
            for index in 600 * interval..600 * (interval + 1) {
                write(&mut writer, 1, Work::Append(Box::new(entries(1, index..index + 1, 1_000))));
            }
            newest_files.push(disk.segment_files().into_keys().max());
            write(&mut writer, 1, Work::Purge(LogId::new(1, 1, 600 * interval + 599)));
            assert!(disk.bytes() <= share / 2, "{}", disk.bytes());
        }
        assert_eq!(newest_files[2] == newest_files[3], is_reused, "{spares}, {share}: {newest_files:?}");
        write(&mut writer, 0, Work::Shrink(1 << 20));
        assert!(disk.bytes() < 70_000, "{}", disk.bytes());
    }
}
