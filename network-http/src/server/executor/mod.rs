//! `Requests`: decides in which task each request of an HTTP/2 connection runs.
//!
//! Short requests cost least in the [task of their connection](one_task). But a handler that computes or
//! blocks for long would delay all others there. So each request gets a task of its own, until the handlers
//! of this connection have shown that they are short, and again after they have taken long.
//!
//! The stream of a peer always gets a task of its own: before it sends, it lets the tasks of other groups
//! run, so that their messages go together.

pub(super) mod one_task;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt};
use hyper::rt::Executor;
use openraft_adapters::Tuning;

use crate::task;
use crate::wire::StreamKind;
use one_task::OneTask;

/// How long a short request occupies a thread at most, on average. The time in which it waits does not count.
const SHORT_US: u32 = 100;
/// Requests get tasks of their own while those before them have taken this much longer than short ones. The
/// system may interrupt any request for some milliseconds.
const TOLERATED_US: u32 = 10_000;
/// The most excess time that is remembered. A connection begins with it, so at least its first hundred
/// requests have their own tasks.
const MAX_EXCESS_US: u32 = TOLERATED_US + 100 * SHORT_US;

/// Starts the requests of one connection.
#[derive(Clone)]
pub(super) struct Requests {
    task: OneTask,
    excess: Arc<Excess>,
    /// Whether a peer has opened a stream on the connection.
    has_stream: Arc<AtomicBool>,
}

/// How many microseconds longer than short ones the recent requests have taken.
struct Excess(AtomicU32);

impl Excess {
    fn add(&self, time: Duration) {
        let time = u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        self.0.update(Relaxed, Relaxed, |excess| excess.saturating_add(time).min(MAX_EXCESS_US));
    }

    /// Counts a new request. Returns whether it is expected to be short.
    fn begin_request(&self) -> bool {
        self.0.update(Relaxed, Relaxed, |excess| excess.saturating_sub(SHORT_US)) <= TOLERATED_US
    }
}

impl Requests {
    /// For the connection that runs in `task`.
    pub(super) fn new(task: OneTask) -> Self {
        Self { task, excess: Arc::new(Excess(MAX_EXCESS_US.into())), has_stream: Arc::default() }
    }

    /// Notes the path of a request that is about to start. From a peer's stream on, each request gets a task
    /// of its own.
    pub(super) fn note_path(&self, path: &str) {
        if StreamKind::from_path(path).is_some() {
            self.has_stream.store(true, Relaxed);
        }
    }

    fn start(&self, mut request: BoxFuture<'static, ()>) {
        let excess = self.excess.clone();
        let timed = poll_fn(move |context| {
            let began = Instant::now();
            let polled = request.poll_unpin(context);
            excess.add(began.elapsed());
            polled
        });
        if self.excess.begin_request()
            && !self.has_stream.load(Relaxed)
            && Tuning::RequestsInConnectionTask.is_on()
        {
            self.task.add(timed.boxed());
        } else {
            task::spawn(timed);
        }
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Requests {
    fn execute(&self, request: F) {
        self.start(request.boxed());
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::task::Id;

    use super::*;

    /// How many requests that take `each` get tasks of their own, of the next thousand.
    fn with_own_tasks(excess: &Excess, each: Duration) -> usize {
        let own_task = |_: &u32| {
            let is_short = excess.begin_request();
            excess.add(each);
            !is_short
        };
        (0..1_000).filter(own_task).count()
    }

    #[test]
    fn requests_have_own_tasks_at_first_and_as_long_as_they_take_long() {
        let (excess, us) = (Excess(MAX_EXCESS_US.into()), Duration::from_micros);
        assert_eq!(with_own_tasks(&excess, us(20)), 125);
        excess.add(us(4_000));
        assert_eq!(with_own_tasks(&excess, us(20)), 0, "one interruption changes nothing");
        assert_eq!(with_own_tasks(&excess, us(2_000)), 994);
        excess.add(Duration::MAX);
        assert_eq!(with_own_tasks(&excess, us(20)), 125);
    }

    /// Runs a request that blocks for `time`, and returns the task in which it ran.
    async fn task_of_request(requests: &Requests, time: Duration) -> Id {
        let (tell, told) = oneshot::channel();
        requests.execute(async move {
            std::thread::sleep(time);
            tell.send(tokio::task::id()).unwrap();
        });
        told.await.unwrap()
    }

    #[tokio::test]
    async fn the_stream_of_a_peer_gets_a_task_even_after_many_short_requests() {
        let (futures, connection) = OneTask::new();
        let (requests, connection) = (Requests::new(futures), tokio::spawn(connection).id());
        for (path, shares_the_task) in [("/status", true), (StreamKind::Append.path(), false)] {
            requests.excess.0.store(0, Relaxed);
            requests.note_path(path);
            assert_eq!(task_of_request(&requests, Duration::ZERO).await == connection, shares_the_task);
        }
    }

    #[tokio::test]
    async fn after_a_request_has_blocked_its_connection_the_next_one_gets_a_task() {
        let (futures, connection) = OneTask::new();
        let (requests, connection) = (Requests::new(futures), tokio::spawn(connection).id());
        assert_ne!(task_of_request(&requests, Duration::ZERO).await, connection);
        requests.excess.0.store(0, Relaxed);
        assert_eq!(task_of_request(&requests, Duration::from_millis(11)).await, connection);
        assert_ne!(task_of_request(&requests, Duration::ZERO).await, connection);
    }
}
