//! `Host`: what the groups of one node share. Its public name is [`Sleepers`].
//!
//! `sleeping` keeps the cores of idle groups. `tickets` limits how many groups campaign at the same time, and
//! `heartbeat_limit` how many heartbeats they send. `starvation` notices that the node lacks processor time.

pub(crate) mod heartbeat_limit;
pub(crate) mod sleeping;
pub(crate) mod starvation;
pub(crate) mod tickets;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft_adapters::Env;
use openraft_engine::Timestamp;
use parking_lot::Mutex;

use crate::Config;
use crate::observe::totals::{GroupTotals, SharedCounters};
use heartbeat_limit::HeartbeatLimit;
use sleeping::SleepingCores;
use starvation::Starvation;
use tickets::Tickets;

/// What the groups of one node share.
pub(crate) struct Host {
    pub(crate) sleeping: SleepingCores,
    pub(crate) tickets: Tickets,
    pub(crate) heartbeat_limit: HeartbeatLimit,
    pub(crate) starvation: Starvation,
    pub(crate) counters: SharedCounters,
    /// The configuration of the group that was started last.
    config: Mutex<Option<Arc<Config>>>,
    /// See [`Sleepers::revision`].
    revision: AtomicU64,
}

impl Host {
    pub(crate) fn raise_revision(&self) {
        self.revision.fetch_add(1, Ordering::Release);
    }

    /// Lets groups with equal configurations share one copy in memory.
    pub(crate) fn share(&self, config: Config) -> Arc<Config> {
        let mut last = self.config.lock();
        match &*last {
            Some(last) if **last == config => last.clone(),
            _ => last.insert(Arc::new(config)).clone(),
        }
    }
}

/// What the groups of one node share. It keeps those that hibernate, so that they need no task, and
/// limits the campaigns and heartbeats of all of them. Pass it to
/// [`Raft::start_group`](crate::Raft::start_group). Clones share the same state.
#[doc(alias = "hibernate")]
#[derive(Clone)]
pub struct Sleepers(pub(crate) Arc<Host>);

impl std::fmt::Debug for Sleepers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sleepers").field("count", &self.count()).finish()
    }
}

impl Sleepers {
    /// By default, this many groups of a node campaign at the same time.
    pub const CAMPAIGNS_AT_ONCE: usize = 64;
    /// By default, the groups of a node send this many heartbeats per second before they start skipping some.
    pub const HEARTBEATS_PER_SECOND: u32 = 1_000;

    /// For the groups of one node. `env` has the node's clock and starts its tasks. At most 64 of these
    /// groups campaign at the same time.
    pub fn new(env: Env) -> Self {
        Self::with_campaigns(env, Self::CAMPAIGNS_AT_ONCE)
    }

    /// Like [`new`](Self::new), with another limit on campaigns at the same time.
    pub fn with_campaigns(env: Env, at_once: usize) -> Self {
        Self::with_limits(env, at_once, Self::HEARTBEATS_PER_SECOND)
    }

    /// Like [`with_campaigns`](Self::with_campaigns), with a heartbeat limit other than 1,000 per second.
    /// Above the limit, the groups skip commit notices, idle ones quiesce early, and followers that the
    /// quorum does not need get fewer appends. They still send every heartbeat that a leader needs.
    pub fn with_limits(env: Env, campaigns_at_once: usize, heartbeats_per_second: u32) -> Self {
        Self(Arc::new(Host {
            sleeping: SleepingCores::new(env),
            config: Mutex::default(),
            tickets: Tickets::new(campaigns_at_once),
            heartbeat_limit: HeartbeatLimit::new(heartbeats_per_second),
            starvation: Starvation::default(),
            counters: SharedCounters::default(),
            revision: AtomicU64::new(0),
        }))
    }

    /// How many groups are currently sleeping.
    pub fn count(&self) -> usize {
        self.0.sleeping.count()
    }

    /// What these groups have done since this was created. It wakes none of them.
    #[doc(hidden)]
    pub fn totals(&self) -> GroupTotals {
        self.0.counters.read()
    }

    /// How long a round trip to a healthy peer may take at `now`, if this node is starved of processor time. Otherwise it
    /// is zero. The groups extend their own timeouts to this, and other work should slow down while it is not zero.
    pub fn min_timeout(&self, now: Timestamp) -> Duration {
        self.0.starvation.round_trip(now)
    }

    /// A counter that increases after the [metrics](crate::RaftMetrics) of any of these groups show a new
    /// leader, role or membership, a removal, a stopped replica, or a follower that has become reachable or
    /// unreachable. Writes do not change it. Read it before you scan all groups: while it stays the same, you
    /// need not scan them again.
    pub fn revision(&self) -> u64 {
        self.0.revision.load(Ordering::Acquire)
    }
}
