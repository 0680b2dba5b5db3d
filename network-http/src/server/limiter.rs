//! Limits a server's connections. Some are reserved for peers, so that clients can never cut a node off from
//! its cluster, and some for probes and operators, so that a full node does not look dead.
//!
//! Only the first request shows whether a connection belongs to a client or a peer. Until then it is a
//! *newcomer*. If all connections are in use, the oldest newcomer is evicted for the next one. Newcomers at
//! the client and metrics addresses go first, because they cannot be peers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::role::Role;

/// The most connections that are reserved for peers. That is enough for sixteen peers: each needs up to six,
/// two of them for its dials, and one more during a snapshot.
const KEPT_FOR_PEERS_MAX: usize = 96;

/// The most connections that are reserved for probes and operators. Each serves one request.
const KEPT_FOR_OPERATORS_MAX: usize = 16;

/// How long an evicted newcomer may take to close.
const CLOSING: Duration = Duration::from_secs(1);

/// Decides which connections a server admits.
pub(super) struct ConnectionLimiter {
    max: usize,
    /// How many connections are reserved for peers.
    kept: usize,
    all: Arc<Semaphore>,
    for_clients: Arc<Semaphore>,
    for_operators: Arc<Semaphore>,
    newcomers: Mutex<Newcomers>,
    /// Whether reaching the limit has already been logged.
    has_warned: AtomicBool,
}

/// Keyed by connection number, so the oldest comes first.
#[derive(Default)]
struct Newcomers {
    last: u64,
    /// At the address that peers use.
    among_peers: BTreeMap<u64, Weak<ConnectionTicket>>,
    elsewhere: BTreeMap<u64, Weak<ConnectionTicket>>,
}

/// One connection's entry in the limiter. Dropping it releases the entry.
pub(super) struct ConnectionTicket {
    limiter: Arc<ConnectionLimiter>,
    number: u64,
    holder: Mutex<Holder>,
    /// Signals a newcomer to close, so that another connection can be admitted.
    eviction: Notify,
}

enum Holder {
    Newcomer,
    Client(#[allow(dead_code, reason = "held until the connection ends")] OwnedSemaphorePermit),
    Operator(#[allow(dead_code, reason = "held until the connection ends")] OwnedSemaphorePermit),
    Peer,
}

impl ConnectionLimiter {
    /// Allows `max` connections. A quarter of them, up to [`KEPT_FOR_PEERS_MAX`], are reserved for peers. A sixteenth, up
    /// to [`KEPT_FOR_OPERATORS_MAX`], are reserved for probes and operators.
    pub(super) fn new(max: usize) -> Arc<Self> {
        let kept = (max / 4).min(KEPT_FOR_PEERS_MAX);
        let kept_for_operators = (max / 16).min(KEPT_FOR_OPERATORS_MAX);
        Arc::new(Self {
            max,
            kept,
            all: Arc::new(Semaphore::new(max)),
            for_clients: Arc::new(Semaphore::new(max - kept - kept_for_operators)),
            for_operators: Arc::new(Semaphore::new(kept_for_operators)),
            newcomers: Mutex::default(),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Returns a future that runs `connection` once it is admitted, or `None` if the server is full and no
    /// newcomer can be evicted.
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
        let limiter = self.clone();
        let ticket = self.newcomer(address_serves);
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

    /// Evicts a newcomer for a connection at an address that serves this role. Returns whether there was one.
    fn close_oldest_newcomer(&self, address_serves: Role) -> bool {
        let mut newcomers = self.newcomers.lock();
        // A connection at an address for clients displaces a possible peer only if more of those wait than
        // peers need.
        let may_displace = address_serves == Role::Node || newcomers.among_peers.len() > self.kept;
        let oldest = match newcomers.elsewhere.pop_first() {
            None if may_displace => newcomers.among_peers.pop_first(),
            oldest => oldest,
        };
        // Dropping a ticket takes this lock.
        drop(newcomers);
        let Some(ticket) = oldest.and_then(|(_, ticket)| ticket.upgrade()) else { return false };
        ticket.eviction.notify_one();
        true
    }

    fn warn_once(&self, message: &str) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(limit = self.max, "{message}");
        }
    }
}

impl ConnectionTicket {
    /// Counts the connection as a client's. Returns `false` if clients are at their limit.
    pub(super) fn claim_for_client(&self) -> bool {
        let mut holder = self.holder.lock();
        if let Holder::Newcomer | Holder::Operator(_) = *holder {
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

    /// Takes one of the connections for probes and operators, if one is free. The connection is then safe from eviction.
    pub(super) fn try_claim_for_operator(&self) {
        let mut holder = self.holder.lock();
        if let Holder::Newcomer = *holder
            && let Ok(permit) = self.limiter.for_operators.clone().try_acquire_owned()
        {
            *holder = Holder::Operator(permit);
            self.forget_newcomer();
        }
    }

    /// Counts the connection as a peer's, so it is never evicted and does not count against the clients'
    /// limit.
    pub(super) fn claim_for_peer(&self) {
        *self.holder.lock() = Holder::Peer;
        self.forget_newcomer();
    }

    /// Completes when this newcomer has been evicted and must close.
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
    fn clients_leave_six_connections_for_each_of_sixteen_peers_and_sixteen_for_operators() {
        assert_eq!(ConnectionLimiter::new(800).for_clients.available_permits(), 800 - 6 * 16 - 16);
    }

    #[test]
    fn an_operator_is_not_evicted_but_cannot_take_more_than_the_reserve() {
        let limiter = ConnectionLimiter::new(16);
        let tickets = [Role::Node; 2].map(|serves| limiter.newcomer(serves));
        for ticket in &tickets {
            ticket.try_claim_for_operator();
        }
        assert!(limiter.close_oldest_newcomer(Role::Node));
        assert_eq!(tickets.map(|ticket| ticket.evicted().now_or_never().is_some()), [false, true]);
    }
}
