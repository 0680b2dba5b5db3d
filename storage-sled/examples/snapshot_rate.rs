//! Measures durable appends of one client, alone and while snapshots are written.
//!
//! `cargo run --release -p openraft-storage-sled --features benchmarks --example snapshot_rate [DIRECTORY] [MIB] [SNAPSHOTS]`

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use openraft_adapters::engine::{LogId, SnapshotMeta, StoredMembership};
use openraft_adapters::{Entry, EntryPayload, EntryRange, flushed};
use openraft_storage_sled::{SledOptions, SledStore};

openraft_adapters::declare_raft_types!(
    /// Proposals of bytes.
    T: D = Vec<u8>
);

#[tokio::main]
async fn main() {
    let mut arguments = std::env::args().skip(1);
    let parent = arguments.next().map_or_else(std::env::temp_dir, PathBuf::from);
    let mib = arguments.next().map_or(300, parse_number);
    let snapshots = arguments.next().map_or(4, parse_number);
    let dir = parent.join(format!("snapshot-rate-{}", std::process::id()));
    let store = SledStore::<T>::open(&dir, SledOptions::new(1, "measure")).expect("the store opens");
    append_during(&store, 1, tokio::time::sleep(Duration::from_secs(3))).await;
    append_during(&store, 2, write_snapshots(&store, mib, snapshots)).await;
    drop(store);
    // If this fails, only a temporary directory is left behind.
    let _ = std::fs::remove_dir_all(&dir);
}

fn parse_number(argument: String) -> u64 {
    argument.parse().expect("a number")
}

async fn write_snapshots(store: &SledStore<T>, mib: u64, snapshots: u64) {
    let piece = bytes::Bytes::from(vec![7; 64 << 10]);
    let begun = Instant::now();
    for last in 1..=snapshots {
        let last_log_id = Some(LogId::new(1, 1, last));
        let snapshot_id = last.to_string();
        let meta = SnapshotMeta { last_log_id, membership: StoredMembership::default(), snapshot_id };
        let mut writer = store.snapshots(1).writer(meta);
        for _ in 0..mib * 16 {
            writer.write(piece.clone()).await.expect("the store works");
        }
        writer.finish().await.expect("the store works");
    }
    println!("{snapshots} snapshots of {mib} MiB: {:.1} s", begun.elapsed().as_secs_f64());
}

/// Appends entries of 128 bytes to the log of `group`, one after the other, until `work` is done.
async fn append_during(store: &SledStore<T>, group: u64, work: impl Future<Output = ()>) {
    let log = store.log(group);
    let done = Arc::new(AtomicBool::new(false));
    let ended = done.clone();
    let appends = tokio::spawn(async move {
        let mut times = Vec::new();
        while !ended.load(Ordering::Relaxed) {
            let entry = Entry::new(LogId::new(1, 1, times.len() as u64), EntryPayload::Normal(vec![1; 128]));
            let begun = Instant::now();
            let entries = EntryRange::from_entries(vec![entry]);
            flushed(|io| log.append(entries, io)).await.expect("the store works");
            times.push(begun.elapsed());
        }
        times
    });
    let begun = Instant::now();
    work.await;
    let elapsed = begun.elapsed();
    done.store(true, Ordering::Relaxed);
    let mut times = appends.await.expect("it does not panic");
    times.sort_unstable();
    let rate = times.len() as f64 / elapsed.as_secs_f64();
    let p99 = times[times.len() * 99 / 100];
    println!("{rate:.0} appends/s, p99 {:.1} ms, at most {:.0} ms", ms(p99), ms(times[times.len() - 1]));
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
