//! Restores a snapshot into a new database while it is being received. The state in service is not touched.
//!
//! A [`Sink`] passes the chunks to a thread that runs [`DiskApp::restore`](crate::DiskApp::restore). That thread
//! sees the end of its input only if the sink is finished. If the transfer is abandoned, it gets an error
//! instead, so a truncated snapshot is never mistaken for a complete one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::system::thread::{Thread, block_on};
use openraft_adapters::{SnapshotSink, StorageError};
use tokio::sync::{mpsc, oneshot};

use super::records::Meta;
use super::site::Site;
use super::state::{DiskState, Transfer};
use crate::base::pipe::ChunkReader;
use crate::budget::Budget;
use crate::budget::disk::Purpose;

/// How many chunks may be queued for the restoring thread.
const MAX_QUEUED_CHUNKS: usize = 2;

const RECEIVING: &str = "receiving a snapshot";

/// What the sink sends to the restoring thread.
enum Message {
    Chunk(Bytes),
    End,
}

/// Receives one snapshot. Dropping it before it is finished removes the new database.
pub(super) struct Sink {
    next_offset: u64,
    budget: Arc<Budget>,
    activity: Arc<AtomicU64>,
    state: Arc<DiskState>,
    message_tx: mpsc::Sender<Message>,
    result_rx: oneshot::Receiver<Result<(), StorageError>>,
}

impl Sink {
    /// Starts the thread that restores the snapshot `meta`. If that succeeds, `state` keeps the new database until
    /// it is [taken](DiskState::take_received).
    pub(super) fn open(
        state: &Arc<DiskState>,
        meta: &Meta,
        transfer: Transfer,
    ) -> Result<Box<Self>, StorageError> {
        let (message_tx, message_rx) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let (result_tx, result_rx) = oneshot::channel();
        let mut content = Content { status: Status::Receiving, closing: state.closing().boxed(), message_rx };
        let mut input = ChunkReader::new(move || content.next_chunk());

        let site = state.site()?;
        let budget = site.budget.clone();
        let activity = site.opener.activity.clone();
        let meta = meta.clone();
        let thread_state = state.clone();
        let work = Box::new(move || {
            let result = restore(&site, meta, &mut input, &thread_state);
            drop(transfer);
            // The sink may have been dropped.
            let _ = result_tx.send(result);
        });
        Thread::start("raft-restore", work).map_err(|error| StorageError::new(RECEIVING, &error))?;
        Ok(Box::new(Self { next_offset: 0, budget, activity, state: state.clone(), message_tx, result_rx }))
    }

    /// Fails rather than let the snapshot use up the reserve, which the log and the other states need.
    fn check_space(&self) -> Result<(), StorageError> {
        let Some(disk) = self.budget.disk() else { return Ok(()) };
        if disk.shortfall(Purpose::Checkpoint, 0) == 0 {
            return Ok(());
        }
        let reason = format!(
            "the disk has only {} MiB left, and needs space for both the old and the new state",
            disk.free >> 20
        );
        let cause = StorageError::message(RECEIVING, reason);
        self.state.record_shortage(&cause);
        self.state.discard_received();
        Err(cause)
    }

    /// Waits for the result of the restoring thread.
    async fn wait_for_result(&mut self) -> Result<(), StorageError> {
        match (&mut self.result_rx).await {
            Ok(result) => result,
            Err(_) => Err(StorageError::message(RECEIVING, "DiskApp::restore panicked")),
        }
    }
}

#[async_trait]
impl SnapshotSink for Sink {
    async fn write_at(&mut self, offset: u64, chunk: Bytes) -> Result<(), StorageError> {
        if offset != self.next_offset {
            let reason = format!("got a chunk at byte {offset}, but expected byte {}", self.next_offset);
            return Err(StorageError::message(RECEIVING, reason));
        }
        self.check_space()?;
        self.next_offset += chunk.len() as u64;
        match self.message_tx.send(Message::Chunk(chunk)).await {
            Ok(()) => Ok(()),
            // The thread has stopped before the end of the snapshot, so it has an error to report.
            Err(_) => self.wait_for_result().await,
        }
    }

    async fn finish(mut self: Box<Self>) -> Result<(), StorageError> {
        // If the thread has already stopped, its result says why.
        let _ = self.message_tx.send(Message::End).await;
        self.wait_for_result().await?;
        self.state.discard_received_soon_if_unused();
        // A database may write most of its data at the end. Failing here, and not in the installation, delays the next attempt.
        self.check_space()
    }

    async fn abort(self: Box<Self>) {}

    fn activity(&self) -> Option<Arc<AtomicU64>> {
        Some(self.activity.clone())
    }
}

/// Builds a staged state from `input`, and hands it to `state`. This blocks.
fn restore(
    site: &Arc<Site>,
    meta: Meta,
    input: &mut ChunkReader,
    state: &DiskState,
) -> Result<(), StorageError> {
    match site.stage(Some((&meta, input))) {
        Ok(staged) => state.keep_received(meta, staged),
        Err(error) => {
            if error.is_lack_of_room() {
                // An earlier snapshot may be taking up the space that the next attempt needs.
                state.discard_received();
            }
            Err(state.record_error(site, &format!("restoring snapshot {:?} as", meta.name()), &error))
        }
    }
}

/// The restoring thread's end of the channel.
struct Content {
    status: Status,
    /// Completes when the replica stops.
    closing: BoxFuture<'static, ()>,
    message_rx: mpsc::Receiver<Message>,
}

#[derive(Clone, Copy)]
enum Status {
    Receiving,
    Complete,
    /// The sink was dropped before it was finished, or the replica is stopping.
    Abandoned,
}

impl Content {
    /// Blocks until there is a chunk. The end, or an error, is repeated on every later call.
    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            match self.status {
                Status::Receiving => {}
                Status::Complete => return Ok(None),
                Status::Abandoned => return Err(io::Error::other("the transfer was abandoned")),
            }
            match block_on(self.receive()) {
                Some(Message::Chunk(chunk)) => return Ok(Some(chunk)),
                Some(Message::End) => self.status = Status::Complete,
                None => self.status = Status::Abandoned,
            }
        }
    }

    async fn receive(&mut self) -> Option<Message> {
        tokio::select! {
            biased;
            () = &mut self.closing => None,
            message = self.message_rx.recv() => message,
        }
    }
}
