//! `line_rate_loop`: the task that replicates to one follower. The engine's [`Sender`] decides what to send and
//! what a reply means, and this task does the waiting, reading and sending. This file has its state and its main
//! loop. `sending` executes what the sender asks for, and `replies` passes the results back to it.
//!
//! In each turn, the task waits for one event, reads the clock once, handles all events that are ready, checks
//! the deadlines, reports to the core, and sends. Log reads, heartbeats and snapshots take time, so the task
//! polls them concurrently, and none of them delays a heartbeat.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::engine::{AppendReply, HeartbeatReply, LeaderNews, Sender, Timestamp};
use openraft_adapters::{
    Alarm, AppendStream, NetworkError, RaftTypeConfig, SendSnapshot, Snapshot, SnapshotReplyOf, StorageError,
};
use tokio::task::coop;

use crate::fetch::{FetchError, Fetched, LogSource};
use crate::outage::{Outage, Traffic};
use crate::signals::{Signals, take_flag};
use crate::task_log::TaskLog;
use crate::{LeaderUpdate, ReplicationContext, ReplicationHandle, ReplicationUpdate};

/// The maximum number of events in one turn, so that a busy stream does not delay sending and reporting.
const MAX_EVENTS_PER_TURN: usize = 64;
/// How long a task that has panicked waits before the core starts another.
const PANIC_PAUSE: Duration = Duration::from_millis(200);

/// Starts the task of one follower. It runs until its handle stops it or is dropped.
pub fn spawn_replication<C: RaftTypeConfig>(context: ReplicationContext<C>) -> ReplicationHandle<C> {
    start_replication(context, Follower::Unknown, None)
}

/// Restarts the task for a follower that has the whole log up to [`last`](ReplicationContext::last) and knows
/// that it is committed. An earlier task of the same session must have established this, and must have exited
/// with no message in flight.
pub fn resume_replication<C: RaftTypeConfig>(context: ReplicationContext<C>) -> ReplicationHandle<C> {
    start_replication(context, Follower::CaughtUp, None)
}

/// Restarts the task for a follower that did not respond to an earlier task of the same session. That task must
/// have exited.
pub fn retry_replication<C: RaftTypeConfig>(context: ReplicationContext<C>) -> ReplicationHandle<C> {
    start_replication(context, Follower::Silent, None)
}

/// What a new task knows of its follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Follower {
    /// Nothing, as in [`spawn_replication`].
    Unknown,
    /// It has the whole log, as in [`resume_replication`].
    CaughtUp,
    /// It did not answer, as in [`retry_replication`].
    Silent,
}

/// Starts the task of one follower. Its log events include the `group`, if there is one. The other functions that
/// start a task are shorthands for this one.
pub fn start_replication<C: RaftTypeConfig>(
    context: ReplicationContext<C>,
    follower: Follower,
    group: Option<u64>,
) -> ReplicationHandle<C> {
    let sender = match follower {
        Follower::Unknown => Sender::new(context.sender()),
        Follower::CaughtUp => Sender::resume(context.sender()),
        Follower::Silent => Sender::retry(context.sender()),
    };
    let session = context.session;
    let inbox = context.inbox.clone();
    let env = context.env.clone();
    let signals = Arc::new(Signals::new(context.promise));
    // Boxed, because the task's future would otherwise hold several copies of the state.
    let state = Box::new(LineRate::new(context, group, sender, signals.clone()));
    let task = env.spawn("replication", line_rate_loop(state));
    ReplicationHandle::new(session, inbox, signals, task)
}

/// Replicates to one follower until it is told to stop. It sends while the windows are open, and never waits
/// for an answer before it sends the next message.
///
/// If the task panics, because of a defect here or in a network adapter, it reports its end after a pause.
/// The core then starts another one.
async fn line_rate_loop<C: RaftTypeConfig>(mut state: Box<LineRate<C>>) {
    let context = &state.ctx;
    let env = context.env.clone();
    let outbox = context.outbox.clone();
    let wake = context.wake.clone();
    let session = context.session;
    let target = context.target;
    let group = state.group;
    let task = AssertUnwindSafe(async move { state.run().await });
    if let Err(panic) = task.catch_unwind().await {
        TaskLog { session, target: &target, group }.panicked(&*panic);
        env.sleep(PANIC_PAUSE).await;
        if outbox.put(ReplicationUpdate { ended: true, ..ReplicationUpdate::new(session, target) }) {
            wake();
        }
    }
}

/// The task's state.
pub(crate) struct LineRate<C: RaftTypeConfig> {
    pub(crate) ctx: ReplicationContext<C>,
    group: Option<u64>,
    pub(crate) source: LogSource<C>,
    pub(crate) signals: Arc<Signals>,
    pub(crate) sender: Sender<C::NodeId>,
    /// The stream of appends. It is opened when there is something to send, and dropped when it breaks.
    pub(crate) stream: Option<Box<dyn AppendStream<C>>>,
    /// The unanswered heartbeats, in the order in which the sender lists them.
    pub(crate) heartbeats: VecDeque<HeartbeatAnswer<C>>,
    /// The log read under way, while the sender waits for one.
    pub(crate) fetch: Option<BoxFuture<'static, Result<Fetched<C>, FetchError>>>,
    /// The snapshot transfer under way.
    pub(crate) snapshot: Option<BoxFuture<'static, SnapshotStep<C>>>,
    /// How long the next snapshot waits, because the follower has refused the last one.
    pub(crate) snapshot_pause: Duration,
    /// Whether the last read of the log store failed.
    pub(crate) read_failed: bool,
    /// Whether the next report must say that the log store has failed again. Cleared once it is reported.
    pub(crate) unreadable: bool,
    /// Whether the follower has been logged as unreachable.
    pub(crate) outage: Outage,
    reported: ReplicationUpdate<C::NodeId>,
    alarm: Alarm,
    /// The time of the last turn. Set only until the next poll.
    turned_at: Option<Timestamp>,
    /// Whether the task exits after this turn, because the core has stopped it or the log has entries that it
    /// must not send.
    pub(crate) ended: bool,
    /// Whether the task is exiting without having been stopped, which the core needs to know.
    pub(crate) gave_up: bool,
}

/// The pending reply to a heartbeat.
pub(crate) type HeartbeatAnswer<C> =
    BoxFuture<'static, Result<HeartbeatReply<<C as RaftTypeConfig>::NodeId>, NetworkError>>;

/// A completed step of a snapshot transfer.
pub(crate) enum SnapshotStep<C: RaftTypeConfig> {
    /// The follower accepts a snapshot, and this is the newest one.
    Chosen(Result<Option<Snapshot<C>>, StorageError>, SendSnapshot<C>),
    Answered(Result<SnapshotReplyOf<C>, NetworkError>),
}

/// What a turn waits for.
pub(crate) enum Event<C: RaftTypeConfig> {
    Update(LeaderUpdate<C>),
    /// The answer to one of the unanswered heartbeats; 0 is the oldest.
    Heartbeat(usize, Result<HeartbeatReply<C::NodeId>, NetworkError>),
    Append(Result<AppendReply<C::NodeId>, NetworkError>),
    Fetched(Result<Fetched<C>, FetchError>),
    Snapshot(SnapshotStep<C>),
    Timer,
}

impl<C: RaftTypeConfig> LineRate<C> {
    fn new(
        ctx: ReplicationContext<C>,
        group: Option<u64>,
        sender: Sender<C::NodeId>,
        signals: Arc<Signals>,
    ) -> Self {
        Self {
            group,
            signals,
            source: LogSource {
                tail: ctx.tail.clone(),
                log: ctx.log.clone(),
                leader_id: ctx.vote.leader_id(),
            },
            outage: Outage::new(sender.report().reachable),
            sender,
            stream: None,
            heartbeats: VecDeque::new(),
            fetch: None,
            snapshot: None,
            snapshot_pause: Duration::ZERO,
            read_failed: false,
            unreadable: false,
            reported: ReplicationUpdate::new(ctx.session, ctx.target),
            alarm: Alarm::default(),
            turned_at: None,
            ended: false,
            gave_up: false,
            ctx,
        }
    }

    pub(crate) fn task_log(&self) -> TaskLog<'_> {
        TaskLog { session: self.ctx.session, target: &self.ctx.target, group: self.group }
    }

    async fn run(&mut self) {
        while !self.ended {
            let now = poll_fn(|context| self.poll_events(context)).await;
            self.finish_turn(now);
        }
        self.put_report();
    }

    /// Waits for the first event of a turn, and takes the others that are ready. Returns the time of the
    /// turn.
    fn poll_events(&mut self, context: &mut Context<'_>) -> Poll<Timestamp> {
        // The last turn's time is still accurate at the first poll after it. Later polls read the clock.
        let turned_at = self.turned_at.take();
        // Yield to other tasks when the cooperative budget is used up.
        let budget = ready!(coop::poll_proceed(context));
        let first = ready!(self.poll_event(context, turned_at));
        budget.made_progress();
        let now = self.ctx.env.now();
        self.on_event(first, now);
        for _ in 1..MAX_EVENTS_PER_TURN {
            if self.ended {
                break;
            }
            let Poll::Ready(event) = self.poll_event(context, Some(now)) else { break };
            self.on_event(event, now);
        }
        Poll::Ready(now)
    }

    /// Sends and reports what the events of this turn require. Never waits.
    fn finish_turn(&mut self, now: Timestamp) {
        if self.ended {
            return;
        }
        self.expire(now);
        // The core needs this report to commit entries, so it comes before sending. Sending may change the
        // report again.
        if self.sender.progress().matched() != self.reported.matched {
            self.put_report();
        }
        self.send_what_is_due(now);
        self.put_report();
        self.arm_alarm();
        self.turned_at = Some(now);
    }

    /// Polls for the next event. `now` is the current time, if the task has not yielded since reading the clock.
    fn poll_event(&mut self, context: &mut Context<'_>, now: Option<Timestamp>) -> Poll<Event<C>> {
        if let Poll::Ready(update) = self.ctx.inbox.poll_recv(context) {
            return Poll::Ready(Event::Update(update));
        }
        for (nth, answer) in self.heartbeats.iter_mut().enumerate() {
            if let Poll::Ready(reply) = answer.poll_unpin(context) {
                return Poll::Ready(Event::Heartbeat(nth, reply));
            }
        }
        if self.sender.appends_under_way() > 0
            && let Some(stream) = &mut self.stream
            && let Poll::Ready(reply) = stream.poll_recv(context)
        {
            return Poll::Ready(Event::Append(reply));
        }
        if let Poll::Ready(fetched) = poll_held(&mut self.fetch, context) {
            return Poll::Ready(Event::Fetched(fetched));
        }
        if let Poll::Ready(step) = poll_held(&mut self.snapshot, context) {
            return Poll::Ready(Event::Snapshot(step));
        }
        self.alarm.poll(context, now).map(|()| Event::Timer)
    }

    fn on_event(&mut self, event: Event<C>, now: Timestamp) {
        match event {
            Event::Update(update) => self.on_update(update),
            Event::Heartbeat(nth, reply) => self.on_heartbeat_reply(nth, reply, now),
            Event::Append(reply) => self.on_append_reply(reply, now),
            Event::Fetched(fetched) => self.on_fetched(fetched, now),
            Event::Snapshot(step) => self.on_snapshot_step(step, now),
            Event::Timer => {}
        }
        self.drop_useless_read();
    }

    /// Drops the log read if an answer has shown that the follower needs other entries.
    fn drop_useless_read(&mut self) {
        if !self.sender.is_reading() {
            self.fetch = None;
        }
    }

    pub(crate) fn on_update(&mut self, update: LeaderUpdate<C>) {
        if update.stop || update.session != self.ctx.session {
            self.ended = true;
            return;
        }
        let LeaderUpdate { last, committed, position, heartbeat, state_hash, .. } = update;
        let promise = self.signals.promise();
        self.sender.withhold(self.signals.is_withheld.load(Ordering::Relaxed));
        if take_flag(&self.signals.snapshot_wanted) {
            self.sender.on_snapshot_wanted();
        }
        if take_flag(&self.signals.retry_wanted) && !self.sender.report().reachable {
            self.ctx.network.retry_soon();
            self.sender.retry_soon(self.ctx.env.now());
        }
        self.sender.update(LeaderNews { last, committed, position, heartbeat, state_hash, promise });
    }

    /// How long a reply may take at present.
    pub(crate) fn rpc_timeout(&self) -> Duration {
        self.ctx.config.rpc_timeout.max(self.signals.min_timeout())
    }

    /// Handles the deadlines that have passed.
    fn expire(&mut self, now: Timestamp) {
        self.sender.set_timeout(self.rpc_timeout());
        let lost = self.sender.expire(now);
        if lost.heartbeats {
            self.heartbeats.clear();
            self.on_timeout(Traffic::Heartbeats);
        }
        if lost.appends {
            self.stream = None;
            self.drop_useless_read();
            self.on_timeout(Traffic::Data);
        }
    }

    fn on_timeout(&mut self, traffic: Traffic) {
        let target = self.ctx.target.to_string();
        let after = self.rpc_timeout();
        self.on_unreachable(traffic, &NetworkError::Timeout { target, after });
    }

    /// Sets the timer to the next deadline.
    fn arm_alarm(&mut self) {
        if let Some(nearest) = self.sender.next_deadline() {
            self.alarm.arm(&self.ctx.env, nearest);
        }
    }

    /// Reports to the core, if anything has changed.
    fn put_report(&mut self) {
        let update = ReplicationUpdate {
            report: self.sender.report(),
            unreadable: std::mem::take(&mut self.unreadable),
            snapshot_moves: take_flag(&self.signals.snapshot_taken),
            ended: self.gave_up,
        };
        if update != self.reported {
            self.reported = ReplicationUpdate { unreadable: false, snapshot_moves: false, ..update };
            if self.ctx.outbox.put(update) {
                (self.ctx.wake)();
            }
        }
    }
}

/// Polls the future in `held`, if there is one, and removes it when it is ready.
fn poll_held<T>(held: &mut Option<BoxFuture<'static, T>>, context: &mut Context<'_>) -> Poll<T> {
    let Some(future) = held else { return Poll::Pending };
    let output = ready!(future.poll_unpin(context));
    *held = None;
    Poll::Ready(output)
}
