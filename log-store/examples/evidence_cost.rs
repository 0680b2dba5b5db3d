//! Measures what it costs to detect a shortened log: rounds per second on raw files, for four strategies in turn.
//!
//! `cargo run --release -p openraft-log-store --features benchmarks --example evidence_cost -- DIRECTORY`

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use openraft_adapters::system::fs::File;

const BLOCK: u64 = 4096;
const SEGMENT: u64 = 64 << 20;
const TURNS: usize = 9;
const SYNCED_AFTER: Duration = Duration::from_millis(80);
const TURN: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    /// Rounds share blocks, and a lost block is not noticed.
    Unnoticed,
    /// Each round begins a block.
    OwnBlocks,
    /// A high-water mark file is written and synced after each round. The log store does this for a vote.
    InFile,
    /// Each round is also recorded in the segment's last block, and the files are synced every 80 ms. The log
    /// store does this for all other rounds.
    InSegment,
}

fn main() -> io::Result<()> {
    let dir = std::env::args().nth(1).map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = dir.join(format!("evidence-cost-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let segment = filled(&dir.join("segment"), SEGMENT)?;
    let mark_files = [filled(&dir.join("0"), BLOCK)?, filled(&dir.join("1"), BLOCK)?];
    let ways = [Way::Unnoticed, Way::OwnBlocks, Way::InFile, Way::InSegment];
    for bytes in [256, 16 << 10] {
        let mut rates = ways.map(|_| Vec::new());
        for _ in 0..TURNS {
            for (way, rates) in ways.iter().zip(&mut rates) {
                rates.push(rounds_a_second(*way, bytes, &segment, &mark_files)?);
            }
        }
        for (way, mut rates) in ways.into_iter().zip(rates) {
            rates.sort_unstable();
            let min = rates[0];
            let median = rates[TURNS / 2];
            let max = rates[TURNS - 1];
            println!("rounds of {bytes} bytes, {way:?}: {median} a second ({min} to {max})");
        }
    }
    fs::remove_dir_all(&dir)
}

fn filled(path: &Path, bytes: u64) -> io::Result<File> {
    let mut file = File::create(path)?;
    (0..bytes / BLOCK).try_for_each(|_| file.write_all(&[0; BLOCK as usize]))?;
    file.sync_all()?;
    Ok(file)
}

fn rounds_a_second(way: Way, bytes: u64, segment: &File, mark_files: &[File; 2]) -> io::Result<u64> {
    let content = vec![7; (bytes + 2 * BLOCK) as usize];
    let began = Instant::now();
    let mut rounds = 0;
    let mut at = 0;
    let mut synced = began;
    while began.elapsed() < TURN {
        let from = at / BLOCK * BLOCK;
        let to = (at + bytes).next_multiple_of(BLOCK);
        segment.write_at(&content[..(to - from) as usize], from)?;
        segment.sync_data()?;
        at = if way == Way::OwnBlocks { to } else { at + bytes } % (SEGMENT / 2);
        let file = &mark_files[rounds % 2];
        let block = &content[..BLOCK as usize];
        match way {
            Way::Unnoticed | Way::OwnBlocks => {}
            Way::InFile => {
                file.write_at(block, 0)?;
                file.sync_data()?;
            }
            Way::InSegment => {
                file.write_at(block, 0)?;
                segment.write_at(block, SEGMENT - BLOCK)?;
                if synced.elapsed() >= SYNCED_AFTER {
                    mark_files.iter().try_for_each(File::sync_data)?;
                    synced = Instant::now();
                }
            }
        }
        rounds += 1;
    }
    Ok((rounds as f64 / began.elapsed().as_secs_f64()) as u64)
}
