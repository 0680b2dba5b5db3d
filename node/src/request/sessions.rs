//! The node's own client sessions, which let it retry a write after a leader change without applying it twice.
//!
//! A session is for one write at a time, so a node opens as many as it has concurrent writes to a group, and
//! reuses them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft_adapters::ClientSession;
use openraft_client::WriteError;
use openraft_engine::{ClusterId, Timestamp};
use parking_lot::Mutex;

use crate::base::deadline::{self, RETRY_PAUSE};
use crate::host::Host;

/// A session that has been idle for this long may have expired, so it is not used again.
const MAX_IDLE: Duration = Duration::from_secs(30 * 60);

/// A group's number and id.
pub(crate) type GroupName = (u64, Option<ClusterId>);

/// The idle sessions of each group, with when they were last used. The most recent comes last, so the others
/// can expire.
#[derive(Default)]
pub(crate) struct SessionPool(Mutex<BTreeMap<GroupName, Vec<(ClientSession, Timestamp)>>>);

/// Returns its session to the pool even if the caller is cancelled. The abandoned write then takes effect before
/// the session's next one, or never.
struct SessionGuard<'a> {
    pool: &'a SessionPool,
    group: GroupName,
    session: Option<(ClientSession, Timestamp)>,
}

impl Drop for SessionGuard<'_> {
    fn drop(&mut self) {
        self.pool.0.lock().entry(self.group).or_default().extend(self.session);
    }
}

impl SessionPool {
    fn take(&self, group: GroupName, now: Timestamp) -> Option<ClientSession> {
        let mut groups = self.0.lock();
        let idle =
            groups.get_mut(&group).and_then(Vec::pop).filter(|(_, last_used)| is_fresh(*last_used, now));
        if idle.is_none() {
            groups.retain(|_, sessions| {
                sessions.last().is_some_and(|(_, last_used)| is_fresh(*last_used, now))
            });
        }
        idle.map(|(session, _)| session)
    }
}

fn is_fresh(last_used: Timestamp, now: Timestamp) -> bool {
    now < last_used + MAX_IDLE
}

pub(crate) type Writing<'a, T> = BoxFuture<'a, Result<T, WriteError>>;

/// Calls `write` with the next sequence number of an idle session of `group`, or of a new one from `open`.
/// `write` handles its own retries.
pub(crate) async fn in_session<'a, T>(
    host: &Host,
    group: GroupName,
    open: impl Fn() -> Writing<'a, ClientSession>,
    write: impl Fn(ClientSession) -> Writing<'a, T>,
) -> Result<T, WriteError> {
    let env = &host.env;
    let pool = host.features.get::<SessionPool>();
    let end = env.now() + deadline::cap_timeout_ms(host.config.write_timeout_ms);
    loop {
        let session = match pool.take(group, env.now()) {
            Some(session) => Ok(session),
            None => open().await,
        };
        let reason = match session {
            Ok(session) => {
                let session = ClientSession { sequence: session.sequence + 1, ..session };
                let mut guard = SessionGuard { pool, group, session: Some((session, env.now())) };
                match write(session).await {
                    // Safe to retry: if any attempt had been in doubt, the error would be `OutcomeUnknown`.
                    Err(WriteError::SessionOver { reason }) => {
                        guard.session = None;
                        pool.0.lock().remove(&group);
                        reason
                    }
                    written => return written,
                }
            }
            // The command was not sent yet. Any other session will do, and a leaked one expires.
            Err(WriteError::OutcomeUnknown { reason }) => reason,
            Err(error) => return Err(error),
        };
        if env.now() + RETRY_PAUSE >= end {
            return Err(WriteError::NotWritten { reason });
        }
        env.sleep(RETRY_PAUSE).await;
    }
}
