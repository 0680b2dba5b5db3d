//! Segments are used again, and not while anybody needs them.

use std::sync::atomic::Ordering::Relaxed;

use openraft_adapters::DefaultIds;
use openraft_adapters::engine::LogId;
use openraft_adapters::{IoFlushed, RaftLogStorage, flushed};

use super::disk::MemoryDisk;
use super::model::{Model, entries, vote};
use super::{group, open, start, write};
use crate::entries;
use crate::group::Work;
use crate::writer::Writer;

/// Appends entries of 1,000 bytes and keeps the last 20.
fn append_and_purge(writer: &mut Writer<DefaultIds>, id: u64, indexes: std::ops::Range<u64>) {
    for index in indexes {
        write(writer, id, Work::Append(Box::new(entries(1, index..index + 1, 1_000))));
        if index % 10 == 9 && index >= 20 {
            write(writer, id, Work::Purge(LogId::new(1, 1, index - 20)));
        }
    }
}

#[test]
fn a_log_that_is_purged_takes_no_more_room_after_a_while() {
    let disk = MemoryDisk::new(1);
    let mut writer = start(&disk, 1).unwrap();
    append_and_purge(&mut writer, 1, 0..200);
    let early = disk.bytes();
    append_and_purge(&mut writer, 1, 200..5_000);
    assert!(disk.bytes() <= early, "{} bytes, and {early} before", disk.bytes());
}

#[test]
fn a_group_that_writes_seldom_holds_back_no_segments() {
    let disk = MemoryDisk::new(2);
    let mut writer = start(&disk, 1).unwrap();
    let mut written = 0;
    for id in 10..40 {
        write(&mut writer, id, Work::Append(Box::new(entries(1, 0..2, 30))));
        append_and_purge(&mut writer, 1, written..written + 50);
        written += 50;
    }
    assert!(disk.bytes() < 400_000, "{} bytes for 20,000 live ones", disk.bytes());
    let moved = writer.shared.counters.moved_bytes.load(Relaxed);
    assert!(
        moved > 0 && moved < writer.shared.counters.bytes.load(Relaxed) / 16,
        "{moved} bytes were copied"
    );
    drop(writer);
    let writer = start(&disk, 2).unwrap();
    for id in 10..40 {
        assert_eq!(Model::of(&group(&writer, id)).entries.len(), 2, "group {id}");
    }
}

#[test]
fn a_segment_is_not_used_again_while_a_reader_has_it() {
    let disk = MemoryDisk::new(3);
    let mut writer = start(&disk, 1).unwrap();
    append_and_purge(&mut writer, 1, 0..30);
    let place = group(&writer, 1).index.lock().extents.find(15).unwrap();
    append_and_purge(&mut writer, 1, 30..2_000);
    let mut bytes = Vec::new();
    assert_eq!(entries::read(1, &place, 15, 16, 1, &mut bytes).unwrap(), 16);
    assert_eq!(bytes, entries(1, 15..16, 1_000).encoded()[0]);
}

#[test]
fn a_start_writes_nothing_so_a_full_disk_does_not_prevent_it() {
    let disk = MemoryDisk::new(4);
    let mut writer = start(&disk, 1).unwrap();
    append_and_purge(&mut writer, 1, 0..100);
    let before = Model::of(&group(&writer, 1));
    drop(writer);
    disk.power_for(0);
    let mut writer = start(&disk, 2).unwrap();
    assert_eq!(Model::of(&group(&writer, 1)), before);
    writer.round(&[(group(&writer, 1), vote(2))]).unwrap_err();
}

#[test]
fn a_removed_group_gives_back_its_room_and_may_begin_anew() {
    let mut rooms = Vec::new();
    for gone in [Work::Remove, Work::Purge(LogId::new(1, 1, 199))] {
        let disk = MemoryDisk::new(6);
        let mut writer = start(&disk, 1).unwrap();
        write(&mut writer, 2, Work::Append(Box::new(entries(1, 0..200, 1_000))));
        write(&mut writer, 2, vote(7));
        let next = if matches!(gone, Work::Remove) { 0 } else { 200 };
        write(&mut writer, 2, gone);
        if next == 0 {
            assert_eq!(Model::of(&group(&writer, 2)), Model::default());
        }
        write(&mut writer, 2, Work::Append(Box::new(entries(3, next..next + 2, 10))));
        append_and_purge(&mut writer, 1, 0..2_000);
        rooms.push(disk.bytes());
        drop(writer);
        let again = Model::of(&group(&start(&disk, 2).unwrap(), 2));
        assert_eq!((again.entries.len(), again.term), (2, if next == 0 { 0 } else { 7 }));
    }
    assert!(rooms[0] <= rooms[1], "{rooms:?}: a removal gives back as much as a purge");
}

#[tokio::test]
async fn with_room_again_the_log_goes_on_and_has_acknowledged_nothing_before() {
    let disk = MemoryDisk::new(5);
    let store = open(&disk);
    let log = store.log(1);
    disk.full_for(3);
    // More than fits into the files that there are.
    for first in (0..200).step_by(10) {
        flushed(|io| log.append(entries(1, first..first + 10, 1_000), io)).await.unwrap();
    }
    assert_eq!(log.log_state().await.unwrap().last_log_id, Some(LogId::new(1, 1, 199)));
    disk.full_for(u64::MAX);
    let (tell, told) = std::sync::mpsc::channel();
    log.append(entries(1, 200..201, 10 << 20), IoFlushed::new(move |result| tell.send(result).unwrap()));
    drop((log, store));
    // The store was closed before there was room.
    let error = told.recv().unwrap().unwrap_err().to_string();
    assert!(error.contains("creating the next log file"), "{error}");
    disk.full_for(0);
    assert_eq!(Model::of(&group(&start(&disk, 2).unwrap(), 1)).entries.len(), 200);
}

/// Large group ids and indexes make the points longer than the room that a segment keeps for them.
#[test]
fn the_points_of_many_groups_do_not_grow_past_the_end_of_their_segment() {
    const FIRST: u64 = 1 << 40;
    let disk = MemoryDisk::new(5);
    let mut writer = start(&disk, 1).unwrap();
    writer.sizes = 2 << 20..=2 << 20;
    let ids = u64::MAX - 2_000..u64::MAX;
    let mut write_to_all = |work: &dyn Fn() -> Work<DefaultIds>| {
        let round: Vec<_> = ids.clone().map(|id| (group(&writer, id), work())).collect();
        writer.round(&round).unwrap();
    };
    write_to_all(&|| Work::Purge(LogId::new(1, 1, FIRST - 1)));
    for index in FIRST..FIRST + 3 {
        write_to_all(&|| Work::Append(Box::new(entries(1, index..index + 1, 10))));
    }
    let (newest, mut index) = (writer.journal.newest, 0);
    while writer.journal.newest == newest {
        write(&mut writer, 1, Work::Append(Box::new(entries(1, index..index + 1, 1_000))));
        index += 1;
    }
    drop(writer);
    let writer = start(&disk, 2).unwrap();
    for id in ids {
        assert_eq!(Model::of(&group(&writer, id)).entries.len(), 3, "group {id}");
    }
}

#[test]
fn files_that_have_grown_are_read_and_used_again() {
    let disk = MemoryDisk::new(6);
    let mut writer = start(&disk, 1).unwrap();
    append_and_purge(&mut writer, 1, 0..100);
    let before = Model::of(&group(&writer, 1));
    for segment in writer.journal.segments.values() {
        disk.set_len(segment.file.id(), segment.file.len() as usize + 8_192);
    }
    drop(writer);
    let mut writer = start(&disk, 2).unwrap();
    assert_eq!(Model::of(&group(&writer, 1)), before);
    append_and_purge(&mut writer, 1, 100..300);
    let after = Model::of(&group(&writer, 1));
    drop(writer);
    assert_eq!(Model::of(&group(&start(&disk, 3).unwrap(), 1)), after);
}
