//! The replicated state: keys with their history, leases, users and roles, the members' names, and alarms.
//!
//! A request that changes keys takes exactly one new revision. No command fails in `apply`, where that would stop every
//! member: one that turns out invalid is checked before its first change, and its client gets the error.
//!
//! # Layout
//!
//! - this file: what the store tells its [`Observer`].
//! - `command`: what the log holds. `rules`: the application, for the library. `replica`: [`Store`], which runs it.
//! - `rows`: the tables. `head`: the revision, and all else that the store has once.
//! - `versions`: the history of each key. `keyspace`: ranges. `plan`: which operations a transaction carries out, and whether it may.
//! - `writer`: carries out commands. `sweep`: deletes what a compaction has given up.
//!   `cost`: the disk space that a deletion takes.
//! - `accounts`: users and roles. `rights`: what they allow.
//! - `view`: reads. `list`: long answers. `history`: the events for a watcher. `budget`: the limit on an answer.
//! - `snapshot`: the whole state as a stream. `import`: such a stream from a snapshot of etcd, whose file `bolt` reads.
//!   `legacy`: one from the database of release 0.3.0.
//! - `export`: the state as a snapshot of etcd, whose file `bolt_writer` writes.
//! - `bump`: the order to raise the revision after a recovery.

mod accounts;
mod bolt;
mod bolt_writer;
mod budget;
mod bump;
mod command;
mod cost;
mod export;
mod head;
mod history;
mod import;
mod keyspace;
mod legacy;
mod list;
mod plan;
mod replica;
mod rights;
mod rows;
mod rules;
mod snapshot;
mod sweep;
mod versions;
mod view;
mod writer;

use openraft_node::StateError;

pub use self::accounts::{AccountChange, AccountCommand, Role, User};
#[cfg(feature = "fuzzing")]
pub(crate) use self::bolt::fnv;
pub(crate) use self::budget::AnswerBudget;
pub use self::bump::Bump;
pub use self::command::{Action, Command, Expiry, Renewal};
pub(crate) use self::export::Export;
pub use self::head::Head;
pub(crate) use self::history::{ChangedKeys, Gap, Run};
pub use self::history::{Page, Selection};
pub use self::import::{Import, Imported};
pub use self::list::Rest;
pub use self::replica::Store;
pub use self::rights::{Caller, Rights, Use};
pub use self::rows::Lease;
pub(crate) use self::rows::Place;
pub(crate) use self::snapshot::Amendment;
pub use self::snapshot::raise_revision;
#[cfg(feature = "fuzzing")]
pub(crate) use self::snapshot::{read_rows, write_rows};
pub use self::sweep::SWEEP_STEP;
pub(crate) use self::sweep::{longest_step_for, sweep_step};
pub use self::view::View;
use crate::api::{AlarmMember, Error, Event, Member, ResponseOp};

/// The part of a server that follows its store. Its calls hold up writes, so they must not wait.
pub trait Observer: Send + Sync {
    /// The [`Command::process`] of this server. Only its commands get answers.
    fn process(&self) -> u64;

    /// How many bytes of events it takes from one batch.
    fn room_for_events(&self) -> usize;

    /// How many bytes the answer to one of its commands may take. A larger one is left out, and the command takes effect.
    fn room_for_answer(&self) -> u64 {
        u64::MAX
    }

    /// These are the rows of the members now: at the start, and when they may have changed.
    fn members(&self, rows: Vec<Member>) {
        let _ = rows;
    }

    /// The node uses another state from now on: at its start, and after a snapshot.
    fn replaced(&self, head: Head, leases: Vec<Lease>);

    /// A batch is committed, and the next view will show it.
    fn applied(&self, head: Head, changes: Changes);

    /// The [`Action::Defragment`] of this process is over. It is not done if the disk had no room for it.
    fn defragmented(&self, is_done: bool) {
        let _ = is_done;
    }
}

/// What a batch has done.
#[derive(Debug, Default)]
pub struct Changes {
    /// With their previous versions. `None` if there was no room for them.
    pub events: Option<Vec<Event>>,
    /// The leases that were granted or renewed, and with `None` those that have ended.
    pub leases: Vec<(i64, Option<Lease>)>,
    /// By [`Command::request`].
    pub answers: Vec<(u64, Result<Outcome, Error>)>,
    /// How many events it has written.
    pub(crate) written: u64,
    wants_defragmentation: bool,
    has_members: bool,
    /// What the observer has said at its beginning, if there is one, less the events so far.
    process: Option<u64>,
    room_for_events: usize,
    room_for_answer: u64,
}

/// What a command has done. Each kind fills in what it has.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The revision after the command.
    pub revision: i64,
    /// The answer to an operation on keys.
    pub response: ResponseOp,
    /// The time to live of each lease that was granted or renewed, or 0 if there is no such lease.
    pub ttls: Vec<Result<i64, Error>>,
    /// The alarm that was raised or ended.
    pub alarm: Option<AlarmMember>,
}

/// Why a request has no answer.
#[derive(Debug)]
pub enum Fault {
    /// The request is wrong, on every replica.
    Refused(Error),
    /// This replica's tables have failed.
    Failed(StateError),
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

impl From<StateError> for Fault {
    fn from(error: StateError) -> Self {
        Self::Failed(error)
    }
}

/// Keeps what is for the client apart from what is for the library.
pub(crate) fn split_fault<T>(result: Result<T, Fault>) -> Result<Result<T, Error>, StateError> {
    match result {
        Ok(answer) => Ok(Ok(answer)),
        Err(Fault::Refused(error)) => Ok(Err(error)),
        Err(Fault::Failed(error)) => Err(error),
    }
}
