//! `DiskSuite`: checks that an implementation of `DiskApp` honours the trait's contract.

use std::fmt::Debug;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use openraft_adapters::system::thread::block_on;
use openraft_adapters::{ClientSession, Entry, EntryPayload, EntryRange, SESSION_LIFETIME, panic_text};
use openraft_engine::{BasicNode, ClusterVersion, LogId, LogIdOptionExt, Membership, StoreId};
use openraft_storage_sled::StateOwner;
use tempfile::TempDir;

use crate::base::types::NodeTypes;
use crate::state::disk::app::{DiskApp, Opening};
use crate::state::disk::batch::Ledger;
use crate::state::disk::database::{Database, Export, StateOpener};
use crate::state::disk::error::StateError;
use crate::state::disk::mirror::{Files, pack, unpack};
use crate::state::disk::records::{Meta, Position, Stored};

const OWNER: StateOwner = StateOwner { group: 7, store_id: StoreId(1) };
const BATCHES: u64 = 12;
/// The suite syncs after every this many batches.
const SYNC_EVERY: u64 = 4;
/// Only an implementation that deadlocks takes this long.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A conformance test suite for a [`DiskApp`]. Requires the `testing` feature.
///
/// The suite applies commands in batches and sessions, and opens views before, during and after each batch.
/// To simulate `kill -9`, it copies the directory in the middle of a batch, after a commit, after a sync and
/// after a restore. Each copy must open with only whole batches, contain everything that was synced, and
/// reach the same state when the remaining batches are applied. The suite also makes batches, snapshots and
/// restores fail halfway.
///
/// ```no_run
/// # use openraft_node::{DiskApp, DiskSuite, Opening, StateError};
/// # fn run<A: DiskApp<Command = (u64, u64), Query = u64, Answer = u64>>(open: fn(&Opening) -> Result<A, StateError>) {
/// // A command adds to one of five counters, and a query asks for one.
/// DiskSuite::new(open, |number| (number % 5, number), || (0..5).collect()).run().unwrap();
/// # }
/// ```
///
/// It cannot simulate a power failure, so it won't notice if `sync` leaves data in the page cache. Because it
/// copies the files between calls, the database must not write to them at those times.
#[allow(clippy::type_complexity)]
pub struct DiskSuite<A: DiskApp> {
    opener: StateOpener,
    command: Box<dyn Fn(u64) -> A::Command + Send + Sync>,
    queries: Box<dyn Fn() -> Vec<A::Query> + Send + Sync>,
}

/// Describes how an implementation violated the trait's contract.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BrokenPromise(String);

impl From<StateError> for BrokenPromise {
    fn from(error: StateError) -> Self {
        Self(format!("a call failed: {error}"))
    }
}

impl From<io::Error> for BrokenPromise {
    fn from(error: io::Error) -> Self {
        Self(format!("cannot copy a directory: {error}"))
    }
}

type Checked<T = ()> = Result<T, BrokenPromise>;

fn ensure(holds: bool, otherwise: &str) -> Checked {
    if holds { Ok(()) } else { Err(BrokenPromise(otherwise.to_owned())) }
}

/// What a view shows.
#[derive(Clone, Debug, PartialEq)]
struct Observation {
    position: Position,
    sessions: Vec<u8>,
    answers: Vec<String>,
}

/// The results of a run without a crash.
#[derive(Default)]
struct Reference {
    /// Before the first batch, and after each.
    states: Vec<Observation>,
    /// The replies of each batch.
    replies: Vec<String>,
    /// Copies of the directory, each with its moment and the number of batches that were synced then.
    crashes: Vec<(&'static str, usize, Files)>,
}

/// An open database in a directory of its own.
struct Trial<A: DiskApp> {
    database: Arc<dyn Database>,
    ledger: Ledger<A>,
    dir: TempDir,
}

impl<A: DiskApp> Debug for DiskSuite<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DiskSuite")
    }
}

impl<A: DiskApp<Answer: Debug>> DiskSuite<A> {
    /// Creates a suite for the database that `open` opens, as in
    /// [`Node::builder_on_disk`](crate::Node::builder_on_disk).
    ///
    /// `command` builds a command from a number, and must always return the same command for the same number.
    /// The suite compares states by their answers to `queries`, so together these should cover everything
    /// that the commands change.
    pub fn new(
        open: impl Fn(&Opening) -> Result<A, StateError> + Send + Sync + 'static,
        command: impl Fn(u64) -> A::Command + Send + Sync + 'static,
        queries: impl Fn() -> Vec<A::Query> + Send + Sync + 'static,
    ) -> Self {
        Self { opener: StateOpener::new(open), command: Box::new(command), queries: Box::new(queries) }
    }

    /// Runs all checks in temporary directories, blocking until they finish.
    ///
    /// # Errors
    /// Returns the first violation found.
    #[allow(clippy::disallowed_methods)] // A database runs on real threads.
    pub fn run(self) -> Result<(), BrokenPromise> {
        let (result_tx, result_rx) = mpsc::channel();
        let checking = std::thread::spawn(move || drop(result_tx.send(self.check())));
        match result_rx.recv_timeout(TIMEOUT) {
            Ok(checked) => checked,
            Err(RecvTimeoutError::Timeout) => {
                ensure(false, "a call did not return: views and writes must not block each other")
            }
            Err(RecvTimeoutError::Disconnected) => {
                let panic = checking.join().err().map(|panic| panic_text(&*panic)).unwrap_or_default();
                ensure(false, &format!("a call panicked: {panic}"))
            }
        }
    }

    fn check(&self) -> Checked {
        let (trial, reference) = self.run_without_crash()?;
        ensure(
            reference.states[0].answers != self.observe(&*trial.database)?.answers,
            "the commands do not change the answer to any of the queries",
        )?;
        for (moment, synced, files) in &reference.crashes {
            let checked = self.check_and_resume(self.reopen(files)?, *synced, &reference);
            checked.map_err(|broken| BrokenPromise(format!("after a crash {moment}: {broken}")))?;
        }
        self.check_failed_batch(&reference)?;
        self.check_snapshots(&reference)
    }

    /// The entries of the batch with this number. They open sessions, retry writes, and let sessions expire.
    fn batch(&self, number: u64) -> EntryRange<NodeTypes<A>> {
        const ENTRIES: u64 = 6;
        let id = |at| LogId::new(1, 1, number * ENTRIES + at);
        let write = |at, of| Entry::new(id(at), EntryPayload::Normal((self.command)(number * 3 + of)));
        let session = |sequence| ClientSession { client_id: u128::from(number) + 1, sequence };
        let first = if number.is_multiple_of(5) {
            let member = (1, StoreId(1), BasicNode::new(format!("node:{number}")));
            let membership = Membership::new_initial([member]).with_version(ClusterVersion::NEWEST);
            Entry::new(id(0), EntryPayload::Membership(Box::new(membership)))
        } else {
            let passed = ClientSession {
                client_id: ClientSession::TIME,
                sequence: SESSION_LIFETIME.as_millis() as u64 / 2,
            };
            Entry::new(id(0), EntryPayload::Blank).in_session(passed)
        };
        EntryRange::from_entries(vec![
            first,
            Entry::new(id(1), EntryPayload::Blank).in_session(session(0)),
            write(2, 0),
            write(3, 1).in_session(session(1)),
            write(4, 1).in_session(session(1)),
            write(5, 2),
        ])
    }

    fn create(&self, snapshot: Option<(&Meta, &mut dyn Read)>) -> Checked<Trial<A>> {
        let dir = tempfile::tempdir()?;
        self.opener.fill(dir.path(), OWNER, snapshot)?;
        // The node moves a directory before it uses it.
        self.reopen(&pack(dir.path())?)
    }

    fn reopen(&self, files: &Files) -> Checked<Trial<A>> {
        let dir = tempfile::tempdir()?;
        unpack(files, dir.path())?;
        let database = self.opener.open(OWNER.group, dir.path())?;
        let stored = database.view()?.records()?;
        let stored = stored
            .ok_or(BrokenPromise("synced records are missing from a copy of the directory".to_owned()))?;
        Ok(Trial { ledger: Ledger::of(&stored)?, database: database.into(), dir })
    }

    fn observe(&self, database: &(dyn Database + 'static)) -> Checked<Observation> {
        self.observe_view(&DiskApp::view(database.typed::<A>())?)
    }

    fn observe_view(&self, view: &A::View) -> Checked<Observation> {
        let stored =
            Stored::decode(A::records(view)?)?.ok_or(BrokenPromise("a view has no records".to_owned()))?;
        let answers = (self.queries)()
            .into_iter()
            .map(|query| A::query(view, query).map(|answer| format!("{answer:?}")));
        let mut answers = answers.collect::<Result<Vec<_>, _>>()?;
        answers.push(format!("hash {:?}", A::hash(view)?));
        let sessions = stored.sessions::<NodeTypes<A>>()?.encode(ClusterVersion::NEWEST);
        Ok(Observation { position: stored.position, sessions, answers })
    }

    fn run_without_crash(&self) -> Checked<(Trial<A>, Reference)> {
        let mut trial = self.create(None)?;
        let mut reference = Reference::default();
        reference.states.push(self.observe(&*trial.database)?);
        let mut synced = 0;
        for number in 0..BATCHES {
            self.apply_and_watch(&mut trial, number, synced, &mut reference)?;
            reference.crashes.push(("after a commit", synced, pack_when_stable(trial.dir.path())?));
            if (number + 1).is_multiple_of(SYNC_EVERY) {
                match (number / SYNC_EVERY).is_multiple_of(2).then(|| trial.database.begin_sync()).flatten() {
                    Some(syncing) => block_on(syncing)?,
                    None => trial.database.sync()?,
                }
                synced = number as usize + 1;
                reference.crashes.push(("after a sync", synced, pack_when_stable(trial.dir.path())?));
            }
        }
        Ok((trial, reference))
    }

    /// Applies a batch, while other threads open views.
    fn apply_and_watch(
        &self,
        trial: &mut Trial<A>,
        number: u64,
        synced: usize,
        reference: &mut Reference,
    ) -> Checked {
        let Trial { database, ledger, dir } = trial;
        let app = database.typed::<A>();
        let before = reference.states[number as usize].clone();
        let old_view = DiskApp::view(app)?;
        let is_over = AtomicBool::new(false);
        let mut during = Vec::new();
        let mut crash = None;
        let (results, beside) = std::thread::scope(|scope| {
            let beside = scope.spawn(|| {
                let mut seen = Vec::new();
                while !is_over.load(Ordering::Relaxed) {
                    seen.push(self.observe(&**database)?);
                    seen.dedup();
                }
                Checked::Ok(seen)
            });
            let applying = std::panic::AssertUnwindSafe(|| {
                ledger.apply_with(app, &self.batch(number), &mut || {
                    during.push(scope.spawn(|| self.observe(&**database)).join());
                    crash = Some(pack_when_stable(dir.path()));
                    Ok(())
                })
            });
            let results = std::panic::catch_unwind(applying);
            is_over.store(true, Ordering::Relaxed);
            (results, beside.join())
        });
        reference.replies.push(format!("{:?}", or_panic(results)?));
        let after = self.observe(&**database)?;
        let has_all = after.position == ledger.position
            && after.sessions == ledger.sessions.encode(ClusterVersion::NEWEST);
        ensure(has_all, "a view does not show a batch's records after apply has returned")?;
        ensure(self.observe_view(&old_view)? == before, "a view has changed")?;
        for seen in during {
            ensure(or_panic(seen)? == before, "a view shows part of an uncommitted batch")?;
        }
        ensure(
            or_panic(beside)?.iter().all(|seen| *seen == before || *seen == after),
            "a view mixes commands and records from different batches",
        )?;
        if let Some(files) = crash {
            reference.crashes.push(("in a batch", synced, files?));
        }
        reference.states.push(after);
        Ok(())
    }

    /// Checks a database that has at least `synced` batches, and applies the others.
    fn check_and_resume(&self, mut trial: Trial<A>, synced: usize, reference: &Reference) -> Checked {
        let seen = self.observe(&*trial.database)?;
        let batches = reference.states.iter().position(|state| state.position == seen.position);
        ensure(batches.is_some_and(|batches| batches >= synced), "synced batches were lost")?;
        let batches = batches.expect("just checked");
        ensure(seen == reference.states[batches], "the state does not match its records")?;
        for (number, expected) in reference.replies.iter().enumerate().skip(batches) {
            let replies = trial.ledger.apply(trial.database.typed(), &self.batch(number as u64))?;
            ensure(format!("{replies:?}") == *expected, "the same commands produce different replies")?;
        }
        ensure(
            Some(&self.observe(&*trial.database)?) == reference.states.last(),
            "the same commands produce a different state",
        )
    }

    fn check_failed_batch(&self, reference: &Reference) -> Checked {
        let Trial { database, mut ledger, dir } = self.create(None)?;
        let mut entries = 0;
        let failed = ledger.apply_with(database.typed(), &self.batch(0), &mut || {
            entries += 1;
            if entries < 4 { Ok(()) } else { Err(StateError::damaged("planted by the suite")) }
        });
        ensure(
            failed.is_err_and(|error| error.is_damage()),
            "apply does not return the error of Batch::run",
        )?;
        drop(database);
        let seen = self.observe(&*self.reopen(&pack(dir.path())?)?.database)?;
        ensure(seen == reference.states[0], "a failed batch was partly applied")
    }

    fn check_snapshots(&self, reference: &Reference) -> Checked {
        let mut trial = self.create(None)?;
        for number in 0..BATCHES {
            trial.ledger.apply(trial.database.typed(), &self.batch(number))?;
            if !number.is_multiple_of(SYNC_EVERY) {
                continue;
            }
            let (meta, content) = self.snapshot_beside_a_write(&trial, number + 1)?;
            let restored = self.create(Some((&meta, &mut Trickle { rest: &content, ends_cleanly: true })))?;
            let checked = self.check_and_resume(restored, number as usize + 1, reference);
            checked.map_err(|broken| BrokenPromise(format!("after a restore: {broken}")))?;
            let mut truncated = Trickle { rest: &content[..content.len() - 1], ends_cleanly: false };
            let cut = self.create(Some((&meta, &mut truncated)));
            ensure(cut.is_err(), "restore does not return the error of its input")?;
        }
        Ok(())
    }

    /// Writes a snapshot twice from one view of a copy of `trial`, before and after the batch `next`.
    fn snapshot_beside_a_write(&self, trial: &Trial<A>, next: u64) -> Checked<(Meta, Vec<u8>)> {
        trial.database.sync()?;
        let Trial { database, mut ledger, dir: _dir } = self.reopen(&pack_when_stable(trial.dir.path())?)?;
        let export = Export::of(&*database)?;
        let mut first = Vec::new();
        let mut second = Vec::new();
        ensure(export.position.applied.next_index() > 0, "synced batches were lost")?;
        export.write(&mut first)?;
        ledger.apply(database.typed(), &self.batch(next))?;
        export.write(&mut second)?;
        ensure(first == second, "two snapshots of one view differ")?;
        let full: &mut dyn Write = &mut &mut second[..first.len() - 1];
        ensure(export.write(full).is_err(), "snapshot does not return the error of its output")?;
        Ok((export.position.meta(), first))
    }
}

fn or_panic<T>(joined: std::thread::Result<T>) -> T {
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// A reader that returns a few bytes at a time.
struct Trickle<'a> {
    rest: &'a [u8],
    /// Whether it reports the end of the input after the last byte, rather than an error.
    ends_cleanly: bool,
}

impl Read for Trickle<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.rest.is_empty() && !self.ends_cleanly {
            return Err(io::Error::other("planted by the suite"));
        }
        Read::take(&mut self.rest, 3).read(out)
    }
}

/// Copies `dir` until two consecutive copies agree. A database may write on its own threads, and a copy made
/// meanwhile is not something that a crash could leave behind.
fn pack_when_stable(dir: &std::path::Path) -> std::io::Result<Files> {
    let mut before = pack(dir).map_err(|error| error.kind());
    loop {
        let now = pack(dir);
        if now.as_ref().map_err(std::io::Error::kind) == before.as_ref().map_err(|kind| *kind) {
            return now;
        }
        before = now.map_err(|error| error.kind());
    }
}
