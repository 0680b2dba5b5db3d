//! The control connection, for votes, heartbeats, leader transfers and read indexes. Many requests can wait
//! at the same time; the request id says which answer belongs to which.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_adapters::NetworkError;
use openraft_engine::StoreId;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::connect::Link;
use super::outage::Outage;
use crate::body::Piece;
use crate::task;
use crate::traffic::Counters;
#[cfg(feature = "next-release")]
use crate::wire::FIRST_GROUP;
use crate::wire::frame::{self, Frame, Kind};
use crate::wire::{self, StreamKind, WireError};

/// The pending requests by id, or the error that ended the connection.
type Waiting = Result<BTreeMap<u64, oneshot::Sender<Result<Frame, NetworkError>>>, NetworkError>;

/// An open control connection.
pub(crate) struct Control {
    shared: Arc<ControlShared>,
    /// The store of the peer, as it stated in the handshake.
    pub(crate) peer_store: StoreId,
    outbound: mpsc::Sender<Piece>,
    next_id: AtomicU64,
    _reader: AbortOnDropHandle<()>,
}

struct ControlShared {
    name: String,
    counters: Arc<Counters>,
    outage: Arc<Outage>,
    waiting: Mutex<Waiting>,
}

impl Control {
    /// Starts reading replies from `link`, whose request body sends what is put into `outbound`. `name` is the
    /// peer's name.
    pub(crate) fn new(
        link: Link,
        outbound: mpsc::Sender<Piece>,
        name: String,
        counters: Arc<Counters>,
        outage: Arc<Outage>,
    ) -> Arc<Self> {
        let shared =
            Arc::new(ControlShared { name, counters, outage, waiting: Mutex::new(Ok(BTreeMap::new())) });
        Arc::new(Self {
            peer_store: link.peer_store,
            outbound,
            next_id: AtomicU64::new(1),
            _reader: task::spawn_owned(read(link, shared.clone())),
            shared,
        })
    }

    pub(crate) fn is_open(&self) -> bool {
        self.shared.waiting.lock().is_ok()
    }

    /// Sends the made-up message, which has no answer.
    #[cfg(feature = "next-release")]
    pub(crate) fn send_made_up(&self) {
        // If the queue is full, the next request fails and reports it.
        let _ = self.outbound.try_send(frame::encode_small(FIRST_GROUP, Kind::MadeUp, 0, b"made up").into());
    }

    /// Sends a request and waits for its answer.
    pub(crate) async fn call(
        &self,
        group: u64,
        (kind, answer_kind): (Kind, Kind),
        payload: &[u8],
    ) -> Result<Frame, NetworkError> {
        let name = &self.shared.name;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        self.shared.waiting.lock().as_mut().map_err(|error| error.clone())?.insert(id, sender);
        let _remove = RemoveOnDrop { shared: &self.shared, id };
        let begun = Instant::now();
        let frame = frame::encode_small(group, kind, id, payload);
        self.outbound
            .try_send(Piece::counted(frame))
            .map_err(|_| NetworkError::unreachable_because(name, "its send queue is full"))?;
        let answer = receiver
            .await
            .unwrap_or_else(|_| Err(NetworkError::unreachable_because(name, "the connection was closed")))?;
        self.shared.counters.of_kind(StreamKind::Control).answered(begun.elapsed());
        if answer.kind == Kind::Error {
            let error: WireError =
                wire::from_frame(&answer).map_err(|e| self.shared.close(&e.to_string()))?;
            return Err(error.into_network_error(name, &self.shared.counters));
        }
        if answer.kind != answer_kind {
            return Err(self.shared.close(&format!(
                "a {kind:?} request got an unexpected {:?} frame in response",
                answer.kind
            )));
        }
        Ok(answer)
    }

    /// Closes the connection, because the peer violated the protocol.
    pub(crate) fn close(&self, reason: &str) -> NetworkError {
        self.shared.close(reason)
    }
}

/// Removes a pending request when its caller stops waiting.
struct RemoveOnDrop<'a> {
    shared: &'a ControlShared,
    id: u64,
}

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        if let Ok(waiting) = &mut *self.shared.waiting.lock() {
            waiting.remove(&self.id);
        }
    }
}

impl ControlShared {
    /// Closes the connection, because the peer violated the protocol.
    fn close(&self, reason: &str) -> NetworkError {
        tracing::warn!(target = self.name, reason, "closing the control connection");
        let error = NetworkError::unreachable_because(&self.name, reason);
        self.fail(error.clone());
        error
    }

    /// Answers all waiting requests with this error, and all later ones too.
    fn fail(&self, error: NetworkError) {
        let ended = std::mem::replace(&mut *self.waiting.lock(), Err(error.clone()));
        if let Ok(waiting) = ended {
            self.counters.of_kind(StreamKind::Control).broke();
            self.outage.broke(Instant::now(), &error);
            for (_, sender) in waiting {
                let _ = sender.send(Err(error.clone()));
            }
        }
    }
}

/// Reads answers and passes each to its caller, until the connection ends.
async fn read(mut link: Link, shared: Arc<ControlShared>) {
    loop {
        match link.reader.next().await {
            Ok(Some(frame)) => {
                let Ok(waiting) = &mut *shared.waiting.lock() else { break };
                // If no request waits for this answer, it came after the deadline.
                if let Some(sender) = waiting.remove(&frame.request_id) {
                    let _ = sender.send(Ok(frame));
                }
            }
            Ok(None) => {
                shared.fail(NetworkError::unreachable_because(&shared.name, "it closed the connection"));
                break;
            }
            Err(error) => {
                shared.fail(NetworkError::unreachable(&shared.name, &error));
                break;
            }
        }
    }
    drop(link.connection);
}
