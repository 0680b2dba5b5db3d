//! Enforces the node's [`Budget`](crate::budget::Budget), and reports which nodes cannot take more data.
//!
//! - `known`: the free space that each node has reported, and how much of it this node has promised to writes since.
//! - `polling`: keeps the reports of nearly full nodes fresh, and fetches those that are missing.
//! - `quorum`: the pure rule for whether enough voters have space for a command.
//! - `admission`: the leader refuses a command that needs more space than the voters have.
//! - `left_behind`: the members that get no entries because their disks are full. `review` lets them catch up when the pure
//!   rule in `catch_up` allows it, using the `footprints` that they report.
//! - `permit`: lets deletions through for a while, if the application has not classified its commands.
//! - `log_bound`: purges the oldest entries when the logs of all groups together exceed their share of the disk.
//! - `rebuild`: replaces a file that is too large to be rewritten with a copy from the other members.
//! - `ballast`: keeps space for deleting replicas on a disk that another program has filled.
//! - `shortages`: what keeps a node from accepting writes, for the status and the health report.

pub(crate) mod admission;
pub(crate) mod ballast;
mod catch_up;
pub(crate) mod footprints;
pub(crate) mod known;
pub(crate) mod left_behind;
pub(crate) mod log_bound;
pub(crate) mod permit;
pub(crate) mod polling;
mod quorum;
pub(crate) mod rebuild;
pub(crate) mod review;
pub(crate) mod shortages;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft_adapters::Env;
use openraft_client::UsageScan;
use openraft_engine::Timestamp;
use parking_lot::Mutex;

use self::footprints::StateFootprint;
use self::known::{SpaceLedger, Watermark};
use self::left_behind::LeftBehind;
use self::permit::DeletionPermit;
use crate::base::usage::{ScanError, ScannedStep};
use crate::host::Host;
use crate::host::group_info::GroupLoad;
use crate::host::replica::Replica;
use crate::peers::report::Report;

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

    /// What the state of `group` takes on disk. `None` if it is not running, or is about to be dropped.
    fn footprint_of(&self, group: u64) -> Option<StateFootprint>;

    /// Whether the state of `group` was dropped to make space for a snapshot.
    fn is_dropped(&self, group: u64) -> bool;

    /// The states whose files have unused pages, by group.
    fn with_unused_pages(&self) -> BTreeMap<u64, StateFootprint>;

    /// Whether group 0 has started a plan.
    fn has_plan(&self) -> bool;

    /// Runs one step of `scan` on the state of `group`, as background work.
    fn scan_usage<'a>(
        &self,
        env: &'a Env,
        group: u64,
        scan: UsageScan,
    ) -> BoxFuture<'a, Result<ScannedStep, ScanError>>;

    /// Drops the state of `group`, so that the replica fetches a compact copy. Fails with a message for the operator.
    fn rebuild<'a>(&self, node: &'a Replica, group: u64) -> BoxFuture<'a, Result<(), String>>;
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
    pub(crate) left_behind: LeftBehind,
    /// Held while a write asks the voters for their free space, so that concurrent writes share the answers.
    refresh_lock: tokio::sync::Mutex<()>,
    /// Notified when a write is admitted, or waits for a first report.
    needs_poll: tokio::sync::Notify,
}

impl Capacity {
    pub(crate) fn new(states: Option<Arc<dyn StateSizes>>) -> Self {
        Self {
            states,
            ledger: Mutex::default(),
            permit: DeletionPermit::default(),
            left_behind: LeftBehind::default(),
            refresh_lock: tokio::sync::Mutex::new(()),
            needs_poll: tokio::sync::Notify::new(),
        }
    }

    pub(crate) fn on(host: &Host) -> &Self {
        host.features.get()
    }

    /// Records what node `id` has reported, or that it has not. `watermark` is from before it was asked.
    pub(crate) fn record_report(
        &self,
        now: Timestamp,
        id: u64,
        watermark: Watermark,
        report: Option<&Report>,
    ) {
        let mut ledger = self.ledger.lock();
        ledger.record(now, id, watermark, report.and_then(Report::space));
        let is_overdrawn = ledger.is_silent_and_overdrawn(id);
        drop(ledger);

        if let Some(report) = report {
            self.left_behind.record_report(id, &report.left_behind);
        } else if is_overdrawn {
            self.left_behind.record_overdrawn(id);
        }
    }

    /// Whether members of `group` may be left behind. A node needs the plan to get rid of replicas, so once there is one,
    /// group 0 may use the reserve instead.
    fn may_leave_behind_in(&self, group: u64) -> bool {
        group != 0 || !self.states.as_ref().is_some_and(|states| states.has_plan())
    }

    /// The load of each replica on this node, by group.
    pub(crate) fn loads(host: &Host) -> BTreeMap<u64, GroupLoad> {
        match &Self::on(host).states {
            Some(states) => states.loads(host.started, host.env.now()),
            None => BTreeMap::new(),
        }
    }
}
