//! Blocks that the disk cannot read are damage, and never the end of the log.

use openraft_adapters::engine::LogId;

use super::damage::{damaged_entries, the_group};
use super::disk::MemoryDisk;
use super::model::{Model, entries, vote};
use super::{start, write};
use crate::group::Work;
use crate::mark::Mark;
use crate::sectors::{BLOCK, PAYLOAD, SECTOR};

/// Two segments with a round for each entry, which takes more than two blocks. Returns the log and the two
/// files.
fn large_entries(disk: &MemoryDisk) -> (Model, [u64; 2]) {
    let (mut writer, mut model) = (start(disk, 1).unwrap(), Model::default());
    writer.sizes = 64 << 10..=64 << 10;
    for index in 0..8 {
        let work = Work::Append(Box::new(entries(1, index..index + 1, 10_000)));
        model.change(&work);
        write(&mut writer, 7, work);
    }
    let files: Vec<u64> = writer.journal.segments.values().map(|segment| segment.file.id()).collect();
    (model, files.try_into().unwrap())
}

#[test]
fn entries_in_an_unreadable_block_are_damaged_and_can_be_repaired() {
    for (segment, block, expected) in [(0, 0, &[0][..]), (0, 2, &[0, 1]), (0, 3, &[1]), (1, 1, &[5])] {
        let disk = MemoryDisk::new(1);
        let (model, files) = large_entries(&disk);
        disk.spoil(files[segment], block);
        let mut writer = start(&disk, 2).unwrap();
        assert_eq!(writer.shared.mark(), Mark::None);
        let damaged = damaged_entries(&the_group(&writer), &model).unwrap();
        assert_eq!(damaged, expected, "block {block} of segment {segment}");
        for index in damaged {
            write(&mut writer, 7, Work::Repair(Box::new(model.copy(index as usize, 1))));
        }
        assert_eq!(Model::of(&the_group(&start(&disk, 3).unwrap())), model);
    }
}

#[test]
fn an_unreadable_block_in_the_unused_part_costs_only_the_file() {
    for block in [10, 15] {
        let disk = MemoryDisk::new(2);
        let (model, [_, newest]) = large_entries(&disk);
        disk.spoil(newest, block);
        let mut writer = start(&disk, 2).unwrap();
        assert_eq!((writer.shared.mark(), Model::of(&the_group(&writer))), (Mark::None, model));
        write(&mut writer, 7, Work::Purge(LogId::new(1, 1, 7)));
        assert!(!disk.segment_files().contains_key(&newest), "it is not used again");
    }
}

#[test]
fn a_file_whose_headers_cannot_be_read_is_left_alone() {
    let disk = MemoryDisk::new(3);
    let (model, [old, _]) = large_entries(&disk);
    [0, 15].into_iter().for_each(|block| disk.spoil(old, block));
    let error = start(&disk.without_evidence(), 2).err().unwrap();
    assert!(error.contains("segment header is unreadable"), "it may be the newest one: {error}");
    let writer = start(&disk, 2).unwrap();
    assert_eq!(damaged_entries(&the_group(&writer), &model), Ok(vec![0, 1, 2, 3, 4]));
    assert!(writer.shared.mark() == Mark::None && disk.segment_files().contains_key(&old));
}

#[test]
fn a_block_that_is_unreadable_or_cut_off_is_never_a_torn_end() {
    const BLOCK_PAYLOAD: u64 = (BLOCK / SECTOR * PAYLOAD) as u64;
    let mut at_a_boundary = 0;
    // The last round begins before the second block, and then exactly with it.
    for bytes in 3_700..3_900 {
        let disk = MemoryDisk::new(4);
        let mut writer = start(&disk, 1).unwrap();
        write(&mut writer, 7, Work::Append(Box::new(entries(1, 0..1, bytes))));
        let (segment, end) = (writer.journal.segments[&1].clone(), writer.journal.last_round);
        let mut rounds = crate::rounds::Rounds::new(&segment);
        while rounds.next(|_| Ok::<_, crate::OpenError>(())).unwrap() {}
        assert_eq!(rounds.ordinal, end.round);
        if !(BLOCK_PAYLOAD - 60..=BLOCK_PAYLOAD).contains(&rounds.at) {
            continue;
        }
        at_a_boundary += u32::from(rounds.at == BLOCK_PAYLOAD);
        write(&mut writer, 7, vote(2));
        // As if the evidence had not reached this round.
        let (unreadable, cut) = (disk.without_evidence(), disk.without_evidence());
        unreadable.spoil(segment.file.id(), 1);
        cut.set_len(segment.file.id(), BLOCK);
        for disk in [unreadable, cut] {
            let writer = start(&disk, 2).unwrap();
            let has_vote = Model::of(&the_group(&writer)).term == 2;
            assert!(has_vote || writer.shared.mark() == Mark::LostVotes, "{bytes} bytes");
        }
    }
    assert_eq!(at_a_boundary, 1);
}
