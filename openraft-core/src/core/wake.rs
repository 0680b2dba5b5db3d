//! When the core wakes, and when it may sleep.
//!
//! A core begins a turn for one of three reasons:
//!
//! 1. The last turn has left work.
//! 2. Something arrives in its inbox.
//! 3. The earliest [`Timer`] is due.
//!
//! Until then its task waits. If its group is quiescent and nothing is under way, it
//! [sleeps](RaftCore::may_sleep) instead, without a task. Anything that arrives ends a sleep, and so does the
//! earliest timer.

use std::future::poll_fn;
use std::task::{Poll, ready};
use std::time::Duration;

use openraft_adapters::{Alarm, RaftTypeConfig};
use openraft_engine::Timestamp;
use tokio::task::coop;

use super::{End, RaftCore};
use crate::Fatal;
use crate::host::starvation::Starvation;
use crate::inbox::{Closed, Queues};

/// If its next deadline is at least this far away, a core frees its empty buffers.
const LONG_PAUSE: Duration = Duration::from_secs(10);
/// If its next deadline is at least this far away, a quiescent core sleeps.
const MIN_SLEEP: Duration = Duration::from_secs(1);
/// The longest sleep, for a core without a deadline.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// A reason to begin a turn although nothing arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    /// The engine has something to do, such as a heartbeat or an election.
    Engine,
    /// The time limit of a write or read ends. This may be too early, because it is not moved when a call is
    /// answered.
    Calls,
    /// The followers get the notice of a commit.
    CommitNotice,
    /// The members are asked again for corrupt entries.
    Repair,
    /// Metrics that have changed are published.
    Metrics,
    /// The core may sleep again, after it has tried to reach its followers.
    StayAwake,
    /// A node that shuts down stops, even if writes are under way.
    Stop,
}

impl Timer {
    const ALL: [Self; 7] = [
        Self::Engine,
        Self::Calls,
        Self::CommitNotice,
        Self::Repair,
        Self::Metrics,
        Self::StayAwake,
        Self::Stop,
    ];

    /// Whether the core may sleep while this timer is set.
    fn allows_sleep(self) -> bool {
        match self {
            // The engine is kept. No call waits in a core that falls asleep.
            Self::Engine | Self::Calls => true,
            Self::CommitNotice | Self::Repair | Self::Metrics | Self::StayAwake | Self::Stop => false,
        }
    }
}

/// The deadline of each [`Timer`] that is set.
#[derive(Default)]
pub(super) struct Timers([Option<Timestamp>; Timer::ALL.len()]);

impl Timers {
    #[inline]
    pub(super) fn get(&self, timer: Timer) -> Option<Timestamp> {
        self.0[timer as usize]
    }

    /// `None` stops the timer.
    #[inline]
    pub(super) fn set(&mut self, timer: Timer, deadline: Option<Timestamp>) {
        self.0[timer as usize] = deadline;
    }

    /// Sets the timer, unless it is set to an earlier time.
    #[inline]
    pub(super) fn set_if_earlier(&mut self, timer: Timer, deadline: Timestamp) {
        self.set(timer, Some(self.get(timer).map_or(deadline, |set| set.min(deadline))));
    }

    #[inline]
    pub(super) fn is_due(&self, timer: Timer, now: Timestamp) -> bool {
        self.get(timer).is_some_and(|deadline| deadline <= now)
    }

    #[inline]
    fn earliest(&self) -> Option<Timestamp> {
        Timestamp::earliest(self.0)
    }

    pub(super) fn allow_sleep(&self) -> bool {
        Timer::ALL.into_iter().all(|timer| timer.allows_sleep() || self.get(timer).is_none())
    }
}

/// What the core needs to wait between turns.
#[derive(Default)]
pub(super) struct Waiter {
    /// Wakes the task when the earliest timer is due.
    alarm: Alarm,
    /// When the alarm should have begun this turn, unless something has arrived earlier.
    pub(super) alarm_due: Option<Timestamp>,
    /// Used only by a core without a host.
    pub(super) starvation: Starvation,
    /// The time of the last turn.
    pub(super) turned_at: Timestamp,
    /// Whether in the last turn this node led a quiescent group, and a follower did not answer.
    was_retrying: bool,
}

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Waits until there is something to do, then takes all that is ready.
    pub(super) async fn take_work(&mut self) -> Result<(), End> {
        if self.has_writes_to_handle() || !self.awake.taken.messages.is_empty() {
            self.inbox.take(&mut self.awake.taken);
            return Ok(());
        }
        let next = self.arm_alarm();
        if self.may_sleep() {
            let pause = next.map_or(Duration::MAX, |next| next.since(self.env.now()));
            if pause >= MIN_SLEEP {
                return self.take_or_sleep(pause.min(MAX_SLEEP));
            }
        }
        if next.is_none_or(|next| next.since(self.awake.waiter.turned_at) >= LONG_PAUSE) {
            self.release_buffers();
        }
        let inbox = &self.inbox;
        let awake = &mut self.awake;
        if let Some(deadline) = awake.waiter.alarm.deadline() {
            // The deadline may have passed during a sleep or a long turn, which says nothing about the machine.
            awake.waiter.alarm_due = Some(deadline.max(self.env.now()));
        }
        let mut turned_at = Some(awake.waiter.turned_at);
        poll_fn(|context| {
            // The time of the last turn is exact only at the first poll.
            let turned_at = turned_at.take();
            // A core that always finds work lets others run now and then.
            let busy = ready!(coop::poll_proceed(context));
            match inbox.poll_take(context, &mut awake.taken) {
                Poll::Pending => ready!(awake.waiter.alarm.poll(context, turned_at)),
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(Closed)) => return Poll::Ready(Err(Fatal::Stopped.into())),
            }
            busy.made_progress();
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Sets the alarm to the earliest timer, and returns its deadline. Three timers are copied here from the
    /// components that compute them. The core sets the others as needed.
    fn arm_alarm(&mut self) -> Option<Timestamp> {
        let awake = &mut self.awake;
        awake.timers.set(Timer::Engine, self.engine.next_deadline());
        awake.timers.set(Timer::CommitNotice, awake.notices.deadline());
        awake.timers.set(Timer::Repair, awake.repair.deadline());
        let earliest = awake.timers.earliest()?;
        awake.waiter.alarm.checked(awake.waiter.turned_at);
        awake.waiter.alarm.arm(&self.env, earliest);
        Some(earliest)
    }

    /// Whether the core may sleep until its next deadline, unless something comes.
    fn may_sleep(&self) -> bool {
        self.host.is_some()
            && (self.engine.is_at_rest() || self.waits_to_campaign())
            && self.engine.damaged().is_none()
            && self.awake.is_done()
            && self.kept.pending.is_empty()
            && !self.kept.campaign.is_under_way()
    }

    /// Sets [`Timer::StayAwake`] at the end of a turn.
    pub(super) fn stay_awake(&mut self, now: Timestamp) {
        if self.host.is_none() {
            return;
        }
        // A quiescent leader stays awake long enough to retry each unresponsive follower: the maximum backoff
        // plus a full timeout. Otherwise it would always fall asleep before a slow follower could reply.
        let retries = self.engine.is_resting() && self.engine.followers().any(|(_, _, answers)| !answers);
        let retried = std::mem::replace(&mut self.awake.waiter.was_retrying, retries);
        let timers = &mut self.awake.timers;
        let pace = &self.config.replication;
        if timers.is_due(Timer::StayAwake, now) || (retried && !retries) {
            timers.set(Timer::StayAwake, None);
        }
        if retries && !retried {
            timers.set(Timer::StayAwake, Some(now + pace.backoff_max + pace.rpc_timeout));
        }
    }

    /// Takes the waiting messages. If there are none, the core sleeps without a task for `pause`.
    fn take_or_sleep(&mut self, pause: Duration) -> Result<(), End> {
        if self.inbox.take_any(&mut self.awake.taken).map_err(|Closed| Fatal::Stopped)? {
            return Ok(());
        }
        self.release_buffers();
        Err(End::Idle(pause))
    }

    /// Frees the empty buffers, because a node may have thousands of idle groups.
    fn release_buffers(&mut self) {
        self.inbox.shrink();
        self.awake.stopwatch.stop();
        if self.awake.taken.is_empty() {
            self.awake.taken = Queues::default();
        }
        if !self.engine.has_commands() {
            self.turn.commands = Vec::new();
            drop(self.engine.take_commands());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Timestamp {
        Timestamp::ZERO + Duration::from_secs(secs)
    }

    #[test]
    fn each_timer_has_a_deadline_of_its_own_and_the_earliest_counts() {
        let mut timers = Timers::default();
        Timer::ALL.into_iter().zip(1..).for_each(|(timer, secs)| timers.set(timer, Some(at(secs))));
        for (timer, secs) in Timer::ALL.into_iter().zip(1..) {
            assert_eq!(timers.earliest(), Some(at(secs)));
            assert!(timers.is_due(timer, at(secs)) && !timers.is_due(timer, at(secs - 1)));
            timers.set(timer, None);
        }
        assert_eq!(timers.earliest(), None);
    }

    #[test]
    fn several_reasons_share_one_timer() {
        let mut timers = Timers::default();
        for secs in [2, 1, 3, 2] {
            timers.set_if_earlier(Timer::Calls, at(secs));
        }
        assert_eq!(timers.get(Timer::Calls), Some(at(1)));
    }

    #[test]
    fn a_core_sleeps_only_with_timers_that_it_can_set_again_or_does_not_need() {
        let allows_sleep = |timer: &Timer| {
            let mut timers = Timers::default();
            timers.set(*timer, Some(at(1)));
            timers.allow_sleep()
        };
        assert_eq!(
            Timer::ALL.into_iter().filter(allows_sleep).collect::<Vec<_>>(),
            [Timer::Engine, Timer::Calls]
        );
    }
}
