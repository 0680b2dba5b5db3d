//! The queue of writes that are waiting for the writer.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use openraft_adapters::system::thread::Condvar;
use openraft_adapters::{IoFlushed, RaftTypeConfig, StorageError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::group::{Group, Work};

/// The maximum size of a round, unless a single write is larger. It limits how long the first write has to wait
/// for the last.
const ROUND_BYTES: u64 = 4 << 20;
/// How long a commit hint waits for a write to share a round with. After that it gets a round of its own,
/// because a replica can only detect that a rolled-back majority has lost an entry if it knows that the entry
/// was committed.
const HINT_DELAY: Duration = Duration::from_millis(80);

pub(crate) struct Submission<C: RaftTypeConfig> {
    pub(crate) group: Arc<Group<C>>,
    pub(crate) work: Work<C>,
    pub(crate) flushed: Option<IoFlushed>,
}

struct QueueState<C: RaftTypeConfig> {
    items: Vec<Submission<C>>,
    /// How many writes were queued, not counting commit hints, and how many of those are visible to readers.
    queued: u64,
    visible: u64,
    /// Waiting readers, each with the number of writes that it must see.
    waiting: Vec<(u64, oneshot::Sender<()>)>,
    /// The writer sleeps, and the next write must wake it.
    sleeps: bool,
    /// The writer sleeps without a deadline, so a commit hint must wake it too.
    sleeps_indefinitely: bool,
    failed: Option<StorageError>,
    closed: bool,
}

impl<C: RaftTypeConfig> QueueState<C> {
    /// Returns whether the writer should keep sleeping, and records that for [`Queue::submit`].
    fn keep_sleeping(&mut self) -> bool {
        self.sleeps = self.visible == self.queued && !self.closed;
        self.sleeps
    }
}

pub(crate) struct Queue<C: RaftTypeConfig> {
    state: Mutex<QueueState<C>>,
    work: Condvar,
}

impl<C: RaftTypeConfig> Queue<C> {
    pub(crate) fn new() -> Self {
        let state = QueueState {
            items: Vec::new(),
            queued: 0,
            visible: 0,
            waiting: Vec::new(),
            sleeps: false,
            sleeps_indefinitely: false,
            failed: None,
            closed: false,
        };
        Self { state: Mutex::new(state), work: Condvar::default() }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState<C>> {
        self.state.lock()
    }

    pub(crate) fn submit(&self, submission: Submission<C>) {
        let mut state = self.lock();
        if let Some(failed) = state.failed.clone() {
            drop(state);
            if let Some(flushed) = submission.flushed {
                flushed.done(Err(failed));
            }
            return;
        }
        if let Work::Committed(_) = submission.work {
            match state.items.last_mut() {
                Some(last)
                    if Arc::ptr_eq(&last.group, &submission.group)
                        && matches!(last.work, Work::Committed(_)) =>
                {
                    last.work = submission.work;
                }
                _ => state.items.push(submission),
            }
        } else {
            state.queued += 1;
            submission.group.submitted.store(state.queued, Relaxed);
            state.items.push(submission);
        }
        let has_write = state.visible < state.queued;
        if std::mem::take(&mut state.sleeps_indefinitely) || (has_write && std::mem::take(&mut state.sleeps))
        {
            drop(state);
            self.work.notify_all();
        }
    }

    /// Takes the writes of the next round. Waits while there are none. Returns `None` once the queue is
    /// closed and empty.
    ///
    /// If the writer has other work that is `due_in` some time, it gets an empty list when that time expires, or
    /// when the queue closes. Commit hints are returned on their own only once no such work is due, and they
    /// have waited in vain for a write to accompany.
    pub(crate) fn take(&self, due_in: Option<Duration>) -> Option<Vec<Submission<C>>> {
        if due_in == Some(Duration::ZERO) {
            return Some(Vec::new());
        }
        let mut state = self.lock();
        while due_in.is_none() && state.items.is_empty() && !state.closed {
            state.sleeps_indefinitely = true;
            self.work.wait(&mut state);
        }
        self.work.wait_while_for(&mut state, QueueState::keep_sleeping, due_in.unwrap_or(HINT_DELAY));
        state.sleeps = false;
        if state.items.is_empty() || (due_in.is_some() && state.visible == state.queued) {
            return due_in.map(|_| Vec::new());
        }
        let mut bytes = 0;
        let fits = state.items.iter().take_while(|item| {
            bytes += item.work.weight();
            bytes <= ROUND_BYTES
        });
        // A round includes the first write that is not a hint, however large it is.
        let first_write = state.items.iter().position(|item| !matches!(item.work, Work::Committed(_)));
        let min_count = first_write.map_or(0, |position| position + 1);
        let count = fits.count().max(min_count);
        if count == state.items.len() {
            return Some(std::mem::take(&mut state.items));
        }
        Some(state.items.drain(..count).collect())
    }

    /// Records that `count` more writes are visible, and wakes the readers that were waiting for them.
    pub(crate) fn publish(&self, count: u64) {
        let mut state = self.lock();
        state.visible += count;
        let visible = state.visible;
        if !state.waiting.is_empty() {
            let done: Vec<_> = state.waiting.extract_if(.., |(wanted, _)| *wanted <= visible).collect();
            drop(state);
            for (_, tx) in done {
                // The reader may have given up.
                let _ = tx.send(());
            }
        }
    }

    /// Waits until readers see every write to the log of `group` that was submitted before this call.
    pub(crate) async fn wait_until_visible(&self, group: &Group<C>) -> Result<(), StorageError> {
        let rx = {
            let mut state = self.lock();
            if let Some(failed) = &state.failed {
                return Err(failed.clone());
            }
            let wanted = group.submitted.load(Relaxed);
            if state.visible >= wanted {
                return Ok(());
            }
            let (tx, rx) = oneshot::channel();
            state.waiting.push((wanted, tx));
            rx
        };
        rx.await.map_err(|_| {
            self.failure().unwrap_or_else(|| StorageError::message("reading the log", "the store was closed"))
        })
    }

    /// Waits for `pause`. Returns `false` immediately if the queue is closed.
    pub(crate) fn pause(&self, pause: Duration) -> bool {
        let mut state = self.lock();
        self.work.wait_while_for(&mut state, |state| !state.closed, pause);
        !state.closed
    }

    pub(crate) fn failure(&self) -> Option<StorageError> {
        self.lock().failed.clone()
    }

    /// Makes all later writes fail with `cause`. Returns the queued ones, which the caller must fail.
    pub(crate) fn fail(&self, cause: &StorageError) -> Vec<Submission<C>> {
        let mut state = self.lock();
        state.failed.get_or_insert_with(|| cause.clone());
        state.waiting.clear();
        state.visible = state.queued;
        std::mem::take(&mut state.items)
    }

    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.work.notify_all();
    }
}
