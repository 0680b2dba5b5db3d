//! Limits the memory of responses that wait for their clients.
//!
//! The HTTP stack never gives back what it has been handed. So a large piece of a response stays here, and is passed on in
//! small chunks as the client reads. If the pieces exceed their budget, those of the slowest readers are dropped, and their
//! responses fail. A client that keeps up is never dropped.

use std::collections::BTreeMap;
use std::error::Error;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::answer::BoxError;
use super::refusal_log::RepeatedWarnings;

/// Pieces up to this size are passed on as they are. It is thus about the most that a stalled response holds outside the budget.
pub(super) const CHUNK_BYTES: usize = 32 << 10;
/// A reader is slow once a piece has waited this long, and it has read less than [`SLOW_BYTES_PER_SECOND`] of it. So is one
/// that has taken nothing for this long, because socket buffers make any reader look fast at first.
const GRACE: Duration = Duration::from_secs(1);
const SLOW_BYTES_PER_SECOND: f64 = (1 << 20) as f64;
/// How often to look for slow readers while memory is short.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Reservations up to this size have a queue of their own, so that they do not wait behind large ones.
const SMALL_RESERVATION_BYTES: u64 = 1 << 20;

/// The memory for responses that are being built or sent. Clones share it.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct ResponseBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    limit_bytes: u64,
    state: Mutex<State>,
    /// The turns of the reservations that wait. These locks are fair.
    small_queue: tokio::sync::Mutex<()>,
    large_queue: tokio::sync::Mutex<()>,
    released: Notify,
    exceeded: Notify,
    warnings: RepeatedWarnings,
}

#[derive(Debug, Default)]
struct State {
    /// The pieces and the reservations together.
    used_bytes: u64,
    /// Pieces and reservations are numbered in the order in which they were made.
    last_id: u64,
    pieces: BTreeMap<u64, Piece>,
    reservation_bytes: BTreeMap<u64, u64>,
}

#[derive(Debug)]
struct Piece {
    /// The whole piece counts until its last chunk is taken, because it is one allocation.
    total_bytes: u64,
    unsent: Bytes,
    since: Instant,
    last_read_at: Instant,
}

impl Piece {
    /// How many bytes per second the client has read, if that makes it slow.
    fn slow_rate(&self, now: Instant) -> Option<f64> {
        let waited = now.duration_since(self.since);
        let sent_bytes = self.total_bytes - self.unsent.len() as u64;
        let rate = sent_bytes as f64 / waited.as_secs_f64();
        let has_stalled = now.duration_since(self.last_read_at) >= GRACE;
        if has_stalled || (waited >= GRACE && rate < SLOW_BYTES_PER_SECOND) { Some(rate) } else { None }
    }
}

/// How an HTTP/2 stream is reset if its reader is dropped.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnDrop {
    /// gRPC clients report `RESOURCE_EXHAUSTED`.
    Refuse,
    /// They report `INTERNAL`, after which etcd's clients resume a watch.
    InviteRetry,
}

impl ResponseBudget {
    /// A budget of this size. Something must run [`enforce`](Self::enforce).
    pub fn new(limit_bytes: u64) -> Self {
        Self(Arc::new(Shared {
            limit_bytes,
            state: Mutex::default(),
            small_queue: tokio::sync::Mutex::new(()),
            large_queue: tokio::sync::Mutex::new(()),
            released: Notify::new(),
            exceeded: Notify::new(),
            warnings: RepeatedWarnings::default(),
        }))
    }

    /// How many bytes are in use.
    pub fn used_bytes(&self) -> u64 {
        self.0.state.lock().used_bytes
    }

    /// Counts the large pieces of `body` against this budget.
    pub fn track<B>(&self, body: B, on_drop: OnDrop) -> TrackedBody<B> {
        TrackedBody { inner: body, budget: self.clone(), piece_id: None, on_drop }
    }

    /// Waits until `bytes` are free for building a response, and drops slow readers to free them. A request for more than the
    /// whole budget gets all of it. This may be cancelled.
    ///
    /// Once it has its turn, it waits only for the memory that was in use by then. Otherwise a stream of other responses could
    /// delay it forever.
    pub async fn reserve(&self, bytes: u64) -> ResponseReservation {
        let queue = if bytes <= SMALL_RESERVATION_BYTES { &self.0.small_queue } else { &self.0.large_queue };
        let _turn = queue.lock().await;
        let bytes = bytes.min(self.0.limit_bytes);
        let last_awaited_id = self.0.state.lock().last_id;
        loop {
            let released = pin!(self.0.released.notified());
            if let Some(reservation) = self.try_reserve(bytes, last_awaited_id) {
                return reservation;
            }
            // Readers become slow without any event.
            let _ = timeout(CHECK_INTERVAL, released).await;
        }
    }

    /// Drops slow readers whenever the budget is exceeded. This never returns.
    pub async fn enforce(&self) {
        loop {
            self.0.exceeded.notified().await;
            while self.used_bytes() > self.0.limit_bytes {
                self.drop_excess();
                sleep(CHECK_INTERVAL).await;
            }
        }
    }

    fn drop_excess(&self) {
        let mut state = self.0.state.lock();
        let excess_bytes = state.used_bytes.saturating_sub(self.0.limit_bytes);
        let slowest = state.slowest_pieces(excess_bytes, u64::MAX);
        let dropped: Vec<Piece> = slowest.ids.into_iter().filter_map(|id| state.remove(id)).collect();
        drop(state);
        self.report_dropped(&dropped);
    }

    /// Drops slow readers only if that is enough to make the reservation fit.
    fn try_reserve(&self, bytes: u64, last_awaited_id: u64) -> Option<ResponseReservation> {
        let mut state = self.0.state.lock();
        let mut dropped = Vec::new();
        if state.used_bytes + bytes > self.0.limit_bytes {
            let excess_bytes =
                (state.bytes_up_to(last_awaited_id) + bytes).saturating_sub(self.0.limit_bytes);
            let slowest = state.slowest_pieces(excess_bytes, last_awaited_id);
            if slowest.bytes < excess_bytes {
                return None;
            }
            dropped.extend(slowest.ids.into_iter().filter_map(|id| state.remove(id)));
        }
        let id = state.charge(bytes);
        state.reservation_bytes.insert(id, bytes);
        drop(state);
        self.report_dropped(&dropped);
        Some(ResponseReservation { budget: self.clone(), id })
    }

    fn report_dropped(&self, dropped: &[Piece]) {
        if dropped.is_empty() {
            return;
        }
        self.0.released.notify_waiters();
        if let Some(suppressed) = self.0.warnings.admit("", "") {
            tracing::warn!(
                responses = dropped.len(),
                limit_bytes = self.0.limit_bytes,
                suppressed,
                "unsent responses have used up their memory: dropping those of the slowest clients"
            );
        }
    }

    /// Stores a piece that already exists, so it counts even if it does not fit.
    fn hold(&self, bytes: Bytes) -> u64 {
        let mut state = self.0.state.lock();
        let total_bytes = bytes.len() as u64;
        let id = state.charge(total_bytes);
        let now = Instant::now();
        state.pieces.insert(id, Piece { total_bytes, unsent: bytes, since: now, last_read_at: now });
        if state.used_bytes > self.0.limit_bytes {
            self.0.exceeded.notify_one();
        }
        id
    }

    /// The next chunk of a piece, or `None` if it was dropped.
    fn next_chunk(&self, id: u64) -> Option<Chunk> {
        let mut state = self.0.state.lock();
        let Piece { unsent, last_read_at, .. } = state.pieces.get_mut(&id)?;
        *last_read_at = Instant::now();
        let shared = unsent.split_to(unsent.len().min(CHUNK_BYTES));
        let is_last = unsent.is_empty();
        drop(state);
        if is_last {
            self.release(id);
        }
        // A slice would keep the whole piece in memory.
        Some(Chunk { bytes: Bytes::copy_from_slice(&shared), is_last })
    }

    fn unsent_bytes(&self, id: u64) -> u64 {
        self.0.state.lock().pieces.get(&id).map_or(0, |piece| piece.unsent.len() as u64)
    }

    fn release(&self, id: u64) {
        let removed = self.0.state.lock().remove(id);
        if removed.is_some() {
            self.0.released.notify_waiters();
        }
    }
}

/// Pieces that may be dropped, and their total size.
#[derive(Default)]
struct SlowPieces {
    ids: Vec<u64>,
    bytes: u64,
}

impl State {
    /// Counts a new piece or reservation, and returns its id.
    fn charge(&mut self, bytes: u64) -> u64 {
        self.used_bytes += bytes;
        self.last_id += 1;
        self.last_id
    }

    fn bytes_up_to(&self, last_id: u64) -> u64 {
        let of_pieces: u64 = self.pieces.range(..=last_id).map(|(_, piece)| piece.total_bytes).sum();
        let of_reservations: u64 = self.reservation_bytes.range(..=last_id).map(|(_, bytes)| bytes).sum();
        of_pieces + of_reservations
    }

    /// Selects among the pieces up to `last_id`, slowest first, until they have `wanted_bytes` or no other is slow.
    fn slowest_pieces(&self, wanted_bytes: u64, last_id: u64) -> SlowPieces {
        let now = Instant::now();
        let pieces = self.pieces.range(..=last_id);
        let mut rates: Vec<(f64, u64)> =
            pieces.filter_map(|(id, piece)| Some((piece.slow_rate(now)?, *id))).collect();
        rates.sort_by(|(left, _), (right, _)| left.total_cmp(right));

        let mut slowest = SlowPieces::default();
        for (_, id) in rates {
            if slowest.bytes >= wanted_bytes {
                break;
            }
            slowest.ids.push(id);
            slowest.bytes += self.pieces[&id].total_bytes;
        }
        slowest
    }

    fn remove(&mut self, id: u64) -> Option<Piece> {
        let piece = self.pieces.remove(&id)?;
        self.used_bytes -= piece.total_bytes;
        Some(piece)
    }
}

struct Chunk {
    bytes: Bytes,
    is_last: bool,
}

/// Memory for a response that is being built. Drop it once the response is [tracked](ResponseBudget::track).
#[doc(hidden)]
#[derive(Debug)]
pub struct ResponseReservation {
    budget: ResponseBudget,
    id: u64,
}

impl Drop for ResponseReservation {
    fn drop(&mut self) {
        let mut state = self.budget.0.state.lock();
        let bytes = state.reservation_bytes.remove(&self.id).expect("only its owner removes a reservation");
        state.used_bytes -= bytes;
        drop(state);
        self.budget.0.released.notify_waiters();
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the response was dropped, because memory was short and its client read too slowly")]
struct ReaderDropped {
    /// hyper takes the code of the reset from this.
    #[source]
    reset: h2::Error,
}

/// A body whose large pieces count against a [`ResponseBudget`].
#[doc(hidden)]
#[derive(Debug)]
pub struct TrackedBody<B> {
    inner: B,
    budget: ResponseBudget,
    /// The piece that is being sent.
    piece_id: Option<u64>,
    on_drop: OnDrop,
}

impl<B> TrackedBody<B> {
    /// Begins the body with `first`, which counts from now on, and not only once the client is ready for it.
    #[must_use]
    pub fn starting_with(mut self, first: Bytes) -> Self {
        assert!(self.piece_id.is_none(), "the body has already begun");
        self.piece_id = Some(self.budget.hold(first));
        self
    }

    fn next_chunk(&mut self, id: u64) -> Result<Frame<Bytes>, BoxError> {
        let Some(chunk) = self.budget.next_chunk(id) else {
            let reason = match self.on_drop {
                OnDrop::Refuse => h2::Reason::ENHANCE_YOUR_CALM,
                OnDrop::InviteRetry => h2::Reason::INTERNAL_ERROR,
            };
            return Err(ReaderDropped { reset: reason.into() }.into());
        };
        self.piece_id = if chunk.is_last { None } else { Some(id) };
        Ok(Frame::data(chunk.bytes))
    }
}

impl<B> Drop for TrackedBody<B> {
    fn drop(&mut self) {
        if let Some(id) = self.piece_id {
            self.budget.release(id);
        }
    }
}

impl<B> Body for TrackedBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let body = self.get_mut();
        if let Some(id) = body.piece_id {
            return Poll::Ready(Some(body.next_chunk(id)));
        }
        let frame = match ready!(Pin::new(&mut body.inner).poll_frame(cx)) {
            Some(Ok(frame)) => frame,
            Some(Err(error)) => return Poll::Ready(Some(Err(error.into()))),
            None => return Poll::Ready(None),
        };
        let next = match frame.into_data() {
            Ok(bytes) if bytes.len() > CHUNK_BYTES => {
                let id = body.budget.hold(bytes);
                body.next_chunk(id)
            }
            Ok(bytes) => Ok(Frame::data(bytes)),
            Err(trailers) => Ok(trailers),
        };
        Poll::Ready(Some(next))
    }

    fn is_end_stream(&self) -> bool {
        self.piece_id.is_none() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let inner = self.inner.size_hint();
        let Some(id) = self.piece_id else { return inner };
        let unsent_bytes = self.budget.unsent_bytes(id);
        let mut hint = SizeHint::new();
        hint.set_lower(inner.lower() + unsent_bytes);
        // A piece that was dropped has no length, and must not make the response look complete.
        if let Some(upper) = inner.upper()
            && unsent_bytes > 0
        {
            hint.set_upper(upper + unsent_bytes);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use http_body_util::{BodyExt, Full};

    use super::*;

    const MIB: u64 = 1 << 20;

    fn content(bytes: u64) -> Bytes {
        (0..bytes).map(|number| (number % 251) as u8).collect()
    }

    /// A response of `mib` whose client has read this many chunks.
    async fn response(budget: &ResponseBudget, mib: u64, chunks: usize) -> TrackedBody<Full<Bytes>> {
        let mut body = budget.track(Full::new(vec![0; (mib * MIB) as usize].into()), OnDrop::Refuse);
        for _ in 0..chunks {
            body.frame().await.unwrap().unwrap();
        }
        body
    }

    #[tokio::test]
    async fn a_response_arrives_whole_and_then_counts_no_more() {
        let budget = ResponseBudget::new(1);
        for bytes in [0, 1, CHUNK_BYTES as u64, CHUNK_BYTES as u64 + 1, 3 * CHUNK_BYTES as u64] {
            let body = budget.track(Full::new(content(bytes)), OnDrop::Refuse).starting_with(content(7));
            assert_eq!(body.size_hint().exact(), Some(7 + bytes));
            assert_eq!(body.collect().await.unwrap().to_bytes(), [content(7), content(bytes)].concat());
            assert_eq!(budget.used_bytes(), 0);
        }
    }

    #[tokio::test]
    async fn a_client_that_leaves_frees_its_memory() {
        let budget = ResponseBudget::new(MIB);
        let body = response(&budget, 1, 1).await;
        assert_eq!(budget.used_bytes(), MIB);
        drop(body);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn only_as_many_slow_readers_are_dropped_as_necessary_and_the_slowest_first() {
        let budget = ResponseBudget::new(2 * MIB);
        let faster = response(&budget, 1, 3).await;
        let mut slowest = response(&budget, 1, 1).await;
        let slower = response(&budget, 1, 2).await;
        let _ = timeout(10 * GRACE, budget.enforce()).await;

        assert!(!slowest.is_end_stream() && slowest.size_hint().exact().is_none());
        let error = slowest.frame().await.unwrap().unwrap_err();
        let reset = error.source().unwrap().downcast_ref::<h2::Error>().unwrap();
        assert_eq!(reset.reason(), Some(h2::Reason::ENHANCE_YOUR_CALM));
        assert!(faster.collect().await.is_ok() && slower.collect().await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_reservation_waits_for_a_fast_reader_but_displaces_it_once_it_stalls() {
        let budget = ResponseBudget::new(8 * MIB);
        let mut reader = response(&budget, 8, 1).await;
        let mut reserving = pin!(budget.reserve(MIB));
        for _ in 0..200 {
            reader.frame().await.unwrap().unwrap();
            assert!(timeout(Duration::from_millis(10), &mut reserving).await.is_err());
        }

        let reservation = reserving.await;
        assert!(reader.collect().await.is_err());
        assert!(budget.reserve(u64::MAX).now_or_never().is_none());
        drop(reservation);
        assert!(budget.reserve(u64::MAX).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_reservation_is_not_starved_by_later_responses() {
        let budget = ResponseBudget::new(2 * MIB);
        let earlier = response(&budget, 2, 1).await;
        let mut reserving = pin!(budget.reserve(MIB));
        assert!((&mut reserving).now_or_never().is_none());
        let _later = response(&budget, 2, 1).await;
        earlier.collect().await.unwrap();
        assert!(reserving.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_reservation_that_waits_drops_nobody_in_vain_and_lets_small_ones_pass() {
        let budget = ResponseBudget::new(8 * MIB);
        let paused = response(&budget, 1, 1).await;
        let _building = budget.reserve(5 * MIB).await;
        let mut waiting = pin!(budget.reserve(5 * MIB));
        assert!(timeout(10 * GRACE, &mut waiting).await.is_err());
        assert!(budget.reserve(MIB).now_or_never().is_some());
        assert!(paused.collect().await.is_ok());
    }
}
