//! Lets reads that are waiting at the same time share a thread and a view.
//!
//! - A thread takes only the reads that were queued when it began, and opens its view after that. So a read never
//!   gets a view that is older than the read itself.
//! - Whenever reads are queued, another thread has been requested. So a slow read does not hold up the others.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use openraft_adapters::{Env, Tuning};
use openraft_client::ReadError;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::app::DiskApp;
use super::error::StateError;
use super::reader::{DiskReader, unavailable};
use super::site::OpenDatabase;
use super::state::DiskState;
use crate::records::record::StageGuard;
use crate::records::stages::Stage;

/// The reads that no thread has taken yet.
struct Queue<R> {
    /// By ticket, which is the order of arrival.
    reads: BTreeMap<u64, R>,
    last_ticket: u64,
    /// Whether a thread has been requested, and has not begun yet.
    is_thread_requested: bool,
}

impl<R> Queue<R> {
    fn new() -> Self {
        Self { reads: BTreeMap::new(), last_ticket: 0, is_thread_requested: false }
    }

    /// Returns the ticket of the read.
    fn add(&mut self, read: R) -> u64 {
        self.last_ticket += 1;
        self.reads.insert(self.last_ticket, read);
        self.last_ticket
    }

    /// Returns `true` if the caller must request a thread, because reads are queued and nobody else has. Call this
    /// after each `add` and `take`.
    fn claim_thread_request(&mut self) -> bool {
        if self.reads.is_empty() || self.is_thread_requested {
            return false;
        }
        self.is_thread_requested = true;
        true
    }

    /// Returns whether the requested thread is still needed, and cancels the request if it is not.
    fn confirm_thread_request(&mut self) -> bool {
        self.is_thread_requested = !self.reads.is_empty();
        self.is_thread_requested
    }

    /// Records that the requested thread has begun, and returns the last ticket that it may take.
    fn begin_thread(&mut self) -> u64 {
        self.is_thread_requested = false;
        self.last_ticket
    }

    /// Takes the oldest read, unless it arrived after the one with `max_ticket`.
    fn take(&mut self, max_ticket: u64) -> Option<R> {
        let oldest = self.reads.first_entry()?;
        if *oldest.key() <= max_ticket { Some(oldest.remove()) } else { None }
    }
}

type Read<A> = Box<dyn FnOnce(&DiskState, &mut SharedView<A>) + Send>;

pub(super) struct SharedReads<A: DiskApp> {
    queue: Mutex<Queue<Read<A>>>,
    /// Each read holds a clone until it ends, so the reference count is one more than the number of reads.
    in_progress: Arc<()>,
}

impl<A: DiskApp> SharedReads<A> {
    pub(super) fn new() -> Self {
        Self { queue: Mutex::new(Queue::new()), in_progress: Arc::default() }
    }
}

/// The view that the reads on one thread share. The first read opens it.
struct SharedView<A: DiskApp> {
    cached: Option<CachedView<A>>,
}

struct CachedView<A: DiskApp> {
    /// Declared first, so that it is dropped before its database.
    view: A::View,
    opened: Arc<OpenDatabase>,
}

impl<A: DiskApp> SharedView<A> {
    fn new() -> Self {
        Self { cached: None }
    }

    fn read<T>(
        &mut self,
        state: &DiskState,
        read: impl FnOnce(&A::View) -> Result<T, StateError>,
    ) -> Result<T, ReadError> {
        state.gauges.check_fence()?;
        let opened = state.current().map_err(unavailable)?;
        let answer = self.take_view_of(&opened).and_then(|view| {
            let answer = read(&view)?;
            // The view is put back only now, so it is not reused after an error or a panic.
            self.cached = Some(CachedView { view, opened: opened.clone() });
            Ok(answer)
        });
        state.check_read(&opened, answer).map_err(unavailable)
    }

    /// Takes the cached view if it belongs to `opened`, and otherwise opens a new one.
    fn take_view_of(&mut self, opened: &Arc<OpenDatabase>) -> Result<A::View, StateError> {
        let reusable = self.cached.take().filter(|cached| Arc::ptr_eq(&cached.opened, opened));
        match reusable {
            Some(cached) => Ok(cached.view),
            None => opened.database().typed::<A>().view(),
        }
    }
}

/// Removes a read from the queue if its caller gives up. Otherwise the queue would keep growing while a disk hangs.
struct QueuedRead<'a, R> {
    queue: &'a Mutex<Queue<R>>,
    ticket: u64,
}

impl<R> Drop for QueuedRead<'_, R> {
    fn drop(&mut self) {
        let read = self.queue.lock().reads.remove(&self.ticket);
        // It owns values of the application, so it is dropped after the lock is released.
        drop(read);
    }
}

/// A request for a thread. If it is dropped unresolved, because the runtime has shut down, all queued reads fail.
struct ThreadRequest<A: DiskApp> {
    reader: Option<Arc<DiskReader<A>>>,
}

impl<A: DiskApp> Drop for ThreadRequest<A> {
    fn drop(&mut self) {
        let Some(reader) = &self.reader else { return };
        let mut queue = reader.shared.queue.lock();
        let reads = std::mem::take(&mut queue.reads);
        queue.is_thread_requested = false;
        drop(queue);
        drop(reads);
    }
}

impl<A: DiskApp> ThreadRequest<A> {
    /// Call this when the thread has begun, or is no longer needed.
    fn resolve(mut self) -> Arc<DiskReader<A>> {
        self.reader.take().expect("it arrives once")
    }
}

impl<A: DiskApp> DiskReader<A> {
    /// Calls `read` on a query thread, with a view that was opened after this call.
    pub(crate) async fn read_with<T: Send + 'static>(
        self: Arc<Self>,
        read: impl FnOnce(&A::View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let _stage = StageGuard::enter(Stage::Query);
        self.state.gauges.traffic.record_query();
        let in_progress = self.shared.in_progress.clone();
        // With nothing to share, the queue would only add latency.
        let is_only_read = Arc::strong_count(&in_progress) <= 2;
        if is_only_read || !Tuning::ShareViews.is_on() {
            return self.on_query_thread(|state| Ok(SharedView::<A>::new().read(state, read))).await?;
        }

        let site = self.state.site().map_err(unavailable)?;
        let (answer_tx, answer_rx) = oneshot::channel();
        let boxed_read: Read<A> = Box::new(move |state, view| {
            // The caller may have given up.
            drop(answer_tx.send(catch_unwind(AssertUnwindSafe(|| view.read(state, read)))));
        });
        let _queued = self.enqueue(boxed_read, &site.env);
        // Shutdown waits for the site, and must not depend on the caller polling this future.
        drop(site);
        match answer_rx.await {
            Ok(Ok(answer)) => answer,
            Ok(Err(panic)) => resume_unwind(panic),
            Err(_) => Err(ReadError::Unavailable { reason: "the node's runtime has shut down".to_owned() }),
        }
    }

    fn enqueue<'a>(self: &'a Arc<Self>, read: Read<A>, env: &Env) -> QueuedRead<'a, Read<A>> {
        let mut queue = self.shared.queue.lock();
        let ticket = queue.add(read);
        let must_request_thread = queue.claim_thread_request();
        drop(queue);
        if must_request_thread {
            self.request_thread(env);
        }
        QueuedRead { queue: &self.shared.queue, ticket }
    }

    /// A separate task waits for the thread, because any one caller may stop polling its future.
    fn request_thread(self: &Arc<Self>, env: &Env) {
        let reader = self.clone();
        let request = ThreadRequest { reader: Some(self.clone()) };
        let thread_env = env.clone();
        env.spawn("reads", async move {
            // The leader confirms many reads at once. Yielding lets the rest of them join the queue.
            tokio::task::yield_now().await;
            let permit = reader.query_permits.clone().acquire_owned().await;
            if !reader.shared.queue.lock().confirm_thread_request() {
                drop(request.resolve());
                return;
            }
            let answering = reader.lane.run(false, move || {
                let _permit = permit;
                request.resolve().answer_queued_reads(&thread_env);
            });
            answering.await;
        });
    }

    /// Runs on a query thread.
    fn answer_queued_reads(self: &Arc<Self>, env: &Env) {
        let max_ticket = self.shared.queue.lock().begin_thread();
        let mut view = SharedView::new();
        loop {
            let mut queue = self.shared.queue.lock();
            let read = queue.take(max_ticket);
            // This read may be slow, so the remaining ones need another thread.
            let needs_another_thread = queue.claim_thread_request();
            drop(queue);
            if needs_another_thread {
                self.request_thread(env);
            }
            let Some(read) = read else { return };
            read(&self.state, &mut view);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_takes_only_earlier_reads_and_another_is_requested_while_any_are_queued() {
        let mut queue = Queue::new();
        let requests = ["a", "b"].map(|read| (queue.add(read), queue.claim_thread_request()));
        assert_eq!(requests, [(1, true), (2, false)]);
        let last = queue.begin_thread();
        assert_eq!((queue.take(last), queue.claim_thread_request()), (Some("a"), true), "a may be slow");
        queue.add("c");
        assert_eq!(
            (queue.take(last), queue.take(last), queue.claim_thread_request()),
            (Some("b"), None, false)
        );
        assert!(queue.confirm_thread_request());
        let last = queue.begin_thread();
        assert_eq!((queue.take(last), queue.claim_thread_request()), (Some("c"), false));
    }

    #[test]
    fn an_abandoned_read_leaves_the_queue_and_needs_no_thread() {
        let queue = Mutex::new(Queue::new());
        let ticket = queue.lock().add("a");
        assert!(queue.lock().claim_thread_request());
        drop(QueuedRead { queue: &queue, ticket });
        let mut queue = queue.into_inner();
        assert!(!queue.confirm_thread_request());
        queue.add("b");
        assert!(queue.claim_thread_request());
    }
}
