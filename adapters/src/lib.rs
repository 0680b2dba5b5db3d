//! The traits that connect the library to a store, a state machine and a network, and implementations of all of them in
//! memory.
//!
//! # Layout
//!
//! - [`RaftTypeConfig`] and [`declare_raft_types!`]: the types of an application.
//! - [`Entry`], [`EntryBatch`], [`EntryRange`]: entries, which are shared and encoded at most once. [`codec`]: their
//!   stored form.
//! - [`RaftLogStorage`], [`RaftLogReader`], [`IoFlushed`]: the log store. [`SimpleLogStore`] is an easier trait for a
//!   log store; [`Durable`] turns it into a `RaftLogStorage`.
//! - [`RaftStateMachine`], [`SnapshotSource`], [`SnapshotSink`], [`SnapshotBuilder`]: the state machine and its
//!   snapshots. [`SnapshotStore`]: where a state machine in memory keeps its snapshots. [`ClientSessions`]: how it executes
//!   a write once that a client repeats.
//! - [`RaftNetworkFactory`], [`RaftNetwork`], [`AppendStream`], [`RaftServer`]: the network, and the server that
//!   answers it.
//! - [`IdentityStore`], [`FormationNetwork`], [`FormationServer`]: the identity of a directory, and forming a cluster.
//!   [`JoinNetwork`], [`JoinServer`]: joining a cluster that already runs.
//! - [`GroupStore`], [`MailboxMap`], [`GroupNetwork`], [`GroupServer`]: several groups on one node.
//! - [`Env`], [`Clock`], [`Spawn`]: time and tasks.
//! - [`memory`]: all adapters in memory, with faults that a test controls.
//! - [`suite`]: the conformance suite that tests a log store.

pub use openraft_engine as engine;

mod batch;
pub mod codec;
mod durable;
mod entry;
mod error;
mod few;
mod groups;
mod identity;
mod join;
pub mod memory;
mod network;
mod range;
mod runtime;
mod sessions;
mod snapshot_store;
mod state_machine;
mod storage;
pub mod suite;
mod testing;
mod tuning;
mod type_config;

pub use batch::{EntryBatch, EntryRun};
pub use durable::{Durable, SimpleLogStore};
pub use entry::{ClientSession, ENTRY_OVERHEAD_BYTES, Entry, EntryPayload, proposal_weight};
pub use error::{Fatal, NetworkError, ReadError, ServerError, StorageError};
pub use groups::{
    GroupNetwork, GroupQuestion, GroupRecord, GroupReply, GroupRequest, GroupServer, GroupStage, GroupStore,
    MailboxMap,
};
pub use identity::{FormReply, FormRequest, FormationNetwork, FormationServer, Identity, IdentityStore};
pub use join::{JoinNetwork, JoinReply, JoinRequest, JoinServer};
pub use network::{
    AppendEntriesRequest, AppendStream, LOWEST_RATE, LogPart, RaftNetwork, RaftNetworkFactory, RaftServer,
    ReadLogRequest, ReadSnapshotRequest, SendSnapshot, SnapshotPart, transfer_time,
};
pub use range::EntryRange;
pub use runtime::{Alarm, Clock, Elapsed, Env, Spawn, TaskHandle, panic_text};
pub use sessions::{
    ClientSessions, MAX_KEPT_REPLY_BYTES, MAX_SESSIONS, SESSION_LIFETIME, SessionError, SessionResult,
};
pub use snapshot_store::SnapshotStore;
pub use state_machine::{
    RaftStateMachine, Snapshot, SnapshotAccess, SnapshotBuilder, SnapshotSink, SnapshotSource,
};
pub use storage::{IoFlushed, LogState, RaftLogReader, RaftLogStorage, flushed};
#[doc(hidden)]
pub use testing::fuzzing;
#[doc(hidden)]
pub use tuning::Tuning;
pub use type_config::{
    AppData, AppReply, LogIdOf, MembershipOf, RaftTypeConfig, ReplicaOf, SavedVoteOf, SnapshotHeaderOf,
    SnapshotMetaOf, SnapshotReplyOf, StoredMembershipOf, VoteOf,
};

// The unit tests share their types, because generic code is compiled again for each. `Bytes` are copied at once,
// while a `Vec<u8>` is encoded byte by byte, which is slow without optimization.
#[cfg(test)]
crate::declare_raft_types!(T: D = bytes::Bytes);

/// The proposal with the number `n`, for the conformance suite.
#[cfg(test)]
fn proposal(n: u64, bytes: usize) -> bytes::Bytes {
    [&n.to_le_bytes()[..], &vec![n as u8; bytes.saturating_sub(8)]].concat().into()
}
