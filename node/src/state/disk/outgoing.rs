//! Streams what an application writes from a read view, with one chunk in memory.
//!
//! A thread has the view and writes. It stops after each chunk until a reader asks for a later one. If a reader
//! asks for an earlier one, the thread writes again from the beginning. A task between the two ends the stream
//! when its time is over or the replica ends, because a view keeps the database from reusing its pages.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft_adapters::system::scaled;
use openraft_adapters::system::thread::{Thread, block_on};
use openraft_adapters::{Snapshot, SnapshotSource, StorageError, UNKNOWN_LENGTH};
use openraft_engine::ClusterVersion;
use tokio::sync::{mpsc, oneshot};

use super::database::Export;
use super::error::StateError;
use super::site::OpenDatabase;
use super::state::DiskState;
use crate::base::requirements::NodeTypeConfig;
use crate::budget::VIEW_CANCELLED;
use crate::budget::disk::Purpose;

const CHUNK_BYTES: u64 = 1 << 20;

/// How long a view may stay open.
#[derive(Clone, Copy)]
pub(crate) struct Patience {
    /// Without a read.
    pub(crate) idle: Duration,
    pub(crate) total: Option<Duration>,
    /// Decides how full the disk may get meanwhile.
    pub(crate) purpose: Purpose,
}

/// A peer may be out of reach for some minutes, and then continue.
const FOR_SNAPSHOTS: Patience =
    Patience { idle: Duration::from_secs(600), total: None, purpose: Purpose::PeerView };

/// On a full disk, a stream ends if its thread waits for the same read at two looks, unless the state is unchanged. Each write
/// beside its view takes new room.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

struct Request {
    offset: u64,
    max_bytes: usize,
    answer: oneshot::Sender<Result<Bytes, StorageError>>,
}

/// The reading end of a stream.
pub(super) struct Source {
    requests: mpsc::Sender<Request>,
    length: u64,
    ending: Ending,
}

#[async_trait]
impl SnapshotSource for Source {
    fn len(&self) -> u64 {
        self.length
    }

    async fn read_at(&self, offset: u64, max_bytes: usize) -> Result<Bytes, StorageError> {
        let (answer, answered) = oneshot::channel();
        // If this fails, no answer comes.
        let _ = self.requests.send(Request { offset, max_bytes, answer }).await;
        answered.await.unwrap_or_else(|_| Err(ended())).map_err(|error| self.ending.explain(error))
    }
}

/// Tells the reader of a view whether it was closed for lack of disk space.
#[derive(Clone, Default)]
pub(super) struct Ending(Arc<AtomicBool>);

impl Ending {
    pub(super) fn explain(&self, error: StorageError) -> StorageError {
        match self.0.load(Ordering::Relaxed) {
            true => StorageError::message("reading a view of the state", VIEW_CANCELLED),
            false => error,
        }
    }
}

pub(super) fn ended() -> StorageError {
    StorageError::message(
        "reading a view of the state",
        "the view expired, its replica stopped, the disk is full, or the application panicked",
    )
}

/// The writing end of a stream.
pub(super) struct Chunks {
    requests: mpsc::Receiver<Request>,
    /// Set while the thread waits for a read.
    is_idle: Arc<AtomicBool>,
    /// It was received, and asks for another chunk than the one that was there.
    waiting: Option<Request>,
    chunk: Vec<u8>,
    chunk_bytes: usize,
    /// The number of `chunk`.
    number: usize,
    /// Those of all chunks so far. They show whether a second pass writes the same.
    checksums: Vec<u32>,
    /// Why the writer was stopped.
    stop: Option<Stop>,
}

#[derive(Clone, Copy)]
enum Stop {
    NoReader,
    Rewind,
    Differs,
}

pub(super) type Produce<'a> = &'a mut dyn FnMut(&mut dyn Write) -> Result<(), StateError>;

impl Chunks {
    fn next_request(&mut self) -> Option<Request> {
        self.waiting.take().or_else(|| {
            self.is_idle.store(true, Ordering::Relaxed);
            let request = block_on(self.requests.recv());
            self.is_idle.store(false, Ordering::Relaxed);
            request
        })
    }

    /// Answers reads with what `produce` writes, until the stream ends.
    fn serve(&mut self, produce: Produce<'_>) -> Result<(), StateError> {
        self.waiting = self.next_request();
        while self.waiting.is_some() {
            (self.number, self.stop) = (0, None);
            self.chunk.clear();
            let produced = produce(self);
            if produced.is_ok() && self.stop.is_none() {
                self.stop = self.offer(true).err();
            }
            match self.stop {
                None => return produced,
                Some(Stop::NoReader) => break,
                Some(Stop::Rewind) => {}
                Some(Stop::Differs) => {
                    return Err(StateError::new("DiskApp::snapshot wrote different bytes for the same view"));
                }
            }
        }
        Ok(())
    }

    /// Answers reads of the present chunk, until one asks for another. After the last chunk there is nothing.
    fn offer(&mut self, is_last: bool) -> Result<(), Stop> {
        let checksum = crc32fast::hash(&self.chunk);
        if self.checksums.len() == self.number {
            self.checksums.push(checksum);
        }
        if self.checksums[self.number] != checksum {
            return Err(Stop::Differs);
        }
        let (chunk, start) =
            (Bytes::from(std::mem::take(&mut self.chunk)), self.number as u64 * self.chunk_bytes as u64);
        self.number += 1;
        while let Some(request) = self.next_request() {
            let within = request.offset.checked_sub(start);
            let Some(within) = within.filter(|within| is_last || *within < chunk.len() as u64) else {
                self.waiting = Some(request);
                return match within {
                    _ if self.requests.is_closed() => Err(Stop::NoReader),
                    Some(_) => Ok(()),
                    None => Err(Stop::Rewind),
                };
            };
            let rest = chunk.slice(within.min(chunk.len() as u64) as usize..);
            // The reader may have given up.
            let _ = request.answer.send(Ok(rest.slice(..rest.len().min(request.max_bytes))));
        }
        Err(Stop::NoReader)
    }

    /// How many bytes `produce` writes.
    fn measure(&self, produce: Produce<'_>) -> Result<u64, StateError> {
        struct Counting<'a>(&'a Chunks, u64);
        impl Write for Counting<'_> {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.1 += bytes.len() as u64;
                if self.0.requests.is_closed() { Err(stopped()) } else { Ok(bytes.len()) }
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let mut counting = Counting(self, 0);
        produce(&mut counting).map(|()| counting.1)
    }

    /// Answers the next read with `error`.
    fn fail(mut self, error: &StorageError) {
        if let Some(request) = self.next_request() {
            // The reader may have given up.
            let _ = request.answer.send(Err(error.clone()));
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the reader stopped reading")
}

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.stop.is_none() && self.chunk.len() == self.chunk_bytes {
            self.stop = self.offer(false).err();
        }
        if self.stop.is_some() {
            return Err(stopped());
        }
        let taken = bytes.len().min(self.chunk_bytes - self.chunk.len());
        // Only the first chunk grows in steps, because a small state never fills it.
        if self.number > 0 {
            self.chunk.reserve_exact(self.chunk_bytes - self.chunk.len());
        }
        self.chunk.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The thread of a stream.
pub(super) struct Producer<T> {
    chunks: Chunks,
    /// Tells the caller what is in the view, and the length of the stream.
    opened: Option<oneshot::Sender<Result<(T, u64), StorageError>>>,
}

impl<T> Producer<T> {
    /// Says that the view is open, and serves the stream.
    pub(super) fn serve(&mut self, found: T, length: u64, produce: Produce<'_>) -> Result<(), StateError> {
        if let Some(opened) = self.opened.take() {
            // If the caller has given up, no read comes.
            let _ = opened.send(Ok((found, length)));
        }
        self.chunks.serve(produce)
    }
}

/// Runs `work` on a thread of its own. It must open a view, and call [`Producer::serve`].
pub(super) async fn stream<T: Send + 'static>(
    state: &Arc<DiskState>,
    patience: Patience,
    work: impl FnOnce(&OpenDatabase, &mut Producer<T>) -> Result<(), StateError> + Send + 'static,
) -> Result<(T, Source), StorageError> {
    let (current, (opened, is_open)) = (state.current()?, oneshot::channel());
    let ending = Ending::default();
    let (requests, chunks) = supervise(state, &current, patience, ending.clone());
    let (state, site) = (state.clone(), current.site.clone());
    let thread = move || {
        let mut producer = Producer { chunks, opened: Some(opened) };
        let Err(error) = work(&current, &mut producer) else { return };
        // The application may report the error of a stream that was ended as anything.
        let error =
            if producer.chunks.requests.is_closed() { ended() } else { state.read_failed(&current, &error) };
        drop(current);
        match producer.opened {
            Some(opened) => drop(opened.send(Err(error))),
            None => producer.chunks.fail(&error),
        }
    };
    Thread::start("raft-view", Box::new(thread)).map_err(|error| site.failed("reading", error))?;
    drop(site);
    let (found, length) = is_open.await.unwrap_or_else(|_| Err(ended()))?;
    Ok((found, Source { requests, length, ending }))
}

/// Completes when a view of `current` must end. Each message in `asked` is a use of it, and goes on to `passed`.
/// `is_idle` says whether nobody works with the view now.
pub(super) fn until_end<R: Send + 'static, I: Fn() -> bool + Send + 'static>(
    state: &Arc<DiskState>,
    current: &OpenDatabase,
    (patience, ending): (Patience, Ending),
    is_idle: I,
    mut asked: mpsc::Receiver<R>,
    passed: Option<mpsc::Sender<R>>,
) -> impl Future<Output = ()> + Send + use<R, I> {
    let (env, closing) = (current.site.env.clone(), state.closing());
    let (until_close_requested, budget) = (current.until_close_requested(), current.site.budget.clone());
    let (applied, state) = (state.gauges.applied(), Arc::downgrade(state));
    let has_changed = move || state.upgrade().is_none_or(|state| state.gauges.applied() != applied);
    let endangers_disk = budget.view_must_close(&env, patience.purpose, has_changed.clone());
    async move {
        let (env, step) = (&env, CHECK_INTERVAL.min(patience.idle));
        // The reader must learn the cause before it sees the channels close.
        let (asked, passed) = (&mut asked, &passed);
        let passing = async move {
            let (mut unread, mut was_idle) = (Duration::ZERO, false);
            while unread < patience.idle {
                let Ok(request) = env.timeout(step, asked.recv()).await else {
                    let is_idle = is_idle();
                    if was_idle && is_idle && has_changed() && budget.is_full() {
                        return;
                    }
                    (unread, was_idle) = (unread + step, is_idle);
                    continue;
                };
                let Some(request) = request else { return };
                if let Some(passed) = passed {
                    let Ok(()) = passed.send(request).await else { return };
                }
                (unread, was_idle) = (Duration::ZERO, false);
            }
        };
        let total = async {
            match patience.total {
                Some(total) => env.sleep(total).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = closing => {}
            () = until_close_requested => {}
            () = total => {}
            () = endangers_disk => {
                tracing::warn!(?patience.purpose, "closing a view of the state, because the disk is nearly full");
                ending.0.store(true, Ordering::Relaxed);
            }
            () = passing => {}
        }
    }
}

/// Starts the task that passes reads on to the thread.
fn supervise(
    state: &Arc<DiskState>,
    current: &OpenDatabase,
    patience: Patience,
    ending: Ending,
) -> (mpsc::Sender<Request>, Chunks) {
    let ((requests, asked), (passed, to_thread)) = (mpsc::channel(1), mpsc::channel(1));
    let is_idle = Arc::new(AtomicBool::new(false));
    let flag = is_idle.clone();
    let thread_is_idle = move || flag.load(Ordering::Relaxed);
    current
        .site
        .env
        .spawn("view", until_end(state, current, (patience, ending), thread_is_idle, asked, Some(passed)));
    let chunk_bytes = scaled(CHUNK_BYTES).max(1) as usize;
    let (chunk, checksums) = (Vec::new(), Vec::new());
    (
        requests,
        Chunks {
            requests: to_thread,
            is_idle,
            waiting: None,
            chunk,
            chunk_bytes,
            number: 0,
            checksums,
            stop: None,
        },
    )
}

/// A snapshot of the present state. `None` if nothing is applied.
pub(super) async fn snapshot<C: NodeTypeConfig>(
    state: &Arc<DiskState>,
) -> Result<Option<Snapshot<C>>, StorageError> {
    let (meta, source) = stream(state, FOR_SNAPSHOTS, |opened, producer| {
        let export = Export::of(opened.database())?;
        let (meta, write) = (export.position.meta(), &mut |out: &mut dyn Write| export.write(out));
        // An earlier release needs the length first. That takes a pass of its own.
        let is_streamed = meta.membership.membership.version() >= ClusterVersion::STREAMS;
        let length = if is_streamed { UNKNOWN_LENGTH } else { producer.chunks.measure(write)? };
        producer.serve(meta, length, write)
    })
    .await?;
    Ok(meta.last_log_id.map(|_| Snapshot { meta: state.with_lineage(meta), source: Box::new(source) }))
}
