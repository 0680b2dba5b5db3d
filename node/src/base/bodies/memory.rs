//! Accounts for the memory of incoming request bodies, and evicts slow ones when others need it.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use openraft_engine::Timestamp;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A body that lags this far behind the minimum rate is evicted if another one needs its memory.
const EVICTABLE_LAG: Duration = Duration::from_secs(1);

/// Reserves bytes of the node's budget until the result is dropped, or returns why it cannot.
pub(crate) type Reserve<'a> = &'a (dyn Fn(u64) -> Result<Box<dyn Send>, String> + Sync);

/// The memory for all bodies of a node.
pub(crate) struct BodyMemory {
    /// How many bytes of the budget they may take together.
    share: u64,
    /// How many bytes they may hold together. A single body may exceed it. Bytes beyond the share are not charged to
    /// the budget.
    limit: u64,
    holders: Mutex<Holders>,
}

#[derive(Default)]
struct Holders {
    last_number: u64,
    by_number: BTreeMap<u64, Holder>,
    /// The sum of their bytes.
    bytes: u64,
}

struct Holder {
    bytes: u64,
    /// The time up to which the body has kept up with the minimum rate.
    on_pace_until: Timestamp,
    _reserved: Box<dyn Send>,
    /// Dropping this evicts the body.
    evict_on_drop: oneshot::Sender<()>,
}

impl Holders {
    fn remove(&mut self, number: u64) -> Option<Holder> {
        self.by_number.remove(&number).inspect(|holder| self.bytes -= holder.bytes)
    }

    /// Evicts the body that lags furthest behind, if it lags by at least [`EVICTABLE_LAG`]. Returns whether it did.
    fn evict_slowest(&mut self, now: Timestamp) -> bool {
        let slowest = self.by_number.iter().map(|(number, holder)| (holder.on_pace_until, *number)).min();
        let Some((on_pace_until, number)) = slowest else { return false };
        now.since(on_pace_until) >= EVICTABLE_LAG && self.remove(number).is_some()
    }
}

impl BodyMemory {
    pub(crate) fn new(share: u64) -> Self {
        Self { share, limit: share, holders: Mutex::default() }
    }

    /// Lets the bodies hold `bytes` even if their share is smaller.
    pub(super) fn at_least(self, bytes: u64) -> Self {
        Self { limit: self.limit.max(bytes), ..self }
    }
}

/// The memory that one body holds. It is released on drop.
pub(super) struct Upload<'a> {
    memory: &'a BodyMemory,
    reserve: Reserve<'a>,
    /// Its number among the holders, and the other end of [`Holder::evict_on_drop`].
    held: Option<(u64, oneshot::Receiver<()>)>,
}

impl<'a> Upload<'a> {
    pub(super) fn new(memory: &'a BodyMemory, reserve: Reserve<'a>) -> Self {
        Self { memory, reserve, held: None }
    }

    /// Sets the body's total to `bytes`. It has kept up with the minimum rate until `on_pace_until`.
    ///
    /// # Errors
    /// Fails with the reason if there is not enough memory. The caller must then call [`release`](Self::release).
    pub(super) fn hold(
        &mut self,
        bytes: u64,
        on_pace_until: Timestamp,
        now: Timestamp,
    ) -> Result<(), String> {
        let limit = self.memory.limit;
        let mut holders = self.memory.holders.lock();
        let earlier = self
            .held
            .as_ref()
            .and_then(|(number, _)| Some((*number, holders.remove(*number)?.evict_on_drop)));
        while holders.bytes > 0 && holders.bytes + bytes > limit {
            if !holders.evict_slowest(now) {
                return Err(format!(
                    "other incoming requests are using {} of the {limit} bytes of memory available for \
                     request bodies: retry later, or raise memory_budget_bytes",
                    holders.bytes
                ));
            }
        }
        let reserved = (self.reserve)(bytes.min(self.memory.share.saturating_sub(holders.bytes)))?;
        let (number, evict_on_drop) = earlier.unwrap_or_else(|| {
            let (evict_on_drop, evicted) = oneshot::channel();
            holders.last_number += 1;
            self.held = Some((holders.last_number, evicted));
            (holders.last_number, evict_on_drop)
        });
        holders.bytes += bytes;
        holders.by_number.insert(number, Holder { bytes, on_pace_until, _reserved: reserved, evict_on_drop });
        Ok(())
    }

    /// Releases the body's memory.
    pub(super) fn release(&mut self) {
        if let Some((number, _)) = self.held.take() {
            self.memory.holders.lock().remove(number);
        }
    }

    /// Completes when another body has taken this one's memory.
    pub(super) async fn evicted(&mut self) {
        match &mut self.held {
            Some((_, evicted)) => drop(evicted.await),
            None => pending().await,
        }
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        self.release();
    }
}
