//! The member's pool of client sessions. Within a session, the library can retry a write after a leader change,
//! and the write still takes effect only once.

use openraft_node::{ClientSession, WriteError};
use parking_lot::Mutex;

use super::{Server, WAIT_TIMEOUT};
use crate::store::Command;

/// The idle sessions. The most recently used one is reused first, so that the others can expire.
#[derive(Default)]
pub(super) struct Sessions(Mutex<Vec<ClientSession>>);

/// Returns its session to the pool even if the client gives up. The abandoned write then takes effect before the
/// session's next write, or never.
struct Borrowed<'a>(&'a Sessions, Option<ClientSession>);

impl Drop for Borrowed<'_> {
    fn drop(&mut self) {
        let Self(pool, session) = self;
        pool.0.lock().extend(*session);
    }
}

impl Server {
    /// Returns when this member has applied the command.
    pub(super) async fn write_in_session(&self, command: Command) -> Result<(), WriteError> {
        let sessions = &self.shared.sessions;
        loop {
            let idle = sessions.0.lock().pop();
            let mut session = match idle {
                Some(session) => session,
                None => match Box::pin(self.open_session()).await {
                    Err(WriteError::NoSessions { .. }) => return self.node.write_and_apply(command).await,
                    opened => opened?,
                },
            };
            session.sequence += 1;
            let mut borrowed = Borrowed(sessions, Some(session));
            match self.node.write_and_apply_in_session(session, command.clone()).await {
                Err(WriteError::SessionOver { reason }) => {
                    borrowed.1 = None;
                    sessions.0.lock().clear();
                    if idle.is_none() {
                        return Err(WriteError::Overloaded { reason });
                    }
                }
                written => return written,
            }
        }
    }

    /// The library does not retry this after a leader change. Retrying is safe: any session will do, and a lost
    /// one expires.
    async fn open_session(&self) -> Result<ClientSession, WriteError> {
        let end = self.shared.env.now() + WAIT_TIMEOUT;
        loop {
            let leaders = self.shared.state().leaders;
            let reason = tokio::select! {
                biased;
                opened = self.node.open_session() => match opened {
                    Err(WriteError::OutcomeUnknown { reason }) => reason,
                    opened => return opened,
                },
                () = self.shared.until(|state| state.leaders != leaders) => "the leader keeps changing".to_owned(),
            };
            if self.shared.env.now() >= end {
                // The client's command was not sent.
                return Err(WriteError::NotWritten { reason });
            }
        }
    }
}
