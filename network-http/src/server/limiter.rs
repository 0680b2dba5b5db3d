//! Who may hold the connections of a server: a part of them is kept for peers, so that clients can never cut
//! a node off from its cluster.
//!
//! Whether a connection is a client's or a peer's shows with its first request. Until then it is a newcomer.
//! If all connections are in use, the oldest newcomer is closed to make room for the next one. Those at the
//! addresses for clients and metrics go first, because no peer is among them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::role::Role;

/// At most this many connections are kept for peers. That is enough for sixteen: a peer needs up to six, two
/// of them for its dials, and one more during a snapshot.
const KEPT_FOR_PEERS_MAX: usize = 96;

/// How long a newcomer that must make room may take to close.
const CLOSING: Duration = Duration::from_secs(1);

/// The connections that a server may have.
pub(super) struct ConnectionLimiter {
    max: usize,
    /// How many of them are for peers only.
    kept: usize,
    all: Arc<Semaphore>,
    for_clients: Arc<Semaphore>,
    newcomers: Mutex<Newcomers>,
    /// Whether the log already says that there is no room.
    has_warned: AtomicBool,
}

/// By number, the oldest first.
#[derive(Default)]
struct Newcomers {
    last: u64,
    /// At the address that peers use.
    among_peers: BTreeMap<u64, Weak<ConnectionTicket>>,
    elsewhere: BTreeMap<u64, Weak<ConnectionTicket>>,
}

/// The place of one connection, which is free again when this is dropped.
pub(super) struct ConnectionTicket {
    limiter: Arc<ConnectionLimiter>,
    number: u64,
    holder: Mutex<Holder>,
    /// Tells a newcomer that another connection needs its place.
    eviction: Notify,
}

enum Holder {
    Newcomer,
    Client(#[allow(dead_code, reason = "held until the connection ends")] OwnedSemaphorePermit),
    Peer,
}

impl ConnectionLimiter {
    /// Places for `max` connections. A quarter of them is for peers only, up to [`KEPT_FOR_PEERS_MAX`].
    pub(super) fn new(max: usize) -> Arc<Self> {
        let kept = (max / 4).min(KEPT_FOR_PEERS_MAX);
        Arc::new(Self {
            max,
            kept,
            all: Arc::new(Semaphore::new(max)),
            for_clients: Arc::new(Semaphore::new(max - kept)),
            newcomers: Mutex::default(),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Runs `connection` in a place of its own, as soon as one is free. Returns `None` if nobody makes room
    /// for it.
    pub(super) fn occupy<C, F>(
        self: &Arc<Self>,
        address_serves: Role,
        connection: C,
    ) -> Option<impl Future<Output = ()> + Send + use<C, F>>
    where
        C: FnOnce(Arc<ConnectionTicket>) -> F + Send,
        F: Future<Output = ()> + Send,
    {
        let free = self.all.clone().try_acquire_owned().ok();
        if free.is_none() && !self.close_oldest_newcomer(address_serves) {
            self.warn_once("all connections are in use; closing new ones (max_connections)");
            return None;
        }
        let (limiter, ticket) = (self.clone(), self.newcomer(address_serves));
        Some(async move {
            let permit = match free {
                Some(permit) => Some(permit),
                None => timeout(CLOSING, limiter.all.clone().acquire_owned()).await.ok().and_then(Result::ok),
            };
            if permit.is_some() {
                connection(ticket).await;
            }
        })
    }

    fn newcomer(self: &Arc<Self>, address_serves: Role) -> Arc<ConnectionTicket> {
        let mut newcomers = self.newcomers.lock();
        newcomers.last += 1;
        let number = newcomers.last;
        let holder = Mutex::new(Holder::Newcomer);
        let ticket =
            Arc::new(ConnectionTicket { limiter: self.clone(), number, holder, eviction: Notify::new() });
        let queue =
            if address_serves == Role::Node { &mut newcomers.among_peers } else { &mut newcomers.elsewhere };
        queue.insert(number, Arc::downgrade(&ticket));
        ticket
    }

    /// Makes room for a connection at an address that serves this role. Returns whether a newcomer closes.
    fn close_oldest_newcomer(&self, address_serves: Role) -> bool {
        let mut newcomers = self.newcomers.lock();
        // A connection at an address for clients displaces a possible peer only if more of those wait than
        // peers need.
        let may_displace = address_serves == Role::Node || newcomers.among_peers.len() > self.kept;
        let oldest = match newcomers.elsewhere.pop_first() {
            None if may_displace => newcomers.among_peers.pop_first(),
            oldest => oldest,
        };
        // A place that is dropped takes the lock.
        drop(newcomers);
        let ticket = oldest.and_then(|(_, ticket)| ticket.upgrade());
        ticket.inspect(|ticket| ticket.eviction.notify_one()).is_some()
    }

    fn warn_once(&self, message: &str) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(limit = self.max, "{message}");
        }
    }
}

impl ConnectionTicket {
    /// The connection belongs to a client. Returns whether it may stay.
    pub(super) fn claim_for_client(&self) -> bool {
        let mut holder = self.holder.lock();
        if let Holder::Newcomer = *holder {
            let Ok(permit) = self.limiter.for_clients.clone().try_acquire_owned() else {
                self.limiter.warn_once(
                    "clients are using all connections that are not reserved for nodes (max_connections)",
                );
                return false;
            };
            *holder = Holder::Client(permit);
            self.limiter.has_warned.store(false, Ordering::Relaxed);
            self.forget_newcomer();
        }
        true
    }

    /// The connection belongs to a peer. So it stays, and counts for no client.
    pub(super) fn claim_for_peer(&self) {
        *self.holder.lock() = Holder::Peer;
        self.forget_newcomer();
    }

    /// Completes when this newcomer must close.
    pub(super) async fn evicted(&self) {
        self.eviction.notified().await;
        // Its first request may have come in the same moment.
        if !matches!(*self.holder.lock(), Holder::Newcomer) {
            std::future::pending().await
        }
    }

    /// How many connections the server may have.
    pub(super) fn max(&self) -> usize {
        self.limiter.max
    }

    fn forget_newcomer(&self) {
        let mut newcomers = self.limiter.newcomers.lock();
        newcomers.among_peers.remove(&self.number);
        newcomers.elsewhere.remove(&self.number);
    }
}

impl Drop for ConnectionTicket {
    fn drop(&mut self) {
        self.forget_newcomer();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn newcomers_at_the_address_for_peers_make_room_last() {
        use Role::{Monitor, Node, Operator};
        // What the addresses of the newcomers serve, the oldest first; that of the next connection; and who
        // makes room for it.
        for (waiting, next, expected) in [
            (&[Node, Monitor, Operator][..], Node, Some(1)),
            (&[Node, Operator], Operator, Some(1)),
            (&[Node, Node], Node, Some(0)),
            (&[Node, Node], Operator, None),
            (&[Node, Node, Node], Monitor, Some(0)),
        ] {
            let limiter = ConnectionLimiter::new(8);
            let held: Vec<_> = waiting.iter().map(|serves| limiter.newcomer(*serves)).collect();
            assert_eq!(limiter.close_oldest_newcomer(next), expected.is_some(), "{waiting:?} {next}");
            let closes = held.iter().position(|ticket| ticket.evicted().now_or_never().is_some());
            assert_eq!(closes, expected, "{waiting:?} {next}");
        }
    }

    #[test]
    fn clients_leave_six_connections_for_each_of_sixteen_peers() {
        assert_eq!(ConnectionLimiter::new(800).for_clients.available_permits(), 800 - 6 * 16);
    }
}
