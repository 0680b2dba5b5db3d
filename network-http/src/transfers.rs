//! The limits and progress of the snapshots that a node sends and receives.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft_engine::HumanTime;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

/// How often the progress of a transfer is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// With a limited rate, a chunk is at most what may be sent in this time, so that other messages do not wait
/// long for it.
const CHUNK_TIME: Duration = Duration::from_millis(20);
const MIN_CHUNK_BYTES: u64 = 16 * 1024;

/// The limits for the snapshots that a node exchanges with its peers.
///
/// Later releases may add limits. So begin with the defaults, and change what you need:
///
/// ```
/// let mut limits = openraft_network_http::SnapshotLimits::default();
/// limits.max_bytes_per_second = Some(10 << 20);
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SnapshotLimits {
    /// How many snapshots this node sends at the same time. Default 4, at least 1. Others wait.
    pub max_sending: usize,
    /// How many snapshots this node receives at the same time. Default 4, at least 1. Other senders are asked
    /// to retry later, before they open their snapshot.
    pub max_receiving: usize,
    /// How many bytes per second this node sends, for all its snapshots together. At least 64 KiB.
    /// The default, `None`, sends as fast as the link and the receiver allow.
    pub max_bytes_per_second: Option<u64>,
    /// How long after a break the transfer of a snapshot can continue where it was. Default 5 minutes. The
    /// receiver keeps what it has for this long, and the sender tries for this long to reach it again.
    pub resume_within: Duration,
    /// How many bytes of interrupted transfers a receiver keeps. Default 64 GiB. What does not fit is deleted
    /// immediately, and its transfer starts over.
    pub max_kept_bytes: u64,
}

impl Default for SnapshotLimits {
    fn default() -> Self {
        Self {
            max_sending: 4,
            max_receiving: 4,
            max_bytes_per_second: None,
            resume_within: Duration::from_secs(300),
            max_kept_bytes: 64 << 30,
        }
    }
}

/// The snapshots that a node sends and receives, with their limits. Clones are handles to the same value.
/// Give one value to the network ([`HttpNetwork::with_transfers`](crate::HttpNetwork::with_transfers)) and to
/// the server ([`RaftSlot::with_transfers`](crate::RaftSlot::with_transfers)) of a node.
#[derive(Clone, Debug)]
pub struct SnapshotTransfers(Arc<SharedTransfers>);

#[derive(Debug)]
struct SharedTransfers {
    limits: SnapshotLimits,
    sending: Arc<Semaphore>,
    receiving: Arc<Semaphore>,
    kept_bytes: AtomicU64,
    state: Mutex<TransfersState>,
}

// Programs of 0.2.0 may pass `SnapshotTransfers` to `catch_unwind`.
impl RefUnwindSafe for SharedTransfers {}

#[derive(Debug, Default)]
struct TransfersState {
    last: u64,
    under_way: BTreeMap<u64, (SnapshotTransfer, Instant)>,
    totals: SnapshotTotals,
    /// When the next chunk may be sent.
    next_chunk: Option<Instant>,
}

/// A snapshot on its way to a peer, or from one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotTransfer {
    /// The id of the other node.
    pub peer: String,
    /// The group to which the snapshot belongs.
    pub group: u64,
    /// Whether this node sends the snapshot. Otherwise it receives it.
    pub sends: bool,
    /// The id of the snapshot.
    pub snapshot_id: String,
    /// How many bytes were sent or have arrived.
    pub bytes: u64,
    /// The length of the snapshot in bytes, or 0 if it is generated while it is sent.
    pub length: u64,
    /// How often the connection broke.
    pub breaks: u64,
    /// Whether the connection is broken at present.
    pub broken: bool,
    /// How long ago the transfer began.
    pub age: Duration,
}

/// The sums of all transfers since the node was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotTotals {
    /// How many snapshots were sent completely and accepted by their receivers.
    pub sent: u64,
    /// How many snapshots were received whole.
    pub received: u64,
    /// How many transfers were given up, in either direction.
    pub given_up: u64,
    /// How often the connection of a transfer broke.
    pub breaks: u64,
    /// How many bytes of snapshots were sent. What was lost in a break is counted again when it is sent
    /// again.
    pub bytes_sent: u64,
    /// How many bytes of snapshots were received.
    pub bytes_received: u64,
}

impl Default for SnapshotTransfers {
    fn default() -> Self {
        Self::new(SnapshotLimits::default())
    }
}

impl SnapshotTransfers {
    /// Creates a tracker that applies `limits` to all transfers.
    pub fn new(limits: SnapshotLimits) -> Self {
        Self(Arc::new(SharedTransfers {
            sending: semaphore(limits.max_sending),
            receiving: semaphore(limits.max_receiving),
            kept_bytes: AtomicU64::new(0),
            state: Mutex::default(),
            limits,
        }))
    }

    /// The limits.
    pub fn limits(&self) -> &SnapshotLimits {
        &self.0.limits
    }

    /// The transfers in progress, oldest first.
    pub fn list(&self) -> Vec<SnapshotTransfer> {
        let state = self.0.state.lock();
        let transfers = state.under_way.values();
        transfers
            .map(|(transfer, begun)| SnapshotTransfer { age: begun.elapsed(), ..transfer.clone() })
            .collect()
    }

    /// The sums since the node was started.
    pub fn totals(&self) -> SnapshotTotals {
        self.0.state.lock().totals
    }

    /// Waits until this node may send one more snapshot.
    pub(crate) async fn acquire_send_permit(&self) -> OwnedSemaphorePermit {
        self.0.sending.clone().acquire_owned().await.expect("these places are never closed")
    }

    /// Returns `None` if this node is at its limit of incoming snapshots.
    pub(crate) fn try_acquire_receive_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.0.receiving.clone().try_acquire_owned().ok()
    }

    /// Counts `bytes` of a broken transfer as kept, as long as the returned value exists. `None` if they do
    /// not fit.
    pub(crate) fn keep(&self, bytes: u64) -> Option<KeptBytes> {
        self.0
            .kept_bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |kept| {
                kept.checked_add(bytes).filter(|sum| *sum <= self.0.limits.max_kept_bytes)
            })
            .ok()?;
        Some(KeptBytes { transfers: self.clone(), bytes })
    }

    fn rate(&self) -> Option<u64> {
        self.0.limits.max_bytes_per_second.map(|rate| rate.max(openraft_adapters::LOWEST_RATE))
    }

    /// The chunk size that suits the rate limit, up to `max_bytes`.
    pub(crate) fn chunk_bytes(&self, max_bytes: u64) -> u64 {
        let Some(rate) = self.rate() else { return max_bytes };
        let by_rate = rate / 1000 * CHUNK_TIME.as_millis() as u64;
        by_rate.max(MIN_CHUNK_BYTES).min(max_bytes)
    }

    /// Waits until a chunk of `bytes` may be sent.
    pub(crate) async fn pace(&self, bytes: u64) {
        let Some(rate) = self.rate() else { return };
        let may_leave = {
            let mut state = self.0.state.lock();
            let now = Instant::now();
            let at = state.next_chunk.map_or(now, |next| next.max(now));
            state.next_chunk = Some(at + Duration::from_micros(bytes.saturating_mul(1_000_000) / rate));
            at
        };
        sleep_until(may_leave).await;
    }

    /// Starts tracking a transfer.
    pub(crate) fn begin(
        &self,
        peer: impl ToString,
        group: u64,
        direction: Direction,
        snapshot_id: &str,
        length: u64,
    ) -> Progress {
        let transfer = SnapshotTransfer {
            peer: peer.to_string(),
            group,
            sends: direction == Direction::Sending,
            snapshot_id: snapshot_id.to_owned(),
            bytes: 0,
            length: if length == openraft_adapters::UNKNOWN_LENGTH { 0 } else { length },
            breaks: 0,
            broken: false,
            age: Duration::ZERO,
        };
        let now = Instant::now();
        let mut state = self.0.state.lock();
        state.last += 1;
        let number = state.last;
        state.under_way.insert(number, (transfer, now));
        Progress { transfers: self.clone(), number, logged: now }
    }
}

fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits.clamp(1, Semaphore::MAX_PERMITS)))
}

/// What this node does with a snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Sending,
    Receiving,
}

/// See [`SnapshotTransfers::keep`].
#[derive(Debug)]
pub(crate) struct KeptBytes {
    transfers: SnapshotTransfers,
    bytes: u64,
}

impl Drop for KeptBytes {
    fn drop(&mut self) {
        self.transfers.0.kept_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Tracks the progress of one transfer. If it is dropped without an outcome, its task was cancelled.
#[derive(Debug)]
pub(crate) struct Progress {
    transfers: SnapshotTransfers,
    number: u64,
    logged: Instant,
}

impl Progress {
    /// `bytes` more were sent or received; the transfer is at `offset`.
    pub(crate) fn advance(&mut self, offset: u64, bytes: u64) {
        let mut state = self.transfers.0.state.lock();
        let Some((transfer, begun)) = state.under_way.get_mut(&self.number) else { return };
        transfer.bytes = offset;
        transfer.broken = false;
        if self.logged.elapsed() >= LOG_INTERVAL {
            self.logged = Instant::now();
            let SnapshotTransfer { peer, group, snapshot_id, length, breaks, .. } = &*transfer;
            let length = Some(*length).filter(|length| *length > 0);
            let percent = length.map(|length| (offset as f64 * 100.0 / length as f64) as u64);
            let message = if transfer.sends { "sending a snapshot" } else { "receiving a snapshot" };
            let time = HumanTime(begun.elapsed());
            tracing::info!(
                peer, snapshot = snapshot_id, percent, bytes = offset, length, breaks, %time, group,
                "{message}"
            );
        }
        let sum =
            if transfer.sends { &mut state.totals.bytes_sent } else { &mut state.totals.bytes_received };
        *sum += bytes;
    }

    /// The connection broke.
    pub(crate) fn broke(&self) {
        let mut state = self.transfers.0.state.lock();
        state.totals.breaks += 1;
        if let Some((transfer, _)) = state.under_way.get_mut(&self.number) {
            transfer.breaks += 1;
            transfer.broken = true;
        }
    }

    /// Records that the transfer was abandoned.
    pub(crate) fn given_up(self, reason: &dyn fmt::Display) {
        self.end(reason);
    }

    fn end(&self, reason: &dyn fmt::Display) {
        let mut state = self.transfers.0.state.lock();
        let Some((transfer, _)) = state.under_way.remove(&self.number) else { return };
        state.totals.given_up += 1;
        drop(state);
        let SnapshotTransfer { peer, group, snapshot_id, bytes, length, sends, .. } = transfer;
        let message = if sends { "stopped sending a snapshot" } else { "stopped receiving a snapshot" };
        tracing::info!(peer, snapshot = snapshot_id, bytes, length, %reason, group, "{message}");
    }

    /// The whole snapshot has arrived.
    pub(crate) fn done(self) {
        let mut state = self.transfers.0.state.lock();
        let Some((transfer, begun)) = state.under_way.remove(&self.number) else { return };
        let SnapshotTransfer { peer, group, snapshot_id, bytes, length, breaks, sends, .. } = transfer;
        let length = length.max(bytes);
        if sends {
            state.totals.sent += 1;
        } else {
            state.totals.received += 1;
        }
        drop(state);
        let message = if sends { "a snapshot was sent" } else { "a snapshot was received" };
        tracing::info!(
            peer, snapshot = snapshot_id, length, breaks, time = %HumanTime(begun.elapsed()), group, "{message}"
        );
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.end(&"this node is no longer the leader, or is stopping");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_on_limits_states_the_defaults() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/limits.md");
        let page = std::fs::read_to_string(path).unwrap();
        let SnapshotLimits {
            max_sending,
            max_receiving,
            max_bytes_per_second,
            resume_within,
            max_kept_bytes,
        } = SnapshotLimits::default();
        let rate = max_bytes_per_second.map_or("none".to_owned(), |rate| rate.to_string());
        let rows = [
            format!("| `max_sending` | {max_sending} |"),
            format!("| `max_receiving` | {max_receiving} |"),
            format!("| `max_bytes_per_second` | {rate} |"),
            format!("| `resume_within` | {} minutes |", resume_within.as_secs() / 60),
            format!("| `max_kept_bytes` | {max_kept_bytes} |"),
        ];
        for row in rows {
            assert!(page.contains(&row), "{row}");
        }
    }

    #[test]
    fn what_is_kept_stays_within_the_limit_and_makes_room_when_it_goes() {
        let limits = SnapshotLimits { max_kept_bytes: 10, ..SnapshotLimits::default() };
        let transfers = SnapshotTransfers::new(limits);
        let six = transfers.keep(6).unwrap();
        assert!(transfers.keep(5).is_none());
        let _four = transfers.keep(4).unwrap();
        drop(six);
        assert!(transfers.keep(6).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn chunks_leave_at_the_rate_of_the_limit_however_many_transfers_there_are() {
        let limits = SnapshotLimits { max_bytes_per_second: Some(1_000_000), ..SnapshotLimits::default() };
        let transfers = SnapshotTransfers::new(limits);
        assert_eq!(transfers.chunk_bytes(1 << 20), 20_000);
        let begun = Instant::now();
        let one = async {
            for _ in 0..100 {
                transfers.pace(20_000).await;
            }
        };
        let other = async {
            for _ in 0..100 {
                transfers.pace(10_000).await;
            }
        };
        tokio::join!(one, other);
        let took = begun.elapsed();
        assert!((2_950..=3_100).contains(&took.as_millis()), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_is_listed_until_it_is_done_or_given_up() {
        let transfers = SnapshotTransfers::default();
        let mut sent = transfers.begin(2, 0, Direction::Sending, "T1-N1-5", 100);
        let received = transfers.begin(3, 0, Direction::Receiving, "T1-N3-7", 50);
        sent.advance(40, 40);
        sent.broke();
        let [first, _] = &transfers.list()[..] else { panic!("{:?}", transfers.list()) };
        assert_eq!((first.bytes, first.breaks, first.broken), (40, 1, true));
        sent.advance(100, 70);
        sent.done();
        drop(received);
        assert_eq!(transfers.list(), []);
        let SnapshotTotals { sent, received, given_up, breaks, bytes_sent, .. } = transfers.totals();
        assert_eq!((sent, received, given_up, breaks, bytes_sent), (1, 0, 1, 1, 110));
    }
}
