//! `Sender`: what a leader sends to one follower, and what the answers mean.
//!
//! A replication task owns one `Sender` for each follower and does the I/O: it reads the log, sends messages
//! and waits for replies. `Sender` makes every decision. It knows what the follower has been sent, what it has
//! confirmed and promised, which messages are outstanding, and when a message counts as lost.
//!
//! Messages travel on three independent channels: heartbeats, the ordered stream of appends, and snapshots.
//! [`Progress`] controls the stream of appends.

mod answers;
mod leadership;
mod pause;
mod report;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::hash::Hash;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::{
    AppendHeader, AppendPlan, HeartbeatRequest, LeaderId, LogId, LogIdOptionExt, NodeId, Progress,
    ProgressState, ProgressWindows, Replica, SnapshotHeader, SnapshotMeta, StateHash, Timestamp,
};
pub use answers::{Disbelieved, Lost};
pub use leadership::Leadership;
use pause::Pause;
pub use report::{Promised, ReplicationReport};
use report::{greater_index, lesser_index};

/// The settings of a [`Sender`].
#[derive(Clone, Copy, Debug)]
pub struct SenderConfig<NID> {
    /// The leader's fields in every message.
    pub leadership: Leadership<NID>,
    /// The follower.
    pub target: Replica<NID>,
    /// The session; see [`ReplicationTarget`](crate::ReplicationTarget).
    pub session: u64,
    /// The last entry of the leader's log when it was elected. Most followers have it, so the first probe
    /// starts there.
    pub last: Option<LogId<NID>>,
    /// How much may be in flight to the follower.
    pub windows: ProgressWindows,
    /// When messages are sent again.
    pub pace: Pace,
    /// The seed for the random part of the pauses.
    pub seed: u64,
}

/// When messages to a follower count as lost, and how soon others follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// A message without an answer counts as lost after this time.
    pub timeout: Duration,
    /// The first pause after a failure, and the pause after a follower was busy.
    pub backoff_min: Duration,
    /// The longest pause. Pauses double up to it.
    pub backoff_max: Duration,
    /// While a heartbeat is unanswered, the next one waits this long after it.
    pub heartbeat_gap: Duration,
    /// At most this many heartbeats are unanswered at a time. At least one.
    pub max_heartbeats: usize,
}

/// What the leader has to replicate now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaderNews<NID> {
    /// The last entry of the leader's log.
    pub last: Option<LogId<NID>>,
    /// The last committed entry.
    pub committed: Option<LogId<NID>>,
    /// The newest position. A heartbeat carries it if no append does.
    pub position: u64,
    /// Whether a heartbeat must carry it even if an append does. The reply to a heartbeat waits neither for data
    /// on the connection nor for the follower's disk.
    pub heartbeat: bool,
    /// The leader's newest state hash, for heartbeats.
    pub state_hash: Option<StateHash>,
    /// The promise that heartbeats ask for: see
    /// [`Engine::heartbeat_promise`](crate::Engine::heartbeat_promise).
    pub promise: Duration,
}

/// What the driver has to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next<NID> {
    /// Send this heartbeat. Report its answer with [`Sender::on_heartbeat_reply`], and a failure with
    /// [`Sender::on_heartbeat_lost`].
    Heartbeat(HeartbeatRequest<NID>),
    /// Read these entries, call [`Sender::append`] for the header, and send both on the stream of appends. If
    /// the log begins after them, call [`Sender::on_compacted`]. If they cannot be read, call
    /// [`Sender::on_read_failed`].
    Read(AppendPlan<NID>),
    /// Find the first index from `low` on, and before `high`, whose entry has a greater leader id than
    /// `limit`, and pass it to [`Sender::probe_at`]. Pass `high` if there is none. Purged entries count as
    /// not greater: only a probe there shows whether the follower needs a snapshot.
    FindProbe {
        /// The follower has everything before this index.
        low: u64,
        /// The follower does not have the entry before this index, or has not said so.
        high: u64,
        /// The leader id of the follower's entry where the logs may still agree.
        limit: Option<LeaderId<NID>>,
    },
    /// Take the newest snapshot, call [`Sender::snapshot`] for the header, and send both. If there is no
    /// snapshot, call [`Sender::on_snapshot_failed`].
    Snapshot,
}

/// The newest snapshot ends before the entry that the follower needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the snapshot only covers entries before {ends}, but the log starts at {needed}")]
pub struct SnapshotTooOld {
    /// The first index that the snapshot does not cover.
    pub ends: u64,
    /// The first index that the log still has.
    pub needed: u64,
}

/// Everything that decides what is sent next, except the time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SenderState<NID> {
    progress: Progress<NID>,
    leader: LeaderNews<NID>,
    /// The positions of the unanswered heartbeats, the oldest first.
    heartbeats: VecDeque<u64>,
    /// The positions of the unanswered appends, as [`Progress`] counts them.
    appends: VecDeque<u64>,
    /// Set while the log is being read: the first index of the message, or the upper bound of a probe search.
    reading: Option<u64>,
    /// After a conflict, the greatest leader id at which the logs may agree. Cleared when the search for the
    /// next probe starts.
    probe_limit: Option<Option<LeaderId<NID>>>,
    snapshot: SnapshotStep<NID>,
    supply: Supply,
    /// The greatest committed entry that was sent to the follower. Reset when a heartbeat is lost. Lost appends
    /// do not matter, because the probe that follows them carries the commit index again.
    commit_sent: Option<LogId<NID>>,
    /// The greatest position that any message carried.
    position_sent: u64,
    report: ReplicationReport<NID>,
}

/// How far the transfer of a snapshot is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum SnapshotStep<NID> {
    None,
    Choosing,
    Sent { last: Option<LogId<NID>>, position: u64 },
}

/// Which data the follower gets. It always gets heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Supply {
    All,
    /// See [`Sender::withhold`].
    Withheld,
    /// Entries are withheld, but a snapshot has been asked for.
    OneSnapshot,
}

/// Deadlines and pauses.
#[derive(Clone, Debug)]
struct Timing {
    heartbeats: VecDeque<Timestamp>,
    appends: VecDeque<Sent>,
    last_append_reply: Timestamp,
    /// The pause of the heartbeats.
    heartbeat_pause: Pause,
    /// The pause of appends and snapshots. When [`Progress`] is paused, this pause is under way.
    data_pause: Pause,
    rng: SmallRng,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    at: Timestamp,
    /// How long the data may take to transmit, in addition to the timeout.
    may_take: Duration,
}

/// What a leader sends to one follower, and what the answers mean. It has no clock and does no I/O.
///
/// The driver repeats this:
///
/// 1. Wait for the leader's news, an answer, a finished read, or [`next_deadline`](Self::next_deadline).
/// 2. Report it: [`update`](Self::update), `on_*`, [`expire`](Self::expire).
/// 3. Call [`next`](Self::next) until it returns `None`, and do what it says.
/// 4. Give the engine the [`report`](Self::report).
///
/// Two senders whose [`protocol_state`](Self::protocol_state) is equal decide alike, if the same deadlines
/// pass.
#[derive(Clone, Debug)]
pub struct Sender<NID> {
    config: SenderConfig<NID>,
    state: SenderState<NID>,
    timing: Timing,
}

impl<NID: NodeId> Sender<NID> {
    /// A sender to a follower of which nothing is known.
    pub fn new(config: SenderConfig<NID>) -> Self {
        let pause = Pause::new(config.pace.backoff_min, config.pace.backoff_max);
        Self {
            state: SenderState {
                progress: Progress::new(config.last, config.windows),
                leader: LeaderNews {
                    last: config.last,
                    committed: None,
                    position: 0,
                    heartbeat: false,
                    state_hash: None,
                    promise: config.leadership.promise,
                },
                heartbeats: VecDeque::new(),
                appends: VecDeque::new(),
                reading: None,
                probe_limit: None,
                snapshot: SnapshotStep::None,
                supply: Supply::All,
                commit_sent: None,
                position_sent: 0,
                report: ReplicationReport::empty(config.session, config.target),
            },
            timing: Timing {
                heartbeats: VecDeque::new(),
                appends: VecDeque::new(),
                last_append_reply: Timestamp::ZERO,
                heartbeat_pause: pause.clone(),
                data_pause: pause,
                rng: SmallRng::seed_from_u64(config.seed),
            },
            config,
        }
    }

    /// A sender that continues the session of an earlier one, which had no message under way. The follower
    /// has exactly the log up to [`last`](SenderConfig::last), and knows that all of it is committed.
    pub fn resume(config: SenderConfig<NID>) -> Self {
        let mut sender = Self::new(config);
        sender.state.progress = Progress::resume_at(config.last, config.windows);
        sender.state.commit_sent = config.last;
        sender
    }

    /// A sender that continues the session of an earlier one, whose follower did not answer. The follower
    /// counts as unreachable until it answers.
    pub fn retry(config: SenderConfig<NID>) -> Self {
        let mut sender = Self::new(config);
        sender.state.report.reachable = false;
        sender.timing.heartbeat_pause.use_longest();
        sender.timing.data_pause.use_longest();
        sender
    }

    /// The flow control of the appends.
    pub fn progress(&self) -> &Progress<NID> {
        &self.state.progress
    }

    /// What the engine must know.
    pub fn report(&self) -> ReplicationReport<NID> {
        let progress = &self.state.progress;
        ReplicationReport { matched: progress.matched(), needed: progress.needed(), ..self.state.report }
    }

    /// The state that an exhaustive search compares: everything except times. Of a pause, it includes only
    /// whether one is active.
    pub fn protocol_state(&self) -> impl Eq + Hash + '_ {
        (&self.state, self.timing.heartbeat_pause.is_waiting(), self.is_paused())
    }

    /// Whether appends and snapshots wait until a pause ends.
    pub fn is_paused(&self) -> bool {
        self.timing.data_pause.is_waiting()
    }

    /// Whether any message waits until a pause ends.
    pub fn has_pause(&self) -> bool {
        self.is_paused() || self.timing.heartbeat_pause.is_waiting()
    }

    /// Whether the sender is waiting for a log read. If not, the result of any earlier read is obsolete.
    pub fn is_reading(&self) -> bool {
        self.state.reading.is_some()
    }

    /// How many heartbeats are unanswered.
    pub fn heartbeats_under_way(&self) -> usize {
        self.state.heartbeats.len()
    }

    /// How many appends are unanswered.
    pub fn appends_under_way(&self) -> usize {
        self.state.appends.len()
    }

    /// The leader has something new to replicate.
    pub fn update(&mut self, news: LeaderNews<NID>) {
        let known = self.state.leader;
        self.state.leader = LeaderNews {
            position: known.position.max(news.position),
            heartbeat: known.heartbeat | news.heartbeat,
            ..news
        };
    }

    /// Sets whether the follower gets only heartbeats, for example because its disk is full. That merely delays messages,
    /// as any network may. Those under way continue, and [`on_snapshot_wanted`](Self::on_snapshot_wanted) still sends one
    /// snapshot.
    pub fn withhold(&mut self, is_withheld: bool) {
        let state = &mut self.state;
        match (state.supply, is_withheld) {
            (Supply::All, true) => state.supply = Supply::Withheld,
            (Supply::Withheld | Supply::OneSnapshot, false) => {
                state.supply = Supply::All;
                // The follower may have fetched a snapshot meanwhile. A probe finds that out before another is sent.
                if state.appends.is_empty() && state.reading.is_none() {
                    state.progress.on_broken();
                }
            }
            (Supply::All, false) | (Supply::Withheld | Supply::OneSnapshot, true) => {}
        }
    }

    /// Replaces [`Pace::timeout`], also for the messages that are under way.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.config.pace.timeout = timeout;
    }

    /// What to do next, or `None` until something happens. A heartbeat that the leader asked for comes first,
    /// then data. A heartbeat for a new position or commit comes last, because the data may carry both.
    pub fn next(&mut self, now: Timestamp) -> Option<Next<NID>> {
        if self.state.leader.heartbeat && self.heartbeat_may_leave(now) {
            return Some(Next::Heartbeat(self.heartbeat(now)));
        }
        if !self.is_paused()
            && !self.is_reading()
            && let Some(next) = self.next_data()
        {
            return Some(next);
        }
        (self.has_news_for_heartbeat() && self.heartbeat_may_leave(now))
            .then(|| Next::Heartbeat(self.heartbeat(now)))
    }

    fn next_data(&mut self) -> Option<Next<NID>> {
        let state = &mut self.state;
        match state.supply {
            Supply::All => {}
            Supply::Withheld => return None,
            Supply::OneSnapshot => state.supply = Supply::Withheld,
        }
        if let Some(limit) = state.probe_limit.take() {
            let low = state.progress.matched().next_index();
            let high = state.progress.next();
            state.reading = Some(high);
            return Some(Next::FindProbe { low, high, limit });
        }
        if let ProgressState::Snapshot { .. } = state.progress.state() {
            if state.snapshot != SnapshotStep::None {
                return None;
            }
            state.snapshot = SnapshotStep::Choosing;
            return Some(Next::Snapshot);
        }
        let plan = state.progress.next_send(state.leader.last.next_index())?;
        state.reading = Some(plan.entries.start);
        Some(Next::Read(plan))
    }

    /// The commit index for a heartbeat, capped at what the follower is known to have.
    fn committed_on_follower(&self) -> Option<LogId<NID>> {
        lesser_index(self.state.progress.matched(), self.state.leader.committed)
    }

    /// Whether there is a position that no message has carried yet, or a commit that the follower does not know
    /// about and that no append is going to carry.
    fn has_news_for_heartbeat(&self) -> bool {
        let state = &self.state;
        state.leader.position > state.position_sent
            || (state.progress.state() == ProgressState::Replicate
                && state.appends.is_empty()
                && state.reading.is_none()
                && self.committed_on_follower().next_index() > state.commit_sent.next_index())
    }

    /// A heartbeat is held back during a pause, while too many are outstanding, and briefly after the previous
    /// one. The request for it is remembered, and the heartbeat that is eventually sent carries the newest
    /// position. So reads in quick succession share a heartbeat, and none of them waits for the reply to an
    /// earlier one.
    fn heartbeat_may_leave(&self, now: Timestamp) -> bool {
        !self.timing.heartbeat_pause.is_waiting()
            && self.state.heartbeats.len() < self.config.pace.max_heartbeats.max(1)
            && self.heartbeat_gap_ends().is_none_or(|at| at <= now)
    }

    fn heartbeat_gap_ends(&self) -> Option<Timestamp> {
        self.timing.heartbeats.back().map(|at| *at + self.config.pace.heartbeat_gap)
    }

    fn heartbeat(&mut self, now: Timestamp) -> HeartbeatRequest<NID> {
        let committed = self.committed_on_follower();
        let state = &mut self.state;
        let LeaderNews { position, state_hash, promise, .. } = state.leader;
        state.leader.heartbeat = false;
        state.heartbeats.push_back(position);
        state.position_sent = position;
        state.commit_sent = greater_index(state.commit_sent, committed);
        self.timing.heartbeats.push_back(now);
        let leadership = Leadership { promise, ..self.config.leadership };
        leadership.heartbeat(self.config.target.store_id, committed, position, state_hash)
    }

    /// The header of the append that [`Next::Read`] asked for. Its entries follow `prev` and end with `last`, so
    /// there are none if the two are equal. They take `bytes`, and may need `may_take` to transmit.
    ///
    /// # Panics
    /// If `prev` is not the entry before those that were asked for.
    pub fn append(
        &mut self,
        now: Timestamp,
        prev: Option<LogId<NID>>,
        last: Option<LogId<NID>>,
        bytes: u64,
        may_take: Duration,
    ) -> AppendHeader<NID> {
        let state = &mut self.state;
        let LeaderNews { committed, position, .. } = state.leader;
        state.reading = None;
        state.progress.sent(prev, last, bytes);
        state.appends.push_back(position);
        state.position_sent = position;
        state.commit_sent = greater_index(state.commit_sent, lesser_index(last, committed));
        self.timing.appends.push_back(Sent { at: now, may_take });
        self.config.leadership.append_header(self.config.target.store_id, prev, committed, position)
    }

    /// Where to probe, as [`Next::FindProbe`] asked.
    pub fn probe_at(&mut self, next: u64) {
        self.state.reading = None;
        self.state.progress.lower_probe(next);
    }

    /// Reports that the leader's log starts at `first`, past the entries to be read. Returns whether that
    /// explains the failed read. If not, the log lacks an entry that it should have, and a pause starts.
    pub fn on_compacted(&mut self, now: Timestamp, first: u64) -> bool {
        self.state.reading = None;
        let is_purged = first > self.state.progress.next();
        if is_purged {
            self.state.progress.on_compacted(first);
        } else {
            self.pause_after_failure(now);
        }
        is_purged
    }

    /// The log could not be read. It is read again after a pause.
    pub fn on_read_failed(&mut self, now: Timestamp) {
        self.state.reading = None;
        self.pause_after_failure(now);
    }

    /// The follower needs a snapshot, whatever it has acknowledged: it lacks an entry that is purged here.
    pub fn on_snapshot_wanted(&mut self) {
        self.state.reading = None;
        self.state.probe_limit = None;
        self.state.progress.on_snapshot_wanted();
        if self.state.supply == Supply::Withheld && self.state.snapshot == SnapshotStep::None {
            self.state.supply = Supply::OneSnapshot;
        }
    }

    /// The header of the snapshot that [`Next::Snapshot`] asked for.
    ///
    /// # Errors
    /// If the snapshot ends too early. A newer one is asked for after a pause.
    pub fn snapshot<N>(
        &mut self,
        now: Timestamp,
        meta: SnapshotMeta<NID, N>,
    ) -> Result<SnapshotHeader<NID, N>, SnapshotTooOld> {
        let last = meta.last_log_id;
        let ends = last.next_index();
        let needed = self.state.progress.needed();
        if ends < needed {
            self.on_snapshot_failed(now);
            return Err(SnapshotTooOld { ends, needed });
        }
        let position = self.state.leader.position;
        self.state.progress.on_snapshot_chosen(last);
        self.state.snapshot = SnapshotStep::Sent { last, position };
        self.state.position_sent = position;
        Ok(self.config.leadership.snapshot_header(self.config.target.store_id, position, meta))
    }

    /// The next time at which [`expire`](Self::expire) and [`next`](Self::next) have something to do.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let wants_heartbeat = self.state.leader.heartbeat || self.has_news_for_heartbeat();
        let has_capacity = self.state.heartbeats.len() < self.config.pace.max_heartbeats.max(1);
        let waits_only_for_gap = wants_heartbeat && has_capacity && !self.timing.heartbeat_pause.is_waiting();
        Timestamp::earliest([
            self.timing.heartbeat_pause.until(),
            self.timing.data_pause.until(),
            self.heartbeat_lost_at(),
            self.append_lost_at(),
            if waits_only_for_gap { self.heartbeat_gap_ends() } else { None },
        ])
    }

    fn heartbeat_lost_at(&self) -> Option<Timestamp> {
        self.timing.heartbeats.front().map(|at| *at + self.config.pace.timeout)
    }

    /// The timeout runs from the last reply on the stream, if that came after the append was sent. Behind a full
    /// window on a slow link, a message can be queued for longer than the timeout.
    fn append_lost_at(&self) -> Option<Timestamp> {
        let oldest = self.timing.appends.front()?;
        Some(oldest.at.max(self.timing.last_append_reply) + self.config.pace.timeout + oldest.may_take)
    }
}
