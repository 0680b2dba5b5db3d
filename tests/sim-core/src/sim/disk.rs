//! A simulated disk. Writes complete some time after they were submitted. They can stall or fail, records can
//! be damaged and repaired, and a crash keeps only the oldest unflushed writes.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::memory::{MemDisk, MemLogStore};
use openraft_adapters::simulation::{Chance, sleep, sleep_until, virtual_now};
use openraft_adapters::{
    EntryPayload, EntryRange, Env, IoFlushed, LogIdOf, LogState, RaftLogReader, RaftLogStorage,
    RaftTypeConfig, ReadError, SavedVoteOf, StorageError,
};
use openraft_engine::{BasicNode, LogId, Replica};
use rand::Rng;
use serde::Serialize;
use tokio::time::Instant;

use super::coverage::Reached;
use super::image::{Held, Write};
use super::observer::Observer;
use super::trace::Event;

/// A hash of the encoded value. It is the same in every run.
pub(super) fn hash_of(value: &impl Serialize) -> u64 {
    let bytes = postcard::to_vec(value).expect("what is proposed can be encoded");
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

/// The disk of one store. It keeps its content when the node stops. A clone is the same disk.
pub(super) struct SimDisk<C: RaftTypeConfig> {
    replica: Replica<u64>,
    log: MemDisk<C>,
    chance: Chance,
    observer: Observer,
    state: Arc<Mutex<DiskState>>,
}

impl<C: RaftTypeConfig> Clone for SimDisk<C> {
    fn clone(&self) -> Self {
        Self {
            replica: self.replica,
            log: self.log.clone(),
            chance: self.chance.clone(),
            observer: self.observer.clone(),
            state: self.state.clone(),
        }
    }
}

#[derive(Default)]
struct DiskState {
    /// The number of starts and crashes so far. A completion from before the last one is ignored.
    life: u64,
    /// The writes that were submitted and are not durable yet, oldest first.
    unflushed: VecDeque<Write>,
    /// No write becomes durable before this time.
    stalled_until: Option<Instant>,
    /// There is no free space until this time.
    full_until: Option<Instant>,
    /// The number of reads that will fail.
    failing_reads: u32,
    /// If the current snapshot of the state machine is damaged: the index after its last entry.
    damaged_snapshot: Option<u64>,
}

impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> SimDisk<C> {
    pub(super) fn new(replica: Replica<u64>, chance: Chance, observer: Observer) -> Self {
        Self { replica, log: MemDisk::held(), chance, observer, state: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens the store when its node starts. A task of the node completes the writes.
    pub(super) fn open(&self, env: &Env) -> Arc<dyn RaftLogStorage<C>> {
        let inner = self.log.open();
        let life = {
            let mut state = self.lock();
            state.life += 1;
            state.unflushed.clear();
            state.failing_reads = 0;
            state.life
        };
        let disk = self.clone();
        env.spawn("disk", async move { disk.play().await });
        Arc::new(SimLog { disk: self.clone(), inner, life })
    }

    fn stalled_until(&self) -> Option<Instant> {
        self.lock().stalled_until.filter(|until| *until > virtual_now())
    }

    /// Completes writes, several at once. Most complete soon, some late.
    async fn play(&self) {
        loop {
            self.log.submitted().await;
            let pause = match self.chance.draw(|rng| rng.random_range(0..40)) {
                0 => self.chance.micros(50_000, 800_000),
                1..=8 => self.chance.micros(4_000, 40_000),
                _ => self.chance.micros(100, 4_000),
            };
            sleep(pause).await;
            while let Some(until) = self.stalled_until() {
                self.observer.count(Reached::DiskStall);
                sleep_until(until).await;
            }
            let writes = self.log.flush(self.chance.draw(|rng| rng.random_range(1..=8)));
            self.observer.step(Event::Flushed { node: self.replica.node_id, writes });
        }
    }

    /// The node loses power. Returns how many unflushed writes survive, and how many there were.
    pub(super) fn crash(&self) -> (usize, usize) {
        let there = self.log.unflushed();
        let kept = self.chance.draw(|rng| rng.random_range(0..=there));
        if kept < there {
            self.observer.count(Reached::CrashLosesWrites);
        }
        let unflushed = {
            let mut state = self.lock();
            state.life += 1;
            std::mem::take(&mut state.unflushed)
        };
        let mut unflushed = unflushed.into_iter();
        let mut survived: Vec<Write> = unflushed.by_ref().take(kept).collect();
        // Part of the next record may have reached the disk. When a store is opened, it drops what is
        // incomplete.
        let mut whole = 0;
        if let Some(Write::Append(mut entries)) = unflushed.next() {
            whole = self.chance.draw(|rng| rng.random_range(0..entries.len()));
            if whole > 0 {
                self.observer.count(Reached::CrashTearsRecord);
                entries.truncate(whole);
                survived.push(Write::Append(entries));
            }
        }
        self.observer.invariants(|invariants| {
            survived.iter().for_each(|write| invariants.durable(self.replica, write));
        });
        self.log.crash_tearing(kept, whole as u64);
        (kept, there)
    }

    /// Completes no writes for this long.
    pub(super) fn stall(&self, duration: Duration) {
        self.lock().stalled_until = Some(virtual_now() + duration);
    }

    /// Makes all writes fail until the store is opened again.
    pub(super) fn fail_writes(&self) {
        self.observer.expect_failure(self.replica);
        self.log.fail("input/output error");
    }

    /// Leaves no free space for this long. The next write fails, and all later ones until the store is opened
    /// again.
    pub(super) fn fill(&self, duration: Duration) {
        self.observer.expect_failure(self.replica);
        self.lock().full_until = Some(virtual_now() + duration);
    }

    /// Whether there is no free space now.
    pub(super) fn is_full(&self) -> bool {
        self.lock().full_until.is_some_and(|until| until > virtual_now())
    }

    /// Like [`is_full`](Self::is_full), for a write that needs space now. Counts a full disk for the
    /// coverage.
    pub(super) fn has_no_space(&self) -> bool {
        let full = self.is_full();
        if full {
            self.observer.count(Reached::FullDisk);
        }
        full
    }

    /// Fails if the next read is to fail.
    pub(super) fn try_read(&self, what: impl fmt::Display) -> Result<(), StorageError> {
        let mut state = self.lock();
        if state.failing_reads == 0 {
            return Ok(());
        }
        state.failing_reads -= 1;
        self.observer.count(Reached::ReadError);
        Err(StorageError::message(format!("reading {what}"), "input/output error"))
    }

    /// Makes the next reads of the log fail.
    pub(super) fn fail_reads(&self, count: u32) {
        self.observer.expect_failure(self.replica);
        self.lock().failing_reads = count;
    }

    /// Damages a stored record, mostly one of the newest entries. Returns the index.
    pub(super) fn rot(&self) -> Option<u64> {
        let indexes = self.observer.invariants(|invariants| invariants.durable_indexes(self.replica));
        let newest = if self.chance.one_in(3) { u64::MAX } else { 10 };
        let from = indexes.end.saturating_sub(newest).max(indexes.start);
        let index =
            (from < indexes.end).then(|| self.chance.draw(|rng| rng.random_range(from..indexes.end)))?;
        self.rot_entry(index).then_some(index)
    }

    /// Damages the record of this entry. Returns whether the entry was durable.
    pub(super) fn rot_entry(&self, index: u64) -> bool {
        let rotten = self.log.rot(index);
        if rotten {
            self.observer.count(Reached::BitRot);
        }
        rotten
    }

    /// Damages the stored vote.
    pub(super) fn rot_vote(&self) {
        self.log.rot_vote();
        self.observer.invariants(|invariants| invariants.loses_vote(self.replica));
    }

    /// Drops up to ten of the newest entries of a node that does not run.
    pub(super) fn shorten_log(&self) {
        let indexes = self.observer.invariants(|invariants| invariants.durable_indexes(self.replica));
        let lost = self.chance.draw(|rng| rng.random_range(1..=10));
        // The first entry stays: the node would write it again, and the invariants still have it.
        let since = indexes.end.saturating_sub(lost).max(indexes.start).max(1);
        if since < indexes.end {
            self.log.open().truncate(since, IoFlushed::new(drop));
            self.log.flush_all();
        }
    }

    /// The store reports from now on that it has lost acknowledged writes.
    pub(super) fn set_back(&self) {
        self.log.set_back();
        self.observer.invariants(|invariants| invariants.is_set_back(self.replica));
    }

    /// Notes that the current snapshot of the state machine is damaged.
    pub(super) fn snapshot_rots(&self) {
        let end = self.observer.invariants(|invariants| invariants.snapshot_end(self.replica));
        self.lock().damaged_snapshot = Some(end);
    }

    /// Notes that the state machine has a new snapshot with the entries before index `end`. A damaged
    /// snapshot that covers more entries is not replaced, and stays damaged.
    pub(super) fn has_snapshot(&self, end: u64) {
        let mut state = self.lock();
        state.damaged_snapshot = state.damaged_snapshot.filter(|damaged| *damaged > end);
    }

    pub(super) fn has_damaged_snapshot(&self) -> bool {
        self.lock().damaged_snapshot.is_some()
    }

    /// Whether a record of the log or the snapshot is damaged.
    pub(super) fn is_rotten(&self) -> bool {
        !self.log.rotten().is_empty() || self.has_damaged_snapshot()
    }

    /// Ends all faults of the disk but damage.
    pub(super) fn heal(&self) {
        let mut state = self.lock();
        state.stalled_until = None;
        state.full_until = None;
        state.failing_reads = 0;
    }
}

/// The store as a node uses it, from one start to the next crash.
struct SimLog<C: RaftTypeConfig> {
    disk: SimDisk<C>,
    inner: Arc<MemLogStore<C>>,
    life: u64,
}

impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> SimLog<C> {
    /// Reports a write to the invariants when it is submitted, and again when it is durable.
    fn watched(&self, write: Write, flushed: IoFlushed) -> IoFlushed {
        let (disk, life) = (self.disk.clone(), self.life);
        if disk.has_no_space() {
            disk.log.fail("no space left on device");
        }
        let mut state = disk.lock();
        if state.life != life {
            return flushed;
        }
        disk.observer.invariants(|invariants| invariants.submitted(disk.replica, &write));
        state.unflushed.push_back(write);
        drop(state);
        IoFlushed::new(move |result| {
            let write = {
                let mut state = disk.lock();
                if state.life == life { state.unflushed.pop_front() } else { None }
            };
            match (write, &result) {
                (Some(write), Ok(())) => {
                    disk.observer.invariants(|invariants| invariants.durable(disk.replica, &write));
                }
                (Some(_), Err(_)) if !disk.is_full() => disk.observer.count(Reached::WriteError),
                _ => {}
            }
            flushed.done(result);
        })
    }
}

fn held<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>>(entries: &EntryRange<C>) -> Vec<Held> {
    let held = entries.iter().map(|entry| {
        let (payload, is_joint) = match &entry.payload {
            EntryPayload::Blank => (0, false),
            EntryPayload::Normal(data) => (hash_of(data), false),
            EntryPayload::Membership(membership) => (hash_of(membership), membership.is_joint()),
        };
        let is_membership = matches!(entry.payload, EntryPayload::Membership(_));
        Held { log_id: entry.log_id, payload, is_membership, is_joint }
    });
    held.collect()
}

#[async_trait]
impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> RaftLogStorage<C> for SimLog<C> {
    async fn log_state(&self) -> Result<LogState<C>, StorageError> {
        let state = self.inner.log_state().await?;
        let (vote, last) = (state.vote.vote, state.last_log_id);
        self.disk.observer.invariants(|invariants| invariants.started(self.disk.replica, vote, last));
        Ok(state)
    }

    /// A leader spares followers only if its log is not on a disk. Both kinds are simulated.
    fn is_on_disk(&self) -> bool {
        (self.disk.replica.node_id + self.life / 2).is_multiple_of(2)
    }

    fn reader(&self) -> Arc<dyn RaftLogReader<C>> {
        Arc::new(SimReader { disk: self.disk.clone(), inner: self.inner.reader() })
    }

    fn save_vote(&self, vote: SavedVoteOf<C>, flushed: IoFlushed) {
        // A simulated store reports its own losses. So if the engine marks a vote as set back or
        // contradicted, it would put a sound node out of service.
        if vote.is_set_back() || vote.is_contradicted() {
            self.disk.observer.fail(format!("{} has a sound log, and saves {vote:?}", self.disk.replica));
        }
        let flushed = self.watched(Write::Vote(vote.vote), flushed);
        self.inner.save_vote(vote, flushed);
    }

    fn is_set_back(&self) -> bool {
        self.inner.is_set_back()
    }

    fn append(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        let flushed = self.watched(Write::Append(held(&entries)), flushed);
        self.inner.append(entries, flushed);
    }

    fn truncate(&self, since: u64, flushed: IoFlushed) {
        let flushed = self.watched(Write::Truncate(since), flushed);
        self.inner.truncate(since, flushed);
    }

    fn purge(&self, upto: LogIdOf<C>, flushed: IoFlushed) {
        let flushed = self.watched(Write::Purge(LogId { ..upto }), flushed);
        self.inner.purge(upto, flushed);
    }

    fn save_committed(&self, committed: LogIdOf<C>) {
        self.inner.save_committed(committed);
    }

    fn damaged(&self) -> Vec<Range<u64>> {
        self.inner.damaged()
    }

    fn repair(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        let observer = self.disk.observer.clone();
        let flushed = IoFlushed::new(move |result| {
            if result.is_ok() {
                observer.count(Reached::RotRepaired);
            }
            flushed.done(result);
        });
        let flushed = self.watched(Write::Repair(held(&entries)), flushed);
        self.inner.repair(entries, flushed);
    }
}

struct SimReader<C: RaftTypeConfig> {
    disk: SimDisk<C>,
    inner: Arc<dyn RaftLogReader<C>>,
}

#[async_trait]
impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> RaftLogReader<C> for SimReader<C> {
    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<EntryRange<C>, ReadError> {
        if self.disk.chance.one_in(4) {
            sleep(self.disk.chance.micros(100, 5_000)).await;
        }
        self.disk.try_read(format_args!("entries {indexes:?}"))?;
        let read = self.inner.read(indexes, max_bytes).await;
        if matches!(read, Err(ReadError::Storage(_))) && self.disk.is_rotten() {
            self.disk.observer.count(Reached::CorruptRecordMet);
        }
        read
    }
}
