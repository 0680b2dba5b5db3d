//! Sends frames as the body of an HTTP message, and reads frames from such a body.

pub(crate) mod fair_queue;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use openraft_adapters::Tuning;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::traffic::Counters;
use crate::wire::StreamKind;
use crate::wire::frame::{Frame, FrameDecoder, FrameError};
use fair_queue::{FairQueue, Message};

/// Pieces smaller than this are joined with the small pieces after them, so that many small messages need
/// only one write.
const SMALL_PIECE_BYTES: usize = 4 * 1024;
/// Pieces are joined until they have this size.
const JOINED_BYTES: usize = 32 * 1024;

/// A part of a frame that is sent as one.
#[derive(Debug)]
pub(crate) struct Piece {
    bytes: Bytes,
    /// When the message was queued. Only set on the first piece of a message that counts as traffic.
    since: Option<Instant>,
}

impl Piece {
    /// The first piece of a message that is counted.
    pub(crate) fn counted(bytes: Bytes) -> Self {
        Self { bytes, since: Some(Instant::now()) }
    }
}

impl From<Bytes> for Piece {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, since: None }
    }
}

/// Pieces that wait to be sent.
#[derive(Debug)]
enum Queue {
    Bounded(mpsc::Receiver<Piece>),
    Fair {
        queue: Arc<FairQueue>,
        /// The rest of the message that is being sent.
        message: <Message as IntoIterator>::IntoIter,
        /// When this message was queued. Cleared once its first piece is taken.
        since: Option<Instant>,
    },
}

impl Queue {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Piece>> {
        match self {
            Self::Bounded(queue) => queue.poll_recv(cx),
            Self::Fair { queue, message, since } => loop {
                if let Some(bytes) = message.next() {
                    return Poll::Ready(Some(Piece { bytes, since: since.take() }));
                }
                let (queued_at, next) = ready!(queue.poll_pop(cx));
                *since = Some(queued_at);
                *message = next.into_iter();
            },
        }
    }

    /// Returns the next piece if one is available without waiting.
    fn next_now(&mut self) -> Option<Piece> {
        match self {
            Self::Bounded(queue) => queue.try_recv().ok(),
            Self::Fair { queue, message, since } => loop {
                if let Some(bytes) = message.next() {
                    return Some(Piece { bytes, since: since.take() });
                }
                let (queued_at, next) = queue.pop()?;
                *since = Some(queued_at);
                *message = next.into_iter();
            },
        }
    }
}

/// A body that sends the pieces of its queue, in order. It ends when the queue's sender is dropped.
///
/// The body is polled only while the connection can take data. So if the receiver is slow, a bounded queue
/// becomes full, and its sender must wait.
#[derive(Debug)]
pub(crate) struct FrameBody {
    queue: Queue,
    /// The piece to send before those in the queue: either the first one of the body, or one that was taken
    /// from the queue and is too large to be joined.
    next: Option<Piece>,
    /// Whether the queue was empty when the body was last polled.
    was_empty: bool,
    ended: bool,
    /// Counts what is sent.
    counters: Option<(Arc<Counters>, StreamKind)>,
}

impl FrameBody {
    /// A body with a queue of at most `pieces` pieces.
    pub(crate) fn bounded(pieces: usize) -> (mpsc::Sender<Piece>, Self) {
        let (sender, receiver) = mpsc::channel(pieces);
        (sender, Self::new(Queue::Bounded(receiver)))
    }

    /// A body that takes its messages from `queue`. It has no end.
    pub(crate) fn fair(queue: Arc<FairQueue>) -> Self {
        Self::new(Queue::Fair { queue, message: Vec::new().into_iter(), since: None })
    }

    fn new(queue: Queue) -> Self {
        Self { queue, next: None, was_empty: false, ended: false, counters: None }
    }

    /// A body of exactly these bytes.
    pub(crate) fn fixed(bytes: Bytes) -> Self {
        let (_, empty) = Self::bounded(1);
        if bytes.is_empty() { empty } else { empty.preceded_by(bytes) }
    }

    /// Makes the body send `first` before everything else.
    pub(crate) fn preceded_by(mut self, first: Bytes) -> Self {
        self.next = Some(first.into());
        self
    }

    /// Makes the body count what it sends in `counters`.
    pub(crate) fn counted(mut self, counters: Arc<Counters>, kind: StreamKind) -> Self {
        self.counters = Some((counters, kind));
        self
    }
}

impl Body for FrameBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<hyper::body::Frame<Bytes>, Infallible>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        if std::mem::take(&mut self.was_empty) && Tuning::JoinMessages.is_on() {
            // The first message woke this task. Yield once, so that messages that other tasks are about to
            // send share its write.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let first = match self.next.take() {
            Some(piece) => Poll::Ready(Some(piece)),
            None => self.queue.poll_next(cx),
        };
        let Poll::Ready(first) = first else {
            self.was_empty = true;
            return Poll::Pending;
        };
        let Some(Piece { bytes: first, since: mut oldest }) = first else {
            self.ended = true;
            return Poll::Ready(None);
        };
        let mut messages = if oldest.is_some() { 1 } else { 0 };
        let mut joined: Option<BytesMut> = None;
        while joined.as_ref().map_or(first.len() < SMALL_PIECE_BYTES, |joined| joined.len() < JOINED_BYTES)
            && Tuning::JoinMessages.is_on()
            && let Some(piece) = self.queue.next_now()
        {
            if piece.bytes.len() >= SMALL_PIECE_BYTES {
                self.next = Some(piece);
                break;
            }
            joined.get_or_insert_with(|| BytesMut::from(&first[..])).extend_from_slice(&piece.bytes);
            if piece.since.is_some() {
                messages += 1;
            }
            oldest = oldest.or(piece.since);
        }
        let data = joined.map_or(first, BytesMut::freeze);
        if let Some((counters, kind)) = &self.counters {
            counters.of_kind(*kind).wrote(data.len(), messages, oldest);
        }
        Poll::Ready(Some(Ok(hyper::body::Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }
}

/// Why no more frames can be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadFrameError {
    #[error("the connection broke")]
    Broken(#[from] hyper::Error),
    #[error("invalid frame: {0}")]
    Bad(#[from] FrameError),
}

/// Reads frames from the body of an HTTP message.
#[derive(Debug)]
pub(crate) struct FrameReader {
    body: Incoming,
    decoder: FrameDecoder,
    /// Bytes that have arrived but are not decoded yet.
    input: Bytes,
}

impl FrameReader {
    /// A reader that accepts payloads of at most `limit` bytes.
    pub(crate) fn new(body: Incoming, limit: u32) -> Self {
        Self { body, decoder: FrameDecoder::new(limit), input: Bytes::new() }
    }

    /// From the next frame on, accepts payloads of at most `limit` bytes.
    pub(crate) fn set_limit(&mut self, limit: u32) {
        self.decoder.set_limit(limit);
    }

    /// Returns the next frame, or `None` at the end of the stream. This is cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, ReadFrameError> {
        loop {
            while !self.input.is_empty() {
                if let Some(frame) = self.decoder.decode(&mut self.input)? {
                    return Ok(Some(frame));
                }
            }
            match self.body.frame().await {
                Some(frame) => {
                    // This crate sends no trailers, and ignores those of others.
                    if let Ok(data) = frame?.into_data() {
                        self.input = data;
                    }
                }
                None if self.decoder.is_between_frames() => return Ok(None),
                None => return Err(FrameError::Truncated.into()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn pieces(body: FrameBody) -> Vec<usize> {
        let mut body = body;
        let mut sizes = Vec::new();
        while let Some(frame) = body.frame().await {
            sizes.push(frame.unwrap().into_data().unwrap().len());
        }
        sizes
    }

    #[tokio::test]
    async fn small_pieces_are_joined_and_large_ones_are_not_copied_into_them() {
        let (queue, body) = FrameBody::bounded(5);
        for size in [10, 20, 100_000, 5, 5] {
            queue.try_send(Bytes::from(vec![0; size]).into()).unwrap();
        }
        drop(queue);
        assert_eq!(pieces(body.preceded_by(Bytes::from_static(b"abc"))).await, [33, 100_000, 10]);
    }

    #[tokio::test]
    async fn a_fixed_body_is_its_bytes() {
        assert_eq!(pieces(FrameBody::fixed(Bytes::from_static(b"abc"))).await, [3]);
        assert_eq!(pieces(FrameBody::fixed(Bytes::new())).await, [0; 0]);
    }
}
