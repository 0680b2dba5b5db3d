//! What it costs to notice a log that became shorter: rounds a second on raw files, in four ways, by turns.
//!
//! `cargo run --release -p openraft-log-store --example evidence_cost -- DIRECTORY`

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use openraft_adapters::system::fs::File;
use openraft_log_store::system::drop_cached;

const BLOCK: u64 = 4096;
const SEGMENT: u64 = 64 << 20;
const TURNS: usize = 9;
const TURN: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    /// Rounds share blocks, and a lost block is not noticed.
    Unnoticed,
    /// Each round begins a block.
    OwnBlocks,
    /// The evidence is written and synced after each round.
    EvidenceAfter,
    /// The device writes the evidence beside the next round, and it is synced after that. The log store does
    /// this.
    EvidenceBeside,
}

fn main() -> io::Result<()> {
    let dir = std::env::args().nth(1).map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = dir.join(format!("evidence-cost-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let segment = filled(&dir.join("segment"), SEGMENT)?;
    let evidence = [filled(&dir.join("0"), BLOCK)?, filled(&dir.join("1"), BLOCK)?];
    let ways = [Way::Unnoticed, Way::OwnBlocks, Way::EvidenceAfter, Way::EvidenceBeside];
    for bytes in [256, 16 << 10] {
        let mut rates = ways.map(|_| Vec::new());
        for _ in 0..TURNS {
            for (way, rates) in ways.iter().zip(&mut rates) {
                rates.push(rounds_a_second(*way, bytes, &segment, &evidence)?);
            }
        }
        for (way, mut rates) in ways.into_iter().zip(rates) {
            rates.sort_unstable();
            let (least, median, most) = (rates[0], rates[TURNS / 2], rates[TURNS - 1]);
            println!("rounds of {bytes} bytes, {way:?}: {median} a second ({least} to {most})");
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

fn rounds_a_second(way: Way, bytes: u64, segment: &File, evidence: &[File; 2]) -> io::Result<u64> {
    let content = vec![7; (bytes + 2 * BLOCK) as usize];
    let (began, mut rounds, mut at) = (Instant::now(), 0, 0);
    while began.elapsed() < TURN {
        let (from, to) = (at / BLOCK * BLOCK, (at + bytes).next_multiple_of(BLOCK));
        segment.write_at(&content[..(to - from) as usize], from)?;
        segment.sync_data()?;
        at = if way == Way::OwnBlocks { to } else { at + bytes } % (SEGMENT / 2);
        let (file, other) = (&evidence[rounds % 2], &evidence[1 - rounds % 2]);
        match way {
            Way::Unnoticed | Way::OwnBlocks => {}
            Way::EvidenceAfter => {
                file.write_at(&content[..BLOCK as usize], 0)?;
                file.sync_data()?;
            }
            Way::EvidenceBeside => {
                other.sync_data()?;
                file.write_at(&content[..BLOCK as usize], 0)?;
                drop_cached(file)?;
            }
        }
        rounds += 1;
    }
    Ok((rounds as f64 / began.elapsed().as_secs_f64()) as u64)
}
