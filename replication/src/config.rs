//! The limits and dependencies that the core passes to a follower's task, and the task's handle.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft_adapters::engine::{Leadership, Pace, ProgressWindows, SenderConfig};
use openraft_adapters::{
    Env, LogIdOf, RaftLogReader, RaftNetwork, RaftTypeConfig, ReplicaOf, TaskHandle, VoteOf,
};

use crate::signals::Signals;
use crate::{LeaderUpdate, ReplicationUpdate, Slot, SnapshotProvider, TailReader};

/// Limits of one follower's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationConfig {
    /// The maximum size of the entries in flight; see [`ProgressWindows`]. A higher limit keeps a high-latency
    /// link busy, but takes more memory for each follower. 4 MiB by default.
    pub max_inflight_bytes: u64,
    /// The maximum number of appends in flight. 64 by default.
    pub max_inflight_messages: usize,
    /// The maximum size of the entries in one append. A single entry may be larger. 512 KiB by default.
    pub max_append_bytes: u64,
    /// The maximum number of entries in one append. 4,096 by default.
    pub max_append_entries: u64,
    /// A heartbeat counts as lost after this long without a reply. So does an append, but its timer restarts with
    /// every reply on its stream, and is extended by the time that its data takes on the slowest supported link
    /// ([`LOWEST_RATE`](openraft_adapters::LOWEST_RATE)). 1 s by default.
    pub rpc_timeout: Duration,
    /// The first pause after a failure, and the pause after a follower answered that it is busy. 20 ms by
    /// default.
    pub backoff_min: Duration,
    /// The longest pause between two attempts to reach an unresponsive follower. Pauses double up to this limit.
    /// If it is longer than the election timeout, a follower that returns may campaign before the leader reaches
    /// it. 500 ms by default.
    pub backoff_max: Duration,
    /// How long a snapshot transfer may make no progress: for each chunk, and for the answer to the last one.
    /// 10 s by default.
    pub snapshot_timeout: Duration,
}

impl Default for ReplicationConfig {
    fn default() -> Self {
        Self {
            max_inflight_bytes: 4 << 20,
            max_inflight_messages: 64,
            max_append_bytes: 512 << 10,
            max_append_entries: 4096,
            rpc_timeout: Duration::from_secs(1),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(500),
            snapshot_timeout: Duration::from_secs(10),
        }
    }
}

/// The shortest time between two heartbeats while one is unanswered. Reads that come within this time share a
/// heartbeat. A read waits at most this long in addition to its own round trip.
const HEARTBEAT_GAP: Duration = Duration::from_millis(1);
/// The maximum number of outstanding heartbeats. It only delays a heartbeat if a round trip takes more than this
/// many milliseconds.
const MAX_HEARTBEATS: usize = 64;

impl ReplicationConfig {
    fn pace(&self) -> Pace {
        Pace {
            timeout: self.rpc_timeout,
            backoff_min: self.backoff_min,
            backoff_max: self.backoff_max,
            heartbeat_gap: HEARTBEAT_GAP,
            max_heartbeats: MAX_HEARTBEATS,
        }
    }

    fn windows(&self) -> ProgressWindows {
        ProgressWindows {
            max_inflight_bytes: self.max_inflight_bytes,
            max_inflight_messages: self.max_inflight_messages,
            max_append_bytes: self.max_append_bytes,
            max_append_entries: self.max_append_entries,
        }
    }
}

/// Called when a report is put into an empty outbox, to wake the core.
pub type Wake = Arc<dyn Fn() + Send + Sync>;

/// Everything that a follower's task depends on.
pub struct ReplicationContext<C: RaftTypeConfig> {
    /// The follower.
    pub target: ReplicaOf<C>,
    /// Identifies this task in every report. A running core never reuses a session for the same follower.
    pub session: u64,
    /// The leader itself.
    pub me: ReplicaOf<C>,
    /// The log entry that admitted the leader's store to the cluster.
    pub admitted: Option<LogIdOf<C>>,
    /// The promise that every message asks the follower for.
    pub promise: Duration,
    /// The leader's committed vote. All messages are sent under it.
    pub vote: VoteOf<C>,
    /// The last entry of the leader's log at its election. The task begins to probe there, because most
    /// followers have it.
    pub last: Option<LogIdOf<C>>,
    /// The clock and the task spawner.
    pub env: Env,
    /// The network to the follower.
    pub network: Arc<dyn RaftNetwork<C>>,
    /// Reads entries that are no longer in the tail.
    pub log: Arc<dyn RaftLogReader<C>>,
    /// Reads the newest entries, which are in memory.
    pub tail: Arc<dyn TailReader<C>>,
    /// Provides the snapshot for a follower that needs purged entries.
    pub snapshots: Arc<dyn SnapshotProvider<C>>,
    /// Limits.
    pub config: ReplicationConfig,
    /// The seed for the random part of the pauses between attempts.
    pub seed: u64,
    /// Messages from the core. The task sends nothing before the first one.
    pub inbox: Arc<Slot<LeaderUpdate<C>>>,
    /// Reports to the core.
    pub outbox: Arc<Slot<ReplicationUpdate<C::NodeId>>>,
    /// Wakes the core.
    pub wake: Wake,
}

impl<C: RaftTypeConfig> ReplicationContext<C> {
    pub(crate) fn sender(&self) -> SenderConfig<C::NodeId> {
        SenderConfig {
            leadership: Leadership {
                from: self.me,
                admitted: self.admitted,
                vote: self.vote,
                promise: self.promise,
            },
            target: self.target,
            session: self.session,
            last: self.last,
            windows: self.config.windows(),
            pace: self.config.pace(),
            seed: self.seed,
        }
    }
}

/// The handle of a follower's task. If it is dropped, the task stops.
#[derive(Debug)]
pub struct ReplicationHandle<C: RaftTypeConfig> {
    session: u64,
    inbox: Arc<Slot<LeaderUpdate<C>>>,
    signals: Arc<Signals>,
    task: TaskHandle,
}

impl<C: RaftTypeConfig> ReplicationHandle<C> {
    pub(crate) fn new(
        session: u64,
        inbox: Arc<Slot<LeaderUpdate<C>>>,
        signals: Arc<Signals>,
        task: TaskHandle,
    ) -> Self {
        Self { session, inbox, signals, task }
    }

    /// The task's session.
    pub fn session(&self) -> u64 {
        self.session
    }

    /// Sets the promise that heartbeats ask for from the next update on: see `Engine::heartbeat_promise`. The
    /// initial value comes from the [context](ReplicationContext::promise).
    pub fn ask_promise(&self, promise: Duration) {
        self.signals.ask_promise(promise);
    }

    /// Makes the task wait at least this long for replies, even if its [`rpc_timeout`](ReplicationConfig::rpc_timeout) is
    /// shorter: see `Engine::set_min_timeout`.
    pub fn set_min_timeout(&self, min_timeout: Duration) {
        self.signals.set_min_timeout(min_timeout);
    }

    /// Makes the task send a snapshot after the next update, even though the follower has acknowledged the
    /// entries that it covers. The follower has lost one of them, and the leader has purged it.
    pub fn send_snapshot(&self) {
        self.signals.snapshot_wanted.store(true, Ordering::Relaxed);
    }

    /// Sets whether the follower gets only heartbeats, from the next update on: see `Sender::withhold`.
    pub fn withhold(&self, is_withheld: bool) {
        self.signals.is_withheld.store(is_withheld, Ordering::Relaxed);
    }

    /// If the follower is unreachable, cuts the backoff of the task and of its network short at the next update.
    pub fn retry_soon(&self) {
        self.signals.retry_wanted.store(true, Ordering::Relaxed);
    }

    /// Tells the task what to replicate.
    pub fn update(&self, update: LeaderUpdate<C>) {
        self.inbox.put(update);
    }

    /// Tells the task to exit, and returns immediately. The task sends nothing once it has received this.
    pub fn stop(&self) {
        self.inbox.put(LeaderUpdate::stop(self.session));
    }

    /// Aborts the task at its next await point.
    pub fn abort(&self) {
        self.task.abort();
    }

    /// Whether the task has ended.
    pub fn is_finished(&self) -> bool {
        self.task.is_finished()
    }
}

impl<C: RaftTypeConfig> Drop for ReplicationHandle<C> {
    fn drop(&mut self) {
        self.stop();
    }
}
