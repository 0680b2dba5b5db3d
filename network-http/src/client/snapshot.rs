//! Sends one snapshot in chunks, on a connection of its own. The next chunk is read only when the connection
//! has taken the one before.
//!
//! If the connection breaks, the transfer continues on another one, from the last byte that the peer has. So
//! the snapshot that was chosen at the beginning arrives, even if newer ones are built meanwhile. A peer of
//! release 0.1.0 cannot resume. Then the call ends with an error, and its caller begins again with the newest
//! snapshot.
//!
//! Installing may take longer than the sender's reply timeout. The call continues for as long as the peer
//! reports that it is installing, so that the leader retains the entries after this snapshot.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::{NetworkError, SnapshotSource, UNKNOWN_LENGTH, transfer_time};
use openraft_engine::{Backoff, StoreId};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, sleep, timeout};

use super::bulk;
use super::connect::Link;
use super::group_route::GroupRoute;
use super::sent::{SentPart, WINDOW_BYTES};
use crate::body::{FrameBody, Piece, ReadFrameError};
use crate::options::MAX_SNAPSHOT_CHUNK_BYTES;
use crate::transfers::{Direction, Progress};
use crate::wire::frame::{self, Frame, Kind};
use crate::wire::{self, SnapshotEnd, SnapshotReady, StreamKind, WireError};

/// How many pieces may wait for the connection: a chunk and its head.
const QUEUED_PIECES: usize = 2;
/// The pauses before attempts to resume. They grow while the transfer makes no progress.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// How many times in a row a transfer may break without any progress at the peer.
const MAX_STALLS: u32 = 5;

/// Why the peer has not answered the snapshot.
enum TransferError {
    /// The connection broke. The transfer can continue on another one.
    Broken(NetworkError),
    /// The peer has reached its limit of incoming snapshots.
    Busy(NetworkError),
    /// The peer has received a complete snapshot, and is installing it.
    Installing(NetworkError),
    /// The peer refuses the snapshot, or this node cannot read it.
    Final(NetworkError),
}

impl TransferError {
    fn error(self) -> NetworkError {
        let (Self::Broken(error) | Self::Busy(error) | Self::Installing(error) | Self::Final(error)) = self;
        error
    }
}

/// Waits until the peer can take a snapshot. See `RaftNetwork::offer_snapshot`.
pub(super) fn offer(
    peer: GroupRoute,
    within: Duration,
) -> BoxFuture<'static, Result<Connection, NetworkError>> {
    wait_until_ready(peer, within).boxed()
}

async fn wait_until_ready(peer: GroupRoute, within: Duration) -> Result<Connection, NetworkError> {
    let mut backoff = PAUSES;
    loop {
        let pause = backoff.next_pause();
        match Connection::open(&peer, within).await {
            Ok(connection) => return Ok(connection),
            Err(TransferError::Busy(_)) => {
                tracing::debug!(
                    target = peer.route.name,
                    ?pause,
                    group = peer.group,
                    "the peer cannot receive a snapshot now; asking again later"
                );
            }
            Err(failure) => return Err(failure.error()),
        }
        sleep(pause).await;
    }
}

/// A snapshot that is to be sent.
pub(super) struct Outgoing {
    pub(super) snapshot_id: String,
    /// The payload of the frame that describes it.
    pub(super) description: Vec<u8>,
    pub(super) source: Box<dyn SnapshotSource>,
}

/// A transfer that the peer has answered. The caller decodes the reply, and then reports the outcome through
/// one of the methods.
pub(super) struct Answered {
    pub(super) frame: Frame,
    progress: Progress,
    connection: Connection,
}

impl Answered {
    /// The store that the peer stated in the handshake.
    pub(super) fn peer_store(&self) -> StoreId {
        self.connection.link.peer_store
    }

    pub(super) fn installed(self) {
        self.progress.done();
    }

    pub(super) fn declined(self, result: &dyn fmt::Debug) {
        self.progress.given_up(&format_args!("the peer answered {result:?}"));
    }

    /// Ends the transfer, because the reply violates the protocol.
    pub(super) fn malformed(self, reason: String) -> NetworkError {
        let error = self.connection.bad(reason).error();
        self.connection.peer.route.broke(StreamKind::Snapshot, &error);
        self.progress.given_up(&error);
        error
    }
}

/// Sends the snapshot, on this connection and on others if it breaks.
pub(super) fn send(
    connection: Connection,
    snapshot: Outgoing,
) -> BoxFuture<'static, Result<Answered, NetworkError>> {
    send_and_resume(connection, snapshot).boxed()
}

async fn send_and_resume(mut connection: Connection, snapshot: Outgoing) -> Result<Answered, NetworkError> {
    let Outgoing { snapshot_id, description, source } = snapshot;
    let peer = connection.peer.clone();
    let within = connection.within;
    let mut sent = SentPart::new(&*source);
    let mut progress = peer.route.transfers().begin(
        &peer.route.node_id,
        peer.group,
        Direction::Sending,
        &snapshot_id,
        source.len(),
    );
    let mut backoff = PAUSES;
    loop {
        let failure = match connection.transfer(&description, &mut sent, &mut progress).await {
            Ok(frame) => return Ok(Answered { frame, progress, connection }),
            Err(failure) => failure,
        };
        let is_installing = matches!(failure, TransferError::Installing(_)) && sent.offset() > 0;
        let broke = matches!(failure, TransferError::Broken(_));
        let error = failure.error();
        if is_installing {
            sent.record_fully_received();
        } else {
            // The route briefly returns its last error to all groups, so a refusal would end their transfers
            // too.
            if !matches!(error, NetworkError::Refused { .. }) {
                peer.route.broke(StreamKind::Snapshot, &error);
            }
            if !(connection.link.resumes && broke && sent.stalls() < MAX_STALLS) {
                progress.given_up(&error);
                return Err(error);
            }
            if sent.stalls() == 0 {
                backoff.reset();
            }
            progress.broke();
            tracing::info!(
                target = peer.route.name, snapshot = snapshot_id, %error, group = peer.group,
                "the snapshot transfer was interrupted; it will resume when the peer is reachable"
            );
        }
        drop(connection);
        connection = match reconnect(&peer, within, &mut backoff, error).await {
            Ok(connection) => connection,
            Err(error) => {
                progress.given_up(&error);
                return Err(error);
            }
        };
    }
}

/// Connects again after a break. Returns `error`, with which the connection broke, if this takes too long.
async fn reconnect(
    peer: &GroupRoute,
    within: Duration,
    backoff: &mut Backoff,
    error: NetworkError,
) -> Result<Connection, NetworkError> {
    let attempts = async {
        loop {
            sleep(backoff.next_pause()).await;
            match Connection::open(peer, within).await.map_err(TransferError::error) {
                Err(error) if !matches!(error, NetworkError::Refused { .. }) => {}
                result => return result,
            }
        }
    };
    timeout(peer.route.transfers().limits().resume_within, attempts).await.unwrap_or(Err(error))
}

/// A connection to a peer that can accept a snapshot, with this node's permit to send one. The permit is
/// released while a peer is unreachable or busy, so that other transfers can proceed.
pub(super) struct Connection {
    _permit: OwnedSemaphorePermit,
    peer: GroupRoute,
    within: Duration,
    link: Link,
    outbound: mpsc::Sender<Piece>,
}

/// The result of sending a piece.
enum Step {
    Taken,
    /// The peer has answered before it had the whole snapshot.
    Answered(Frame),
}

impl Connection {
    /// Acquires a permit, connects, and waits for the peer to report whether it can accept a snapshot.
    async fn open(peer: &GroupRoute, within: Duration) -> Result<Self, TransferError> {
        let permit = peer.route.transfers().acquire_send_permit().await;
        let (outbound, body) = FrameBody::bounded(QUEUED_PIECES);
        let link = timeout(within, peer.route.open(StreamKind::Snapshot, body))
            .await
            .unwrap_or_else(|_| Err(peer.timed_out(within)))
            .map_err(TransferError::Final)?;
        let mut connection = Self { _permit: permit, peer: peer.clone(), within, link, outbound };
        if connection.link.resumes {
            connection.ready().await?;
        }
        Ok(connection)
    }

    /// Sends the snapshot, or the rest of it.
    async fn transfer(
        &mut self,
        description: &[u8],
        sent: &mut SentPart<'_>,
        progress: &mut Progress,
    ) -> Result<Frame, TransferError> {
        let begin = frame::encode_small(self.peer.group, Kind::SnapshotBegin, 0, description);
        if let Step::Answered(frame) = self.send_frame(begin, sent).await? {
            return self.answer(&frame);
        }
        let ready = if self.link.resumes { self.ready().await? } else { SnapshotReady::default() };
        self.resume(sent, ready).await?;
        let chunk_bytes = self.peer.route.options().snapshot_chunk_bytes.clamp(1, MAX_SNAPSHOT_CHUNK_BYTES);
        let chunk_bytes = self.peer.route.transfers().chunk_bytes(chunk_bytes.into());
        // The receiver keeps only whole chunks. If the connection breaks before even one has arrived, they are
        // too large for this link.
        let chunk_bytes = (chunk_bytes >> sent.stalls()).max(1) as usize;
        while let Some(chunk) = sent.read(chunk_bytes).await.map_err(|reason| self.unreadable(reason))? {
            let size = chunk.len() as u64;
            let offset = sent.offset() - size;
            self.peer.route.transfers().pace(size).await;
            let pieces = frame::encode(self.peer.group, Kind::SnapshotChunk, offset, &[], vec![chunk])
                .expect("a chunk is smaller than 4 GiB");
            let begun = Instant::now();
            for (number, piece) in pieces.into_iter().enumerate() {
                let piece = if number == 0 { Piece::counted(piece) } else { piece.into() };
                if let Step::Answered(frame) = self.send(piece, sent).await? {
                    return self.answer(&frame);
                }
            }
            if self.link.small_buffer.is_some()
                && bulk::is_fast(size, begun.elapsed())
                && let Some(buffer) = self.link.small_buffer.take()
            {
                buffer.enlarge();
            }
            progress.advance(sent.offset(), size);
        }
        let length = sent.offset();
        let end = SnapshotEnd { length, crc32: sent.crc32() };
        if let Step::Answered(frame) =
            self.send_frame(wire::to_frame(self.peer.group, Kind::SnapshotEnd, length, &end), sent).await?
        {
            return self.answer(&frame);
        }
        // The connection has accepted everything, but the last part may still be in flight.
        let in_flight = WINDOW_BYTES.min(length);
        let frame = self.last_frame(self.within + transfer_time(in_flight), sent).await?;
        self.answer(&frame)
    }

    /// Waits for the peer's reply. Either that or a progress report must arrive `within` this time.
    async fn last_frame(&mut self, within: Duration, sent: &SentPart<'_>) -> Result<Frame, TransferError> {
        loop {
            let frame = timeout(within, self.link.reader.next()).await.map_err(|_| self.timed_out())?;
            match self.arrived(frame)? {
                Frame { kind: Kind::SnapshotReady, .. } => sent.note_progress(),
                frame => return Ok(frame),
            }
        }
    }

    /// Waits for the peer to report how much of the snapshot it has.
    async fn ready(&mut self) -> Result<SnapshotReady, TransferError> {
        let frame = timeout(self.within, self.link.reader.next()).await.map_err(|_| self.timed_out())?;
        let frame = self.arrived(frame)?;
        match frame.kind {
            Kind::SnapshotReady => wire::from_frame(&frame).map_err(|e| self.bad(e.to_string())),
            _ => Err(self
                .answer(&frame)
                .err()
                .unwrap_or_else(|| self.bad("received a reply with no request outstanding".to_owned()))),
        }
    }

    /// Continues after the part that the peer has.
    async fn resume(&mut self, sent: &mut SentPart<'_>, ready: SnapshotReady) -> Result<(), TransferError> {
        if ready.bytes > sent.length() {
            return Err(self.bad(format!(
                "it reports {} bytes received, but the snapshot has only {}",
                ready.bytes,
                sent.length()
            )));
        }
        let own_crc32 = sent.resume(ready.bytes).await.map_err(|reason| self.unreadable(reason))?;
        if own_crc32 != ready.crc32 {
            // This shows the peer that the checksums differ, so that it deletes its part.
            let end = SnapshotEnd { length: ready.bytes, crc32: own_crc32 };
            self.send_frame(wire::to_frame(self.peer.group, Kind::SnapshotEnd, ready.bytes, &end), sent)
                .await?;
            let _ = self.last_frame(self.within, sent).await;
            return Err(self.bad(
                "the part of the snapshot that it has received differs from this node's copy".to_owned(),
            ));
        }
        if ready.bytes > 0 {
            tracing::info!(
                target = self.peer.route.name,
                from = ready.bytes,
                of = Some(sent.length()).filter(|length| *length != UNKNOWN_LENGTH),
                group = self.peer.group,
                "resuming the snapshot transfer"
            );
        }
        Ok(())
    }

    async fn send_frame(&mut self, frame: Bytes, sent: &SentPart<'_>) -> Result<Step, TransferError> {
        self.send(Piece::counted(frame), sent).await
    }

    /// Puts a piece into the queue, as soon as the connection has taken earlier ones.
    async fn send(&mut self, piece: Piece, sent: &SentPart<'_>) -> Result<Step, TransferError> {
        // The piece before this one may be as large as the largest chunk.
        let within = self.within + transfer_time(MAX_SNAPSHOT_CHUNK_BYTES.into());
        loop {
            let waiting = async {
                tokio::select! {
                    biased;
                    frame = self.link.reader.next() => Err(frame),
                    permit = self.outbound.reserve() => match permit {
                        Ok(permit) => Ok(permit),
                        // The connection has ended. Its reader returns the reason.
                        Err(_) => Err(self.link.reader.next().await),
                    },
                }
            };
            let frame = match timeout(within, waiting).await {
                Ok(Ok(permit)) => {
                    permit.send(piece);
                    return Ok(Step::Taken);
                }
                Ok(Err(frame)) => frame,
                Err(_) => return Err(self.timed_out()),
            };
            match self.arrived(frame)? {
                Frame { kind: Kind::SnapshotReady, .. } => sent.note_progress(),
                frame => return Ok(Step::Answered(frame)),
            }
        }
    }

    fn arrived(&self, frame: Result<Option<Frame>, ReadFrameError>) -> Result<Frame, TransferError> {
        let error = match frame {
            Ok(Some(frame)) => return Ok(frame),
            Ok(None) => {
                NetworkError::unreachable_because(&self.peer.route.name, "it closed the snapshot stream")
            }
            Err(error) => NetworkError::unreachable(&self.peer.route.name, &error),
        };
        Err(TransferError::Broken(error))
    }

    fn answer(&self, frame: &Frame) -> Result<Frame, TransferError> {
        match frame.kind {
            Kind::SnapshotReply => Ok(frame.clone()),
            Kind::Error => {
                let error: WireError = wire::from_frame(frame).map_err(|e| self.bad(e.to_string()))?;
                let kind = match &error {
                    WireError::Overloaded => TransferError::Busy,
                    WireError::Refused(reason) if reason == wire::INSTALLING => TransferError::Installing,
                    _ => TransferError::Final,
                };
                Err(kind(error.into_network_error(&self.peer.route.name, &self.peer.route.counters)))
            }
            other => Err(self.bad(format!("unexpected {other:?} frame in response to a snapshot"))),
        }
    }

    /// Logs a protocol violation by the peer, and returns the error for it.
    fn bad(&self, reason: String) -> TransferError {
        tracing::warn!(
            target = self.peer.route.name,
            reason,
            group = self.peer.group,
            "closing the snapshot stream"
        );
        TransferError::Final(NetworkError::unreachable_because(&self.peer.route.name, reason))
    }

    fn unreadable(&self, reason: String) -> TransferError {
        TransferError::Final(NetworkError::unreachable_because(&self.peer.route.name, reason))
    }

    fn timed_out(&self) -> TransferError {
        TransferError::Broken(self.peer.timed_out(self.within))
    }
}
