//! Streams data out of a read view, for snapshots and for clients, and limits how long a view stays open.
//!
//! A stream has three parts. The reader has a [`Source`]. A dedicated thread owns the view, and writes it into a
//! [`ChunkServer`]. A [`Supervisor`] task between them forwards the reads, and ends the stream by closing the
//! channels.
//!
//! An open view keeps the database from reusing its pages, and from being closed. So the supervisor ends it when
//! it times out, when it endangers the disk, or when its database or replica is closed.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft_adapters::system::thread::Thread;
use openraft_adapters::{Env, Snapshot, SnapshotSource, StorageError, UNKNOWN_LENGTH};
use openraft_engine::ClusterVersion;
use tokio::sync::{mpsc, oneshot};

use super::chunks::{ChunkServer, Produce, ReadRequest};
use super::database::Export;
use super::error::StateError;
use super::records::Meta;
use super::site::OpenDatabase;
use super::state::DiskState;
use crate::base::requirements::NodeTypeConfig;
use crate::budget::VIEW_CANCELLED;
use crate::budget::disk::Purpose;

/// How long a view may stay open.
#[derive(Clone, Copy)]
pub(crate) struct ViewLimits {
    /// The longest time without a read.
    pub(crate) idle: Duration,
    pub(crate) total: Option<Duration>,
    /// Decides how full the disk may get before the view is closed.
    pub(crate) purpose: Purpose,
}

/// A peer may be unreachable for a few minutes, and then resume the transfer.
const SNAPSHOT_LIMITS: ViewLimits =
    ViewLimits { idle: Duration::from_secs(600), total: None, purpose: Purpose::PeerView };

/// How often a view without reads is checked. On a full disk, it ends if it is idle at two consecutive checks and
/// the state has changed, because every write takes new space while the view is open.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

const READING: &str = "reading a view of the state";

/// The reading end of a stream.
pub(super) struct Source {
    request_tx: mpsc::Sender<ReadRequest>,
    length: u64,
    end_reason: EndReason,
}

#[async_trait]
impl SnapshotSource for Source {
    fn len(&self) -> u64 {
        self.length
    }

    async fn read_at(&self, offset: u64, max_bytes: usize) -> Result<Bytes, StorageError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        // If the stream has ended, this drops `reply_tx`, which is handled below.
        let _ = self.request_tx.send(ReadRequest { offset, max_bytes, reply_tx }).await;
        let reply = reply_rx.await.unwrap_or_else(|_| Err(view_ended()));
        reply.map_err(|error| self.end_reason.explain(error))
    }
}

/// Tells the reader of a view whether it was closed because the disk is nearly full.
#[derive(Clone, Default)]
pub(super) struct EndReason {
    is_disk_full: Arc<AtomicBool>,
}

impl EndReason {
    /// Replaces `error` with a more specific one if the disk was the reason.
    pub(super) fn explain(&self, error: StorageError) -> StorageError {
        if self.is_disk_full.load(Ordering::Relaxed) {
            StorageError::message(READING, VIEW_CANCELLED)
        } else {
            error
        }
    }
}

pub(super) fn view_ended() -> StorageError {
    StorageError::message(
        READING,
        "the view expired, its replica stopped, the disk is full, or the application panicked",
    )
}

/// What the thread reports once it has opened its view.
struct Started<T> {
    /// Whatever the caller wants to know about the view.
    info: T,
    length: u64,
}

type StartedTx<T> = oneshot::Sender<Result<Started<T>, StorageError>>;

/// The thread's end of a stream.
pub(super) struct Producer<T> {
    server: ChunkServer,
    /// `None` once the caller has been told that the view is open.
    started_tx: Option<StartedTx<T>>,
}

impl<T> Producer<T> {
    /// Makes [`stream`] return with `info`, and then answers reads until the stream ends.
    pub(super) fn serve(&mut self, info: T, length: u64, produce: Produce<'_>) -> Result<(), StateError> {
        if let Some(started_tx) = self.started_tx.take() {
            // If the caller has given up, the stream is closed, and serving ends at once.
            let _ = started_tx.send(Ok(Started { info, length }));
        }
        self.server.serve(produce)
    }
}

/// Runs `work` on a new thread. It must open a view, and then call [`Producer::serve`].
pub(super) async fn stream<T: Send + 'static>(
    state: &Arc<DiskState>,
    limits: ViewLimits,
    work: impl FnOnce(&OpenDatabase, &mut Producer<T>) -> Result<(), StateError> + Send + 'static,
) -> Result<(T, Source), StorageError> {
    let opened = state.current()?;
    let (started_tx, started_rx) = oneshot::channel();
    let end_reason = EndReason::default();
    let (request_tx, server) = start_supervisor(state, &opened, limits, end_reason.clone());

    let state = state.clone();
    let site = opened.site.clone();
    let thread = Box::new(move || run_thread(server, started_tx, work, opened, &state));
    Thread::start("raft-view", thread).map_err(|error| site.error("reading", error))?;
    // Shutdown waits for the site, and must not depend on the caller polling this future.
    drop(site);

    let Started { info, length } = started_rx.await.unwrap_or_else(|_| Err(view_ended()))?;
    Ok((info, Source { request_tx, length, end_reason }))
}

/// Runs `work`. Its error goes to the caller of [`stream`] if that is still waiting, and otherwise to the next read.
fn run_thread<T>(
    server: ChunkServer,
    started_tx: StartedTx<T>,
    work: impl FnOnce(&OpenDatabase, &mut Producer<T>) -> Result<(), StateError>,
    opened: Arc<OpenDatabase>,
    state: &DiskState,
) {
    let mut producer = Producer { server, started_tx: Some(started_tx) };
    let Err(error) = work(&opened, &mut producer) else { return };
    // Closing the stream makes the application's writes fail, and it may report that as anything, even corruption.
    let error = if producer.server.is_closed() { view_ended() } else { state.read_failed(&opened, &error) };
    // The next read may take a long time to arrive.
    drop(opened);
    match producer.started_tx {
        Some(started_tx) => drop(started_tx.send(Err(error))),
        None => producer.server.fail(error),
    }
}

/// Starts the task between the reader and the thread, and returns their two ends.
fn start_supervisor(
    state: &Arc<DiskState>,
    opened: &OpenDatabase,
    limits: ViewLimits,
    end_reason: EndReason,
) -> (mpsc::Sender<ReadRequest>, ChunkServer) {
    let (request_tx, use_rx) = mpsc::channel(1);
    let (forward_tx, thread_rx) = mpsc::channel(1);
    let is_thread_idle = Arc::new(AtomicBool::new(false));
    let idle_flag = is_thread_idle.clone();
    let supervisor = Supervisor {
        limits,
        end_reason,
        is_idle: move || idle_flag.load(Ordering::Relaxed),
        use_rx,
        forward_tx: Some(forward_tx),
    };
    opened.site.env.spawn("view", supervisor.until_view_ends(state, opened));
    (request_tx, ChunkServer::new(thread_rx, is_thread_idle))
}

/// Decides when the view of a stream or of a [`HeldView`](crate::HeldView) must end.
pub(super) struct Supervisor<R, I> {
    pub(super) limits: ViewLimits,
    pub(super) end_reason: EndReason,
    /// Returns whether nobody is working with the view at the moment.
    pub(super) is_idle: I,
    /// Each message is a use of the view.
    pub(super) use_rx: mpsc::Receiver<R>,
    /// Where to forward those messages.
    pub(super) forward_tx: Option<mpsc::Sender<R>>,
}

impl<R: Send + 'static, I: Fn() -> bool + Send + 'static> Supervisor<R, I> {
    /// Forwards uses of the view of `opened` until it must end, and then closes the channels.
    pub(super) fn until_view_ends(
        self,
        state: &Arc<DiskState>,
        opened: &OpenDatabase,
    ) -> impl Future<Output = ()> + Send + use<R, I> {
        let env = opened.site.env.clone();
        let replica_closing = state.closing();
        let database_closing = opened.until_close_requested();
        let budget = opened.site.budget.clone();
        let has_changed = watch_for_changes(state);
        let limits = self.limits;
        let disk_endangered = budget.view_must_close(&env, limits.purpose, has_changed.clone());
        async move {
            // The channels stay open until the end of this block. So the reason is set before the reader sees
            // them close.
            let mut supervisor = self;
            tokio::select! {
                biased;
                () = replica_closing => {}
                () = database_closing => {}
                () = sleep_or_pend(&env, limits.total) => {}
                () = disk_endangered => {
                    tracing::warn!(patience.purpose = ?limits.purpose, "closing a view of the state, because the disk is nearly full");
                    supervisor.end_reason.is_disk_full.store(true, Ordering::Relaxed);
                }
                () = supervisor.forward_while_used(&env, move || has_changed() && budget.is_full()) => {}
            }
        }
    }

    /// Forwards uses of the view until either side has gone, or the view has been unused for too long. A view
    /// that `holds_needed_space` gets a shorter idle timeout.
    async fn forward_while_used(&mut self, env: &Env, holds_needed_space: impl Fn() -> bool) {
        let interval = CHECK_INTERVAL.min(self.limits.idle);
        let mut unused_for = Duration::ZERO;
        let mut was_idle = false;
        while unused_for < self.limits.idle {
            let received = env.timeout(interval, self.use_rx.recv()).await;
            match received {
                Ok(Some(message)) => {
                    if let Some(forward_tx) = &self.forward_tx
                        && forward_tx.send(message).await.is_err()
                    {
                        return;
                    }
                    unused_for = Duration::ZERO;
                    was_idle = false;
                }
                Ok(None) => return,
                Err(_elapsed) => {
                    let is_idle = (self.is_idle)();
                    if was_idle && is_idle && holds_needed_space() {
                        return;
                    }
                    unused_for += interval;
                    was_idle = is_idle;
                }
            }
        }
    }
}

/// Returns a check for whether `state` has applied anything since this call, or is gone. Until then, a view takes
/// no extra disk space.
fn watch_for_changes(state: &Arc<DiskState>) -> impl Fn() -> bool + Clone + Send + use<> {
    let applied_at_open = state.gauges.applied();
    let state = Arc::downgrade(state);
    move || state.upgrade().is_none_or(|state| state.gauges.applied() != applied_at_open)
}

/// Without a `duration`, this never completes.
async fn sleep_or_pend(env: &Env, duration: Option<Duration>) {
    match duration {
        Some(duration) => env.sleep(duration).await,
        None => std::future::pending().await,
    }
}

/// A snapshot of the current state. `None` if nothing has been applied.
pub(super) async fn snapshot<C: NodeTypeConfig>(
    state: &Arc<DiskState>,
) -> Result<Option<Snapshot<C>>, StorageError> {
    let (meta, source) = stream(state, SNAPSHOT_LIMITS, serve_snapshot).await?;
    if meta.last_log_id.is_none() {
        return Ok(None);
    }
    Ok(Some(Snapshot { meta: state.with_lineage(meta), source: Box::new(source) }))
}

fn serve_snapshot(opened: &OpenDatabase, producer: &mut Producer<Meta>) -> Result<(), StateError> {
    let export = Export::of(opened.database())?;
    let meta = export.position.meta();
    let produce: Produce<'_> = &mut |out: &mut dyn Write| export.write(out);
    // Older releases need the length in advance, which takes an extra pass.
    let can_stream = meta.membership.membership.version() >= ClusterVersion::STREAMS;
    let length = if can_stream { UNKNOWN_LENGTH } else { producer.server.measure(produce)? };
    producer.serve(meta, length, produce)
}
