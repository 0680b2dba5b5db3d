//! Acts on the node's [`Budget`](crate::budget::Budget), and says which nodes take no more.
//!
//! - `known`: how much room each node has told of, and how much of that this one has given away since.
//! - `admission`: the leader refuses a command that needs more space than the voters have.
//! - `log_bound`: purges the oldest logs when all together exceed their share.
//! - `shortages`: what keeps a node from taking writes, for the status and the verdict.

pub(crate) mod admission;
pub(crate) mod known;
pub(crate) mod log_bound;
pub(crate) mod shortages;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft_engine::Timestamp;
use parking_lot::Mutex;

use self::known::Rooms;
use crate::host::Host;
use crate::host::group_info::GroupLoad;

/// The states of a node, without the application's types.
pub(crate) trait StateSizes: Send + Sync {
    /// The size of each state that knows it, in bytes.
    fn sizes(&self) -> Vec<u64>;

    /// The same, including the overhead of their files.
    fn footprints(&self) -> Vec<u64>;

    /// What rewriting the files of all tables would free.
    fn unused_bytes(&self) -> u64;

    /// The load of each replica on this node, which has `started` then.
    fn loads(&self, started: Timestamp, now: Timestamp) -> BTreeMap<u64, GroupLoad>;

    fn limit(&self) -> Option<u64>;

    /// False unless the application says so.
    fn adds_data(&self, command: &dyn Any) -> bool;

    /// `None` unless the application states the cost of `command`.
    fn estimate(&self, group: u64, command: &dyn Any) -> Option<Estimate>;

    /// Fails with the reason if the state of `group` has reached the limit.
    fn check_limit(&self, group: u64) -> Result<(), String>;

    /// The groups whose states apply nothing until the disk has room.
    fn waiting(&self) -> BTreeSet<u64>;

    /// How many bytes of new data each state can take without a larger file.
    fn reusable_bytes(&self) -> BTreeMap<u64, u64>;
}

/// The disk space that a command needs. Nothing is counted until `bytes` is polled.
pub(crate) struct Estimate {
    /// The size on disk of the state that it changes.
    pub(crate) state_bytes: Option<u64>,
    pub(crate) bytes: BoxFuture<'static, Option<u64>>,
}

/// What a node knows of the room for new data.
pub(crate) struct Capacity {
    /// `None` if the state machine is the program's own.
    pub(crate) states: Option<Arc<dyn StateSizes>>,
    pub(crate) rooms: Mutex<Rooms>,
    /// Held while a write asks the voters for their room.
    asking: tokio::sync::Mutex<()>,
}

impl Capacity {
    pub(crate) fn on(host: &Host) -> &Self {
        host.features.get()
    }

    /// The load of each replica on this node, by its group.
    pub(crate) fn loads(host: &Host) -> BTreeMap<u64, GroupLoad> {
        Self::on(host)
            .states
            .as_ref()
            .map(|states| states.loads(host.started, host.env.now()))
            .unwrap_or_default()
    }

    pub(crate) fn new(states: Option<Arc<dyn StateSizes>>) -> Self {
        Self { states, rooms: Mutex::default(), asking: tokio::sync::Mutex::new(()) }
    }
}
