//! `OneTask`: runs a connection and its requests in one task.
//!
//! hyper starts a task for each request of HTTP/2, besides that of the connection. These tasks share one lock
//! and wake each other for every message, which also wakes further threads of the runtime. In one task they
//! take turns without either cost. And if many requests have an answer at the same time, the connection comes
//! last and writes all answers together.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, StreamExt};
use futures::task::AtomicWaker;
use tokio::sync::mpsc;

/// How often the futures are polled in a row, before other tasks may run.
const MAX_POLLS: usize = 16;

/// Adds futures to one task. Clones add to the same task.
#[derive(Clone)]
pub(crate) struct OneTask(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl OneTask {
    /// Returns the handle, and the future that polls everything which is added. It ends when all that has
    /// ended and all handles were dropped. A panic ends only the future that has panicked.
    pub(crate) fn new() -> (Self, BoxFuture<'static, ()>) {
        let (sender, mut added) = mpsc::unbounded_channel::<BoxFuture<'static, ()>>();
        let all = stream::poll_fn(move |context| added.poll_recv(context))
            .for_each_concurrent(None, |future| AssertUnwindSafe(future).catch_unwind().map(drop));
        (Self(sender), poll_while_woken(all).boxed())
    }

    /// Adds a future. If the task was aborted, the future is dropped.
    pub(crate) fn add(&self, future: BoxFuture<'static, ()>) {
        let _ = self.0.send(future);
    }
}

/// Runs `future`. If it is woken while it is polled, it is polled again at once. Tokio would put the task
/// behind all others and wake another thread for it.
async fn poll_while_woken(future: impl Future<Output = ()>) {
    let mut future = pin!(future);
    let signal = Arc::new(Signal::default());
    let waker = Waker::from(signal.clone());
    poll_fn(|context| {
        signal.task.register(context.waker());
        for _ in 0..MAX_POLLS {
            // A swap, so that this poll sees what the last caller of `wake` has written.
            signal.state.swap(POLLED, Ordering::AcqRel);
            if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return Poll::Ready(());
            }
            if signal.state.compare_exchange(POLLED, WAITING, Ordering::AcqRel, Ordering::Acquire).is_ok() {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

const WAITING: u8 = 0;
const POLLED: u8 = 1;
const WOKEN: u8 = 2;

/// A waker that wakes the task only if it waits.
#[derive(Default)]
struct Signal {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == WAITING {
            self.task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use tokio::sync::oneshot;

    use super::*;

    fn add(futures: &OneTask, future: impl Future + Send + 'static) {
        futures.add(future.map(drop).boxed());
    }

    /// Stands for the runtime: polls a task, and counts how often the task asks for this.
    #[derive(Default)]
    struct Runtime(AtomicUsize);

    impl Wake for Runtime {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Runtime {
        fn poll(self: &Arc<Self>, task: &mut BoxFuture<'static, ()>) -> Poll<()> {
            task.poll_unpin(&mut Context::from_waker(&self.clone().into()))
        }

        fn wakes(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn futures_wake_each_other_without_the_runtime_and_others_wake_the_task() {
        let (runtime, (futures, mut task)) = (Arc::<Runtime>::default(), OneTask::new());
        let [(outside, first), (pass, second), (answer, mut answered)] = [(); 3].map(|()| oneshot::channel());
        add(&futures, async { answer.send(second.await.unwrap() + 1) });
        add(&futures, async { pass.send(first.await.unwrap() + 1) });
        assert_eq!((runtime.poll(&mut task), runtime.wakes()), (Poll::Pending, 0));

        outside.send(0).unwrap();
        assert_eq!(runtime.wakes(), 1);
        assert_eq!((runtime.poll(&mut task), runtime.wakes()), (Poll::Pending, 1));
        assert_eq!(answered.try_recv(), Ok(2));

        drop(futures);
        assert_eq!((runtime.wakes(), runtime.poll(&mut task)), (2, Poll::Ready(())));
    }

    #[test]
    fn a_future_that_always_has_work_lets_other_tasks_run() {
        let (runtime, (futures, mut task)) = (Arc::<Runtime>::default(), OneTask::new());
        add(
            &futures,
            poll_fn(|context| {
                context.waker().wake_by_ref();
                Poll::<()>::Pending
            }),
        );
        for polls in 1..=3 {
            assert_eq!((runtime.poll(&mut task), runtime.wakes()), (Poll::Pending, polls));
        }
    }

    #[test]
    fn a_panic_ends_no_other_future() {
        let (runtime, (futures, mut task)) = (Arc::<Runtime>::default(), OneTask::new());
        let (held, dropped) = oneshot::channel::<()>();
        let (answer, mut answered) = oneshot::channel();
        add(&futures, async { answer.send(dropped.await.is_err()) });
        add(&futures, async move { panic!("a defect in a handler that holds {held:?}") });
        drop(futures);
        assert_eq!(runtime.poll(&mut task), Poll::Ready(()));
        assert_eq!(answered.try_recv(), Ok(true));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_wake_from_another_thread_is_lost() {
        let (futures, task) = OneTask::new();
        let (ask, mut asked) = mpsc::unbounded_channel::<oneshot::Sender<()>>();
        add(&futures, async move {
            while let Some(answer) = asked.recv().await {
                answer.send(()).unwrap();
            }
        });
        drop(futures);
        let task = tokio::spawn(task);
        let questions = async move {
            for _ in 0..20_000 {
                let (answer, answered) = oneshot::channel();
                ask.send(answer).unwrap();
                answered.await.unwrap();
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(60), questions)
            .await
            .expect("the task was woken");
        task.await.unwrap();
    }
}
