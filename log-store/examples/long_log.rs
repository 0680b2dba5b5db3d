//! Writes a long log and opens it again: how long this takes, and how much memory it and a reader of old
//! entries need.
//!
//! `cargo run --release -p openraft-log-store --features benchmarks --example long_log DIRECTORY [GIB]`

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::PathBuf;
use std::time::Instant;

use openraft_adapters::engine::LogId;
use openraft_adapters::{Entry, EntryPayload, EntryRange, RaftLogStorage, flushed};
use openraft_log_store::{LogOptions, LogStore};

openraft_adapters::declare_raft_types!(
    /// Proposals of bytes.
    T: D = Vec<u8>
);

const ENTRY_BYTES: u64 = 256;
const BATCH: u64 = 1000;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut arguments = std::env::args().skip(1);
    let dir = PathBuf::from(arguments.next().expect("a new directory")).join("long-log");
    let gib: f64 = arguments.next().map_or(10.0, |gib| gib.parse().expect("a number"));
    let count = (gib * (1 << 30) as f64) as u64 / ENTRY_BYTES / BATCH * BATCH;
    {
        let log = LogStore::<T>::open(&dir, LogOptions::default()).expect("the store opens").log(1);
        for first in (0..count).step_by(BATCH as usize) {
            flushed(|io| log.append(entries(first), io)).await.expect("the disk has room");
        }
    }
    println!("{count} entries of {ENTRY_BYTES} bytes are written");

    let began = Instant::now();
    let log = LogStore::<T>::open(&dir, LogOptions::default()).expect("the store opens").log(1);
    let state = log.log_state().await.expect("the log has a state");
    assert_eq!(state.last_log_id.map(|last| last.index + 1), Some(count));
    println!("opened in {:.2} s, {} MB of memory", began.elapsed().as_secs_f64(), resident_mb());

    let began = Instant::now();
    let reader = log.reader();
    let mut next = 0;
    while next < count {
        next = reader
            .read(next..count, 1 << 20)
            .await
            .expect("the entries are there")
            .end_index()
            .expect("not empty");
    }
    let rate = count as f64 / began.elapsed().as_secs_f64();
    println!("read from the first to the last: {rate:.0} entries/s, {} MB of memory", resident_mb());
    drop((log, reader));
    std::fs::remove_dir_all(&dir).expect("the directory can be removed");
}

fn entries(first: u64) -> EntryRange<T> {
    EntryRange::from_entries((first..first + BATCH).map(entry).collect())
}

fn entry(index: u64) -> Entry<T> {
    let payload = EntryPayload::Normal(vec![index as u8; ENTRY_BYTES as usize]);
    Entry::new(LogId::new(1, 1, index), payload)
}

/// The memory that this process has now, as Linux counts it.
fn resident_mb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) * 1024 / 1_000_000
}
