//! The core's state outside the engine, grouped by lifetime: for one [`Turn`], while it is [`Awake`], or
//! [`Kept`] until it stops.

use std::time::Duration;

use litemap::LiteMap;
use openraft_adapters::{EntryRange, LogIdOf, RaftTypeConfig};
use openraft_engine::{Command, Reply, Timestamp};

use super::batching::Batching;
use super::campaign::Campaign;
use super::notices::Notices;
use super::peers::{Networks, Replication};
use super::pending_calls::PendingCalls;
use super::reads::FollowerReads;
use super::repair::Repair;
use super::respond::Responder;
use super::session_time::SessionTime;
use super::wake::{Timers, Waiter};
use super::withholding::Withholding;
use crate::Config;
use crate::apply::pending_writes::PendingWrites;
use crate::inbox::Queues;
use crate::log::tail::Backlog;
use crate::observe::leadership::{LeaderView, UrgentMetrics};
use crate::observe::state_hash::StateHashes;
use crate::observe::totals::RecentLeaders;
use crate::observe::write_spans::WriteSpans;
use crate::observe::write_times::{Stopwatch, WriteCounters};

/// What a turn gathers. It is empty between turns.
pub(crate) struct Turn<C: RaftTypeConfig> {
    /// The engine's commands while they are executed. The buffer is reused.
    pub(super) commands: Vec<Command<C::NodeId, C::Node>>,
    /// The tokens of reads that share one position.
    pub(super) reads: Vec<u64>,
    /// The tokens of reads that the lease may serve.
    pub(super) lease_reads: Vec<u64>,
    /// The entries to append that are not submitted yet, and the number of the last write.
    pub(super) append: Option<(u64, EntryRange<C>)>,
    /// The entries to apply that are not submitted yet: the first index and the last log id.
    pub(super) apply: Option<(u64, LogIdOf<C>)>,
    /// The replies to membership changes and leadership transfers, by token. They are sent once the metrics
    /// show the change.
    pub(super) changes: Vec<(u64, Reply<C::NodeId>)>,
    /// Whether this turn takes no further messages, because a vote, a truncation or the installation of a
    /// snapshot was submitted.
    pub(super) is_over: bool,
}

impl<C: RaftTypeConfig> Default for Turn<C> {
    fn default() -> Self {
        Self {
            commands: Vec::new(),
            reads: Vec::new(),
            lease_reads: Vec::new(),
            append: None,
            apply: None,
            changes: Vec::new(),
            is_over: false,
        }
    }
}

impl<C: RaftTypeConfig> Turn<C> {
    /// Whether there are entries to submit, to the log store or to the state machine.
    pub(super) fn has_submissions(&self) -> bool {
        self.append.is_some() || self.apply.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        let Self { commands, reads, lease_reads, append, apply, changes, is_over } = self;
        commands.is_empty()
            && reads.is_empty()
            && lease_reads.is_empty()
            && append.is_none()
            && apply.is_none()
            && changes.is_empty()
            && !is_over
    }
}

/// The state that exists only while the core has a task. It is dropped when the core falls asleep, and
/// rebuilt when it wakes.
pub(crate) struct Awake<C: RaftTypeConfig> {
    /// What was taken from the inbox and is not handled yet.
    pub(super) taken: Queues<C>,
    pub(super) timers: Timers,
    pub(super) waiter: Waiter,
    /// Calls that wait for the engine's answer.
    pub(super) responders: PendingCalls<Responder<C>>,
    pub(super) follower_reads: FollowerReads<C::NodeId>,
    pub(super) batching: Batching,
    pub(super) notices: Notices,
    pub(super) repair: Repair<C>,
    pub(super) withholding: Withholding,
    /// The task of each follower.
    pub(super) replications: LiteMap<C::NodeId, Replication<C>>,
    /// As it was at the end of the last turn.
    pub(super) backlog: Backlog,
    /// As it was last reported to the hooks.
    pub(super) leader_view: LeaderView<C>,
    /// As they were last published.
    pub(super) urgent: UrgentMetrics<C>,
    pub(super) stopwatch: Stopwatch,
    pub(super) spans: WriteSpans,
}

impl<C: RaftTypeConfig> Awake<C> {
    pub(crate) fn new(config: &Config, spare_follower_lag_ms: u64) -> Self {
        Self {
            taken: Queues::default(),
            timers: Timers::default(),
            waiter: Waiter::default(),
            responders: PendingCalls::default(),
            follower_reads: FollowerReads::default(),
            batching: Batching::new(config.turn_messages),
            notices: Notices::new(config.heartbeat_interval(), Duration::from_millis(spare_follower_lag_ms)),
            repair: Repair::default(),
            withholding: Withholding::default(),
            replications: LiteMap::new(),
            backlog: Backlog::default(),
            leader_view: LeaderView::default(),
            urgent: UrgentMetrics::default(),
            stopwatch: Stopwatch::default(),
            spans: WriteSpans::default(),
        }
    }

    /// Whether nothing is lost if this is dropped. The pattern has no `..`, so that a new field must be
    /// considered here.
    pub(super) fn is_done(&self) -> bool {
        let Self {
            taken,
            timers,
            responders,
            follower_reads,
            notices,
            repair,
            // These are rebuilt from the engine or the tail.
            replications: _,
            withholding: _,
            backlog: _,
            leader_view: _,
            urgent: _,
            // These affect only performance and measurements.
            waiter: _,
            batching: _,
            stopwatch: _,
            spans: _,
        } = self;
        taken.is_empty()
            && timers.allow_sleep()
            && responders.is_empty()
            && follower_reads.is_empty()
            && notices.is_empty()
            && repair.is_done()
    }
}

/// The state that survives a sleep. A node may have thousands of sleeping cores, so this must stay small.
pub(crate) struct Kept<C: RaftTypeConfig> {
    pub(super) serial: Serial,
    /// Proposed writes that wait to be applied.
    pub(super) pending: PendingWrites<C>,
    pub(super) session_time: SessionTime,
    pub(super) networks: Networks<C>,
    pub(super) campaign: Campaign,
    /// The beginning of the interval for which the metrics were published last.
    pub(super) published_at: Timestamp,
    pub(super) write_counters: WriteCounters,
    pub(super) recent_leaders: RecentLeaders,
    /// `None` until a state is hashed.
    pub(super) state_hashes: Option<Box<StateHashes<C>>>,
    /// How many entries were repaired since the start.
    pub(super) repaired_entries: u64,
    /// The state has requested a checkpoint, and none could be started yet.
    pub(super) owes_checkpoint: bool,
    /// Needed to rebuild the [`Notices`] after each sleep.
    pub(super) spare_follower_lag_ms: u64,
}

impl<C: RaftTypeConfig> Kept<C> {
    pub(crate) fn new(
        pending: PendingWrites<C>,
        write_counters: WriteCounters,
        spare_follower_lag_ms: u64,
    ) -> Self {
        Self {
            serial: Serial::default(),
            pending,
            session_time: SessionTime::default(),
            networks: Networks::default(),
            campaign: Campaign::default(),
            published_at: Timestamp::ZERO,
            write_counters,
            recent_leaders: RecentLeaders::default(),
            state_hashes: None,
            repaired_entries: 0,
            owes_checkpoint: false,
            spare_follower_lag_ms,
        }
    }
}

/// Numbers the calls that the core receives and the requests that it sends, so that a late reply never
/// matches a later call or request.
#[derive(Default)]
pub(super) struct Serial(u64);

impl Serial {
    #[inline]
    pub(super) fn next_number(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}
