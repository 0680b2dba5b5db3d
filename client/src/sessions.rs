//! The pool of client sessions in which a [`Client`](crate::Client) writes.
//!
//! A session carries one write at a time, so the client opens as many as it has concurrent writes, and reuses
//! them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::Epoch;

/// A session that has been idle for this long is not reused, because it may have expired on the nodes.
const MAX_IDLE: Duration = Duration::from_secs(30 * 60);
/// If the cluster does not support sessions, the client checks again after this time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The sessions that no write is using.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<SessionPool>);

#[derive(Default)]
struct SessionPool {
    free: Vec<Session>,
    /// Until then, the client writes without sessions.
    unsupported_until: Option<Instant>,
}

struct Session {
    id: String,
    epoch: Epoch,
    /// The number of its last write.
    last_number: u64,
    last_used: Instant,
}

/// A session that is lent to one write, and returns to the pool when this is dropped. It is empty if the
/// cluster does not support sessions.
pub(crate) struct SessionInUse<'a> {
    session: Option<Session>,
    sessions: &'a Sessions,
}

impl Sessions {
    /// Lends a free session, or returns `None` if one must be opened first. If the cluster recently did not
    /// support sessions, the write goes without one, unless one `is_required`. Sessions from before `epoch`
    /// belong to a replaced cluster, and are not reused.
    pub(crate) fn lend(&self, is_required: bool, epoch: Epoch) -> Option<SessionInUse<'_>> {
        let mut pool = self.0.lock();
        let now = Instant::now();
        if !is_required && pool.unsupported_until.is_some_and(|until| now < until) {
            return Some(SessionInUse { session: None, sessions: self });
        }
        // The last session in the list was returned most recently. If it is too old, discard them all.
        let session =
            pool.free.pop().filter(|session| now < session.last_used + MAX_IDLE && session.epoch >= epoch);
        if session.is_none() {
            pool.free.clear();
        }
        session.map(|session| SessionInUse { session: Some(session), sessions: self })
    }

    /// Lends the session `id`, which the nodes have just opened.
    pub(crate) fn opened(&self, id: String, epoch: Epoch) -> SessionInUse<'_> {
        SessionInUse {
            session: Some(Session { id, epoch, last_number: 0, last_used: Instant::now() }),
            sessions: self,
        }
    }

    /// Records that the cluster does not support sessions, for this `reason`.
    pub(crate) fn record_unsupported(&self, reason: &str) {
        let now = Instant::now();
        // If several concurrent writes find this out, only the first one warns.
        if self.0.lock().unsupported_until.replace(now + RECHECK_INTERVAL).is_none_or(|until| until <= now) {
            tracing::warn!(
                reason,
                "the client is writing without a session, so it cannot retry a write that gets no response"
            );
        }
    }
}

impl SessionInUse<'_> {
    pub(crate) fn is_open(&self) -> bool {
        self.session.is_some()
    }

    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.session.as_ref().map(|session| session.epoch)
    }

    /// Returns the path for the next write, with a new sequence number. If an earlier write is still in
    /// flight, it takes effect before this one or never.
    pub(crate) fn next_write(&mut self) -> String {
        match &mut self.session {
            Some(Session { id, last_number, last_used, .. }) => {
                *last_number += 1;
                *last_used = Instant::now();
                format!("write?session={id}&number={last_number}")
            }
            None => "write".to_owned(),
        }
    }

    /// Discards a session that the nodes have forgotten, so that it does not return to the pool.
    pub(crate) fn end(&mut self) {
        self.session = None;
    }
}

impl Drop for SessionInUse<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.session.take() {
            self.sessions.0.lock().free.push(session);
        }
    }
}
