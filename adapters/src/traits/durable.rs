//! `Durable`: turns a simpler log store, whose calls return when the write is durable, into a
//! [`RaftLogStorage`].

#[cfg(test)]
mod tests;

use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::Shared;
use tokio::sync::{mpsc, oneshot};

use crate::{
    EntryRange, Env, IoFlushed, LogIdOf, LogState, RaftLogReader, RaftLogStorage, RaftTypeConfig, ReadError,
    SavedVoteOf, StorageError,
};

/// The maximum size of the appends that are merged into one call. This limits how long the first append waits
/// for the last.
const MERGED_APPENDS_MAX_BYTES: u64 = 8 << 20;

/// A log store that is easy to write: there is one call at a time, and when a call returns, its write is
/// durable.
///
/// [`Durable`] turns it into a [`RaftLogStorage`]. It makes a call only after the previous one has returned,
/// and after an error it writes nothing more. After a crash during a call, the store must contain either the
/// state before the call or the state after it. After a crash during an append, it may also contain only the
/// first of the new entries.
#[async_trait]
pub trait SimpleLogStore<C: RaftTypeConfig>: Send + 'static {
    /// Returns what the store contains; see [`RaftLogStorage::log_state`].
    ///
    /// # Errors
    /// If the store cannot be read, or does not contain what was written.
    async fn log_state(&mut self) -> Result<LogState<C>, StorageError>;

    /// Reads entries, see [`RaftLogReader::read`].
    ///
    /// # Errors
    /// Like [`RaftLogReader::read`].
    async fn read(&mut self, indexes: Range<u64>, max_bytes: u64) -> Result<EntryRange<C>, ReadError>;

    /// Replaces the vote and the longest promise that may be given under it, both together. Durable when it
    /// returns.
    ///
    /// # Errors
    /// If the vote could not be made durable.
    async fn save_vote(&mut self, vote: SavedVoteOf<C>) -> Result<(), StorageError>;

    /// Appends entries. There is at least one, and the first has the index after the last entry of the log.
    /// Durable when it returns.
    ///
    /// # Errors
    /// If the entries could not be made durable.
    async fn append(&mut self, entries: EntryRange<C>) -> Result<(), StorageError>;

    /// Removes the entries from index `since` on. Durable when it returns.
    ///
    /// # Errors
    /// If the change could not be made durable.
    async fn truncate(&mut self, since: u64) -> Result<(), StorageError>;

    /// Removes the entries up to and including `upto`, which may be after the last entry. Durable when it
    /// returns.
    ///
    /// # Errors
    /// If the change could not be made durable.
    async fn purge(&mut self, upto: LogIdOf<C>) -> Result<(), StorageError>;

    /// Saves up to where the log is committed. It need not be durable before the next write returns.
    ///
    /// # Errors
    /// If the store failed.
    async fn save_committed(&mut self, committed: LogIdOf<C>) -> Result<(), StorageError>;
}

/// Runs a [`SimpleLogStore`] on a separate task, and merges queued appends into one call.
///
/// A read waits for the writes that were submitted before it. The task ends, and drops the store, when the
/// `Durable` and all its readers were dropped and all writes are done; see [`closed`](Durable::closed).
pub struct Durable<C: RaftTypeConfig> {
    requests: mpsc::UnboundedSender<Request<C>>,
    closed: Shared<oneshot::Receiver<()>>,
}

impl<C: RaftTypeConfig> fmt::Debug for Durable<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Durable")
    }
}

/// A request to the task. The queue has no limit of its own, because the core limits the bytes of entries
/// that are not flushed.
enum Request<C: RaftTypeConfig> {
    State(oneshot::Sender<Result<LogState<C>, StorageError>>),
    Read(Range<u64>, u64, oneshot::Sender<Result<EntryRange<C>, ReadError>>),
    Append(EntryRange<C>, IoFlushed),
    Write(Write<C>, IoFlushed),
    Hint(LogIdOf<C>),
}

/// All writes except appends.
enum Write<C: RaftTypeConfig> {
    SaveVote(SavedVoteOf<C>),
    Truncate(u64),
    Purge(LogIdOf<C>),
}

impl<C: RaftTypeConfig> Durable<C> {
    /// Starts the task that owns `store`.
    pub fn new(store: impl SimpleLogStore<C>, env: &Env) -> Self {
        let (requests, queue) = mpsc::unbounded_channel();
        let (ended, closed) = oneshot::channel();
        let task = Task { store, queue, put_back: None, hint: None, failed: None };
        env.spawn("log-store", async move {
            task.run().await;
            drop::<oneshot::Sender<()>>(ended);
        });
        Self { requests, closed: closed.shared() }
    }

    /// Completes when the task has ended and the store was dropped. Then the store may be opened again. To
    /// wait for this, call it first, then drop the `Durable` and its readers, and then await the future.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<C> {
        // The sender never sends anything; it is dropped.
        self.closed.clone().map(|_| ())
    }

    /// Sends a request to the task. If the task has ended, the request is dropped, and its completion reports
    /// an error.
    fn submit(&self, request: Request<C>) {
        let _ = self.requests.send(request);
    }
}

fn ended() -> StorageError {
    StorageError::message("using the log store", "its task has ended")
}

#[async_trait]
impl<C: RaftTypeConfig> RaftLogStorage<C> for Durable<C> {
    async fn log_state(&self) -> Result<LogState<C>, StorageError> {
        let (answer_tx, answer_rx) = oneshot::channel();
        self.submit(Request::State(answer_tx));
        answer_rx.await.unwrap_or_else(|_| Err(ended()))
    }

    fn reader(&self) -> Arc<dyn RaftLogReader<C>> {
        Arc::new(Reader { requests: self.requests.clone() })
    }

    fn save_vote(&self, vote: SavedVoteOf<C>, flushed: IoFlushed) {
        self.submit(Request::Write(Write::SaveVote(vote), flushed));
    }

    fn append(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        self.submit(Request::Append(entries, flushed));
    }

    fn truncate(&self, since: u64, flushed: IoFlushed) {
        self.submit(Request::Write(Write::Truncate(since), flushed));
    }

    fn purge(&self, upto: LogIdOf<C>, flushed: IoFlushed) {
        self.submit(Request::Write(Write::Purge(upto), flushed));
    }

    fn save_committed(&self, committed: LogIdOf<C>) {
        self.submit(Request::Hint(committed));
    }

    fn start_nonce(&self) -> Option<u64> {
        crate::system::random().ok().map(u64::from_le_bytes)
    }

    fn is_on_disk(&self) -> bool {
        true
    }
}

struct Reader<C: RaftTypeConfig> {
    requests: mpsc::UnboundedSender<Request<C>>,
}

#[async_trait]
impl<C: RaftTypeConfig> RaftLogReader<C> for Reader<C> {
    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<EntryRange<C>, ReadError> {
        let (answer_tx, answer_rx) = oneshot::channel();
        let _ = self.requests.send(Request::Read(indexes, max_bytes, answer_tx));
        answer_rx.await.unwrap_or_else(|_| Err(ended().into()))
    }
}

/// The task that uses the store.
struct Task<C: RaftTypeConfig, S> {
    store: S,
    queue: mpsc::UnboundedReceiver<Request<C>>,
    /// A request that was taken from the queue while merging appends, but could not be merged.
    put_back: Option<Request<C>>,
    /// The latest committed log id that was not written yet.
    hint: Option<LogIdOf<C>>,
    /// The error after which nothing is written any more.
    failed: Option<StorageError>,
}

impl<C: RaftTypeConfig, S: SimpleLogStore<C>> Task<C, S> {
    async fn run(mut self) {
        while let Some(request) = self.next().await {
            match request {
                Request::State(answer_tx) => {
                    let _ = answer_tx.send(self.store.log_state().await);
                }
                Request::Read(indexes, max_bytes, answer_tx) => {
                    let _ = answer_tx.send(self.read(indexes, max_bytes).await);
                }
                Request::Append(entries, flushed) => self.append(entries, flushed).await,
                Request::Write(write, flushed) => {
                    let result = self.write(write).await;
                    flushed.done(result);
                }
                Request::Hint(committed) => self.hint = Some(committed),
            }
        }
    }

    async fn next(&mut self) -> Option<Request<C>> {
        match self.put_back.take() {
            Some(request) => Some(request),
            None => self.queue.recv().await,
        }
    }

    async fn read(&mut self, indexes: Range<u64>, max_bytes: u64) -> Result<EntryRange<C>, ReadError> {
        match &self.failed {
            // The store may lack writes that were submitted before this read.
            Some(error) => Err(error.clone().into()),
            None => self.store.read(indexes, max_bytes).await,
        }
    }

    /// Appends `entries`, together with the appends that wait in the queue behind them.
    async fn append(&mut self, mut entries: EntryRange<C>, flushed: IoFlushed) {
        let mut completions = vec![flushed];
        let mut weight = entries.weight();
        while self.put_back.is_none() && weight < MERGED_APPENDS_MAX_BYTES {
            match self.queue.try_recv() {
                Ok(Request::Append(more, flushed))
                    if entries.is_empty() || more.is_empty() || entries.end_index() == more.first_index() =>
                {
                    weight += more.weight();
                    entries.push(more);
                    completions.push(flushed);
                }
                // This may write the committed log id before the entries that were submitted ahead of it.
                // That is safe: after a restart, it is only used if the log contains its entry.
                Ok(Request::Hint(committed)) => self.hint = Some(committed),
                Ok(other) => self.put_back = Some(other),
                Err(_) => break,
            }
        }
        let mut result = self.begin_write().await;
        if result.is_ok() && !entries.is_empty() {
            result = self.store.append(entries).await;
        }
        self.end_write(&result);
        for flushed in completions {
            flushed.done(result.clone());
        }
    }

    async fn write(&mut self, write: Write<C>) -> Result<(), StorageError> {
        let mut result = self.begin_write().await;
        if result.is_ok() {
            result = match write {
                Write::SaveVote(vote) => self.store.save_vote(vote).await,
                Write::Truncate(since) => self.store.truncate(since).await,
                Write::Purge(upto) => self.store.purge(upto).await,
            };
        }
        self.end_write(&result);
        result
    }

    async fn begin_write(&mut self) -> Result<(), StorageError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        match self.hint.take() {
            Some(hint) => self.store.save_committed(hint).await,
            None => Ok(()),
        }
    }

    fn end_write(&mut self, result: &Result<(), StorageError>) {
        if let Err(error) = result {
            self.failed = Some(error.clone());
        }
    }
}
