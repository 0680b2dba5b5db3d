//! What adapters must implement: a log store, a state machine, a network, and the stores for identity and
//! groups.

mod durable;
mod groups;
mod identity;
mod join;
mod log_store;
mod network;
mod snapshot_store;
mod state_machine;

pub use durable::{Durable, SimpleLogStore};
pub use groups::{
    EncodedLogId, GroupNetwork, GroupQuestion, GroupRecord, GroupReply, GroupRequest, GroupServer,
    GroupStage, GroupStore, MailboxMap,
};
pub use identity::{FormReply, FormRequest, FormationNetwork, FormationServer, Identity, IdentityStore};
pub use join::{JoinNetwork, JoinReply, JoinRequest, JoinServer};
pub use log_store::{IoFlushed, LogState, RaftLogReader, RaftLogStorage, flushed};
pub use network::{
    AppendEntriesRequest, AppendStream, LOWEST_RATE, LogPart, RaftNetwork, RaftNetworkFactory, RaftServer,
    ReadLogRequest, ReadSnapshotRequest, SendSnapshot, SnapshotPart, transfer_time,
};
pub use snapshot_store::SnapshotStore;
pub use state_machine::{
    DurableState, RaftStateMachine, Snapshot, SnapshotAccess, SnapshotBuilder, SnapshotSink, SnapshotSource,
    StateFault, UNKNOWN_LENGTH,
};
