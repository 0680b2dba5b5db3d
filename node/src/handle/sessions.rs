//! Client sessions for a service with keys, so that a handler can pass on its caller's retry token.

use openraft_adapters::ClientSession;
use openraft_client::{Key, Protocol, WriteError};
use serde::{Deserialize, Serialize};

use super::node::Node;
use crate::base::types::NodeTypes;
use crate::plan::local::once::{self, SessionGroup};
use crate::records::calls::record_write;
use crate::request::submit;
use crate::state::keyed::{describe_command, write_in_group_session};

/// Identifies one write in a client session of one group. [`Node::open_session_for`] creates it.
///
/// Give it to your caller as an opaque retry token, in any serde format. It is valid on every node. Whoever has it
/// can ask for the reply to its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSession {
    /// `None` for group 0 of a cluster without a plan.
    group: Option<SessionGroup>,
    session: ClientSession,
}

impl GroupSession {
    /// Returns the token for the write after this one. Using it makes the session forget earlier replies, so a
    /// session serves one write at a time.
    #[must_use]
    pub fn next(self) -> Self {
        let sequence = self.session.sequence.saturating_add(1);
        Self { session: ClientSession { sequence, ..self.session }, ..self }
    }
}

impl<A: Protocol> Node<A> {
    /// Opens a client session in the group that owns `key`, and returns the token for its first write. This works with
    /// or without a plan.
    ///
    /// Use this if your own callers retry, for example over gRPC. Otherwise, [`write_once`](Self::write_once) is simpler.
    ///
    /// # Errors
    /// The same as for [`open_session`](Self::open_session). It is always safe to call this again.
    ///
    /// # Cancellation
    /// The future may be dropped at any time. An unused session expires.
    pub async fn open_session_for(&self, key: Key) -> Result<GroupSession, WriteError> {
        let opened = match self.by_key() {
            Some(node) => {
                let (group, session) = Box::pin(once::open_session(node, key.slot())).await?;
                GroupSession { group: Some(group), session }
            }
            None => GroupSession { group: None, session: self.open_session().await? },
        };
        Ok(opened.next())
    }

    /// Writes a command in the group of `session`. It takes effect at most once, however often you call this with the same
    /// `session`, and on whichever nodes. A retry gets the original reply, even if the key has moved to another group
    /// since.
    ///
    /// # Errors
    /// | error | was it written? | what to do |
    /// |---|---|---|
    /// | [`WriteError::Moved`] | No, and no call with this token will ever write it | Pause briefly, because the move may be in progress. Then open a new session for the key |
    /// | [`WriteError::SessionOver`] | Perhaps by an earlier call | The session has expired, or its group was removed or recovered. Open a new one, and first read the state if this was a retry |
    /// | Any other | As for [`write_in_session`](Self::write_in_session) | Call this again with the same token, if retrying can help |
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write_in_group_session(
        &self,
        session: GroupSession,
        command: A::Command,
    ) -> Result<A::Reply, WriteError> {
        let GroupSession { group, session } = session;
        let node = &*self.raft_node().replica;
        let Some(group) = group else {
            // A plan may have started since. Leave the key check to the leader, which can tell a retry from a new command.
            let operation = describe_command::<A>(&command);
            let writing = submit::write::<NodeTypes<A>>(node, Some(session), command);
            let written = record_write(&node.host.recorder, operation, writing).await?;
            return Ok(written.reply);
        };
        Box::pin(write_in_group_session::<A>(node, group, session, command)).await
    }
}
