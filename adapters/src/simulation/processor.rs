//! `Processor`: makes a program's work take time.
//!
//! Normally a task runs in no virtual time at all. On a slow processor, the tasks that are ready wait in one
//! queue. So the more work a program takes on, the later it does everything, as on a real overloaded machine.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::clock::{sleep_until, virtual_now};

#[derive(Default)]
pub(super) struct Processor(Mutex<RunQueue>);

#[derive(Default)]
struct RunQueue {
    /// How long one poll of a task takes.
    poll_time: Duration,
    /// When the last task in the queue will have run.
    busy_until: Option<Instant>,
}

impl Processor {
    pub(super) fn set_poll_time(&self, poll_time: Duration) {
        self.0.lock().poll_time = poll_time;
    }

    /// Queues a task. The future completes when it may run. `None` if it may run immediately.
    pub(super) fn enqueue(&self) -> Option<BoxFuture<'static, ()>> {
        let mut queue = self.0.lock();
        if queue.poll_time.is_zero() {
            return None;
        }
        let now = virtual_now();
        let starts_at = queue.busy_until.map_or(now, |busy_until| busy_until.max(now));
        let ends_at = starts_at + queue.poll_time;
        queue.busy_until = Some(ends_at);
        Some(sleep_until(ends_at).boxed())
    }
}
