//! `Inbox`: the queues for everything that is sent to the core. The core drains them all in one step.
//!
//! Callers, peers, replication and I/O put their messages here, and wake the core if it sleeps. The core
//! exchanges its own empty queues for the full ones. So a message costs one short lock and no allocation.
//!
//! The queues have no limits of their own, because each source has one: the memory budget for writes and for
//! entries from peers, the gate for messages from peers, one message for each caller that waits, one report
//! for each follower, and one notification for each I/O that the core has started.
//!
//! `message` says what can be sent, `write_caller` how a write is answered, and `gate` counts the messages
//! from peers.

pub(crate) mod gate;
pub(crate) mod message;
pub(crate) mod write_caller;

use std::collections::VecDeque;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use openraft_adapters::RaftTypeConfig;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::host::sleeping::SleepSlot;
use crate::host::tickets::{Candidate, Ticket};
use crate::inbox::message::{ClientWriteRequest, Notification, RaftMsg};

/// What waits for the core: one queue for each kind, in the order of arrival.
pub(crate) struct Queues<C: RaftTypeConfig> {
    pub(crate) notifications: VecDeque<Notification<C>>,
    /// Every message except writes.
    pub(crate) messages: VecDeque<RaftMsg<C>>,
    /// Writes are smaller than a message, and may stay queued while later messages are handled.
    pub(crate) writes: VecDeque<ClientWriteRequest<C>>,
}

impl<C: RaftTypeConfig> Default for Queues<C> {
    fn default() -> Self {
        Self { notifications: VecDeque::new(), messages: VecDeque::new(), writes: VecDeque::new() }
    }
}

impl<C: RaftTypeConfig> Queues<C> {
    pub(crate) fn is_empty(&self) -> bool {
        self.notifications.is_empty() && self.messages.is_empty() && self.writes.is_empty()
    }

    /// Appends everything from `newer`, which is empty afterwards.
    fn refill(&mut self, newer: &mut Self) {
        fn fill<T>(old: &mut VecDeque<T>, new: &mut VecDeque<T>) {
            if new.is_empty() {
                return;
            }
            if old.is_empty() {
                // This moves the queue back to the start of its buffer, which is most likely still in the
                // processor's caches.
                old.clear();
                std::mem::swap(old, new);
            } else {
                old.append(new);
            }
        }
        fill(&mut self.notifications, &mut newer.notifications);
        fill(&mut self.messages, &mut newer.messages);
        fill(&mut self.writes, &mut newer.writes);
    }
}

/// The queues for the core. Everything that sends to the core shares them.
pub(crate) struct Inbox<C: RaftTypeConfig> {
    inner: Mutex<InboxState<C>>,
    /// Tells callers that the leader, this node's role or the membership has changed, or that the core has
    /// ended.
    events: Notify,
}

struct InboxState<C: RaftTypeConfig> {
    waiting: Queues<C>,
    /// How to wake the core, while it waits.
    idle: Option<Idle>,
    /// All handles of the node were dropped, so no new calls can come.
    abandoned: bool,
    /// The core has ended.
    closed: bool,
}

/// A core that waits for something to do.
enum Idle {
    /// Its task waits.
    Waits(Waker),
    /// It has no task: see [`Sleepers`](crate::Sleepers).
    Sleeps(SleepSlot),
}

impl Idle {
    fn wake(self) {
        match self {
            Self::Waits(task) => task.wake(),
            Self::Sleeps(slot) => slot.wake(),
        }
    }
}

/// The core has ended, or must end because the node was abandoned.
#[derive(Debug)]
pub(crate) struct Closed;

/// The core's reference to its inbox. However the core ends, dropping this closes the inbox, and all callers
/// that still wait get an error.
pub(crate) struct OwnedInbox<C: RaftTypeConfig>(pub(crate) Arc<Inbox<C>>);

impl<C: RaftTypeConfig> Deref for OwnedInbox<C> {
    type Target = Arc<Inbox<C>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<C: RaftTypeConfig> Drop for OwnedInbox<C> {
    fn drop(&mut self) {
        drop(self.0.close());
    }
}

impl<C: RaftTypeConfig> Candidate for Inbox<C> {
    fn invite(&self, ticket: Ticket) -> Result<(), Ticket> {
        let mut ticket = Some(ticket);
        let put = self.put(|waiting| {
            if let Some(ticket) = ticket.take() {
                waiting.notifications.push_back(Notification::MayCampaign { ticket });
            }
        });
        match (put, ticket) {
            (Err(Closed), Some(ticket)) => Err(ticket),
            _ => Ok(()),
        }
    }
}

impl<C: RaftTypeConfig> Inbox<C> {
    pub(crate) fn new() -> Arc<Self> {
        let inner = InboxState { waiting: Queues::default(), idle: None, abandoned: false, closed: false };
        Arc::new(Self { inner: Mutex::new(inner), events: Notify::new() })
    }

    /// Adds something to the queues and wakes the core.
    fn put(&self, put: impl FnOnce(&mut Queues<C>)) -> Result<(), Closed> {
        let mut inner = self.inner.lock();
        if inner.closed {
            return Err(Closed);
        }
        put(&mut inner.waiting);
        let idle = inner.idle.take();
        drop(inner);
        if let Some(core) = idle {
            core.wake();
        }
        Ok(())
    }

    /// Sends the core a result of its own I/O. If the core has stopped, the result is dropped.
    pub(crate) fn notify(&self, notification: Notification<C>) {
        let _ = self.put(|waiting| waiting.notifications.push_back(notification));
    }

    /// Sends a message to the core.
    ///
    /// # Errors
    /// If the core has ended. The message is dropped, and with it the channel for its answer.
    #[inline]
    pub(crate) fn send(&self, message: RaftMsg<C>) -> Result<(), Closed> {
        match message {
            RaftMsg::ClientWriteRequest(write) => self.put(|waiting| waiting.writes.push_back(write)),
            message => self.put(|waiting| waiting.messages.push_back(message)),
        }
    }

    /// Tells the core that the last handle was dropped.
    pub(crate) fn abandon(&self) {
        let mut inner = self.inner.lock();
        inner.abandoned = true;
        let idle = inner.idle.take();
        drop(inner);
        if let Some(core) = idle {
            core.wake();
        }
    }

    /// Lets `core` sleep, unless something waits for it. `store` puts it into a slot.
    ///
    /// # Errors
    /// The core, if it must continue.
    pub(crate) fn sleep<T>(&self, core: T, store: impl FnOnce(T) -> Result<SleepSlot, T>) -> Result<(), T> {
        let mut inner = self.inner.lock();
        if !inner.waiting.is_empty() || inner.abandoned {
            return Err(core);
        }
        // Under the lock, so that whoever sends a message now finds the core there.
        inner.idle = Some(Idle::Sleeps(store(core)?));
        Ok(())
    }

    /// Frees the memory of the queues, if they are empty.
    pub(crate) fn shrink(&self) {
        let mut inner = self.inner.lock();
        if inner.waiting.is_empty() {
            inner.waiting = Queues::default();
        }
    }

    /// Moves everything that waits now to `taken`.
    pub(crate) fn take(&self, taken: &mut Queues<C>) {
        taken.refill(&mut self.inner.lock().waiting);
    }

    /// Moves everything that waits to `taken`. Returns whether anything waited.
    ///
    /// # Errors
    /// If the node was abandoned and nothing waits.
    pub(crate) fn take_any(&self, taken: &mut Queues<C>) -> Result<bool, Closed> {
        let mut inner = self.inner.lock();
        let has_any = !inner.waiting.is_empty();
        taken.refill(&mut inner.waiting);
        if has_any || !inner.abandoned { Ok(has_any) } else { Err(Closed) }
    }

    /// Moves everything that waits to `taken`. If nothing waits, the task of `context` is woken when
    /// something arrives. Only the core may call this.
    ///
    /// # Errors
    /// If the node was abandoned and nothing waits.
    pub(crate) fn poll_take(&self, context: &Context<'_>, taken: &mut Queues<C>) -> Poll<Result<(), Closed>> {
        let mut inner = self.inner.lock();
        if inner.waiting.is_empty() {
            if inner.abandoned {
                return Poll::Ready(Err(Closed));
            }
            inner.idle = Some(Idle::Waits(context.waker().clone()));
            return Poll::Pending;
        }
        taken.refill(&mut inner.waiting);
        Poll::Ready(Ok(()))
    }

    /// Closes the inbox when the core ends, and returns what still waits. From now on, senders get an error.
    pub(crate) fn close(&self) -> Queues<C> {
        let mut inner = self.inner.lock();
        inner.closed = true;
        let waiting = std::mem::take(&mut inner.waiting);
        drop(inner);
        self.events.notify_waiters();
        waiting
    }

    /// Wakes those who wait for an event, in the order in which they began to wait.
    pub(crate) fn announce(&self) {
        self.events.notify_waiters();
    }

    /// Calls `seen` now and after every event, until it returns a value.
    ///
    /// # Errors
    /// If the core has ended, and `seen` returned nothing.
    pub(crate) async fn event<T>(&self, mut seen: impl FnMut() -> Option<T>) -> Result<T, Closed> {
        loop {
            let mut event = pin!(self.events.notified());
            // Register before the check, so that no event is missed.
            event.as_mut().enable();
            // The core publishes its last metrics before it closes the inbox.
            let closed = self.inner.lock().closed;
            match seen() {
                Some(found) => return Ok(found),
                None if closed => return Err(Closed),
                None => event.await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::FutureExt;
    use openraft_engine::LogId;

    use super::*;
    use crate::T;

    fn applied(index: u64) -> Notification<T> {
        Notification::Applied { log_id: LogId::new(1, 1, index) }
    }

    fn indexes(waiting: &Queues<T>) -> Vec<u64> {
        let index = |notification: &Notification<T>| match notification {
            Notification::Applied { log_id } => log_id.index,
            _ => panic!("only `Applied` was sent"),
        };
        waiting.notifications.iter().map(index).collect()
    }

    #[test]
    fn what_is_left_of_earlier_times_goes_before_what_came_since() {
        let (inbox, mut taken) = (Inbox::<T>::new(), Queues::default());
        inbox.notify(applied(1));
        inbox.notify(applied(2));
        inbox.take(&mut taken);
        taken.notifications.pop_front();
        inbox.notify(applied(3));
        inbox.take(&mut taken);
        inbox.take(&mut taken);
        assert_eq!(indexes(&taken), [2, 3]);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn the_core_sleeps_until_something_comes_or_nobody_is_left_to_send_it() {
        let inbox = Inbox::<T>::new();
        let mut taken = Queues::default();
        assert!(poll_fn(|context| inbox.poll_take(context, &mut taken)).now_or_never().is_none());
        let sender = inbox.clone();
        let send = async move { sender.notify(applied(1)) };
        let (woken, ()) = tokio::join!(poll_fn(|context| inbox.poll_take(context, &mut taken)), send);
        woken.unwrap();
        assert_eq!(indexes(&taken), [1]);
        // What arrived before is still handled.
        inbox.notify(applied(2));
        inbox.abandon();
        poll_fn(|context| inbox.poll_take(context, &mut taken)).await.unwrap();
        poll_fn(|context| inbox.poll_take(context, &mut taken)).await.unwrap_err();
    }

    #[test]
    fn a_core_does_not_sleep_while_something_waits_or_when_nobody_is_left() {
        let inbox = Inbox::<T>::new();
        inbox.notify(applied(1));
        assert_eq!(inbox.sleep("core", |_| panic!("it must continue")), Err("core"));
        inbox.close();
        inbox.abandon();
        assert_eq!(inbox.sleep("core", |_| panic!("it must end")), Err("core"));
    }

    #[test]
    fn after_the_cores_end_a_sender_is_told() {
        let inbox = Inbox::<T>::new();
        inbox.notify(applied(1));
        assert_eq!(indexes(&inbox.close()), [1]);
        inbox.send(RaftMsg::Shutdown { deadline: openraft_engine::Timestamp::ZERO }).unwrap_err();
        inbox.notify(applied(2));
        assert!(inbox.close().is_empty());
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_core_that_is_ended_from_without_leaves_no_caller_waiting() {
        let core = OwnedInbox(Inbox::<T>::new());
        let (tx, answer) = tokio::sync::oneshot::channel();
        core.send(RaftMsg::TransferLeader { to: None, tx }).unwrap();
        let inbox = core.0.clone();
        drop(core);
        assert!(answer.await.is_err(), "the caller must get an error");
        drop(inbox);
    }

    #[test]
    fn who_waits_for_an_event_looks_at_each_event_only() {
        let inbox = Inbox::<T>::new();
        let looks = std::cell::Cell::new(0);
        let mut event = Box::pin(inbox.event(|| {
            looks.set(looks.get() + 1);
            (looks.get() == 3).then_some("found")
        }));
        assert!(event.as_mut().now_or_never().is_none());
        inbox.notify(applied(1));
        assert!(event.as_mut().now_or_never().is_none());
        assert_eq!(looks.get(), 1, "a message for the core is no event");
        inbox.announce();
        assert!(event.as_mut().now_or_never().is_none());
        inbox.announce();
        assert_eq!(event.as_mut().now_or_never().map(Result::ok), Some(Some("found")));
    }

    #[test]
    fn the_cores_end_is_an_event() {
        let inbox = Inbox::<T>::new();
        let mut event = Box::pin(inbox.event(|| None::<()>));
        assert!(event.as_mut().now_or_never().is_none());
        drop(OwnedInbox(inbox.clone()));
        assert!(matches!(event.as_mut().now_or_never(), Some(Err(Closed))));
        assert!(matches!(inbox.event(|| None::<()>).now_or_never(), Some(Err(Closed))));
    }
}
