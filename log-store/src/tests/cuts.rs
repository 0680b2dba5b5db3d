//! Power failures at random moments of random histories. Whatever subset of the unsynced writes survives, a
//! start finds all that was acknowledged, and of the round that was under way either everything or nothing.
//! No cut marks the store.
//!
//! The usual tests make a few hundred cuts. This makes 10,000:
//!
//! ```text
//! CUTS=10000 cargo test --release -p openraft-log-store cuts
//! ```

use std::ops::{Range, RangeInclusive};

use openraft_adapters::DefaultIds;
use openraft_adapters::engine::LogId;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::disk::MemoryDisk;
use super::model::{Model, entries, vote};
use super::{group, start, start_demanding};
use crate::group::Work;
use crate::mark::Mark;
use crate::writer::Writer;

/// The dimensions of a history.
struct Shape {
    groups: Range<u64>,
    /// The most writes in a round.
    writes: usize,
    segment_bytes: RangeInclusive<u64>,
    /// How far a snapshot from the leader is ahead of the log.
    jump: u64,
}

/// Segments are often full, and are used again.
const SMALL: Shape = Shape { groups: 0..4, writes: 5, segment_bytes: 16 << 10..=64 << 10, jump: 3 };
/// Many groups have points to store at the end of a segment, and ids and indexes have long encodings.
const WIDE: Shape =
    Shape { groups: u64::MAX - 40..u64::MAX, writes: 30, segment_bytes: 512 << 10..=1 << 20, jump: 1 << 50 };

/// The number of power failures in a row on the same disk.
const CUTS_EACH: u64 = 10;

fn cuts() -> u64 {
    std::env::var("CUTS").map_or(400, |cuts| cuts.parse().expect("CUTS must be a number"))
}

/// What the cuts have met, so that the test can say that nothing was left out.
#[derive(Debug, Default)]
struct Seen {
    kept: u64,
    lost: u64,
    segments: u64,
    moved: u64,
    cut_starts: u64,
}

/// One write to the log that `model` describes.
fn random_work(shape: &Shape, random: &mut SmallRng, model: &Model) -> Work<DefaultIds> {
    let (first, next) = (model.first(), model.next());
    let term = model.term.max(1);
    match random.random_range(0..20) {
        0..=1 => vote(term + 1),
        2 => Work::Committed(LogId::new(term, 1, next)),
        3 if next > first => Work::Truncate(random.random_range(first.max(next.saturating_sub(5))..=next)),
        4..=5 if next > first => {
            let at = random.random_range(0..model.entries.len());
            Work::Purge(model.entries[at].0)
        }
        6 if random.random_bool(0.2) => Work::Purge(LogId::new(term, 1, next + shape.jump)),
        7 if random.random_bool(0.1) => Work::Remove,
        8 if next > first => {
            let from = random.random_range(0..model.entries.len());
            Work::Repair(Box::new(model.copy(from, random.random_range(1..5))))
        }
        9 if random.random_bool(0.3) => Work::Shrink(1 << 20),
        _ => {
            let bytes = [10, 200, 2_000, 9_000][random.random_range(0..100usize).saturating_sub(60) / 11];
            Work::Append(Box::new(entries(term, next..next + random.random_range(1..5), bytes)))
        }
    }
}

/// One round: the writes, and what the groups hold after them.
fn random_round(
    shape: &Shape,
    random: &mut SmallRng,
    before: &[Model],
) -> (Vec<(u64, Work<DefaultIds>)>, Vec<Model>) {
    let (mut after, last) = (before.to_vec(), before.len() - 1);
    let mut round = Vec::new();
    for _ in 0..random.random_range(1..=shape.writes) {
        // The last group writes seldom, so that its entries hold back old segments.
        let group = if random.random_bool(0.02) { last } else { random.random_range(0..last) };
        let model = &mut after[group];
        let work = random_work(shape, random, model);
        model.change(&work);
        round.push((shape.groups.start + group as u64, work));
    }
    (round, after)
}

fn found(shape: &Shape, writer: &Writer<DefaultIds>) -> Vec<Model> {
    shape
        .groups
        .clone()
        .map(|id| writer.shared.groups.lock().get(&id).map_or_else(Model::default, |group| Model::of(group)))
        .collect()
}

/// Writes until the power fails, several times.
fn history(shape: &Shape, seed: u64, disk: &MemoryDisk, seen: &mut Seen) -> Result<(), String> {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut models = vec![Model::default(); shape.groups.clone().count()];
    for cut in 0..CUTS_EACH {
        disk.power_for(random.random_range(0..200));
        let mut writer = match start_demanding(disk, random.random()) {
            Ok(writer) => writer,
            Err(_) if disk.is_off() => {
                disk.restart();
                continue;
            }
            Err(error) => return Err(error),
        };
        writer.sizes = shape.segment_bytes.clone();
        let after = loop {
            let (round, after) = random_round(shape, &mut random, &models);
            let round: Vec<_> = round.into_iter().map(|(id, work)| (group(&writer, id), work)).collect();
            match writer.round(&round) {
                Ok(refused) if refused.is_empty() => models = after,
                Err(_) if disk.is_off() => break after,
                other => return Err(format!("before cut {cut}, a round ended with {other:?}")),
            }
        };
        seen.segments = seen.segments.max(writer.journal.next_number);
        seen.moved += writer.shared.counters.moved_bytes.load(std::sync::atomic::Ordering::Relaxed);
        drop(writer);
        disk.restart();
        if random.random_bool(0.3) {
            // The power fails again, while the start brings the evidence up to date.
            disk.power_for(random.random_range(0..4));
            seen.cut_starts += u64::from(start_demanding(disk, random.random()).is_err());
            disk.restart();
        }
        let writer = start_demanding(disk, random.random())?;
        if writer.shared.mark() != Mark::None {
            return Err(format!("cut {cut} has marked a sound store"));
        }
        let found = found(shape, &writer);
        if found == after {
            seen.kept += 1;
        } else if found == models {
            seen.lost += 1;
        } else {
            return Err(format!(
                "after cut {cut}, the logs hold neither what was acknowledged nor one round more"
            ));
        }
        models = found;
    }
    Ok(())
}

#[test]
fn a_power_failure_loses_nothing_acknowledged() {
    let mut seen = Seen::default();
    for seed in 0..cuts() / CUTS_EACH {
        let shape = if seed % 10 == 9 { WIDE } else { SMALL };
        if let Err(error) = history(&shape, seed, &MemoryDisk::new(seed), &mut seen) {
            panic!("seed {seed}: {error}");
        }
    }
    println!("{seen:?}");
    assert!(seen.kept > 0 && seen.lost > 0 && seen.segments > 10 && seen.moved > 0, "{seen:?}");
    assert!(seen.cut_starts > 0, "{seen:?}");
}

#[test]
fn a_second_power_failure_after_a_torn_end_loses_nothing_either() {
    let mut torn = 0;
    for seed in 0..400 {
        let disk = MemoryDisk::new(seed);
        let mut writer = start(&disk, 1).unwrap();
        // There are no live entries, so only the vote holds the segment.
        writer.round(&[(group(&writer, 1), vote(7))]).unwrap();
        disk.power_for(1);
        writer.round(&[(group(&writer, 1), Work::Append(Box::new(entries(7, 0..3, 2_000))))]).unwrap_err();
        drop(writer);
        disk.restart();
        let mut writer = start(&disk, 2).unwrap();
        torn += u64::from(writer.journal.active.is_none());
        disk.power_for(seed % 8);
        let written = writer.round(&[(group(&writer, 1), vote(8))]).is_ok();
        drop(writer);
        disk.restart();
        let writer = start_demanding(&disk, 3).unwrap();
        assert_eq!(writer.shared.mark(), Mark::None, "seed {seed}");
        let term = Model::of(&group(&writer, 1)).term;
        assert!(term == 8 || (term == 7 && !written), "seed {seed}: term {term}");
    }
    assert!(torn > 50, "{torn}");
}

#[test]
fn cuts_notice_a_disk_that_does_not_sync() {
    let lossy =
        |seed| history(&SMALL, seed, &MemoryDisk::new(seed).without_sync(), &mut Seen::default()).is_err();
    assert!((0..10).filter(|seed| lossy(*seed)).count() > 5);
}
