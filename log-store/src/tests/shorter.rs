//! A log that has become shorter is noticed, remembers it, and keeps what is left.

use std::ops::Range;

use openraft_adapters::DefaultIds;
use openraft_adapters::engine::{LogId, SavedVote, Vote};
use openraft_adapters::{RaftLogStorage, flushed};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::damage::{the_group, written};
use super::disk::MemoryDisk;
use super::model::{Model, T, entries, vote};
use super::{group, open, start, start_demanding, write};
use crate::disk::HIGH_WATER_FILES;
use crate::group::Work;
use crate::mark::Mark;
use crate::record::HEAD;
use crate::sectors::BLOCK;
use crate::writer::Writer;

type Harm = fn(&MemoryDisk, u64);

/// What may happen to a file.
const HARMS: [(&str, Harm); 6] = [
    ("empty", |disk, id| disk.set_len(id, 0)),
    ("cut to 16 bytes", |disk, id| disk.set_len(id, 16)),
    ("zeroed", |disk, id| disk.change(id, |bytes| bytes.fill(0))),
    ("gone", MemoryDisk::lose),
    ("first block zeroed", |disk, id| disk.change(id, |bytes| bytes[..BLOCK].fill(0))),
    ("first block unreadable", |disk, id| disk.spoil(id, 0)),
];

fn mark_of(disk: &MemoryDisk) -> Mark {
    start_demanding(disk, 9).unwrap().shared.mark()
}

fn newest_file(writer: &Writer<DefaultIds>) -> u64 {
    writer.journal.segments[&writer.journal.newest.unwrap()].file.id()
}

/// Zeroes the last `blocks` that were written, apart from the copy of the header.
fn lose_last_blocks(disk: &MemoryDisk, id: u64, blocks: usize) {
    disk.change(id, |bytes| {
        let end = bytes.len() - BLOCK;
        let last = bytes[..end].iter().rposition(|byte| *byte != 0).unwrap() / BLOCK;
        bytes[(last + 1).saturating_sub(blocks) * BLOCK..end].fill(0);
    });
}

/// Appends and purges so much that segments could be used again.
fn churn(writer: &mut Writer<DefaultIds>, indexes: Range<u64>) {
    for index in indexes {
        write(writer, 1, Work::Append(Box::new(entries(1, index..index + 1, 3_000))));
        write(writer, 1, Work::Purge(LogId::new(1, 1, index)));
    }
}

#[test]
fn a_log_whose_newest_file_is_lost_is_set_back_for_good_and_keeps_all_its_files() {
    for (name, harm) in HARMS {
        let disk = MemoryDisk::new(1);
        let (_, newest, _) = written(&disk);
        harm(&disk, newest);
        let left = disk.segment_files();
        for nth in 0..3 {
            let mut writer = start(&disk, 2 + nth as u32).unwrap();
            assert_eq!(writer.shared.mark(), Mark::RolledBack, "{name}, start {nth}");
            write(&mut writer, 7, Work::Remove);
            churn(&mut writer, 20 * nth..20 * nth + 20);
        }
        let now = disk.segment_files();
        assert!(left.iter().all(|(id, bytes)| now.get(id) == Some(bytes)), "{name}: a file has changed");
    }
}

#[test]
fn a_log_that_has_lost_all_its_segments_is_set_back() {
    let disk = MemoryDisk::new(2);
    written(&disk);
    disk.segment_files().into_keys().for_each(|id| disk.lose(id));
    assert_eq!(mark_of(&disk), Mark::RolledBack);
}

#[test]
fn the_first_round_of_a_segment_is_never_ambiguous() {
    for seed in 0..20 {
        let disk = MemoryDisk::new(seed);
        let mut writer = start(&disk, 1).unwrap();
        let mut next = 0;
        while writer.journal.newest < Some(2) {
            write(&mut writer, 1, Work::Append(Box::new(entries(1, next..next + 1, 3_000))));
            next += 1;
        }
        disk.restart();
        disk.lose(newest_file(&writer));
        assert_eq!(mark_of(&disk), Mark::RolledBack, "seed {seed}");
    }
}

#[test]
fn when_the_last_blocks_are_lost_in_a_power_failure_only_the_newest_round_can_go_unnoticed() {
    let (mut noticed, mut unnoticed) = (0, 0);
    for seed in 0..600 {
        let (disk, mut random) = (MemoryDisk::new(seed), SmallRng::seed_from_u64(seed));
        let (mut relied_on, mut file) = (0, 0);
        // What a start finds counts as acknowledged too, so the power fails twice: soon after the start, or
        // much later.
        let second = if seed % 2 == 0 { 0..6 } else { 6..60 };
        for (tag, operations) in [(1, random.random_range(30..200)), (2, random.random_range(second))] {
            let mut writer = start(&disk, tag).unwrap();
            relied_on = Model::of(&group(&writer, 1)).next();
            disk.power_for(operations);
            let mut append = |writer: &mut Writer<DefaultIds>, index| {
                let work =
                    Work::Append(Box::new(entries(1, index..index + 1, random.random_range(0..2_500))));
                writer.round(&[(group(writer, 1), work)]).is_ok()
            };
            while append(&mut writer, relied_on) {
                relied_on += 1;
            }
            file = newest_file(&writer);
            drop(writer);
            disk.restart();
        }
        lose_last_blocks(&disk, file, random.random_range(1..=2));
        let writer = start_demanding(&disk, 3).unwrap();
        let lost = relied_on.saturating_sub(Model::of(&group(&writer, 1)).next());
        if writer.shared.mark() == Mark::None {
            assert!(lost <= 1, "seed {seed}: {lost} rounds are lost without a word");
            unnoticed += lost;
        } else {
            noticed += 1;
        }
    }
    assert!(noticed > 200 && unnoticed > 0, "{noticed} noticed, {unnoticed} not");
}

#[test]
fn without_a_power_failure_the_loss_of_the_newest_round_is_noticed_too() {
    let disk = MemoryDisk::new(3);
    let mut writer = start(&disk, 1).unwrap();
    write(&mut writer, 1, vote(1));
    let before = disk.segment_files();
    write(&mut writer, 1, vote(2));
    let file = newest_file(&writer);
    disk.change(file, |bytes| bytes.copy_from_slice(&before[&file]));
    assert_eq!(mark_of(&disk), Mark::RolledBack);
}

#[test]
fn a_start_names_the_round_that_it_has_found_behind_the_evidence() {
    let disk = MemoryDisk::new(4);
    let mut writer = start(&disk, 1).unwrap();
    write(&mut writer, 1, vote(1));
    let (before, file) = (disk.segment_files(), newest_file(&writer));
    // The process is killed between the write and the sync.
    disk.power_for(1);
    writer.round(&[(group(&writer, 1), vote(2))]).unwrap_err();
    disk.power_for(u64::MAX);
    assert_eq!(Model::of(&group(&start(&disk, 2).unwrap(), 1)).term, 2);
    disk.restart();
    disk.change(file, |bytes| bytes.copy_from_slice(&before[&file]));
    assert_eq!(mark_of(&disk), Mark::RolledBack);
}

#[test]
fn one_file_of_the_evidence_is_enough_and_a_start_writes_the_other_again() {
    for (name, harm) in HARMS {
        for [first, second] in [HIGH_WATER_FILES, [HIGH_WATER_FILES[1], HIGH_WATER_FILES[0]]] {
            let disk = MemoryDisk::new(5);
            let (model, newest, _) = written(&disk);
            harm(&disk, first);
            let shorter = disk.copy();
            shorter.lose(newest);
            assert_eq!(start(&shorter, 2).unwrap().shared.mark(), Mark::RolledBack, "{name}");

            assert_eq!(mark_of(&disk), Mark::None, "{name}");
            harm(&disk, second);
            let writer = start_demanding(&disk, 2).unwrap();
            assert_eq!((writer.shared.mark(), Model::of(&the_group(&writer))), (Mark::None, model), "{name}");
        }
    }
}

#[test]
fn a_log_without_any_evidence_is_set_back_only_if_it_is_known_to_have_had_some() {
    for (name, harm) in HARMS {
        let disk = MemoryDisk::new(6);
        written(&disk);
        HIGH_WATER_FILES.into_iter().for_each(|id| harm(&disk, id));
        let old = disk.copy();
        assert_eq!([mark_of(&disk), mark_of(&disk)], [Mark::RolledBack; 2], "{name}");
        assert_eq!([start(&old, 2).unwrap().shared.mark(), mark_of(&old)], [Mark::None; 2], "{name}");
    }
}

#[test]
fn a_power_failure_while_the_mark_is_stored_does_not_take_it_away() {
    let losses: [Harm; 3] = [
        MemoryDisk::lose,
        |disk, id| disk.set_len(id, HEAD),
        |disk, _| HIGH_WATER_FILES.into_iter().for_each(|id| disk.lose(id)),
    ];
    for seed in 0..300 {
        let disk = MemoryDisk::new(seed);
        let (_, newest, _) = written(&disk);
        losses[seed as usize % 3](&disk, newest);
        disk.power_for(seed / 3 % 20);
        drop(start_demanding(&disk, 2));
        disk.restart();
        assert_eq!(mark_of(&disk), Mark::RolledBack, "seed {seed}");
    }
}

#[test]
fn a_recovery_takes_the_mark_away_and_frees_the_files() {
    let disk = MemoryDisk::new(7);
    let (_, newest, _) = written(&disk);
    disk.set_len(newest, HEAD);
    let mut writer = start(&disk, 2).unwrap();
    write(&mut writer, 0, Work::Mark(Mark::None));
    assert!(!disk.segment_files().contains_key(&newest));
    assert_eq!(mark_of(&disk), Mark::None);
}

#[tokio::test]
async fn a_vote_that_is_set_back_marks_all_groups_until_a_recovery() {
    let (disk, known) = (MemoryDisk::new(8), Vote::new(3, 1));
    let store = open(&disk);
    let (log, other) = (store.log(1), store.log(2));
    let contradicted = SavedVote::contradicted(known);
    flushed(|io| store.log(3).save_vote(contradicted, io)).await.unwrap();
    assert!(!other.is_set_back() && !store.has_lost_votes(), "a contradiction concerns one group");
    let saved = flushed(|io| {
        log.save_vote(SavedVote::set_back(known), io);
        assert!(other.is_set_back(), "before it is durable");
    });
    saved.await.unwrap();
    drop((log, other, store));
    disk.restart();

    let votes = async |store: &crate::LogStore<T>| {
        let mut votes = Vec::new();
        for group in 1..=3 {
            votes.push(store.log(group).log_state().await.unwrap().vote);
        }
        votes
    };
    let store = open(&disk);
    assert!(store.is_set_back() && store.has_lost_votes() && store.log(2).is_set_back());
    let unknown = Vote::default();
    assert_eq!(votes(&store).await, [SavedVote::set_back(known), SavedVote::set_back(unknown), contradicted]);
    store.forget_lost_votes().await.unwrap();
    drop(store);
    assert_eq!(votes(&open(&disk)).await, [known.into(), unknown.into(), contradicted]);
}

#[tokio::test]
async fn the_store_can_be_marked_although_a_group_has_stopped_writing() {
    let disk = MemoryDisk::new(9);
    let store = open(&disk);
    flushed(|io| store.log(0).append(entries(1, 5..6, 10), io)).await.unwrap_err();
    store.mark_set_back().await.unwrap();
    drop(store);
    disk.restart();
    assert_eq!(mark_of(&disk), Mark::RolledBack);
}
