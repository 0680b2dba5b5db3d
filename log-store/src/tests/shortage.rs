//! The writer waits while room or descriptors are short, and never after a failed sync.

use rustix::io::Errno;

use super::damage::{the_group, written};
use super::disk::{Call, MemoryDisk};
use super::model::{Model, entries, vote};
use super::{group, open, start, start_demanding, write};
use crate::group::Work;
use crate::mark::Mark;

#[test]
fn a_round_goes_on_when_the_shortage_is_over() {
    let shortages = [
        (Call::Create, Errno::MFILE),
        (Call::Create, Errno::NFILE),
        (Call::Write { evidence: false }, Errno::NOSPC),
        (Call::Write { evidence: true }, Errno::DQUOT),
    ];
    for (call, errno) in shortages {
        let disk = MemoryDisk::new(1);
        let (mut model, _, _) = written(&disk);
        let mut writer = start(&disk, 2).unwrap();
        disk.fail(call, 1, errno);
        // The first fits into the segment, and the second needs a new file.
        for bytes in [5_000, 100_000] {
            let work = Work::Append(Box::new(entries(2, model.next()..model.next() + 1, bytes)));
            model.change(&work);
            write(&mut writer, 7, work);
        }
        disk.restart();
        let writer = start_demanding(&disk, 3).unwrap();
        assert_eq!((writer.shared.mark(), Model::of(&the_group(&writer))), (Mark::None, model), "{call:?}");
    }
}

#[test]
fn on_a_full_disk_that_copies_on_write_no_round_is_begun() {
    let disk = MemoryDisk::new(2);
    let mut writer = start(&disk, 1).unwrap();
    write(&mut writer, 1, vote(1));
    let before = disk.segment_files();
    disk.set_room(100_000);
    // Otherwise it would wait.
    writer.shared.queue.close();
    let error = writer.round(&[(group(&writer, 1), vote(2))]).unwrap_err().to_string();
    assert!(error.contains("100000 bytes free"), "{error}");
    assert!(disk.segment_files() == before && Model::of(&group(&writer, 1)).term == 1);
    disk.set_room(10 << 20);
    write(&mut writer, 1, vote(2));
}

#[test]
fn a_failed_sync_is_not_tried_again_even_if_only_room_was_short() {
    for evidence in [false, true] {
        let disk = MemoryDisk::new(3);
        let mut writer = start(&disk, 1).unwrap();
        (1..3).for_each(|term| write(&mut writer, 1, vote(term)));
        disk.fail(Call::Sync { evidence }, 1, Errno::NOSPC);
        writer.round(&[(group(&writer, 1), vote(3))]).unwrap_err();
    }
}

#[test]
fn a_log_without_evidence_opens_on_a_full_disk_and_gets_it_before_its_first_round() {
    let disk = MemoryDisk::new(4);
    let (model, _, _) = written(&disk);
    let disk = disk.without_evidence();
    disk.full_for(u64::MAX);
    assert!(!open(&disk).has_evidence());
    let mut writer = start(&disk, 2).unwrap();
    assert_eq!(Model::of(&the_group(&writer)), model);
    disk.full_for(0);
    write(&mut writer, 7, vote(3));
    disk.restart();
    assert_eq!(start_demanding(&disk, 3).unwrap().shared.mark(), Mark::None);
}

#[test]
fn a_shorter_log_opens_on_a_full_disk_and_stores_its_mark_when_there_is_room() {
    for call in [Call::Create, Call::Write { evidence: false }, Call::Write { evidence: true }] {
        let disk = MemoryDisk::new(5);
        let (_, newest, _) = written(&disk);
        disk.lose(newest);
        disk.fail(call, u64::MAX, Errno::NOSPC);
        assert_eq!(start(&disk, 2).unwrap().shared.mark(), Mark::RolledBack, "{call:?}");
        let mut writer = start(&disk, 3).unwrap();
        assert_eq!(writer.shared.mark(), Mark::RolledBack, "{call:?}");
        disk.fail(call, 0, Errno::NOSPC);
        write(&mut writer, 7, vote(9));
        let writer = start(&disk.without_evidence(), 4).unwrap();
        assert_eq!(
            (writer.shared.mark(), Model::of(&the_group(&writer)).term),
            (Mark::RolledBack, 9),
            "{call:?}"
        );
    }
}
