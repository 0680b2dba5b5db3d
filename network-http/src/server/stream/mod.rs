//! One stream of a peer: the handshake, and then the messages of its kind, until one side ends it.

mod append;
mod control;
mod in_order;
mod snapshot;

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use openraft_adapters::{RaftServer, RaftTypeConfig, ReplicaOf, ServerError};
use openraft_engine::{ClusterVersion, HumanTime};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::cores::RaftSlot;
use super::origin::Origin;
use super::shared::{Phase, Refusals, SharedServer, reached};
use crate::body::{FrameBody, FrameReader, Piece, ReadFrameError};
use crate::options::{MAX_SMALL_FRAME_BYTES, MAX_SNAPSHOT_FRAME_BYTES};
use crate::task;
use crate::wire::frame::{Frame, Kind};
use crate::wire::handshake::{self, Refusal};
use crate::wire::{self, HelloReply, PayloadError, RESUME_HEADER, StreamKind, WIRE_VERSION, WireError};

/// How many answers may wait to be sent before no more requests are read.
const QUEUED_ANSWERS: usize = 256;

/// Why a stream ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamEnd {
    /// The other side closed it, or the connection broke.
    #[error("the stream was closed")]
    Closed,
    /// The peer sent something that it must not send. This is logged as a warning.
    #[error("{0}")]
    Bad(String),
}

impl From<ReadFrameError> for StreamEnd {
    fn from(error: ReadFrameError) -> Self {
        match error {
            ReadFrameError::Broken(_) => Self::Closed,
            ReadFrameError::Bad(error) => Self::Bad(error.to_string()),
        }
    }
}

impl From<PayloadError> for StreamEnd {
    fn from(error: PayloadError) -> Self {
        Self::Bad(error.to_string())
    }
}

/// A stream of a peer that has passed the handshake.
pub(super) struct PeerStream<C: RaftTypeConfig> {
    cores: RaftSlot<C>,
    pub(super) peer: ReplicaOf<C>,
    reader: FrameReader,
    outbound: mpsc::Sender<Piece>,
    refusals: Arc<Refusals>,
}

impl<C: RaftTypeConfig> PeerStream<C> {
    /// The next frame. If the future is dropped before it completes, nothing is lost.
    pub(super) async fn next(&mut self) -> Result<Frame, StreamEnd> {
        self.reader.next().await?.ok_or(StreamEnd::Closed)
    }

    /// The core for a message of `group`.
    ///
    /// # Errors
    /// The answer to the message, if this node has no replica of the group.
    pub(super) fn core(&self, group: u64) -> Result<Arc<dyn RaftServer<C>>, ServerError> {
        self.cores.of_group(group).ok_or_else(|| {
            let reason = format!("it has no replica of the group {group}");
            self.note(&reason);
            ServerError::Refused(reason)
        })
    }

    /// Puts an answer into the queue. Waits if the queue is full.
    pub(super) async fn answer<T: Serialize>(
        &self,
        group: u64,
        kind: Kind,
        request_id: u64,
        value: &T,
    ) -> Result<(), StreamEnd> {
        let frame = wire::to_frame(group, kind, request_id, value);
        self.outbound.send(frame.into()).await.map_err(|_| StreamEnd::Closed)
    }

    /// Puts an error into the queue, because the core has not answered this request.
    pub(super) async fn answer_error(
        &self,
        group: u64,
        request_id: u64,
        error: ServerError,
    ) -> Result<(), StreamEnd> {
        self.answer(group, Kind::Error, request_id, &WireError::from(error)).await
    }

    /// Logs a warning that a message was refused, but only once as long as the reason stays the same.
    pub(super) fn note(&self, reason: &str) {
        self.refusals.log(&self.peer.to_string(), reason);
    }

    /// Checks that a message of `group` names the same sender as the handshake.
    pub(super) fn check_sender(&self, group: u64, stated: ReplicaOf<C>) -> Result<(), StreamEnd> {
        if handshake::may_speak(self.peer, group, stated) {
            return Ok(());
        }
        Err(StreamEnd::Bad(format!(
            "a message states that {stated} sent it, but the connection belongs to {}",
            self.peer
        )))
    }
}

/// Begins to serve a stream and returns the body of the response.
pub(super) fn open<C: RaftTypeConfig>(
    kind: StreamKind,
    request: Request<Incoming>,
    node: Arc<SharedServer<C>>,
    origin: Arc<Origin>,
) -> FrameBody {
    let (outbound, response) = FrameBody::bounded(QUEUED_ANSWERS);
    task::spawn(async move {
        let cut = reached(node.phase.clone(), Phase::Cut);
        let headers = request.headers().clone();
        tokio::select! {
            biased;
            () = cut => {}
            reason = node.raft.guard().until_refused(kind, &headers) => {
                // After a change of the token this is usual: the peer connects again, with the new one.
                tracing::info!(remote = %origin.remote, ?kind, reason, "a peer's stream is closed for its token");
            }
            () = serve(kind, request, outbound, &node, &origin) => {}
        }
    });
    response
}

async fn serve<C: RaftTypeConfig>(
    kind: StreamKind,
    request: Request<Incoming>,
    outbound: mpsc::Sender<Piece>,
    node: &SharedServer<C>,
    origin: &Origin,
) {
    let known = wire::known_version(request.headers());
    let resumes = request.headers().contains_key(RESUME_HEADER);
    let mut reader = FrameReader::new(request.into_body(), MAX_SMALL_FRAME_BYTES);
    let Some(peer) = shake_hands(&mut reader, known, &outbound, node, origin).await else { return };
    origin.belongs_to_peer();
    reader.set_limit(match kind {
        StreamKind::Control => MAX_SMALL_FRAME_BYTES,
        StreamKind::Append => node.limits.max_append_bytes,
        StreamKind::Snapshot => MAX_SNAPSHOT_FRAME_BYTES,
    });
    let stream =
        PeerStream { cores: node.raft.clone(), peer, reader, outbound, refusals: node.refusals.clone() };
    let end = match kind {
        StreamKind::Control => control::run(stream, node.limits.max_control_in_flight).await,
        StreamKind::Append => append::run(stream, node.limits.max_appends_in_flight).await,
        StreamKind::Snapshot => {
            snapshot::run(stream, node.raft.snapshots(), resumes, node.limits.snapshot_idle_timeout).await
        }
    };
    match end {
        StreamEnd::Closed => tracing::debug!(%peer, ?kind, "a peer's stream ended"),
        StreamEnd::Bad(reason) => {
            tracing::warn!(%peer, remote = %origin.remote, ?kind, reason, "a peer's stream is closed");
        }
    }
}

/// Reads the peer's hello, decides whether to accept the peer, and answers. `known` is the newest version of a cluster
/// that the peer's program understands. Returns the peer; `None` if it was refused.
async fn shake_hands<C: RaftTypeConfig>(
    reader: &mut FrameReader,
    known: ClusterVersion,
    outbound: &mpsc::Sender<Piece>,
    node: &SharedServer<C>,
    origin: &Origin,
) -> Option<ReplicaOf<C>> {
    let me = node.identity.identity();
    let cluster = node.raft.version();
    let (verdict, reply) = match first_frame(reader, node.limits.handshake_timeout).await {
        Ok(frame) => {
            let running = cluster.is_some();
            let cluster = cluster.unwrap_or(ClusterVersion::FIRST);
            let verdict = handshake::judge_hello(&me, running, &frame)
                .and_then(|peer| handshake::judge_version(known, cluster).map(|()| peer))
                .and_then(|peer| origin.judge_certificate(peer.node_id, &me.cluster_name).map(|()| peer));
            let reply = match &verdict {
                Ok(_) => HelloReply::Accepted { from: me.replica },
                Err(refusal) => {
                    HelloReply::Refused { reason: refusal.reason.clone(), lasting: refusal.lasting }
                }
            };
            (verdict, Some(reply))
        }
        Err(reason) => (Err(Refusal { reason, lasting: true }), None),
    };
    if let Some(reply) = reply {
        let frame = wire::to_versioned_frame(Kind::HelloReply, WIRE_VERSION, &reply);
        outbound.send(frame.into()).await.ok()?;
    }
    match verdict {
        Ok(peer) => Some(peer),
        Err(refusal) => {
            node.refusals.log(&origin.remote.ip().to_string(), &refusal.reason);
            None
        }
    }
}

async fn first_frame(reader: &mut FrameReader, within: Duration) -> Result<Frame, String> {
    match timeout(within, reader.next()).await {
        Ok(Ok(Some(frame))) => Ok(frame),
        Ok(Ok(None)) => Err("the stream ended before the hello".to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no hello came within {}", HumanTime(within))),
    }
}
