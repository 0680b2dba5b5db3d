//! Tracks open connections, so that they can be closed when their CA is no longer trusted.
//!
//! TLS checks a certificate only in the handshake. Without this, a stolen key would work as long as its
//! connection lasts.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use super::authorities::{Authorities, Side};

/// The chain that the other side presented in a handshake, and the CAs that accepted it.
#[derive(Debug)]
pub(super) struct Accepted {
    chain: Vec<CertificateDer<'static>>,
    side: Side,
    by: Authorities,
    at: UnixTime,
}

impl Accepted {
    pub(super) fn now(chain: &[CertificateDer<'static>], side: Side, by: &Authorities) -> Self {
        Self { chain: chain.to_vec(), side, by: by.clone(), at: UnixTime::now() }
    }

    /// Whether these CAs would have accepted it too. The time is that of the handshake, so that expiry closes
    /// no connection: a cluster whose certificates have all expired keeps running.
    fn passes(&self, authorities: &Authorities) -> bool {
        authorities.include(&self.by) || authorities.verify(&self.chain, self.side, self.at).is_ok()
    }
}

#[derive(Debug)]
struct Watched {
    accepted: Accepted,
    withdrawn: AtomicBool,
    /// The tasks that wait to read and to write.
    waiting: [AtomicWaker; 2],
}

impl Watched {
    /// Withdraws trust if `authorities` would not accept the connection. Returns whether this call did so.
    fn withdraw_if_untrusted(&self, authorities: &Authorities) -> bool {
        let withdraws = !self.accepted.passes(authorities) && !self.withdrawn.swap(true, Ordering::SeqCst);
        if withdraws {
            self.waiting.iter().for_each(AtomicWaker::wake);
        }
        withdraws
    }
}

/// All open TLS connections, both incoming and outgoing.
#[derive(Debug, Default)]
pub(super) struct OpenConnections(Mutex<Open>);

#[derive(Debug, Default)]
struct Open {
    next_key: u64,
    connections: BTreeMap<u64, Arc<Watched>>,
    /// The CAs of the last [`keep_only`](OpenConnections::keep_only).
    trusted: Option<Authorities>,
}

impl OpenConnections {
    /// Watches a connection until the returned value is dropped.
    pub(super) fn add(self: &Arc<Self>, accepted: Accepted) -> Trust {
        let watched =
            Arc::new(Watched { accepted, withdrawn: AtomicBool::new(false), waiting: Default::default() });
        let mut open = self.0.lock();
        let key = open.next_key;
        let trusted = open.trusted.clone();
        open.next_key += 1;
        open.connections.insert(key, watched.clone());
        drop(open);
        // A handshake uses the CAs from when it started, and the other side can drag it out until after a
        // reload.
        if let Some(trusted) = trusted {
            watched.withdraw_if_untrusted(&trusted);
        }
        Trust { watched, key, all: self.clone() }
    }

    /// Makes the connections fail that `authorities` would not have accepted. Returns their number.
    pub(super) fn keep_only(&self, authorities: &Authorities) -> usize {
        let mut open = self.0.lock();
        open.trusted = Some(authorities.clone());
        let all: Vec<_> = open.connections.values().cloned().collect();
        drop(open);
        all.iter().filter(|watched| watched.withdraw_if_untrusted(authorities)).count()
    }

    /// Stops checking newly added connections, because the new CAs must not close any.
    pub(super) fn keep_all(&self) {
        self.0.lock().trusted = None;
    }
}

/// Which half of a connection is used.
#[derive(Clone, Copy)]
pub(super) enum Half {
    Read,
    Write,
}

/// The trust in the other side of one connection.
#[derive(Debug)]
pub(super) struct Trust {
    watched: Arc<Watched>,
    key: u64,
    all: Arc<OpenConnections>,
}

impl Trust {
    /// Polls `io` as long as the trust lasts. When it is withdrawn, a task that waits here is woken, and gets
    /// an error.
    pub(super) fn guard<T>(
        &self,
        half: Half,
        cx: &mut Context<'_>,
        io: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.check()?;
        let polled = io(cx);
        if polled.is_pending() {
            self.watched.waiting[half as usize].register(cx.waker());
            self.check()?;
        }
        polled
    }

    fn check(&self) -> io::Result<()> {
        if self.watched.withdrawn.load(Ordering::SeqCst) {
            let reason = "the CA that signed its certificate is no longer trusted";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        Ok(())
    }
}

impl Drop for Trust {
    fn drop(&mut self) {
        self.all.0.lock().connections.remove(&self.key);
    }
}
