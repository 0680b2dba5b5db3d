//! The writer's queue. It also remembers the store's first failure.

use std::collections::VecDeque;
use std::time::Duration;

use openraft_adapters::system::thread::Condvar;
use openraft_adapters::{IoFlushed, StorageError};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// One key and its new value, or `None` to remove it.
pub(crate) type Write = (Vec<u8>, Option<Vec<u8>>);

/// A write, by kind.
pub(crate) enum Work {
    /// Keys that are written atomically. Their total size is at most
    /// [`Limits::batch_bytes`](crate::db::shared::Limits).
    Keys(Vec<Write>),
    /// Removes the logs and snapshots that an earlier release kept in sled, whenever the writer is idle.
    RemoveOldData,
}

pub(crate) struct Submission {
    pub(crate) work: Work,
    pub(crate) flushed: Option<IoFlushed>,
}

impl Submission {
    /// The approximate number of bytes that this writes to sled.
    fn weight(&self) -> u64 {
        match &self.work {
            Work::Keys(writes) => {
                writes.iter().map(|(k, v)| (k.len() + v.as_ref().map_or(0, Vec::len)) as u64).sum()
            }
            Work::RemoveOldData => 0,
        }
    }
}

/// A write that was submitted. [`wait`](Self::wait) returns when it is durable.
pub(crate) struct Pending(oneshot::Receiver<Result<(), StorageError>>);

impl Pending {
    pub(crate) async fn wait(self) -> Result<(), StorageError> {
        self.0.await.unwrap_or_else(|_| Err(StorageError::message("a write", "the store was closed")))
    }
}

#[derive(Default)]
struct QueueState {
    items: VecDeque<Submission>,
    failed: Option<StorageError>,
    closed: bool,
}

#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<QueueState>,
    work: Condvar,
}

/// What [`Queue::take`] does while there are no writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenEmpty {
    Block,
    /// Return [`Taken::Idle`].
    Idle,
}

/// The result of [`Queue::take`].
pub(crate) enum Taken {
    Submissions(Vec<Submission>),
    /// The queue is empty, so there is time to remove old data.
    Idle,
    /// The last handle was dropped, and the queue is empty.
    Closed,
}

impl Queue {
    pub(crate) fn submit(&self, submission: Submission) {
        self.state.lock().items.push_back(submission);
        self.work.notify_all();
    }

    /// Submits changes to keys, and waits until they are durable.
    ///
    /// If the future is dropped, the changes are still written.
    pub(crate) async fn write(&self, writes: Vec<Write>) -> Result<(), StorageError> {
        self.submit_keys(writes).wait().await
    }

    /// Submits changes to keys without waiting.
    pub(crate) fn submit_keys(&self, writes: Vec<Write>) -> Pending {
        let (sender, receiver) = oneshot::channel();
        let flushed = IoFlushed::new(move |result| {
            // Sending only fails if the caller has stopped waiting.
            let _ = sender.send(result);
        });
        self.submit(Submission { work: Work::Keys(writes), flushed: Some(flushed) });
        Pending(receiver)
    }

    /// Takes up to `max_count` writes from the front of the queue, with up to `max_bytes` in total. The first
    /// write is taken whatever its size.
    pub(crate) fn take(&self, max_bytes: u64, max_count: usize, when_empty: WhenEmpty) -> Taken {
        let mut state = self.state.lock();
        while state.items.is_empty() {
            if state.closed {
                return Taken::Closed;
            }
            if when_empty == WhenEmpty::Idle {
                return Taken::Idle;
            }
            self.work.wait(&mut state);
        }
        let mut taken = Vec::new();
        let mut total = 0;
        while taken.len() < max_count
            && let Some(next) = state.items.front()
        {
            total += next.weight();
            if total > max_bytes && !taken.is_empty() {
                break;
            }
            taken.extend(state.items.pop_front());
        }
        Taken::Submissions(taken)
    }

    /// Records that the store has failed and must not write any more. Only the first cause is kept.
    pub(crate) fn fail(&self, cause: &StorageError) {
        self.state.lock().failed.get_or_insert_with(|| cause.clone());
    }

    /// Why the store has stopped writing, or `None` if it is healthy.
    pub(crate) fn failure(&self) -> Option<StorageError> {
        self.state.lock().failed.clone()
    }

    /// Sleeps for `time`, or until [`close`](Self::close) is called. Returns whether the queue is still open.
    pub(crate) fn pause(&self, time: Duration) -> bool {
        let mut state = self.state.lock();
        self.work.wait_while_for(&mut state, |state| !state.closed, time);
        !state.closed
    }

    /// Makes the writer exit once the queue is empty.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.work.notify_all();
    }
}
