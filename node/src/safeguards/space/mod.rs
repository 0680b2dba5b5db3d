//! Enforces the node's [`Budget`](crate::budget::Budget), and reports which nodes cannot take more data.
//!
//! - `known`: the free space that each node has reported, and how much of it this node has promised to writes since.
//! - `quorum`: the pure rule for whether enough voters have space for a command.
//! - `admission`: the leader refuses a command that needs more space than the voters have.
//! - `permit`: lets deletions through for a while, if the application has not classified its commands.
//! - `log_bound`: purges the oldest entries when the logs of all groups together exceed their share of the disk.
//! - `shortages`: what keeps a node from accepting writes, for the status and the health report.

pub(crate) mod admission;
pub(crate) mod known;
pub(crate) mod log_bound;
pub(crate) mod permit;
mod quorum;
pub(crate) mod shortages;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft_engine::Timestamp;
use parking_lot::Mutex;

use self::known::SpaceLedger;
use self::permit::DeletionPermit;
use crate::host::Host;
use crate::host::group_info::GroupLoad;

/// The sizes and limits of a node's states, without the application's types.
pub(crate) trait StateSizes: Send + Sync {
    /// The size in bytes of each state that knows its size.
    fn sizes(&self) -> Vec<u64>;

    /// The same, including the overhead of their files.
    fn footprints(&self) -> Vec<u64>;

    /// How many bytes rewriting the files of all tables would free.
    fn unused_bytes(&self) -> u64;

    /// The load of each replica on this node, by group. `started` is when the node started.
    fn loads(&self, started: Timestamp, now: Timestamp) -> BTreeMap<u64, GroupLoad>;

    /// The limit on the size of one state in bytes, if there is one.
    fn limit(&self) -> Option<u64>;

    fn growth_of(&self, command: &dyn Any) -> Growth;

    /// Returns `None` unless the application states the cost of `command`.
    fn estimate(&self, group: u64, command: &dyn Any) -> Option<Estimate>;

    /// Fails with a message for the client if the state of `group` has reached the limit.
    fn check_limit(&self, group: u64) -> Result<(), String>;

    /// The groups that have stopped applying entries until there is free disk space.
    fn waiting(&self) -> BTreeSet<u64>;

    /// How many bytes of new data each state can take without growing its file, by group.
    fn reusable_bytes(&self) -> BTreeMap<u64, u64>;
}

/// What the application says about the effect of a command on the size of its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Growth {
    AddsData,
    AddsNothing,
    /// The application has not called `NodeBuilder::adds_data`, so any command may add data.
    Unclassified,
}

/// The application's estimate of the disk space that a command needs.
pub(crate) struct Estimate {
    /// The size on disk of the state that the command changes.
    pub(crate) state_bytes: Option<u64>,
    /// Measures the command's cost. No work is done until this is polled.
    pub(crate) bytes: BoxFuture<'static, Option<u64>>,
}

/// What a node knows about the space for new data, on its own disk and on its peers'.
pub(crate) struct Capacity {
    /// `None` with a custom state machine.
    pub(crate) states: Option<Arc<dyn StateSizes>>,
    pub(crate) ledger: Mutex<SpaceLedger>,
    pub(crate) permit: DeletionPermit,
    /// Held while a write asks the voters for their free space, so that concurrent writes share the answers.
    refresh_lock: tokio::sync::Mutex<()>,
}

impl Capacity {
    pub(crate) fn new(states: Option<Arc<dyn StateSizes>>) -> Self {
        Self {
            states,
            ledger: Mutex::default(),
            permit: DeletionPermit::default(),
            refresh_lock: tokio::sync::Mutex::new(()),
        }
    }

    pub(crate) fn on(host: &Host) -> &Self {
        host.features.get()
    }

    /// The load of each replica on this node, by group.
    pub(crate) fn loads(host: &Host) -> BTreeMap<u64, GroupLoad> {
        match &Self::on(host).states {
            Some(states) => states.loads(host.started, host.env.now()),
            None => BTreeMap::new(),
        }
    }
}
