//! One stream of a peer: the handshake, and then the messages of its kind, until one side ends it.

mod append;
mod control;
mod in_order;
mod snapshot;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use openraft_adapters::ServerError;
use openraft_engine::{ClusterVersion, HumanTime};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::answer::CoreAnswer;
use super::origin::Origin;
use super::service::{StreamEnd, StreamService};
use super::shared::{Phase, SharedServer, reached};
use crate::body::{FrameBody, FrameReader, Piece};
use crate::options::{MAX_SMALL_FRAME_BYTES, MAX_SNAPSHOT_FRAME_BYTES};
use crate::task;
use crate::wire::frame::{self, Frame, Kind};
use crate::wire::{self, RESUME_HEADER, StreamKind, WireError};

/// How many answers may wait to be sent before no more requests are read.
const QUEUED_ANSWERS: usize = 256;

/// A stream of a peer that has passed the handshake.
struct PeerStream {
    service: Box<dyn StreamService>,
    reader: FrameReader,
    outbound: mpsc::Sender<Piece>,
    received: Arc<AtomicU64>,
}

impl PeerStream {
    /// Returns the next frame. This is cancel safe.
    async fn next(&mut self) -> Result<Frame, StreamEnd> {
        let frame = self.reader.next().await?.ok_or(StreamEnd::Closed)?;
        self.received.fetch_add(frame.payload.len() as u64, Ordering::Relaxed);
        Ok(frame)
    }

    /// Puts an answer into the queue. Waits if the queue is full.
    async fn answer(&self, group: u64, request_id: u64, answer: CoreAnswer) -> Result<(), StreamEnd> {
        let (kind, payload) =
            answer.unwrap_or_else(|error| (Kind::Error, wire::to_payload(&WireError::from(error))));
        let frame = frame::encode_small(group, kind, request_id, &payload);
        self.outbound.send(frame.into()).await.map_err(|_| StreamEnd::Closed)
    }

    /// Puts an error into the queue, because the core has not answered this request.
    async fn answer_error(&self, group: u64, request_id: u64, error: ServerError) -> Result<(), StreamEnd> {
        self.answer(group, request_id, Err(error)).await
    }
}

/// Begins to serve a stream and returns the body of the response.
pub(super) fn open(
    kind: StreamKind,
    request: Request<Incoming>,
    server: Arc<SharedServer>,
    origin: Arc<Origin>,
) -> FrameBody {
    let (outbound, response) = FrameBody::bounded(QUEUED_ANSWERS);
    task::spawn(async move {
        let cut = reached(server.phase.clone(), Phase::Cut);
        let headers = request.headers().clone();
        tokio::select! {
            biased;
            () = cut => {}
            reason = server.guard.until_refused(kind, &headers) => {
                // This is normal after the token has changed: the peer reconnects with the new one.
                tracing::info!(
                    remote = %origin.remote, ?kind, reason,
                    "closing a peer's stream because its token is no longer accepted"
                );
            }
            () = serve(kind, request, outbound, &server, &origin) => {}
        }
    });
    response
}

async fn serve(
    kind: StreamKind,
    request: Request<Incoming>,
    outbound: mpsc::Sender<Piece>,
    server: &SharedServer,
    origin: &Origin,
) {
    let known = wire::known_version(request.headers());
    let sender = snapshot::Sender {
        resumes: request.headers().contains_key(RESUME_HEADER),
        wants_progress: request.headers().contains_key(wire::PROGRESS_HEADER),
    };
    let has_token = server.guard.is_of_a_node(request.headers());
    let mut reader = FrameReader::new(request.into_body(), MAX_SMALL_FRAME_BYTES);
    let Some(service) = accept_handshake(&mut reader, known, has_token, &outbound, server, origin).await
    else {
        return;
    };
    origin.mark_as_peer();
    reader.set_limit(match kind {
        StreamKind::Control => MAX_SMALL_FRAME_BYTES,
        StreamKind::Append => server.limits.max_append_bytes,
        StreamKind::Snapshot => MAX_SNAPSHOT_FRAME_BYTES,
    });
    let peer = service.peer();
    let stream = PeerStream { service, reader, outbound, received: server.received.clone() };
    let end = match kind {
        StreamKind::Control => control::run(stream, server.limits.max_control_in_flight).await,
        StreamKind::Append => append::run(stream, server.limits.max_appends_in_flight).await,
        StreamKind::Snapshot => {
            snapshot::run(stream, &server.intake, sender, server.limits.snapshot_idle_timeout).await
        }
    };
    match end {
        StreamEnd::Closed => tracing::debug!(%peer, ?kind, "a peer's stream ended"),
        StreamEnd::Bad(reason) => {
            tracing::warn!(%peer, remote = %origin.remote, ?kind, reason, "closing a peer's stream");
        }
    }
}

/// Reads the peer's hello, decides whether to accept the peer, and replies. `known` is the newest cluster
/// version that the peer supports. Returns the service for the peer, or `None` if it was refused.
async fn accept_handshake(
    reader: &mut FrameReader,
    known: ClusterVersion,
    has_token: bool,
    outbound: &mpsc::Sender<Piece>,
    server: &SharedServer,
    origin: &Origin,
) -> Option<Box<dyn StreamService>> {
    let reason = match first_frame(reader, server.limits.handshake_timeout).await {
        Ok(hello) => match server.peers.greet(&hello, known, origin, &server.refusals) {
            Ok((accepted, service)) => return outbound.send(accepted.into()).await.ok().map(|()| service),
            Err(refusal) => {
                if has_token {
                    server.peers.record_refused_hello(&hello, origin);
                }
                outbound.send(refusal.to_frame().into()).await.ok()?;
                refusal.reason
            }
        },
        Err(reason) => reason,
    };
    server.refusals.log(&origin.remote.ip().to_string(), &reason);
    None
}

async fn first_frame(reader: &mut FrameReader, within: Duration) -> Result<Frame, String> {
    match timeout(within, reader.next()).await {
        Ok(Ok(Some(frame))) => Ok(frame),
        Ok(Ok(None)) => Err("the stream ended before the hello".to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no hello was received within {}", HumanTime(within))),
    }
}
