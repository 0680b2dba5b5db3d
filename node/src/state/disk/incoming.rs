//! Restores a snapshot into a new database while it arrives. The state that is in use stays as it is.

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
use super::state::DiskState;
use crate::base::pipe::ChunkReader;
use crate::budget::Budget;
use crate::budget::disk::Purpose;

/// How many chunks may wait for the database.
const WAITING_CHUNKS: usize = 2;

/// If it is dropped before it has finished, the new database is removed.
pub(super) struct Sink {
    offset: u64,
    budget: Arc<Budget>,
    activity: Arc<AtomicU64>,
    state: Arc<DiskState>,
    /// `None` is the end of the content.
    chunks: mpsc::Sender<Option<Bytes>>,
    restored: oneshot::Receiver<Result<(), StorageError>>,
}

impl Sink {
    /// Starts the thread that restores the snapshot `meta`, and leaves the result with `state`.
    pub(super) fn open(state: &Arc<DiskState>, meta: &Meta) -> Result<Box<Self>, StorageError> {
        let ((chunks, arriving), (tell, restored)) = (mpsc::channel(WAITING_CHUNKS), oneshot::channel());
        let mut input = content(arriving, state.closing().boxed());
        let (site, state, meta) = (state.site()?, state.clone(), meta.clone());
        let (budget, activity, of_sink) = (site.budget.clone(), site.opener.activity.clone(), state.clone());
        let thread = move || {
            let made = site.make(Some((&meta, &mut input)));
            let made = made.map_err(|error| {
                if error.is_lack_of_room() {
                    state.discard_received_before(u64::MAX);
                }
                state.failed(&site, &format!("restoring snapshot {:?} as", meta.name()), &error)
            });
            // The sink may have been dropped.
            let _ = tell.send(made.and_then(|part| state.keep_received(meta, part)));
        };
        let started = Thread::start("raft-restore", Box::new(thread));
        started.map_err(|error| StorageError::new("receiving a snapshot", &error))?;
        Ok(Box::new(Self { offset: 0, budget, activity, state: of_sink, chunks, restored }))
    }

    async fn result(&mut self) -> Result<(), StorageError> {
        let panicked = |_| Err(StorageError::message("receiving a snapshot", "DiskApp::restore panicked"));
        (&mut self.restored).await.unwrap_or_else(panicked)
    }
}

#[async_trait]
impl SnapshotSink for Sink {
    async fn write_at(&mut self, offset: u64, chunk: Bytes) -> Result<(), StorageError> {
        if offset != self.offset {
            let reason = format!("got a chunk at byte {offset}, but expected byte {}", self.offset);
            return Err(StorageError::message("receiving a snapshot", reason));
        }
        // The log and the other states need the reserve.
        if let Some(disk) = self.budget.disk().filter(|disk| disk.lacking(Purpose::Checkpoint, 0) > 0) {
            let reason = format!(
                "the disk has only {} MiB left, and needs space for both the old and the new state",
                disk.free >> 20
            );
            let cause = StorageError::message("receiving a snapshot", reason);
            self.state.record_shortage(Some(cause.clone()));
            self.state.discard_received_before(u64::MAX);
            return Err(cause);
        }
        self.offset += chunk.len() as u64;
        match self.chunks.send(Some(chunk)).await {
            Ok(()) => Ok(()),
            // Before the end of the content, the thread ends only with an error.
            Err(_) => self.result().await,
        }
    }

    async fn finish(mut self: Box<Self>) -> Result<(), StorageError> {
        // If this fails, the result says why.
        let _ = self.chunks.send(None).await;
        self.result().await
    }

    async fn abort(self: Box<Self>) {}

    fn activity(&self) -> Option<Arc<AtomicU64>> {
        Some(self.activity.clone())
    }
}

/// The content, for the thread. Only a sink that finishes gives it an end: otherwise reads fail.
fn content(mut arriving: mpsc::Receiver<Option<Bytes>>, mut closing: BoxFuture<'static, ()>) -> ChunkReader {
    let mut end = None;
    ChunkReader::new(move || {
        if end.is_none() {
            let next = block_on(async {
                tokio::select! {
                    biased;
                    () = &mut closing => None,
                    next = arriving.recv() => next,
                }
            });
            match next {
                Some(Some(chunk)) => return Ok(Some(chunk)),
                Some(None) => end = Some(End::Whole),
                None => end = Some(End::Cut),
            }
        }
        match end {
            Some(End::Whole) => Ok(None),
            _ => Err(io::Error::other("the transfer was abandoned")),
        }
    })
}

#[derive(Clone, Copy)]
enum End {
    Whole,
    Cut,
}
