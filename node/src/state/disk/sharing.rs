//! Reads that wait together share a thread and a view.
//!
//! A thread takes only the reads that were there when it began, and opens its view after that. So no read gets a view that is older
//! than itself. While reads wait, another thread is always on its way, so a slow read holds up none of them.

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

/// The reads that no thread has taken yet, by the order of their arrival.
struct Queue<R> {
    reads: BTreeMap<u64, R>,
    arrived: u64,
    /// Whether a thread is on its way.
    is_called: bool,
}

impl<R> Queue<R> {
    fn new() -> Self {
        Self { reads: BTreeMap::new(), arrived: 0, is_called: false }
    }

    /// Returns the number of the read.
    fn add(&mut self, read: R) -> u64 {
        self.arrived += 1;
        self.reads.insert(self.arrived, read);
        self.arrived
    }

    /// Whether the caller must call a thread. Ask after `add` and after `take`.
    fn calls(&mut self) -> bool {
        !self.reads.is_empty() && !std::mem::replace(&mut self.is_called, true)
    }

    /// Whether the thread that was called is still needed.
    fn is_needed(&mut self) -> bool {
        self.is_called = !self.reads.is_empty();
        self.is_called
    }

    /// That thread begins. Returns the number of the last read that it may take.
    fn begin(&mut self) -> u64 {
        self.is_called = false;
        self.arrived
    }

    fn take(&mut self, last: u64) -> Option<R> {
        self.reads.first_entry().filter(|read| *read.key() <= last).map(|read| read.remove())
    }
}

type Read<A> = Box<dyn FnOnce(&DiskState, &mut SharedView<A>) + Send>;

pub(super) struct SharedReads<A: DiskApp> {
    queue: Mutex<Queue<Read<A>>>,
    /// Each read has a clone until it ends.
    under_way: Arc<()>,
}

impl<A: DiskApp> SharedReads<A> {
    pub(super) fn new() -> Self {
        Self { queue: Mutex::new(Queue::new()), under_way: Arc::default() }
    }
}

/// The view of one thread, once a read has needed it. It is dropped before its database.
struct SharedView<A: DiskApp>(Option<(A::View, Arc<OpenDatabase>)>);

impl<A: DiskApp> SharedView<A> {
    /// A view in which a read has failed or panicked is not used again.
    fn look<T>(
        &mut self,
        state: &DiskState,
        look: impl FnOnce(&A::View) -> Result<T, StateError>,
    ) -> Result<T, ReadError> {
        state.gauges.check_fence()?;
        let opened = state.current().map_err(unavailable)?;
        let kept = self.0.take().filter(|(_, of)| Arc::ptr_eq(of, &opened));
        let view = kept.map_or_else(|| opened.database().typed::<A>().view(), |(view, _)| Ok(view));
        let answer = view.and_then(|view| look(&view).inspect(|_| self.0 = Some((view, opened.clone()))));
        state.checked(&opened, answer).map_err(unavailable)
    }
}

/// Takes a read out of the queue if its caller gives up. Otherwise a disk that hangs would let the queue grow.
struct Queued<'a, R>(&'a Mutex<Queue<R>>, u64);

impl<R> Drop for Queued<'_, R> {
    fn drop(&mut self) {
        let read = self.0.lock().reads.remove(&self.1);
        drop(read);
    }
}

/// A thread that is on its way. If the node's runtime ends first, the reads that wait for it fail.
struct Called<A: DiskApp>(Option<Arc<DiskReader<A>>>);

impl<A: DiskApp> Drop for Called<A> {
    fn drop(&mut self) {
        let Some(reader) = &self.0 else { return };
        let mut queue = reader.shared.queue.lock();
        let reads = std::mem::take(&mut queue.reads);
        queue.is_called = false;
        drop(queue);
        drop(reads);
    }
}

impl<A: DiskApp> Called<A> {
    fn arrive(mut self) -> Arc<DiskReader<A>> {
        self.0.take().expect("it arrives once")
    }
}

impl<A: DiskApp> DiskReader<A> {
    /// Calls `look` on a thread for queries, with a view that was opened after this call.
    pub(crate) async fn look<T: Send + 'static>(
        self: Arc<Self>,
        look: impl FnOnce(&A::View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, ReadError> {
        self.state.gauges.traffic.note_query();
        let under_way = self.shared.under_way.clone();
        // A read that is alone would only lose time in the queue.
        if Arc::strong_count(&under_way) <= 2 || !Tuning::ShareViews.is_on() {
            return self.on_query_thread(|state| Ok(SharedView::<A>(None).look(state, look))).await?;
        }
        let (site, (tell, told)) = (self.state.site().map_err(unavailable)?, oneshot::channel());
        let read: Read<A> = Box::new(move |state, view| {
            // The caller may have given up.
            drop(tell.send(catch_unwind(AssertUnwindSafe(|| view.look(state, look)))));
        });
        let _queued = self.enqueue(read, &site.env);
        drop(site);
        let stopped = |_| ReadError::Unavailable { reason: "the node's runtime has shut down".to_owned() };
        told.await.map_err(stopped)?.unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn enqueue<'a>(self: &'a Arc<Self>, read: Read<A>, env: &Env) -> Queued<'a, Read<A>> {
        let mut queue = self.shared.queue.lock();
        let (number, calls) = (queue.add(read), queue.calls());
        drop(queue);
        calls.then(|| self.call_thread(env));
        Queued(&self.shared.queue, number)
    }

    /// A task waits for the thread, because a caller may stop polling its future.
    fn call_thread(self: &Arc<Self>, env: &Env) {
        let (reader, called, of_thread) = (self.clone(), Called(Some(self.clone())), env.clone());
        env.spawn("reads", async move {
            // The leader confirms many reads at once. This lets the others arrive.
            tokio::task::yield_now().await;
            let turn = reader.queries.clone().acquire_owned().await;
            if !reader.shared.queue.lock().is_needed() {
                return drop(called.arrive());
            }
            let work = move || {
                let _turn = turn;
                called.arrive().answer_waiting(&of_thread);
            };
            reader.lane.run(false, work).await;
        });
    }

    fn answer_waiting(self: &Arc<Self>, env: &Env) {
        let (last, mut view) = (self.shared.queue.lock().begin(), SharedView(None));
        loop {
            let mut queue = self.shared.queue.lock();
            let (read, calls) = (queue.take(last), queue.calls());
            drop(queue);
            calls.then(|| self.call_thread(env));
            let Some(read) = read else { return };
            read(&self.state, &mut view);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_takes_the_reads_that_came_before_it_and_another_is_called_while_any_waits() {
        let mut queue = Queue::new();
        let calls = ["a", "b"].map(|read| (queue.add(read), queue.calls()));
        assert_eq!(calls, [(1, true), (2, false)]);
        let last = queue.begin();
        assert_eq!((queue.take(last), queue.calls()), (Some("a"), true), "a may be slow");
        queue.add("c");
        assert_eq!((queue.take(last), queue.take(last), queue.calls()), (Some("b"), None, false));
        assert!(queue.is_needed());
        let last = queue.begin();
        assert_eq!((queue.take(last), queue.calls()), (Some("c"), false));
    }

    #[test]
    fn a_read_that_is_given_up_leaves_the_queue_and_needs_no_thread() {
        let queue = Mutex::new(Queue::new());
        let number = queue.lock().add("a");
        assert!(queue.lock().calls());
        drop(Queued(&queue, number));
        let mut queue = queue.into_inner();
        assert!(!queue.is_needed());
        queue.add("b");
        assert!(queue.calls());
    }
}
