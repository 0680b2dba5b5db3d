//! Damaged files: what a changed bit or a lost sector costs, and the repair of entries.

use std::sync::Arc;

use openraft_adapters::DefaultIds;
use openraft_adapters::engine::{LogId, Vote};
use openraft_adapters::{Entry, EntryPayload, EntryRange, RaftLogStorage, ReadError, flushed};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::disk::MemoryDisk;
use super::model::{Model, T, entries, proposal, vote};
use super::{open, start};
use crate::group::{Group, Work};
use crate::mark::Mark;
use crate::record::{HEAD, Head, Kind, Seed};
use crate::sectors::{BLOCK, PAYLOAD, SECTOR};
use crate::writer::Writer;

/// Writes a log of one group that ends in the middle of a segment. Returns what it holds, and the numbers of
/// the files of the newest segment and of an older one.
pub(super) fn written(disk: &MemoryDisk) -> (Model, u64, u64) {
    let mut writer = start(disk, 1).unwrap();
    let mut model = Model::default();
    let mut write = |writer: &mut Writer<DefaultIds>, work| {
        model.change(&work);
        writer.round(&[(the_group(writer), work)]).unwrap();
    };
    write(&mut writer, vote(1));
    let mut next = 0;
    while writer.journal.next_number < 4 {
        write(&mut writer, Work::Append(Box::new(entries(1, next..next + 3, 700))));
        next += 3;
    }
    write(&mut writer, Work::Purge(LogId::new(1, 1, 2)));
    write(&mut writer, vote(2));
    write(&mut writer, Work::Append(Box::new(entries(2, next..next + 1, 30))));
    let files: Vec<u64> = writer.journal.segments.values().map(|segment| segment.file.id()).collect();
    (model, *files.last().unwrap(), files[0])
}

pub(super) fn the_group(writer: &Writer<DefaultIds>) -> Arc<Group<DefaultIds>> {
    writer.shared.groups.lock().entry(7).or_insert_with(|| Group::new(7)).clone()
}

/// Checks that the log of the group is `model`, except for entries that are known to be damaged. Returns
/// these.
pub(super) fn damaged_entries(group: &Group<DefaultIds>, model: &Model) -> Result<Vec<u64>, String> {
    let state = group.state.lock().to_log_state().unwrap();
    let last = model.entries.last().map(|(log_id, _)| *log_id).or(model.purged);
    let (found, known) =
        ((state.vote.vote.term, state.purged, state.last_log_id), (model.term, model.purged, last));
    if found != known {
        return Err(format!("the log has {found:?} instead of {known:?}"));
    }
    let mut damaged = Vec::new();
    for (log_id, data) in &model.entries {
        match crate::log::read::<T>(group, log_id.index..log_id.index + 1, u64::MAX, || true) {
            Ok(entries) => {
                let whole = entries.iter().all(|entry| entry.log_id == *log_id && proposal(entry) == *data);
                assert!(whole && !entries.is_empty(), "{log_id} is served as {entries:?}");
            }
            Err(_) => damaged.push(log_id.index),
        }
    }
    let known: Vec<u64> = group.index.lock().corrupt.to_vec().into_iter().flatten().collect();
    assert_eq!(damaged, known, "what cannot be read must be known to be damaged");
    Ok(damaged)
}

#[test]
fn a_changed_bit_in_the_newest_segment_costs_no_more_than_the_entries_of_one_record() {
    let disk = MemoryDisk::new(1);
    let (model, newest, _) = written(&disk);
    let mut damaged = 0;
    for byte in 0..disk.again().open(newest).unwrap().len() as usize {
        let copy = disk.copy();
        copy.change(newest, |bytes| bytes[byte] ^= 1 << (byte % 8));
        let writer = start(&copy, 2).unwrap_or_else(|error| panic!("byte {byte}: {error}"));
        let lost = damaged_entries(&the_group(&writer), &model);
        let lost = lost.unwrap_or_else(|error| panic!("byte {byte}: {error}"));
        assert!(lost.len() <= 3, "byte {byte}: {lost:?}");
        damaged += usize::from(!lost.is_empty());
    }
    assert!(damaged > 2_000, "{damaged}");
}

/// If the outline's size is a power of two, one bit makes the record before it reach exactly to the end of the round.
#[test]
fn a_changed_length_never_passes_a_vote_off_as_a_corrupt_outline() {
    // Longer group ids make the outline grow byte by byte.
    for (groups, term) in [(2, 5), (2, 1 << 21), (3, 5)] {
        for id_bytes in 0..9 {
            let disk = MemoryDisk::new(1);
            let mut writer = start(&disk, 1).unwrap();
            let mut ids: Vec<u64> = (2..=groups).collect();
            ids.push(1 << (7 * id_bytes));
            let votes: Vec<_> = ids.iter().map(|id| (super::group(&writer, *id), vote(term))).collect();
            writer.round(&votes).unwrap();
            let file = writer.journal.segments.values().next().unwrap().file.id();
            drop((votes, writer));

            for byte in 0..SECTOR {
                let copy = disk.copy();
                copy.change(file, |bytes| bytes[byte] ^= 64);
                let writer = start(&copy, 2).unwrap();
                for id in &ids {
                    let found = Model::of(&super::group(&writer, *id)).term;
                    assert_eq!(found, term, "group {id} of {ids:?}, byte {byte}");
                }
            }
        }
    }
}

/// A lost sector shows what the file held in its earlier use, which may be an outline that reaches to the end of the round.
#[test]
fn an_old_outline_in_a_lost_sector_never_stands_in_for_the_end_of_a_round() {
    let head_at = |bytes: &[u8], at: usize| Head::unchecked(bytes[at..].first_chunk().unwrap());
    let mut tried_count = 0;
    for entry_bytes in PAYLOAD / 2..PAYLOAD {
        let disk = MemoryDisk::new(1);
        let mut writer = start(&disk, 1).unwrap();
        let append = Work::Append(Box::new(entries(1, 0..1, entry_bytes)));
        writer.round(&[(the_group(&writer), append), (the_group(&writer), vote(5))]).unwrap();
        let file = writer.journal.segments.values().next().unwrap().file.id();
        drop(writer);

        let mut is_replaced = false;
        disk.change(file, |bytes| {
            let Some(vote) = head_at(bytes, SECTOR).filter(|head| head.kind == Kind::Vote) else { return };
            let outline = head_at(bytes, SECTOR + HEAD + vote.len as usize).unwrap();
            let old = Head { len: vote.len + HEAD as u32 + outline.len, ..outline };
            bytes[SECTOR..2 * SECTOR].fill(0);
            bytes[SECTOR..][..HEAD].copy_from_slice(&old.seal(Seed::default(), 0, []));
            is_replaced = true;
        });
        if is_replaced {
            tried_count += 1;
            let writer = start(&disk, 2).unwrap();
            assert!(Model::of(&the_group(&writer)).entries.is_empty(), "half of the round was accepted");
        }
    }
    assert!(tried_count > 0);
}

#[test]
fn a_round_survives_the_loss_of_the_sector_that_follows_the_length_of_its_outline() {
    let mut tried_count = 0;
    for entry_bytes in PAYLOAD / 2..PAYLOAD {
        let disk = MemoryDisk::new(1);
        let mut writer = start(&disk, 1).unwrap();
        writer.round(&[(the_group(&writer), Work::Append(Box::new(entries(1, 0..1, entry_bytes))))]).unwrap();
        let file = writer.journal.segments.values().next().unwrap().file.id();
        drop(writer);

        let mut is_lost = false;
        disk.change(file, |bytes| {
            // The length and the checksum are then at the end of the first sector.
            if bytes[SECTOR..].starts_with(&(Kind::Outline as u32).to_le_bytes()) {
                bytes[SECTOR..2 * SECTOR].fill(0);
                is_lost = true;
            }
        });
        if is_lost {
            tried_count += 1;
            let writer = start(&disk, 2).unwrap();
            assert_eq!(Model::of(&the_group(&writer)).entries.len(), 1, "{entry_bytes} bytes");
        }
    }
    assert!(tried_count > 0);
}

#[test]
fn a_small_round_survives_damage_to_both_its_outline_and_its_stamp() {
    let disk = MemoryDisk::new(1);
    let mut writer = start(&disk, 1).unwrap();
    writer.round(&[(the_group(&writer), vote(5))]).unwrap();
    let file = writer.journal.segments.values().next().unwrap().file.id();
    drop(writer);
    disk.change(file, |bytes| {
        let last_of_outline = bytes[..PAYLOAD].iter().rposition(|byte| *byte != 0).unwrap();
        bytes[last_of_outline] ^= 1;
        bytes[PAYLOAD] ^= 2;
    });
    assert_eq!(Model::of(&the_group(&start(&disk, 2).unwrap())).term, 5);
}

#[test]
fn a_lost_sector_costs_only_entries_if_the_outline_of_its_round_is_elsewhere() {
    let disk = MemoryDisk::new(2);
    let (model, newest, _) = written(&disk);
    // The last three rounds share the last sector or two. If it is lost, they look like rounds that were
    // never written.
    for sector in 0..4 {
        let copy = disk.copy();
        copy.change(newest, |bytes| bytes[sector * SECTOR..][..SECTOR].fill(0));
        let writer = start(&copy, 2).unwrap();
        damaged_entries(&the_group(&writer), &model).unwrap();
        assert_eq!(writer.shared.mark(), Mark::None);
    }
}

#[test]
fn a_store_that_may_have_lost_votes_says_so_at_every_start() {
    let disk = MemoryDisk::new(2);
    let mut writer = start(&disk, 1).unwrap();
    for term in 1..50 {
        super::write(&mut writer, 7, vote(term));
    }
    let file = writer.journal.segments.values().next().unwrap().file.id();
    drop(writer);
    // With evidence, the store would know more: that it was set back.
    let disk = disk.without_evidence();
    disk.change(file, |bytes| bytes[5 * SECTOR..][..SECTOR].fill(0));
    let mut next = 0;
    for tag in 2..5 {
        let mut writer = start(&disk, tag).unwrap();
        assert_eq!(writer.shared.mark(), Mark::LostVotes);
        let term = Model::of(&the_group(&writer)).term;
        assert!((5..40).contains(&term), "what is known is of before the damage: {term}");
        let number = writer.journal.next_number;
        while writer.journal.next_number < number + 2 {
            super::write(&mut writer, 7, Work::Append(Box::new(entries(50, next..next + 1, 700))));
            next += 1;
        }
    }
    let mut writer = start(&disk, 5).unwrap();
    super::write(&mut writer, 7, Work::Mark(Mark::None));
    assert_eq!(start(&disk, 6).unwrap().shared.mark(), Mark::None, "unless it does not matter any more");
}

#[test]
fn a_changed_bit_in_an_older_segment_is_reported_where_it_is_read_and_hides_no_other_record() {
    let disk = MemoryDisk::new(3);
    let (model, _, old) = written(&disk);
    disk.change(old, |bytes| bytes[5_000] ^= 1);
    let writer = start(&disk, 2).unwrap();
    let group = the_group(&writer);
    let lost = damaged_entries(&group, &model).unwrap();
    assert_eq!(lost.len(), 3, "{lost:?} were in one record");
    let error =
        crate::log::read::<T>(&group, lost[0]..lost[0] + 1, u64::MAX, || true).unwrap_err().to_string();
    assert!(
        error.contains("of group 7") && error.contains(&format!("file {old} is corrupt at byte ")),
        "{error}"
    );
}

#[test]
fn the_entries_of_a_removed_file_are_known_to_be_lost() {
    let disk = MemoryDisk::new(4);
    let (model, _, old) = written(&disk);
    disk.again().remove(old).unwrap();
    let writer = start(&disk, 2).unwrap();
    let lost = damaged_entries(&the_group(&writer), &model).unwrap();
    assert!(!lost.is_empty() && lost.len() < model.entries.len(), "{lost:?}");
}

#[test]
fn repaired_entries_are_read_again_also_after_a_start() {
    let mut random = SmallRng::seed_from_u64(9);
    let (mut repairs, mut refused) = (0, 0);
    for seed in 0..60 {
        let disk = MemoryDisk::new(seed);
        let (mut model, _, _) = written(&disk);
        for _ in 0..4 {
            let files = disk.again().list().unwrap();
            for _ in 0..random.random_range(1..4) {
                let file = files[random.random_range(0..files.len())];
                let len = disk.again().open(file).unwrap().len() as usize;
                let byte = random.random_range(0..len);
                disk.change(file, |bytes| bytes[byte] ^= 1);
            }
            let mut writer = start(&disk, random.random()).unwrap();
            if writer.shared.mark() != Mark::None {
                // A round and its outline were hit.
                refused += 1;
                break;
            }
            let group = the_group(&writer);
            for index in damaged_entries(&group, &model).unwrap() {
                let (log_id, data) = &model.entries[(index - model.first()) as usize];
                let entry = Entry::new(*log_id, EntryPayload::Normal(data.clone().into()));
                let repair = Work::Repair(Box::new(EntryRange::<T>::from_entries(vec![entry])));
                writer.round(&[(group.clone(), repair)]).unwrap();
                repairs += 1;
            }
            assert_eq!(damaged_entries(&group, &model), Ok(vec![]));
            let next = Work::Append(Box::new(entries(2, model.next()..model.next() + 4, 300)));
            model.change(&next);
            writer.round(&[(group, next)]).unwrap();
        }
    }
    assert!(repairs > 50 && refused < 10, "{repairs} repairs, {refused} times refused");
}

#[test]
fn an_entry_of_another_leader_repairs_nothing() {
    let disk = MemoryDisk::new(8);
    written(&disk);
    let mut writer = start(&disk, 2).unwrap();
    let group = the_group(&writer);
    let refused = writer.round(&[(group, Work::Repair(Box::new(entries(9, 5..6, 10))))]).unwrap();
    assert!(refused[&0].to_string().contains("instead of"), "{refused:?}");
}

#[test]
fn a_file_that_has_lost_its_end_is_reported() {
    let disk = MemoryDisk::new(6);
    let (model, newest, _) = written(&disk);
    for disk in [disk.copy(), disk.without_evidence()] {
        for len in [HEAD, SECTOR, 3 * BLOCK, 3 * BLOCK + 1] {
            let copy = disk.copy();
            copy.set_len(newest, len);
            let store = open(&copy);
            let said = store.damage()[0].to_string();
            assert!(said.contains(&format!("file {newest} is corrupt at byte {len}")), "{said}");
            // The longer ones end behind the last round.
            assert_eq!(store.is_set_back(), len <= SECTOR, "{len} bytes");
            if !store.is_set_back() {
                drop(store);
                assert_eq!(Model::of(&the_group(&start(&copy, 2).unwrap())), model);
            }
        }
    }
}

#[test]
fn without_evidence_the_stamps_tell_damage_from_a_torn_end() {
    let disk = MemoryDisk::new(1);
    let (model, newest, _) = written(&disk);
    for byte in (0..BLOCK).step_by(7) {
        let copy = disk.without_evidence();
        copy.change(newest, |bytes| bytes[byte] ^= 1);
        let lost = damaged_entries(&the_group(&start(&copy, 2).unwrap()), &model);
        assert!(lost.as_ref().is_ok_and(|lost| lost.len() <= 3), "byte {byte}: {lost:?}");
    }
}

#[test]
fn a_repair_that_a_purge_has_overtaken_stores_what_is_left_of_it() {
    let disk = MemoryDisk::new(8);
    let (mut model, _, _) = written(&disk);
    let mut writer = start(&disk, 2).unwrap();
    let (purged, partly_purged) = (model.copy(0, 2), model.copy(1, 4));
    for work in [
        Work::Purge(model.entries[2].0),
        Work::Repair(Box::new(purged)),
        Work::Repair(Box::new(partly_purged)),
    ] {
        model.change(&work);
        let refused = writer.round(&[(the_group(&writer), work)]).unwrap();
        assert!(refused.is_empty(), "{refused:?}");
    }
    assert_eq!(Model::of(&the_group(&writer)), model);
    drop(writer);
    assert_eq!(Model::of(&the_group(&start(&disk, 3).unwrap())), model);
}

#[test]
fn a_first_sector_that_was_never_written_does_not_bring_back_the_earlier_use_of_the_file() {
    let disk = MemoryDisk::new(7);
    let mut writer = start(&disk, 1).unwrap();
    let mut next = 0;
    let mut write = |writer: &mut Writer<DefaultIds>| {
        let group = the_group(writer);
        writer.round(&[(group.clone(), Work::Append(Box::new(entries(1, next..next + 1, 700))))]).unwrap();
        writer.round(&[(group, Work::Purge(LogId::new(1, 1, next)))]).unwrap();
        next += 1;
    };
    let earlier = loop {
        write(&mut writer);
        let (number, segment) = writer.journal.segments.last_key_value().unwrap();
        let file = segment.file.id();
        let sector = disk.again().open(file).unwrap();
        let mut bytes = [0; SECTOR];
        sector.read(&mut bytes, 0).unwrap();
        if *number == 1 {
            continue;
        }
        break bytes;
    };
    // Until the same file is used again.
    let file = writer.journal.segments.last_key_value().unwrap().1.file.id();
    let number = writer.journal.next_number;
    while writer.journal.next_number == number
        || writer.journal.segments.last_key_value().unwrap().1.file.id() != file
    {
        write(&mut writer);
    }
    write(&mut writer);
    let known = the_group(&writer).state.lock().to_log_state().unwrap();
    drop(writer);
    disk.change(file, |bytes| bytes[..SECTOR].copy_from_slice(&earlier));
    let found = the_group(&start(&disk, 2).unwrap()).state.lock().to_log_state().unwrap();
    assert_eq!((found.purged, found.last_log_id), (known.purged, known.last_log_id));
}

#[tokio::test]
async fn after_a_failed_write_every_later_one_fails_with_the_same_cause() {
    let disk = MemoryDisk::new(5);
    let store = open(&disk);
    let (log, other) = (store.log(1), store.log(2));
    flushed(|io| log.save_vote(Vote::new(1, 1).into(), io)).await.unwrap();
    disk.power_for(0);
    let first = flushed(|io| log.save_vote(Vote::new(2, 1).into(), io)).await.unwrap_err();
    assert!(first.to_string().contains("the power is off"), "{first}");
    // The disk works again, but what it has kept is not known.
    disk.power_for(u64::MAX);
    assert_eq!(flushed(|io| other.save_vote(Vote::new(3, 1).into(), io)).await.unwrap_err(), first);
    assert_eq!(log.reader().read(0..1, 0).await.unwrap_err(), ReadError::Storage(first));
}
