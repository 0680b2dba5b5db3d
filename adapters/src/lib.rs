//! The traits that connect the library to a store, a state machine and a network, and implementations of all
//! of them in memory.
//!
//! # Layout
//!
//! - `traits/`: what an adapter must implement.
//!   - [`RaftLogStorage`], [`RaftLogReader`], [`IoFlushed`]: the log store. [`SimpleLogStore`] is an easier
//!     trait for a log store; [`Durable`] turns it into a `RaftLogStorage`.
//!   - [`RaftStateMachine`], [`SnapshotSource`], [`SnapshotSink`], [`SnapshotBuilder`]: the state machine and
//!     its snapshots. [`SnapshotStore`]: where a state machine in memory keeps its snapshots.
//!   - [`RaftNetworkFactory`], [`RaftNetwork`], [`AppendStream`], [`RaftServer`]: the network, and the server
//!     that answers it.
//!   - [`IdentityStore`], [`FormationNetwork`], [`FormationServer`]: the identity of a directory, and cluster
//!     bootstrap. [`JoinNetwork`], [`JoinServer`]: joining a running cluster.
//!   - [`GroupStore`], [`MailboxMap`], [`GroupNetwork`], [`GroupServer`]: several groups on one node.
//! - `entries/`: [`Entry`], [`EntryBatch`] and [`EntryRange`], which are shared and encoded at most once.
//!   [`codec`]: their stored form.
//! - `type_config`: [`RaftTypeConfig`] and [`declare_raft_types!`], the types of an application. `ids`: the same
//!   without commands and replies, so that private code is compiled only once.
//! - `opaque`: a box that keeps large types from slowing down the compilation of async traits.
//! - `error`: [`StorageError`], [`NetworkError`], [`Fatal`] and the other errors of the traits.
//! - `recovery`: ends a replica's log with a membership that contains only that replica. `cut`: [`HistoryCut`],
//!   the resulting gap in terms and indexes.
//! - `fence`: [`StateFence`], for a state that has diverged from the majority's.
//! - `slots`: the slot of a key, and sets of slots.
//! - `runtime`: [`Env`], [`Clock`] and [`Spawn`], for time and tasks.
//! - `system`: the files, threads and sockets of the built-in adapters, which a simulation can replace.
//! - `sessions`: [`ClientSessions`], with which a state machine executes a retried write only once.
//!   `plan`: [`PlanTable`], which is stored with them.
//! - `durations`: [`Durations`], a histogram for metrics.
//! - [`memory`]: all adapters in memory, with faults that a test controls.
//! - `simulation`: with the feature `testing`, machines with disks and network links on virtual time.
//! - [`suite`]: the conformance suites that test a log store, an identity store and a transport.
//! - `tuning`, `testing/`: hooks for the measurements and tests of this repository.

pub use openraft_engine as engine;

mod cut;
mod durations;
mod entries;
mod error;
mod fence;
mod ids;
pub mod memory;
mod opaque;
mod plan;
#[doc(hidden)]
pub mod recovery;
mod runtime;
mod sessions;
#[cfg(feature = "testing")]
pub mod simulation;
#[doc(hidden)]
pub mod slots;
pub mod suite;
#[doc(hidden)]
pub mod system;
#[cfg(feature = "fuzzing")]
mod testing;
mod traits;
mod tuning;
mod type_config;

pub use cut::HistoryCut;
#[doc(hidden)]
pub use cut::LEAST_TERM_AFTER_CUT;
pub use durations::Durations;
pub use entries::{
    ClientSession, ENTRY_OVERHEAD_BYTES, Entry, EntryBatch, EntryPayload, EntryRange, EntryRun, codec,
    proposal_weight,
};
pub use error::{Fatal, NetworkError, ReadError, ServerError, StorageError};
pub use fence::{Fenced, StateFence};
#[doc(hidden)]
pub use ids::{DefaultIds, Ids, IdsOf};
#[doc(hidden)]
pub use opaque::Opaque;
pub use plan::{MAX_PLAN_BYTES, PlanEdit, PlanKey, PlanRow, PlanTable};
pub use runtime::{Alarm, Clock, Elapsed, Env, Spawn, TaskHandle, panic_text};
pub use sessions::{
    ClientSessions, MAX_KEPT_REPLY_BYTES, MAX_SESSIONS, SESSION_LIFETIME, SessionError, SessionResult,
};
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use testing::fuzzing;
pub use traits::{
    AppendEntriesRequest, AppendStream, Durable, DurableState, EncodedLogId, FormReply, FormRequest,
    FormationNetwork, FormationServer, GroupNetwork, GroupQuestion, GroupRecord, GroupReply, GroupRequest,
    GroupServer, GroupStage, GroupStore, Identity, IdentityStore, IoFlushed, JoinNetwork, JoinReply,
    JoinRequest, JoinServer, LOWEST_RATE, LogPart, LogState, MailboxMap, RaftLogReader, RaftLogStorage,
    RaftNetwork, RaftNetworkFactory, RaftServer, RaftStateMachine, ReadLogRequest, ReadSnapshotRequest,
    SendSnapshot, SimpleLogStore, Snapshot, SnapshotAccess, SnapshotBuilder, SnapshotPart, SnapshotSink,
    SnapshotSource, SnapshotStore, StateFault, UNKNOWN_LENGTH, flushed, transfer_time,
};
#[doc(hidden)]
pub use tuning::Tuning;
pub use type_config::{
    AppData, AppReply, LogIdOf, MembershipOf, RaftTypeConfig, ReplicaOf, SavedVoteOf, SnapshotHeaderOf,
    SnapshotMetaOf, SnapshotReplyOf, StoredMembershipOf, VoteOf,
};

// The unit tests share their types, because generic code is compiled again for each. `Bytes` are copied in one
// piece, while a `Vec<u8>` is encoded byte by byte, which is slow without optimization.
/// The `tracing` target of the audit log. `openraft-logs` knows this name too.
#[doc(hidden)]
pub const AUDIT_TARGET: &str = "openraft_node::audit";

#[cfg(test)]
crate::declare_raft_types!(T: D = bytes::Bytes);

/// The proposal with the number `n`, for the conformance suite.
#[cfg(test)]
fn proposal(n: u64, bytes: usize) -> bytes::Bytes {
    [&n.to_le_bytes()[..], &vec![n as u8; bytes.saturating_sub(8)]].concat().into()
}
