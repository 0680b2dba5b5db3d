//! Durable appends of entries with 128 bytes, on a disk: the log store and a raw recycled file, alternately.
//!
//! `cargo bench -p openraft-bench --bench log -- [DIRECTORY] [SECONDS]`
//!
//! The raw file is the floor: one thread writes the same bytes at once and syncs them, over blocks that exist
//! already. `woken` is the same, but a task asks the thread for each write and waits for its answer, as it
//! must with any log. `groups` are as many logs, each with writers of its own. A writer waits for its append
//! before it makes the next one.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openraft_adapters::engine::LogId;
use openraft_adapters::{Entry, EntryPayload, EntryRange, IoFlushed, RaftLogStorage, flushed};
use openraft_bench::raw_file::{RawFile, RawLogs};
use openraft_bench::{load, usage};
use openraft_log_store::{LogOptions, LogStore};
use parking_lot::Mutex;

openraft_adapters::declare_raft_types!(
    /// Proposals of bytes.
    T: D = Vec<u8>
);

/// How many entries stay in the logs of all groups together.
const KEPT: u64 = 100_000;
const ROUNDS: usize = 3;

#[derive(Clone, Copy)]
struct Load {
    groups: u64,
    writers: u64,
    entries: u64,
}

const LOADS: &[Load] = &[
    Load { groups: 1, writers: 1, entries: 1 },
    Load { groups: 1, writers: 64, entries: 1 },
    Load { groups: 1, writers: 1, entries: 100 },
    Load { groups: 1, writers: 64, entries: 100 },
    Load { groups: 64, writers: 64, entries: 1 },
    Load { groups: 1000, writers: 1000, entries: 1 },
];

fn main() {
    let mut arguments = std::env::args().skip(1).filter(|argument| !argument.starts_with("--"));
    let parent = arguments.next().map_or_else(std::env::temp_dir, PathBuf::from);
    let length =
        Duration::from_secs_f64(arguments.next().map_or(2.0, |s| s.parse().expect("a number of seconds")));
    println!("entries/s (microseconds of processor time for one entry), medians of {ROUNDS}");
    println!(
        "{:>6} {:>7} {:>7} {:>16} {:>16} {:>16}",
        "groups", "writers", "entries", "raw file", "woken", "log store"
    );
    for &load in LOADS {
        let mut measured = [const { Vec::new() }; 3];
        for _ in 0..ROUNDS {
            for (measured, measure) in measured.iter_mut().zip([raw, woken, log_store]) {
                let dir = parent.join(format!("log-bench-{}", std::process::id()));
                std::fs::create_dir_all(&dir).expect("the directory can be created");
                measured.push(measure(&dir, load, length));
                std::fs::remove_dir_all(&dir).expect("the directory can be removed");
            }
        }
        let median = |mut measured: Vec<(f64, f64)>| {
            measured.sort_by(|a, b| a.0.total_cmp(&b.0));
            let (rate, cpu) = measured[measured.len() / 2];
            if rate > 0.0 { format!("{rate:.0} ({cpu:.1})") } else { "-".to_owned() }
        };
        let [raw, woken, own] = measured.map(median);
        println!(
            "{:>6} {:>7} {:>7} {raw:>16} {woken:>16} {own:>16}",
            load.groups, load.writers, load.entries
        );
    }
}

/// Runs `append`, which returns a number of entries. Returns the entries in a second, and the microseconds of
/// processor time for one.
fn timed(append: impl FnOnce() -> u64) -> (f64, f64) {
    let (cpu, began) = (usage::cpu_time(), Instant::now());
    let entries = append() as f64;
    (
        entries / began.elapsed().as_secs_f64(),
        (usage::cpu_time() - cpu).as_secs_f64() * 1e6 / entries.max(1.0),
    )
}

/// One thread, one write and one sync for each append. Returns zeros if there are several writers.
fn raw(dir: &Path, load: Load, length: Duration) -> (f64, f64) {
    if load.writers > 1 {
        return (0.0, 0.0);
    }
    let mut file = RawFile::create(&dir.join("raw")).expect("the file can be created");
    let bytes = vec![7; encoded_bytes(load)];
    timed(|| {
        let (began, mut done) = (Instant::now(), 0);
        while began.elapsed() < length {
            file.append(&bytes).expect("the disk works");
            done += load.entries;
        }
        done
    })
}

/// The same on a thread that tasks wake for their appends.
fn woken(dir: &Path, load: Load, length: Duration) -> (f64, f64) {
    let logs = RawLogs::create(dir, 1, encoded_bytes(load)).expect("the file can be created");
    let clients = load::Load { clients: load.writers as usize, warm_up: Duration::ZERO, measured: length };
    timed(|| runtime().block_on(logs.measure(clients)).operations * load.entries)
}

/// Two workers, as a node has them.
fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(2).enable_time().build().expect("threads can be started")
}

/// The bytes of one append.
fn encoded_bytes(load: Load) -> usize {
    entries(1_000_000, load.entries).encoded()[0].len()
}

fn log_store(dir: &Path, load: Load, length: Duration) -> (f64, f64) {
    let store = LogStore::<T>::open(dir, LogOptions::default()).expect("the store opens");
    timed(|| appends(load, length, |group| store.log(group)))
}

fn entries(first: u64, count: u64) -> EntryRange<T> {
    let entry = |index| Entry::new(LogId::new(1, 1, index), EntryPayload::Normal(vec![index as u8; 128]));
    EntryRange::from_entries((first..first + count).map(entry).collect())
}

/// Closed loops of writers.
fn appends<L: RaftLogStorage<T> + ?Sized>(load: Load, length: Duration, log: impl Fn(u64) -> Arc<L>) -> u64 {
    let runtime = runtime();
    let done = Arc::new(AtomicU64::new(0));
    let began = Instant::now();
    let mut running = Vec::new();
    for group in 0..load.groups {
        let (log, next) = (log(group), Arc::new(Mutex::new(0)));
        for _ in 0..load.writers / load.groups {
            let (log, next, done) = (log.clone(), next.clone(), done.clone());
            running.push(runtime.spawn(async move {
                while began.elapsed() < length {
                    append(&*log, &next, load).await;
                    done.fetch_add(load.entries, Ordering::Relaxed);
                }
            }));
        }
    }
    runtime.block_on(async {
        for task in running {
            task.await.expect("no writer panics");
        }
    });
    done.load(Ordering::Relaxed)
}

/// Appends the next entries of a log, and purges now and then.
async fn append<L: RaftLogStorage<T> + ?Sized>(log: &L, next: &Mutex<u64>, load: Load) {
    let kept = KEPT / load.groups;
    let submit = |io: IoFlushed| {
        // Appends must be submitted in the order of their indexes.
        let mut next = next.lock();
        let first = *next;
        *next += load.entries;
        if first / kept < *next / kept && first >= kept {
            log.purge(LogId::new(1, 1, first - kept), IoFlushed::new(|_| {}));
        }
        log.append(entries(first, load.entries), io);
    };
    flushed(submit).await.expect("the disk works");
}
