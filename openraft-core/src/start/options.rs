//! `StartOptions`: optional settings for starting a node, in addition to its parts.

use tokio::sync::watch;

use super::restore::Ask;
use crate::{SharedBudget, Sleepers};

/// The default lag of spare followers if the log is in memory.
pub(super) const SPARE_FOLLOWER_LAG_MS: u64 = 10;

/// How a node is [started](crate::Raft::start_with). Begin with the default, which is what
/// [`Raft::start`](crate::Raft::start) uses, and change what you need.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use]
pub struct StartOptions {
    pub(super) budget: Option<SharedBudget>,
    pub(super) sleepers: Option<Sleepers>,
    pub(super) ask: Ask,
    pub(super) spare_follower_lag_ms: Option<u64>,
    pub(super) group: Option<u64>,
}

impl Default for StartOptions {
    fn default() -> Self {
        Self {
            budget: None,
            sleepers: None,
            ask: Ask::UntilOneSends(None),
            spare_follower_lag_ms: None,
            group: None,
        }
    }
}

impl StartOptions {
    /// The node is one of several groups, which share the memory of `budget`.
    pub fn budget(self, budget: &SharedBudget) -> Self {
        Self { budget: Some(budget.clone()), ..self }
    }

    /// The group sleeps while it has nothing to do: it has no task then, and takes little memory. For this,
    /// [`Config::rest_ms`](crate::Config::rest_ms) must be set. Its campaigns and heartbeats count in the
    /// limits of `sleepers`.
    pub fn sleepers(self, sleepers: &Sleepers) -> Self {
        Self { sleepers: Some(sleepers.clone()), ..self }
    }

    /// If the node has lost its snapshot, it says why in `waiting`, as in
    /// [`Raft::start_reporting`](crate::Raft::start_reporting). This replaces
    /// [`ask_for_snapshot_once`](Self::ask_for_snapshot_once).
    pub fn report_waiting(self, waiting: watch::Sender<String>) -> Self {
        Self { ask: Ask::UntilOneSends(Some(waiting)), ..self }
    }

    /// If the node has lost its snapshot, it asks each other member only once, as in
    /// [`Raft::try_start_group`](crate::Raft::try_start_group). This replaces
    /// [`report_waiting`](Self::report_waiting).
    pub fn ask_for_snapshot_once(self) -> Self {
        Self { ask: Ask::Once, ..self }
    }

    /// How long a busy leader may keep entries from the followers that its quorum does not need, in
    /// milliseconds. They then get several batches in one append, which saves messages and syncs. But until
    /// then, acknowledged writes are on a bare majority. With 0, every follower gets every batch immediately.
    ///
    /// Default 0 if the log [is on a disk](openraft_adapters::RaftLogStorage::is_on_disk), else 10. The lag
    /// is never more than `heartbeat_interval_ms`. On a node above its [limit on
    /// heartbeats](Sleepers::with_limits), any lag but 0 becomes that long.
    pub fn spare_follower_lag_ms(self, lag_ms: u64) -> Self {
        Self { spare_follower_lag_ms: Some(lag_ms), ..self }
    }

    /// The number of the replica's group. Every event that the replica logs then has it in the field `group`.
    /// Group 0 is the node's own, so only its shutdown is logged as the shutdown of the node.
    #[doc(alias = "shard")]
    pub fn group(self, group: u64) -> Self {
        Self { group: Some(group), ..self }
    }
}
