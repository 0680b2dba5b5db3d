//! The Raft protocol as a pure state machine: its methods only compute, and return [`Command`]s to execute.
//!
//! It has no clock, no runtime, no I/O and no random numbers of its own: time and seed are arguments. The
//! rest of this library is built on it, and it can be used alone: [`guide::driving`] explains how, and
//! [`guide::example`] is a whole cluster on one page.
//!
//! # Layout
//!
//! - [`Engine`]: the protocol of one node. [`EngineConfig`]: its settings. [`RestartState`]: what it needs
//!   from the store when it starts.
//! - [`Command`], [`Reply`]: what the engine asks the driver to do, and how it answers calls; all of them in
//!   [`guide::commands`].
//! - Messages: [`VoteRequest`], [`HeartbeatRequest`], [`AppendHeader`], [`SnapshotHeader`],
//!   [`TimeoutNowRequest`], [`ReadIndexRequest`] and their replies; all of them in [`guide::messages`].
//! - [`Sender`]: what a leader sends to one follower, and what the replies mean. [`Progress`]: its flow
//!   control. [`ReplicationReport`]: what it reports to the engine. [`Backoff`]: the pauses between attempts,
//!   here and in the rest of the library.
//! - [`MembershipChange`]: what can be changed. One change can lead from any set of voters to any other.
//! - [`ClusterVersion`]: which additions of newer releases the members may use.
//! - [`Lineage`]: the leader changes behind a snapshot, which reveal a diverged history.
//! - [`Vote`], [`LogId`], [`LogIds`], [`Membership`], [`Timestamp`]: the values that the engine computes
//!   with. [`quorum`]: how it counts votes and acknowledgements.
//!
//! Sources: D. Ongaro and J. Ousterhout, "In Search of an Understandable Consensus Algorithm (Extended
//! Version)" (the paper); D. Ongaro, "Consensus: Bridging Theory and Practice" (the thesis).

mod backoff;
mod cluster_version;
mod command;
mod config;
mod engine;
pub mod guide;
mod lineage;
mod log_id;
mod log_ids;
mod log_lane;
mod log_sizes;
mod membership;
mod membership_change;
mod message;
mod node;
mod progress;
mod promise;
pub mod quorum;
mod sender;
mod time;
mod vote;
mod voter_sets;

pub use backoff::Backoff;
pub use cluster_version::ClusterVersion;
pub use command::{
    ChangeRefused, Command, InitializeError, OwnPayload, ReadRefused, ReplicationTarget, Reply,
    TransferRefused,
};
pub use config::{ConfigError, EngineConfig};
pub use engine::{Engine, Misfit, NotProposed, Proposed, RestartState, ServerState, Stall, StepDown};
pub use lineage::Lineage;
pub use log_id::{InvalidLogId, LeaderId, LogId, LogIdOptionExt};
pub use log_ids::LogIds;
pub use membership::{InvalidMembership, Member, Membership, StoredMembership};
pub use membership_change::{ChangePrecondition, InvalidChange, MembershipChange, NewNode};
pub use message::{
    AppendHeader, AppendReply, AppendResult, HeartbeatReply, HeartbeatRequest, RaftEntry, ReadIndexReply,
    ReadIndexRequest, SnapshotHeader, SnapshotMeta, SnapshotReply, StateHash, TimeoutNowReply,
    TimeoutNowRequest, VoteReply, VoteRequest,
};
pub use node::{BasicNode, ClusterId, InitialNodes, Node, NodeId, Replica, StoreId};
pub use progress::{Aim, AppendPlan, Progress, ProgressState, ProgressWindows, ReplyEffect, UntruthfulReply};
pub use sender::{
    Disbelieved, LeaderNews, Leadership, Lost, Next, Pace, Promised, ReplicationReport, Sender, SenderConfig,
    SnapshotTooOld,
};
pub use time::{HumanTime, Timestamp};
pub use vote::{SavedVote, Vote};
