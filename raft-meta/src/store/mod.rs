//! The replicated state: keys with their history, leases, users and roles, the members' names, and alarms.
//!
//! A request that changes keys creates exactly one new revision. An invalid command never makes `apply` fail,
//! which would stop every member. It is rejected before it changes anything, and its client gets the error.
//!
//! # Layout
//!
//! - this file: what the store reports to its [`Observer`].
//! - `command`: the commands in the log. `rules`: the application that the library runs. `replica`: [`Store`].
//! - `rows`: the tables. `head`: the revision and other metadata of the whole store.
//! - `versions`: the history of each key. `keyspace`: range reads. `plan`: selects and checks the operations of
//!   a transaction.
//! - `writer`: applies commands. `sweep`: deletes compacted versions. `cost`: the disk space that a deletion
//!   takes.
//! - `accounts`: users and roles. `rights`: permission checks.
//! - `view`: reads. `list`: long answers. `history`: events for watchers. `budget`: the size limit of an answer.
//!   `extent`: whether a read is certainly quick.
//! - `snapshot`: the whole state as a stream. `import`: converts an etcd snapshot, which `bolt` reads.
//!   `legacy`: converts the database of release 0.3.0.
//! - `export`: saves the state as an etcd snapshot, which `bolt_writer` writes.
//! - `bump`: the request to raise the revision after a recovery.
//! - `usage`: what takes the space, by key.

mod accounts;
mod bolt;
mod bolt_writer;
mod budget;
mod bump;
mod command;
mod cost;
mod export;
mod extent;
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
mod usage;
mod versions;
mod view;
mod writer;

use openraft_node::StateError;

pub(crate) use self::accounts::ROOT;
pub use self::accounts::{AccountChange, AccountCommand, Role, User};
#[cfg(feature = "fuzzing")]
pub(crate) use self::bolt::fnv;
pub(crate) use self::budget::AnswerBudget;
pub use self::bump::Bump;
pub(crate) use self::command::ClientActivity;
pub use self::command::{Action, Command, Expiry, Renewal};
pub(crate) use self::export::Export;
pub use self::head::Head;
pub(crate) use self::history::{ChangedKeys, Gap, Run, UnreadVersion};
pub use self::history::{Page, Selection};
pub(crate) use self::import::is_blank_database;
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
use crate::api::{AlarmMember, Error, Event, KeyValue, Member, ResponseOp};

/// The part of a server that tracks its store. Calls to it delay writes, so they must not block.
pub trait Observer: Send + Sync {
    /// The [`Command::process`] of this server. Only its commands get answers.
    fn process(&self) -> u64;

    /// How many bytes of events it accepts from one batch.
    fn room_for_events(&self) -> usize;

    /// The first revision of which it holds events, if it reads their previous versions itself. Only the server of this
    /// crate can do that.
    #[doc(hidden)]
    fn reads_previous_versions_from(&self) -> Option<i64> {
        None
    }

    /// The size limit for the answer to one of its commands. A larger answer is dropped, but the command still
    /// takes effect.
    fn room_for_answer(&self) -> u64 {
        u64::MAX
    }

    /// Reports the current member rows, at startup and whenever they may have changed.
    fn members(&self, rows: Vec<Member>) {
        let _ = rows;
    }

    /// Reports that the node has switched to another state, at startup or after installing a snapshot.
    fn replaced(&self, head: Head, leases: Vec<Lease>);

    /// A batch is committed, and the next view will show it.
    fn applied(&self, head: Head, changes: Changes);

    /// Reports the end of this process's [`Action::Defragment`]. `is_done` is false if disk space was too low.
    fn defragmented(&self, is_done: bool) {
        let _ = is_done;
    }
}

/// The effects of a batch.
#[derive(Debug, Default)]
pub struct Changes {
    /// The events, with their previous versions. `None` if they exceeded the observer's limit.
    pub events: Option<Vec<Event>>,
    /// The leases that were granted or renewed, and with `None` those that have ended.
    pub leases: Vec<(i64, Option<Lease>)>,
    /// The answers, each with its [`Command::request`].
    pub answers: Vec<(u64, Result<Outcome, Error>)>,
    /// For each of the `events`, the previous version that it lacks.
    pub(crate) unread_versions: Vec<Option<UnreadVersion>>,
    /// The previous versions that the batch has swept, by the places of the observer's events.
    pub(crate) swept_versions: Vec<(Place, KeyValue)>,
    /// How many events the batch wrote.
    pub(crate) written: u64,
    /// The most that a client has done in the batch.
    pub(crate) client_activity: ClientActivity,
    wants_defragmentation: bool,
    has_members: bool,
    /// This and the remaining fields come from the observer, if any, when the batch starts. Each event reduces
    /// `room_for_events`.
    process: Option<u64>,
    room_for_events: usize,
    room_for_answer: u64,
    reads_previous_versions_from: Option<i64>,
}

impl Changes {
    /// Whether the observer may still need the previous version of the event at `place`.
    fn needs_version_before(&self, place: Place) -> bool {
        self.events.is_some() && self.reads_previous_versions_from.is_some_and(|from| place.0 >= from)
    }
}

/// The result of a command. Each kind of command fills in the fields that apply to it.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The revision after the command.
    pub revision: i64,
    /// The answer to an operation on keys.
    pub response: ResponseOp,
    /// The time to live of each lease that was granted or renewed, or 0 if there is no such lease.
    pub ttls: Vec<Result<i64, Error>>,
    /// The alarm that was raised or cleared.
    pub alarm: Option<AlarmMember>,
}

/// Why a request has no answer.
#[derive(Debug)]
pub enum Fault {
    /// The request is invalid, and every replica refuses it.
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

/// Separates errors for the client (inner) from failures for the library (outer).
pub(crate) fn split_fault<T>(result: Result<T, Fault>) -> Result<Result<T, Error>, StateError> {
    match result {
        Ok(answer) => Ok(Ok(answer)),
        Err(Fault::Refused(error)) => Ok(Err(error)),
        Err(Fault::Failed(error)) => Err(error),
    }
}
