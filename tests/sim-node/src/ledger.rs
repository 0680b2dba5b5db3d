//! `Ledger`: a few registers, with a record of every write that has reached them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::system::{simulated, thread};
use openraft_node::{App, LogId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::database::Database;

/// The key that only a [spoilt](spoil_next_write) write sets: to its name.
pub const FLAWS: u8 = u8::MAX - 1;

/// The key whose value is the index of the last write.
pub(crate) const POSITION: u8 = u8::MAX - 2;

/// The programs whose next write is spoilt.
static SPOILT: Mutex<BTreeSet<usize>> = Mutex::new(BTreeSet::new());

/// The next write that the caller's program applies also sets the key [`FLAWS`]. So its state differs from the others, and
/// no client gets a wrong answer.
pub fn spoil_next_write() {
    SPOILT.lock().insert(own_program());
}

/// Whether the caller's program is to spoil a write. From now on it is not.
pub(crate) fn take_spoiling() -> bool {
    SPOILT.lock().remove(&own_program())
}

/// The application of the simulated nodes. A query asks for the value of a key.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// For each key, the name of the write that has set it, and its ballast.
    pub(crate) keys: BTreeMap<u8, (u64, Ballast)>,
    /// The names of all writes that were applied.
    pub(crate) names: BTreeSet<u64>,
    pub(crate) position: Position,
    /// The first write that should not have been applied, in words.
    pub(crate) wrong: Option<String>,
    /// The database, if this value is a state on disk. Its other fields are empty then.
    #[serde(skip)]
    database: Option<Arc<Database>>,
}

/// How far a replica is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The index of the last write.
    pub(crate) index: u64,
    /// A hash of all writes up to there, in their order.
    pub(crate) chain: u64,
}

impl Position {
    pub(crate) fn after(self, log_id: LogId<u64>, write: &Write) -> Self {
        let chain = (self.chain.rotate_left(23) ^ write.name).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self { index: log_id.index, chain }
    }
}

/// Text that only fills segments and snapshots.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ballast(pub(crate) String);

impl fmt::Debug for Ballast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// Sets a key to the name of this write, which no other write of the run has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Write {
    pub(crate) name: u64,
    pub(crate) key: u8,
    /// What the key must hold, if the write has a condition.
    pub(crate) expect: Option<Option<u64>>,
    pub(crate) ballast: Ballast,
    /// How long it takes to apply.
    pub(crate) work: Duration,
    /// The only term in which it may be proposed, if a leader's job writes it.
    pub(crate) term: Option<u64>,
    /// The version of the application that it needs.
    pub(crate) version: u16,
}

impl Write {
    /// Sets the key 0 to `name`.
    pub fn named(name: u64) -> Self {
        Self { name, ..Self::default() }
    }

    /// Sets `key` to `name`, with `bytes` of ballast.
    pub fn filling(name: u64, key: u8, bytes: usize) -> Self {
        Self { name, key, ballast: Ballast("x".repeat(bytes)), ..Self::default() }
    }

    /// The bytes of its ballast.
    pub fn size(&self) -> u64 {
        self.ballast.0.len() as u64
    }
}

/// The reply to a [`Write`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// What the key held before.
    pub(crate) found: Option<u64>,
    pub(crate) position: Position,
}

impl Ledger {
    /// The bytes of the ballast that it holds.
    pub fn size(&self) -> u64 {
        self.keys.values().map(|(_, ballast)| ballast.0.len() as u64).sum()
    }

    /// Covers all writes, and whether one was spoilt.
    pub fn hash(&self) -> u64 {
        self.position.chain ^ self.query(FLAWS).unwrap_or(0)
    }

    pub(crate) fn in_database(database: Database) -> Self {
        Self { database: Some(database.into()), ..Self::default() }
    }

    pub(crate) fn database(&self) -> &Database {
        self.database.as_ref().expect("it was opened as a state on disk")
    }

    /// Applies a write in no time.
    pub(crate) fn execute(&mut self, log_id: LogId<u64>, write: &Write) -> Written {
        if !self.names.insert(write.name) {
            self.wrong.get_or_insert(format!("applied the write {} twice", write.name));
        }
        if let Some(term) = write.term.filter(|term| *term != log_id.leader_id.term) {
            self.wrong.get_or_insert(format!("applied the write {} of term {term} as {log_id}", write.name));
        }
        self.position = self.position.after(log_id, write);
        let found = self.query(write.key);
        if write.expect.is_none_or(|expected| expected == found) {
            self.keys.insert(write.key, (write.name, write.ballast.clone()));
        }
        Written { found, position: self.position }
    }
}

impl App for Ledger {
    type Command = Write;
    type Reply = Written;
    type Query = u8;
    type Answer = Option<u64>;

    fn apply(&mut self, log_id: LogId<u64>, write: &Write) -> Written {
        work_for(write.work);
        if take_spoiling() {
            self.keys.insert(FLAWS, (write.name, Ballast::default()));
        }
        self.execute(log_id, write)
    }

    fn query(&self, key: u8) -> Option<u64> {
        if key == POSITION { Some(self.position.index) } else { self.keys.get(&key).map(|(name, _)| *name) }
    }
}

/// The programs in which a thread sleeps in `apply`, once for each such thread.
static AT_WORK: Mutex<Vec<usize>> = Mutex::new(Vec::new());

/// A number that only the caller's program has.
pub(crate) fn own_program() -> usize {
    simulated().map_or(0, |program| Arc::as_ptr(&program).addr())
}

fn work_for(duration: Duration) {
    if !duration.is_zero() {
        AT_WORK.lock().push(own_program());
        thread::sleep(duration);
        let mut at_work = AT_WORK.lock();
        let own = at_work.iter().position(|program| *program == own_program());
        at_work.swap_remove(own.expect("it was added"));
    }
}

/// Whether a state of the caller's program is locked by a thread that waits for its turn. Then `peek` would
/// block the thread that gives the turns.
pub(crate) fn is_locked() -> bool {
    AT_WORK.lock().contains(&own_program())
}
