//! A connection for the appends of all groups to one peer. Each group has a stream of its own on it; an
//! answer goes to the stream that waits for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_adapters::NetworkError;
use openraft_engine::StoreId;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::route::Route;
use crate::body::FrameBody;
use crate::body::fair_queue::{FairQueue, Full, Message};
use crate::task;
use crate::wire::StreamKind;
use crate::wire::frame::Frame;

/// What a stream receives: a reply with the store id from the peer's handshake, or the error that ended the
/// connection.
type Arrival = Result<(StoreId, Frame), NetworkError>;

/// One connection for appends to a peer, which the streams of several groups share. It is closed when it is
/// dropped, together with what was not sent yet.
pub(crate) struct AppendConnection {
    shared: Arc<ConnectionState>,
    next_id: AtomicU64,
    next_stream: AtomicU64,
    /// Drives the connection. Dropping it closes the connection.
    task: Mutex<Option<AbortOnDropHandle<()>>>,
}

struct ConnectionState {
    /// The messages that are not sent yet.
    outbound: Arc<FairQueue>,
    /// The replies that the streams are waiting for, or the error that ended the connection.
    expected: Mutex<Result<Expected, NetworkError>>,
}

struct Expected {
    streams: BTreeMap<u64, Stream>,
    /// Each message without an answer.
    messages: BTreeMap<u64, Expecting>,
    /// The bytes of these messages.
    bytes: u64,
    /// When the last answer came, to any stream.
    last_answer: Option<Instant>,
}

struct Stream {
    answers: mpsc::UnboundedSender<Arrival>,
    /// The number and the bytes of its messages without an answer.
    messages: usize,
    bytes: u64,
}

struct Expecting {
    stream: u64,
    bytes: u64,
}

impl AppendConnection {
    /// Opens a connection. Messages wait in memory until it is open.
    pub(super) fn open(route: &Arc<Route>) -> Arc<Self> {
        let outbound = Arc::new(FairQueue::default());
        let expected =
            Expected { streams: BTreeMap::new(), messages: BTreeMap::new(), bytes: 0, last_answer: None };
        let shared = Arc::new(ConnectionState { outbound, expected: Mutex::new(Ok(expected)) });
        let task = task::spawn_owned(run(route.clone(), shared.clone()));
        Arc::new(Self {
            shared,
            next_id: AtomicU64::new(1),
            next_stream: AtomicU64::new(1),
            task: Mutex::new(Some(task)),
        })
    }

    pub(super) fn is_usable(&self) -> bool {
        self.shared.expected.lock().is_ok()
    }

    /// Adds a stream.
    ///
    /// # Errors
    /// If the connection has ended.
    pub(super) fn join(self: Arc<Self>) -> Result<ConnectionShare, NetworkError> {
        let (sender, answers) = mpsc::unbounded_channel();
        let stream = self.next_stream.fetch_add(1, Ordering::Relaxed);
        self.shared
            .expected
            .lock()
            .as_mut()
            .map_err(|error| error.clone())?
            .streams
            .insert(stream, Stream { answers: sender, messages: 0, bytes: 0 });
        Ok(ConnectionShare { connection: self, stream, answers })
    }
}

/// One stream's part of a connection. When it is dropped, its messages that were not sent yet are dropped
/// too, and answers to the others are ignored.
pub(super) struct ConnectionShare {
    connection: Arc<AppendConnection>,
    stream: u64,
    /// The answers to this stream's messages.
    pub(super) answers: mpsc::UnboundedReceiver<Arrival>,
}

impl ConnectionShare {
    /// The id for the next message.
    pub(super) fn next_id(&self) -> u64 {
        self.connection.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Puts a message into the queue. `bytes` is its approximate size. Returns how many bytes of other
    /// streams are in flight, and may have to be transferred first.
    ///
    /// # Errors
    /// If the queue is full. A closed connection is reported through [`answers`](ConnectionShare::answers)
    /// instead.
    pub(super) fn send(&self, id: u64, bytes: u64, message: Message) -> Result<u64, Full> {
        let shared = &self.connection.shared;
        let others = match &mut *shared.expected.lock() {
            Ok(expected) => expected.expect(id, Expecting { stream: self.stream, bytes }),
            Err(_) => return Ok(0),
        };
        shared.outbound.push(self.stream, message)?;
        Ok(others)
    }

    /// Whether an answer to any stream has come since this time.
    pub(super) fn has_answered_since(&self, time: Instant) -> bool {
        match &*self.connection.shared.expected.lock() {
            Ok(expected) => expected.last_answer.is_some_and(|last| last > time),
            Err(_) => false,
        }
    }

    /// Ends the connection for all its streams.
    pub(super) fn end_connection(&self, error: &NetworkError) {
        self.connection.task.lock().take();
        self.connection.shared.end(error);
    }
}

impl Drop for ConnectionShare {
    fn drop(&mut self) {
        let shared = &self.connection.shared;
        if let Ok(expected) = &mut *shared.expected.lock() {
            expected.forget(self.stream);
        }
        shared.outbound.forget(self.stream);
    }
}

impl Expected {
    /// Records that a message is being sent. Returns the unanswered bytes of other streams.
    fn expect(&mut self, id: u64, expecting: Expecting) -> u64 {
        let mut own_bytes = 0;
        if let Some(stream) = self.streams.get_mut(&expecting.stream) {
            own_bytes = stream.bytes;
            stream.messages += 1;
            stream.bytes += expecting.bytes;
        }
        let others = self.bytes - own_bytes;
        self.bytes += expecting.bytes;
        self.messages.insert(id, expecting);
        others
    }

    /// Passes an answer to its stream. It is ignored if the stream no longer waits for it.
    fn answer(&mut self, from: StoreId, frame: Frame) {
        self.last_answer = Some(Instant::now());
        let Some(Expecting { stream, bytes }) = self.messages.remove(&frame.request_id) else { return };
        self.bytes -= bytes;
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.messages -= 1;
            stream.bytes -= bytes;
            // Sending fails only if the stream is just being dropped.
            let _ = stream.answers.send(Ok((from, frame)));
        }
    }

    fn forget(&mut self, stream: u64) {
        if let Some(Stream { messages, bytes, .. }) = self.streams.remove(&stream)
            && messages > 0
        {
            self.bytes -= bytes;
            self.messages.retain(|_, message| message.stream != stream);
        }
    }
}

impl ConnectionState {
    /// Notifies all streams that the connection has ended with `error`.
    fn end(&self, error: &NetworkError) {
        let ended = std::mem::replace(&mut *self.expected.lock(), Err(error.clone()));
        for stream in ended.into_iter().flat_map(|expected| expected.streams.into_values()) {
            let _ = stream.answers.send(Err(error.clone()));
        }
    }
}

/// Opens the connection and reads answers until it ends.
async fn run(route: Arc<Route>, shared: Arc<ConnectionState>) {
    let mut link = match route.open(StreamKind::Append, FrameBody::fair(shared.outbound.clone())).await {
        Ok(link) => link,
        Err(error) => return shared.end(&error),
    };
    let error = loop {
        match link.reader.next().await {
            Ok(Some(frame)) => {
                if route.link_is_fast()
                    && let Some(buffer) = link.small_buffer.take()
                {
                    buffer.enlarge();
                }
                match &mut *shared.expected.lock() {
                    Ok(expected) => expected.answer(link.peer_store, frame),
                    Err(_) => return,
                }
            }
            Ok(None) => break NetworkError::unreachable_because(&route.name, "it closed the stream"),
            Err(error) => break NetworkError::unreachable(&route.name, &error),
        }
    };
    route.broke(StreamKind::Append, &error);
    shared.end(&error);
}
