//! `Sessions`: the client sessions in which a [`Client`](crate::Client) writes.
//!
//! A session is for one write at a time, so the client opens as many as it has writes at the same time, and
//! uses them again.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::Epoch;

/// After this time without a write, a session is not used again, because it may have expired on the nodes.
const MAX_IDLE: Duration = Duration::from_secs(30 * 60);
/// If the cluster has no sessions, the client asks again after this time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The sessions that no write uses now.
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

/// A session while a write uses it; none if the cluster has no sessions. It can be used again when this is
/// dropped.
pub(crate) struct SessionInUse<'a> {
    session: Option<Session>,
    sessions: &'a Sessions,
}

impl Sessions {
    /// `None` if a session must be opened first. Unless one `is_required`, the write goes without if the
    /// cluster has lately had none. Sessions from before this `epoch` are of a cluster that was replaced.
    pub(crate) fn lend(&self, is_required: bool, epoch: Epoch) -> Option<SessionInUse<'_>> {
        let mut pool = self.0.lock();
        let now = Instant::now();
        if !is_required && pool.unsupported_until.is_some_and(|until| now < until) {
            return Some(SessionInUse { session: None, sessions: self });
        }
        // The last one was used last. If that was long ago, none of them may be used.
        let session =
            pool.free.pop().filter(|session| now < session.last_used + MAX_IDLE && session.epoch >= epoch);
        if session.is_none() {
            pool.free.clear();
        }
        session.map(|session| SessionInUse { session: Some(session), sessions: self })
    }

    /// The nodes have opened the session `id`.
    pub(crate) fn opened(&self, id: String, epoch: Epoch) -> SessionInUse<'_> {
        SessionInUse {
            session: Some(Session { id, epoch, last_number: 0, last_used: Instant::now() }),
            sessions: self,
        }
    }

    /// The cluster has no sessions, for this reason.
    pub(crate) fn record_unsupported(&self, reason: &str) {
        let now = Instant::now();
        // Writes that have asked at the same time warn once.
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

    /// The path for the next write. If an earlier write is still on its way, it takes effect before this one
    /// or never.
    pub(crate) fn next_write(&mut self) -> String {
        match &mut self.session {
            Some(Session { id, last_number, last_used, .. }) => {
                (*last_number, *last_used) = (*last_number + 1, Instant::now());
                format!("write?session={id}&number={last_number}")
            }
            None => "write".to_owned(),
        }
    }

    /// The nodes no longer know the session.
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
