//! A model test of reopening an on-disk state after failed writes.
//!
//! The real state machine runs with the real store on a simulated disk, either on tables or on the database in `journal`.
//! The test plays the core: it appends and applies entries, takes checkpoints, purges the log and installs snapshots.
//! Before a step, it may arm a fault. After every step and every restart, the state must have exactly the rows and
//! sessions of its last applied entry, and must reach every checkpoint and snapshot that it has acknowledged.

mod journal;
mod without_faults;

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_adapters::simulation::{
    Conditions, Disk, DiskCall, DiskCallKind, Image, Machine, Strike, World,
};
use openraft_adapters::system::simulated;
use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{
    ClientSession, DurableState, Entry, EntryPayload, EntryRange, Env, RaftLogStorage, RaftStateMachine,
    StateFault, StorageError, flushed,
};
use openraft_client::Protocol;
use openraft_engine::{BasicNode, ClusterVersion, LogId, LogIdOptionExt, Membership, StoreId};
use openraft_storage_sled::{SledOptions, SledStore, StatePlace};
use openraft_test_support::seeds::{Situations, for_each_seed};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use self::journal::Journal;
use super::app::{DiskApp, Opening};
use super::database::StateOpener;
use super::error::StateError;
use super::machine::OnDisk;
use super::records::Meta;
use super::reporter::StateReporter;
use super::set_aside::{Destination, FileKind};
use super::unapplied;
use crate::base::types::NodeTypes;
use crate::budget::{Budget, Limits};
use crate::state::{Context, SharedState, StateKind, StateSettings};
use crate::tables::{Store, Table, TableApp, View, Writer};

const DIRECTORY: &str = "/node";
const ROWS: Table = Table::new("rows");
/// The row that every command changes, so that a skipped or repeated command shows.
const DIGEST: u8 = 255;
/// The length of the history, and the distance between the snapshots that a leader offers.
const ENTRIES: u64 = 600;
const SNAPSHOT_EVERY: u64 = 15;
/// A replica gets no step with less than this left of the history.
const RESERVE: u64 = 4 * SNAPSHOT_EVERY;

type Rows = BTreeMap<u8, Vec<u8>>;

/// Fills the row `key` with `length` bytes, or deletes it if that is 0.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
struct Command {
    key: u8,
    length: usize,
}

fn next_digest(previous: Option<&[u8]>, index: u64) -> u64 {
    let previous = previous.map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().unwrap()));
    previous.wrapping_mul(31).wrapping_add(index)
}

/// Where a batch fails next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AppFault {
    NoSpaceBeforeCommit,
    NoSpaceAfterCommit,
    /// Only a journal has this one.
    NoSpaceToMeasure,
    OtherError,
}

#[derive(Clone, Default)]
struct Digests {
    fault: Arc<Mutex<Option<AppFault>>>,
    /// That of the database that was opened last.
    reporter: Arc<Mutex<Option<StateReporter>>>,
    open_count: Arc<Mutex<u32>>,
}

impl Digests {
    fn open<D: Database>(&self, opening: &Opening) -> Result<D, StateError> {
        *self.reporter.lock() = Some(opening.reporter());
        *self.open_count.lock() += 1;
        D::open(self.clone(), opening)
    }

    /// Reports a lack of space as a thread of the database would.
    fn run_out_of_space(&self) {
        let reporter = self.reporter.lock().clone();
        if let Some(reporter) = reporter {
            reporter.failed(StateError::no_room("the test says so"));
        }
    }

    fn fail_if_armed(&self, fault: AppFault) -> Result<(), StateError> {
        match self.fault.lock().take_if(|armed| *armed == fault) {
            None => Ok(()),
            Some(AppFault::OtherError) => Err(StateError::new("the test says so")),
            Some(_) => Err(StateError::no_room("the test says so")),
        }
    }
}

impl Protocol for Digests {
    type Command = (Command, Bytes);
    type Reply = u64;
    type Query = ();
    type Answer = Rows;
}

impl TableApp for Digests {
    fn apply(
        &self,
        tables: &mut Writer,
        log_id: LogId<u64>,
        (command, _): &Self::Command,
    ) -> Result<u64, StateError> {
        let digest = next_digest(tables.get(ROWS, [DIGEST])?.as_deref(), log_id.index);
        tables.put(ROWS, [DIGEST], digest.to_le_bytes());
        self.fail_if_armed(AppFault::NoSpaceBeforeCommit)?;
        self.fail_if_armed(AppFault::OtherError)?;
        match command.length {
            0 => tables.delete(ROWS, [command.key]),
            length => tables.put(ROWS, [command.key], vec![digest as u8; length]),
        }
        Ok(digest)
    }

    fn published(&self, _: &View) -> Result<(), StateError> {
        self.fail_if_armed(AppFault::NoSpaceAfterCommit)
    }

    fn query(tables: &View, (): ()) -> Result<Rows, StateError> {
        let mut rows = Rows::new();
        for row in tables.range(ROWS, ..) {
            let (key, value) = row?;
            rows.insert(key[0], value);
        }
        Ok(rows)
    }
}

/// A database that runs the commands of [`Digests`].
trait Database: DiskApp<Command = (Command, Bytes), Reply = u64, Query = (), Answer = Rows> {
    const NAME: &str;

    fn open(app: Digests, opening: &Opening) -> Result<Self, StateError>;
}

impl Database for Store<Digests> {
    const NAME: &str = "tables";

    fn open(app: Digests, opening: &Opening) -> Result<Self, StateError> {
        Self::of(app, opening)
    }
}

fn log_id(index: u64) -> LogId<u64> {
    LogId::new(1 + index / 40, 1, index)
}

/// The committed entries, and what they must do. All seeds share one, because its snapshots take time to make.
struct History<D: Database> {
    entries: EntryRange<NodeTypes<D>>,
    /// The rows after so many entries.
    rows: Vec<Rows>,
    /// The reply to each write. A retry has that of its first attempt.
    replies: BTreeMap<u64, u64>,
    /// By the index of their last entry.
    snapshots: BTreeMap<u64, (Meta, Bytes)>,
}

impl<D: Database> History<D> {
    fn generate() -> Self {
        let mut rng = SmallRng::seed_from_u64(0);
        let membership = Membership::new_initial([(1, StoreId(1), BasicNode::new("node:1"))]);
        let membership = Box::new(membership.with_version(ClusterVersion::NEWEST));
        let mut session = ClientSession { client_id: 1, sequence: 0 };
        let mut entries = vec![
            Entry::new(log_id(0), EntryPayload::Membership(membership)),
            Entry::new(log_id(1), EntryPayload::Blank).in_session(session),
        ];
        let mut all_rows = vec![Rows::new(); 3];
        let mut replies = BTreeMap::new();
        for index in 2..ENTRIES {
            // A long row starts a flush of the tables, and a long entry makes a sync due.
            let length = *[0, 10, 10, 100, 100, 3_000, 9_000].choose(&mut rng).unwrap();
            let padding = Bytes::from(vec![0; if rng.random_ratio(1, 50) { 270_000 } else { 0 }]);
            let command = Command { key: rng.random_range(0..6), length };
            let mut rows = all_rows[index as usize].clone();
            let is_retry = index > 2 && rng.random_ratio(1, 4);
            if is_retry {
                replies.insert(index, replies[&(index - 1)]);
            } else {
                session.sequence += 1;
                let digest = next_digest(rows.get(&DIGEST).map(Vec::as_slice), index);
                rows.insert(DIGEST, digest.to_le_bytes().to_vec());
                rows.insert(command.key, vec![digest as u8; length]);
                rows.retain(|_, value| !value.is_empty());
                replies.insert(index, digest);
            }
            entries.push(
                Entry::new(log_id(index), EntryPayload::Normal((command, padding))).in_session(session),
            );
            all_rows.push(rows);
        }
        Self {
            entries: EntryRange::from_entries(entries),
            rows: all_rows,
            replies,
            snapshots: BTreeMap::new(),
        }
    }

    fn range(&self, first: u64, end: u64) -> EntryRange<NodeTypes<D>> {
        self.entries.slice(first..end)
    }
}

/// One run of a replica's program. Async code borrows it mutably, because a state machine is not `Sync`.
struct Replica<D: Database> {
    machine: Box<dyn RaftStateMachine<NodeTypes<D>>>,
    durable: Arc<dyn DurableState>,
    state: SharedState<D>,
    log: Arc<dyn RaftLogStorage<NodeTypes<D>>>,
    store: Arc<SledStore<NodeTypes<D>>>,
    env: Env,
}

impl<D: Database> Replica<D> {
    /// Opens the store. The state machine is not started yet.
    async fn open(app: Digests) -> Self {
        let env = simulated().expect("the test runs in a simulated program").env();
        let opening = spawn_blocking(|| {
            SledStore::<NodeTypes<D>>::open(Path::new(DIRECTORY), SledOptions::new(1, "model"))
        });
        let store = opening.await.unwrap().unwrap();
        let budget = Budget::new(Limits { is_on_disk: true, ..Limits::default() }, 1 << 20, 16);
        budget.attach(Arc::new(Arc::downgrade(&store)));
        // The limit is never reached, but it makes the node measure the state after every batch.
        let settings =
            StateSettings { table_memory: Some(2 << 20), limit: Some(1 << 40), ..StateSettings::default() };
        let context = Arc::new(Context {
            failed_commands: Arc::default(),
            settings,
            comparisons: Arc::default(),
            known_app_version: 0,
            env: env.clone(),
            budget,
            departures: Arc::default(),
            node: Arc::default(),
            store: Arc::downgrade(&store),
        });
        context.comparisons.fences.open(Path::new(DIRECTORY)).unwrap();
        let kind = OnDisk::<D>(StateOpener::new(move |opening| app.open::<D>(opening)), PhantomData);
        let state = kind.new_state();
        let machine = kind.machine(&context, 0, state.clone(), Arc::new(store.snapshots(0)));
        Self { durable: machine.durable_state().unwrap(), machine, state, log: store.log(0), store, env }
    }

    /// How many entries readers can see.
    fn applied_count(&self) -> u64 {
        self.state.gauges().applied().map_or(0, |index| index + 1)
    }

    async fn log_end(&mut self) -> u64 {
        self.log.log_state().await.unwrap().last_log_id.next_index()
    }

    async fn purge(&mut self, index: u64) {
        if Some(log_id(index)) > self.log.log_state().await.unwrap().purged {
            flushed(|done| self.log.purge(log_id(index), done)).await.unwrap();
        }
    }

    /// The whole state, as it would be sent to a peer.
    async fn read_snapshot(&mut self) -> (Meta, Bytes) {
        let snapshot = self.machine.snapshot_access().unwrap().current_snapshot().await.unwrap().unwrap();
        let mut content = Vec::new();
        loop {
            let piece = snapshot.source.read_at(content.len() as u64, 1 << 20).await.unwrap();
            if piece.is_empty() {
                return (snapshot.meta, content.into());
            }
            content.extend_from_slice(&piece);
        }
    }

    async fn receive(&mut self, meta: &Meta, content: &Bytes) -> Result<(), StorageError> {
        let mut sink = self.machine.snapshot_sink(meta).await?;
        let middle = content.len() / 2;
        sink.write_at(0, content.slice(..middle)).await?;
        sink.write_at(middle as u64, content.slice(middle..)).await?;
        sink.finish().await
    }

    async fn install(&mut self, meta: &Meta, content: &Bytes) -> Result<(), StorageError> {
        self.receive(meta, content).await?;
        self.machine.install_snapshot(meta).await
    }
}

fn new_world(seed: u64) -> World {
    let mut conditions = Conditions::default();
    conditions.thread_end = Duration::from_millis(2);
    conditions.scale = 32;
    World::new(seed, conditions)
}

/// Lets a leader without faults apply the history, and adds its snapshots.
async fn add_snapshots<D: Database>(mut history: History<D>) -> History<D> {
    let mut leader = Replica::<D>::open(Digests::default()).await;
    leader.machine.last_applied().await.unwrap();
    leader.durable.allow_waiting(true);
    for end in (SNAPSHOT_EVERY..=ENTRIES).step_by(SNAPSHOT_EVERY as usize) {
        leader.machine.apply_in_sessions(history.range(end - SNAPSHOT_EVERY, end)).await.unwrap();
        let (meta, content) = leader.read_snapshot().await;
        assert_eq!(meta.last_log_id, Some(log_id(end - 1)));
        history.snapshots.insert(end - 1, (meta, content));
    }
    history
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn prepare_history<D: Database>() -> History<D> {
    let world = new_world(0);
    let machine = world.machine();
    let history = machine.start().run(add_snapshots(History::generate())).await;
    machine.kill();
    assert_eq!(world.take_panics(), Vec::<String>::new());
    history.unwrap()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Start,
    Apply,
    Checkpoint,
    Install,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Strikes a call of this kind to the files of the state or its checkpoint.
    Disk(Strike, DiskCallKind),
    /// For a few seconds, writes to the state fail for lack of space, although the disk reports some.
    Quota,
    /// For a few seconds, the disk reports that it is full.
    Full,
    /// A thread of the database runs out of space between two calls.
    BackgroundFlush,
    App(AppFault),
}

impl Fault {
    fn draw(rng: &mut SmallRng, step: Step) -> Self {
        use DiskCallKind::*;
        let kinds: &[DiskCallKind] = match step {
            Step::Apply => &[Write, Sync],
            Step::Checkpoint => &[Write, Sync, Sync, Sync, Sync, Create, Rename],
            Step::Start | Step::Install => &[Write, Sync, Sync, Create, Rename, Remove],
        };
        let kind = *kinds.choose(rng).unwrap();
        match rng.random_range(0..if step == Step::Apply { 17 } else { 11 }) {
            0..4 => Self::Disk(Strike::Failure, kind),
            4 => Self::Disk(Strike::Kill, kind),
            5 | 6 => Self::Disk(Strike::PowerFailure, kind),
            7 | 8 => Self::Quota,
            9 => Self::Full,
            10 => Self::BackgroundFlush,
            11..13 => Self::App(AppFault::NoSpaceBeforeCommit),
            13..16 => Self::App(AppFault::NoSpaceAfterCommit),
            _ => Self::App(AppFault::OtherError),
        }
    }
}

fn place() -> StatePlace {
    StatePlace::new(Path::new(DIRECTORY), 0)
}

fn is_of_state(path: &Path) -> bool {
    path.starts_with(place().dir())
}

fn is_of_checkpoint(path: &Path) -> bool {
    path.to_string_lossy().contains("snapshot")
}

/// What the test knows across restarts.
#[derive(Default)]
struct Memory {
    /// The state has acknowledged that so many entries are durable.
    durable_count: u64,
    /// The state has been given no entry beyond so many.
    offered_count: u64,
    /// A copy of the state's directory, and how many entries it has.
    old_copy: Option<(Image, u64)>,
    rollback: Option<Rollback>,
    /// Whether a fault that may stop the replica has struck since the last start.
    may_stop: bool,
}

/// What has happened to the state's directory since the last run. A device that loses acknowledged writes does this.
#[derive(Clone, Copy, Debug)]
enum Rollback {
    Removed,
    /// It has only so many entries.
    To(u64),
}

/// Plays the core during one run of the replica.
struct Driver<D: Database> {
    history: Arc<History<D>>,
    memory: Arc<Mutex<Memory>>,
    disk: Disk,
    app: Digests,
    rng: SmallRng,
    situations: Situations,
    /// The chance that a step has a fault.
    fault_rate: f64,
    /// Whether the log stays whole, so that it can make up for any older state.
    keeps_log: bool,
    /// Whether the disk has lacked space during this step.
    lacks_space: bool,
}

/// The replica has stopped after a fault, as the core would stop it.
struct Stopped;

impl<D: Database> Driver<D> {
    async fn run(mut self) -> Result<(), Stopped> {
        let mut replica = Replica::<D>::open(self.app.clone()).await;
        let rollback = self.memory.lock().rollback.take();
        match rollback {
            Some(rollback) => self.start_after_rollback(&mut replica, rollback).await?,
            None => self.start(&mut replica).await?,
        }
        for _ in 0..8 {
            if replica.log_end().await + RESERVE > ENTRIES {
                break;
            }
            let step =
                *[Step::Apply, Step::Apply, Step::Apply, Step::Checkpoint, Step::Checkpoint, Step::Install]
                    .choose(&mut self.rng)
                    .unwrap();
            if step == Step::Install && self.keeps_log {
                continue;
            }
            self.arm(step, &replica.env);
            match step {
                Step::Apply => self.apply(&mut replica).await?,
                Step::Checkpoint => self.checkpoint(&mut replica).await?,
                _ => self.install(&mut replica).await?,
            }
            self.disarm(&mut replica).await?;
            self.check_rows(&mut replica).await?;
        }
        Ok(())
    }

    fn arm(&mut self, step: Step, env: &Env) {
        if !self.rng.random_bool(self.fault_rate) {
            return;
        }
        let fault = Fault::draw(&mut self.rng, step);
        if fault == Fault::BackgroundFlush {
            self.situations.reach(format!("a background flush runs out of space before {step:?}"));
        }
        match fault {
            Fault::Disk(strike, kind) => self.aim(step, strike, kind),
            Fault::Quota => self.disk.set_quota(Some(|path, _| is_of_state(path))),
            Fault::Full => self.disk.tell_room(Some(0)),
            Fault::BackgroundFlush => self.app.run_out_of_space(),
            Fault::App(fault) => *self.app.fault.lock() = Some(fault),
        }
        match fault {
            Fault::Disk(..) => {}
            Fault::App(AppFault::OtherError) => self.memory.lock().may_stop = true,
            Fault::App(_) | Fault::BackgroundFlush => self.lacks_space = true,
            Fault::Quota | Fault::Full => {
                self.lacks_space = true;
                let disk = self.disk.clone();
                let shortage = env.sleep(Duration::from_millis(self.rng.random_range(100..3_000)));
                env.spawn("shortage", async move {
                    shortage.await;
                    disk.heal();
                });
            }
        }
    }

    fn aim(&mut self, step: Step, strike: Strike, kind: DiskCallKind) {
        let most_calls = match (step, kind) {
            (Step::Start | Step::Install, DiskCallKind::Write | DiskCallKind::Sync) => 20,
            (_, DiskCallKind::Write | DiskCallKind::Sync) => *[1, 4].choose(&mut self.rng).unwrap(),
            _ => 2,
        };
        let mut calls_left = self.rng.random_range(1..=most_calls);
        let memory = self.memory.clone();
        let situations = self.situations.clone();
        self.disk.aim(move |call: DiskCall<'_>| {
            if call.kind != kind || !(is_of_state(call.path) || is_of_checkpoint(call.path)) {
                return None;
            }
            calls_left -= 1;
            if calls_left != 0 {
                return None;
            }
            memory.lock().may_stop = true;
            situations.reach(format!("{strike:?} during {step:?}"));
            if strike == Strike::Failure {
                situations.reach(format!("Failure of {kind:?}"));
                let is_in_service = matches!(step, Step::Apply | Step::Checkpoint);
                if kind == DiskCallKind::Sync && is_in_service && is_of_state(call.path) {
                    situations.reach(format!("a sync of {} fails", D::NAME));
                }
            }
            Some(strike)
        });
    }

    /// Ends the faults. A state that has run out of space must then recover without a restart.
    async fn disarm(&mut self, replica: &mut Replica<D>) -> Result<(), Stopped> {
        if self.lacks_space {
            replica.env.sleep(Duration::from_secs(4)).await;
        } else if self.rng.random() {
            // The fault may strike a flush that is still running.
            replica.env.sleep(Duration::from_millis(200)).await;
        }
        self.disk.heal();
        *self.app.fault.lock() = None;
        if replica.durable.needs_checkpoint() {
            self.checkpoint(replica).await?;
        }
        self.lacks_space = false;
        Ok(())
    }

    /// Decides whether the replica may continue after `error`.
    fn tolerate(&self, replica: &Replica<D>, error: &dyn std::fmt::Display) -> Result<(), Stopped> {
        let fault = replica.durable.fault();
        assert!(!matches!(fault, Some(StateFault::Lost(_))), "a failed write has lost the state: {fault:?}");
        if self.memory.lock().may_stop {
            return Err(Stopped);
        }
        assert!(self.lacks_space, "an error without a fault: {error}");
        assert!(fault.is_none(), "a lack of space has stopped the replica: {fault:?}");
        Ok(())
    }

    async fn start(&mut self, replica: &mut Replica<D>) -> Result<(), Stopped> {
        let is_ahead_of_checkpoint = place().lacks_checkpoint();
        self.arm(Step::Start, &replica.env);
        let applied = loop {
            match replica.machine.last_applied().await {
                Ok(applied) => break applied,
                Err(error) => self.tolerate(replica, &error)?,
            }
            assert!(replica.durable.has_lacked_room(), "the core would not try the start again");
            self.situations.reach("a start is repeated for lack of space");
            replica.env.sleep(Duration::from_secs(1)).await;
        };
        if let Some(fault) = replica.durable.fault() {
            self.tolerate(replica, &format!("{fault:?}"))?;
        }
        let count = applied.next_index();
        assert_eq!(count, replica.applied_count());
        assert!(count >= self.memory.lock().durable_count, "the state has lost acknowledged entries");
        assert!(count <= self.memory.lock().offered_count, "the state has entries that it never got");
        assert!(!replica.store.is_set_back(), "a failed write has marked the store as rolled back");
        if count < self.memory.lock().offered_count {
            self.situations.reach("a restart loses unsynced entries");
        }
        replica.durable.allow_waiting(true);
        self.disarm(replica).await?;
        if count > replica.log_end().await {
            // A snapshot was installed, and the core now finishes by purging the log.
            let checkpoint = replica.machine.current_snapshot().await.unwrap().map(|snapshot| snapshot.meta);
            assert_eq!(checkpoint.and_then(|meta| meta.last_log_id), applied, "the state has no checkpoint");
            self.memory.lock().durable_count = count;
            replica.purge(count - 1).await;
            if is_ahead_of_checkpoint {
                self.situations.reach("a restart finishes an installation");
            }
        }
        self.check_rows(replica).await?;
        if self.rng.random_ratio(1, 3) && !self.memory.lock().may_stop {
            self.memory.lock().old_copy = self.disk.copy(&place().dir()).map(|image| (image, count));
        }
        Ok(())
    }

    /// The state may be used if the log has everything that it lacks. Otherwise it must say that it is lost.
    async fn start_after_rollback(
        &mut self,
        replica: &mut Replica<D>,
        rollback: Rollback,
    ) -> Result<(), Stopped> {
        let count = match rollback {
            Rollback::Removed => 0,
            Rollback::To(count) => count,
        };
        let log = replica.log.log_state().await.unwrap();
        let checkpoint = replica.store.snapshots(0).current().and_then(|snapshot| snapshot.meta.last_log_id);
        let needs_snapshot = count < checkpoint.next_index() && checkpoint > log.last_log_id;
        let started = replica.machine.last_applied().await;
        replica.durable.allow_waiting(true);
        if count < log.purged.next_index() || needs_snapshot {
            assert!(replica.durable.loss().is_some(), "{rollback:?} went unnoticed: {started:?}");
            assert!(replica.state.clone().query(()).await.is_err(), "a lost state answers queries");
            self.situations.reach("a lost state is replaced by a snapshot");
            self.install(replica).await?;
            assert!(replica.durable.fault().is_none());
            return self.check_rows(replica).await;
        }
        assert_eq!(started.unwrap().next_index(), count, "{rollback:?}");
        let described =
            replica.machine.current_snapshot().await.unwrap().and_then(|snapshot| snapshot.meta.last_log_id);
        assert!(described.next_index() <= count, "the core would purge entries that the state lacks");
        if count < checkpoint.next_index() {
            self.situations.reach("a state behind its checkpoint catches up from the log");
        }
        self.memory.lock().durable_count = count;
        self.check_rows(replica).await
    }

    async fn apply(&mut self, replica: &mut Replica<D>) -> Result<(), Stopped> {
        let first = replica.applied_count();
        let log_end = replica.log_end().await;
        let end = first + self.rng.random_range(1..8);
        if end > log_end {
            flushed(|done| replica.log.append(self.history.range(log_end, end), done)).await.unwrap();
        }
        self.offer(end);
        let app_fault = *self.app.fault.lock();
        let results = match replica.machine.apply_in_sessions(self.history.range(first, end)).await {
            Ok(results) => results,
            Err(error) => {
                self.tolerate(replica, &error)?;
                panic!("a batch must wait for space, but it failed: {error}");
            }
        };
        let replies: Vec<u64> = results.into_iter().map(|result| result.unwrap().1).collect();
        assert_eq!(replies, Vec::from_iter(self.history.replies.range(first..end).map(|(_, reply)| *reply)));
        assert_eq!(replica.applied_count(), end);
        if let Some(fault) = app_fault.filter(|_| self.app.fault.lock().is_none()) {
            assert_ne!(fault, AppFault::OtherError, "the error was swallowed");
            self.situations.reach(format!("{fault:?} in {}", D::NAME));
            if first > self.memory.lock().durable_count {
                self.situations.reach("a state with unsynced entries is reopened");
            }
        }
        Ok(())
    }

    fn offer(&self, count: u64) {
        let mut memory = self.memory.lock();
        memory.offered_count = memory.offered_count.max(count);
    }

    async fn checkpoint(&mut self, replica: &mut Replica<D>) -> Result<(), Stopped> {
        if replica.applied_count() == 0 && !replica.durable.needs_checkpoint() {
            return Ok(());
        }
        let built = match replica.machine.snapshot_builder(Default::default()).await {
            Ok(builder) => builder.build().await,
            Err(error) => Err(error),
        };
        let count = match built {
            Ok(meta) => meta.last_log_id.next_index(),
            Err(error) => {
                self.tolerate(replica, &error)?;
                self.situations.reach("a checkpoint fails for lack of space");
                return Ok(());
            }
        };
        assert!(count == replica.applied_count() || (self.lacks_space && count < replica.applied_count()));
        self.acknowledge(count);
        if count > 0 && !self.keeps_log && self.rng.random() {
            replica.purge(count - 1).await;
        }
        Ok(())
    }

    /// From now on, every restart must find at least `count` entries.
    fn acknowledge(&mut self, count: u64) {
        let mut memory = self.memory.lock();
        memory.durable_count = memory.durable_count.max(count);
    }

    async fn install(&mut self, replica: &mut Replica<D>) -> Result<(), Stopped> {
        let history = self.history.clone();
        let beyond = replica.log_end().await.max(self.memory.lock().offered_count);
        let (&index, (meta, content)) = history.snapshots.range(beyond..).next().unwrap();
        self.offer(index + 1);
        if let Err(error) = replica.install(meta, content).await {
            self.tolerate(replica, &error)?;
            assert!(replica.durable.has_lacked_room(), "the core would stop: {error}");
            self.situations.reach("a snapshot is refused for lack of space");
            return Ok(());
        }
        assert_eq!(replica.applied_count(), index + 1);
        self.acknowledge(index + 1);
        replica.purge(index).await;
        Ok(())
    }

    async fn check_rows(&self, replica: &mut Replica<D>) -> Result<(), Stopped> {
        let count = replica.applied_count();
        match replica.state.clone().query(()).await {
            Ok(rows) => {
                assert!(rows == self.history.rows[count as usize], "wrong rows after {count} entries")
            }
            Err(error) => self.tolerate(replica, &error)?,
        }
        Ok(())
    }
}

/// Lets the state's directory vanish, or puts an old copy in its place.
fn roll_back(rng: &mut SmallRng, machine: &Machine, memory: &mut Memory) {
    machine.disk().remove(&place().dir());
    memory.rollback = Some(Rollback::Removed);
    if let Some((image, count)) = memory.old_copy.take().filter(|_| rng.random_ratio(3, 4)) {
        machine.disk().put(&place().dir(), &image);
        memory.rollback = Some(Rollback::To(count));
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run<D: Database>(history: &Arc<History<D>>, seed: u64, situations: &Situations) {
    const RUNS: u32 = 7;
    let mut rng = SmallRng::seed_from_u64(seed);
    let world = new_world(seed);
    let machine = world.machine();
    let memory = Arc::new(Mutex::new(Memory::default()));
    for number in 1..=RUNS {
        let driver = Driver {
            history: history.clone(),
            memory: memory.clone(),
            disk: machine.disk().clone(),
            app: Digests::default(),
            rng: SmallRng::seed_from_u64(rng.random()),
            situations: situations.clone(),
            fault_rate: if number == RUNS { 0.0 } else { 0.45 },
            keeps_log: seed % 5 == 2,
            lacks_space: false,
        };
        let running = machine.start().run(driver.run());
        let ended =
            Env::tokio().timeout(Duration::from_secs(3_600), running).await.expect("the replica hangs");
        // After a kill, the page cache still shows the writes of a failed sync. A later power failure takes them away.
        if rng.random() {
            machine.cut_power()
        } else {
            machine.kill()
        }
        machine.disk().heal();
        assert_eq!(world.take_panics(), Vec::<String>::new());
        let memory = &mut *memory.lock();
        let has_finished = matches!(ended, Some(Ok(())));
        assert!(has_finished || memory.may_stop, "the replica stopped without a fault");
        memory.may_stop = false;
        if number < RUNS && memory.offered_count + RESERVE < ENTRIES && rng.random_ratio(1, 6) {
            roll_back(&mut rng, &machine, memory);
        }
    }
}

/// Readers have already seen the batch, and reopening the state could take it back.
#[tokio::test(start_paused = true)]
async fn a_batch_stays_applied_if_the_state_lacks_the_space_to_measure_itself() {
    without_faults::on_new_machine(&new_world(0), async {
        let history = History::<Journal>::generate();
        let app = Digests::default();
        let mut replica = Replica::<Journal>::open(app.clone()).await;
        replica.machine.last_applied().await.unwrap();
        replica.durable.allow_waiting(true);
        flushed(|done| replica.log.append(history.range(0, 5), done)).await.unwrap();
        let earlier_opens = *app.open_count.lock();

        *app.fault.lock() = Some(AppFault::NoSpaceToMeasure);
        replica.machine.apply_in_sessions(history.range(0, 5)).await.unwrap();

        assert_eq!(*app.fault.lock(), None, "the state was not measured");
        assert_eq!(*app.open_count.lock(), earlier_opens, "the state was reopened");
        assert!(replica.state.clone().query(()).await.unwrap() == history.rows[5]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_failure_to_set_entries_aside_leaves_no_partial_file() {
    for failing_call in [DiskCallKind::Write, DiskCallKind::Sync, DiskCallKind::Rename] {
        let world = new_world(0);
        let machine = world.machine();
        let disk = machine.disk().clone();
        let saving = machine.start().run(async move {
            let history = History::<Journal>::generate();
            let replica = Replica::<Journal>::open(Digests::default()).await;
            flushed(|done| replica.log.append(history.range(0, 5), done)).await.unwrap();
            let destination =
                Destination { dir: DIRECTORY.into(), group: 0, max_bytes: None, is_provisional: false };
            let partial_path = destination.partial_path(FileKind::Entries);
            disk.aim(move |call: DiskCall<'_>| {
                let is_target =
                    call.kind == failing_call && call.path.to_string_lossy().contains("set-aside");
                is_target.then_some(Strike::Failure)
            });

            unapplied::save(&*replica.log, 0, destination).await.unwrap_err();
            disk.files(Path::new(DIRECTORY)).iter().any(|(path, _)| *path == partial_path)
        });
        assert_eq!(saving.await, Some(false), "after a failed {failing_call:?}");
        machine.kill();
    }
}

#[test]
fn a_state_reopens_with_exactly_the_rows_of_its_last_entry_after_every_kind_of_failed_write() {
    let required = [
        "Failure of Create",
        "Failure of Write",
        "Failure of Sync",
        "Failure of Rename",
        "Failure of Remove",
        "Failure during Start",
        "Failure during Apply",
        "Failure during Checkpoint",
        "Failure during Install",
        "PowerFailure during Start",
        "PowerFailure during Checkpoint",
        "PowerFailure during Install",
        "Kill during Checkpoint",
        "Kill during Install",
        "NoSpaceBeforeCommit in tables",
        "NoSpaceBeforeCommit in a journal",
        "NoSpaceAfterCommit in tables",
        "NoSpaceAfterCommit in a journal",
        "a sync of a journal fails",
        "a sync of tables fails",
        "a state with unsynced entries is reopened",
        "a background flush runs out of space before Apply",
        "a background flush runs out of space before Checkpoint",
        "a checkpoint fails for lack of space",
        "a snapshot is refused for lack of space",
        "a start is repeated for lack of space",
        "a restart loses unsynced entries",
        "a restart finishes an installation",
        "a lost state is replaced by a snapshot",
        "a state behind its checkpoint catches up from the log",
    ];
    let on_tables = Arc::new(prepare_history::<Store<Digests>>());
    let on_journal = Arc::new(prepare_history::<Journal>());
    // A journal takes less time, so it gets more of the seeds.
    for_each_seed(0..48, &required, |seed, situations| {
        if seed % 4 == 0 { run(&on_tables, seed, situations) } else { run(&on_journal, seed, situations) }
    });
}
