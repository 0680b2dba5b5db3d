//! When the core wakes.

use std::future::poll_fn;
use std::task::{Poll, ready};
use std::time::Duration;

use openraft_adapters::{RaftTypeConfig, Tuning};
use openraft_engine::Timestamp;
use tokio::task::coop;

use super::{End, RaftCore};
use crate::Fatal;
use crate::inbox::{Awaited, Closed, Queues};

/// If its next deadline is at least this far away, a core frees its empty buffers.
const LONG_PAUSE: Duration = Duration::from_secs(10);
/// If its next deadline is at least this far away, a core at rest sleeps.
const SHORTEST_SLEEP: Duration = Duration::from_secs(1);

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Whether earlier turns have left messages or writes to handle.
    fn has_work(&self) -> bool {
        self.has_writes_to_handle() || !self.work.taken.messages.is_empty()
    }

    /// Waits until there is something to do, then takes all that is ready.
    pub(super) async fn take_work(&mut self) -> Result<(), End> {
        if self.has_work() {
            self.inbox.take(&mut self.work.taken);
            return Ok(());
        }
        self.wait_for_work().await
    }

    async fn wait_for_work(&mut self) -> Result<(), End> {
        let next = self.arm_alarm();
        if self.may_sleep() {
            let pause = next.map_or(Duration::MAX, |next| next.since(self.env.now()));
            if pause >= SHORTEST_SLEEP {
                return self.take_or_sleep(pause);
            }
        }
        if next.is_none_or(|next| next.since(self.work.turned_at) >= LONG_PAUSE) {
            self.give_back_buffers();
        }
        let awaited = self.awaited();
        let (inbox, work) = (&self.inbox, &mut self.work);
        let mut turned_at = Some(work.turned_at);
        poll_fn(|context| {
            // The time of the last turn is exact only at the first poll.
            let turned_at = turned_at.take();
            // A core that always finds work lets others run now and then.
            let busy = ready!(coop::poll_proceed(context));
            match inbox.poll_take(context, awaited, &mut work.taken) {
                Poll::Pending => ready!(work.alarm.poll(context, turned_at)),
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(Closed)) => return Poll::Ready(Err(Fatal::Stopped.into())),
            }
            busy.made_progress();
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Decides whether flushes and reports wake the core. With a log on disk, a leader so saves up to two of the four turns of a write.
    /// It handles them at the latest when its next heartbeat is due.
    fn awaited(&self) -> Awaited {
        Awaited {
            // If writes are traced, the core must note the time of the flush at once.
            flush: self.engine.awaits_flush()
                || self.work.spans.any_is_open()
                || !Tuning::NoWakeForFlush.is_on(),
            // Reports wait only between a commit and its notice: that is when the slower followers answer.
            reports: self.work.notices.deadline().is_none()
                || self.engine.awaits_reports()
                || !Tuning::NoWakeForReport.is_on(),
        }
    }

    /// Takes the waiting messages. If there are none, the core sleeps without a task for `pause`.
    fn take_or_sleep(&mut self, pause: Duration) -> Result<(), End> {
        if self.inbox.take_any(&mut self.work.taken).map_err(|Closed| Fatal::Stopped)? {
            return Ok(());
        }
        self.give_back_buffers();
        Err(End::Idle(pause))
    }

    /// Frees the empty buffers, because a node may have thousands of idle groups.
    fn give_back_buffers(&mut self) {
        self.inbox.shrink();
        self.work.stopwatch.stop();
        if self.work.taken.is_empty() {
            self.work.taken = Queues::default();
        }
        if !self.engine.has_commands() {
            self.work.commands = Vec::new();
            drop(self.engine.take_commands());
        }
    }

    /// Sets the timer to the core's nearest deadline, and returns that deadline.
    fn arm_alarm(&mut self) -> Option<Timestamp> {
        let gathers_until = self.writes_wait_until();
        let work = &mut self.work;
        let nearest = Timestamp::earliest([
            gathers_until,
            self.engine.next_deadline(),
            work.earliest_deadline,
            work.stopping,
            work.notices.deadline(),
            work.metrics_due,
            work.repair.deadline(),
            work.retries_until.filter(|until| *until > work.turned_at),
            Some(work.awake_until).filter(|until| *until > work.turned_at),
        ])?;
        work.alarm.checked(work.turned_at);
        work.alarm.arm(&self.env, nearest);
        Some(nearest)
    }
}
