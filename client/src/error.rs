//! The errors of writes and reads.

use std::time::Duration;

use openraft_adapters::Fatal;
use openraft_engine::HumanTime;

use crate::api::{Code, Effect, ErrorBody};

/// The error returned by a write. The write can still take effect only after
/// [`OutcomeUnknown`](WriteError::OutcomeUnknown), and is known to have taken effect only after
/// [`ReplyDropped`](WriteError::ReplyDropped). Use [`kind`](Self::kind) to decide what to do. Messages are for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// Nothing was written, and it is safe to retry.
    #[error("nothing was written: {reason}; it is safe to try again")]
    NotWritten {
        /// Why the request failed.
        reason: String,
    },
    /// Nothing was written, because the cluster is overloaded. Retry after a pause.
    #[error("nothing was written: {reason}")]
    Overloaded {
        /// Which limit was reached.
        reason: String,
    },
    /// Nothing was written, and retrying will not help until the cause is fixed. [`kind`](Self::kind) tells the common
    /// causes apart.
    #[error("nothing was written: {reason}")]
    Refused {
        /// Why the request failed.
        reason: String,
    },
    /// The write was or may have been proposed. It may have taken effect, may do so later, or may never do
    /// so.
    #[error("the outcome is unknown: {reason}")]
    OutcomeUnknown {
        /// Why the outcome is unknown.
        reason: String,
    },
    /// This call wrote nothing, because its client session has expired or a later write in the session was
    /// executed first. Open a new session. If an earlier attempt had an unknown outcome, it remains unknown.
    #[error("nothing was written: {reason}")]
    SessionOver {
        /// What happened to the session.
        reason: String,
    },
    /// The write took effect in an earlier call in the same client session, and its reply is no longer
    /// available.
    #[error("the write has already taken effect, and its reply is no longer available")]
    ReplyDropped,
    /// Nothing was written, because the cluster does not support client sessions.
    #[error("nothing was written: {reason}")]
    NoSessions {
        /// Why sessions are unavailable, and what to do.
        reason: String,
    },
    /// Nothing was written, because this node is not in a cluster and will not join one without intervention.
    /// It was removed, its `join` was refused, or its directory belongs to another cluster.
    #[error("nothing was written: this node is not a member of its cluster: {reason}")]
    NoMember {
        /// The cause, and what to do about it.
        reason: String,
    },
    /// The node has stopped.
    #[error(transparent)]
    Stopped(#[from] Fatal),
    /// The specified group does not currently serve the [key](crate::Protocol::keys). Nothing was written,
    /// either by this call or by an earlier one with the same session and sequence number. Calls that do not
    /// specify a group follow the key automatically.
    #[error("nothing was written: {reason}")]
    Moved {
        /// Why the request failed.
        reason: String,
    },
}

impl WriteError {
    /// Returns the code that a node responds with for this error. Its [`effect`](Code::effect) tells you
    /// whether the write may have taken effect, even for variants added in later releases.
    pub fn code(&self) -> Code {
        match self {
            Self::NotWritten { .. } => Code::NotProposed,
            Self::Overloaded { .. } => Code::Overloaded,
            Self::Refused { .. } => Code::Refused,
            Self::OutcomeUnknown { .. } => Code::OutcomeUnknown,
            Self::SessionOver { .. } => Code::SessionOver,
            Self::ReplyDropped => Code::ReplyDropped,
            Self::NoSessions { .. } => Code::NoSessions,
            Self::NoMember { .. } => Code::NotReady,
            Self::Stopped(_) => Code::Stopped,
            Self::Moved { .. } => Code::Moved,
        }
    }

    /// Returns the reason for the failure, without the standard wording that its [`code`](Self::code)
    /// implies.
    pub fn into_reason(self) -> String {
        match self {
            Self::NotWritten { reason }
            | Self::Overloaded { reason }
            | Self::Refused { reason }
            | Self::OutcomeUnknown { reason }
            | Self::SessionOver { reason }
            | Self::NoSessions { reason }
            | Self::NoMember { reason }
            | Self::Moved { reason } => reason,
            Self::ReplyDropped | Self::Stopped(_) => self.to_string(),
        }
    }

    /// Combines this error with `earlier`, the reason why an earlier attempt's outcome is unknown. That this attempt had
    /// no effect says nothing about the earlier one, unless the session has answered for both.
    #[doc(hidden)]
    #[must_use]
    pub fn after(self, earlier: Option<String>) -> Self {
        match (earlier, self) {
            (None, error)
            | (_, error @ (Self::ReplyDropped | Self::OutcomeUnknown { .. } | Self::Moved { .. })) => error,
            (Some(earlier), error) => {
                let then = error.into_reason();
                let reason = if then == earlier { earlier } else { format!("{earlier}; then: {then}") };
                Self::OutcomeUnknown { reason }
            }
        }
    }
}

/// Converts another node's error response into a write error.
impl From<ErrorBody> for WriteError {
    fn from(ErrorBody { code, message: reason, .. }: ErrorBody) -> Self {
        match (code, code.effect()) {
            (Code::SessionOver, _) => Self::SessionOver { reason },
            (Code::NoSessions, _) => Self::NoSessions { reason },
            (_, Effect::NotTaken) => Self::NotWritten { reason },
            (_, Effect::Overloaded) => Self::Overloaded { reason },
            (_, Effect::Refused) => Self::Refused { reason },
            (_, Effect::Unknown) => Self::OutcomeUnknown { reason },
            (_, Effect::Done) => Self::ReplyDropped,
        }
    }
}

/// The error returned by a read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No leader confirmed the read in time.
    #[error(
        "no leader confirmed the read within {}: {reason}; a stale read needs no leader",
        HumanTime(*within)
    )]
    NotConfirmed {
        /// How long the read was attempted.
        within: Duration,
        /// Why the request failed.
        reason: String,
    },
    /// This node is not in a cluster and will not join one without intervention, so it cannot confirm that
    /// its state is fresh enough.
    #[error(
        "this node is not a member of its cluster: {reason}; only a stale read can return its local state"
    )]
    NoMember {
        /// The cause, and what to do about it.
        reason: String,
    },
    /// The nodes refused the query or the [`Client`](crate::Client). Retrying will not help.
    #[error("the read was refused: {reason}")]
    Refused {
        /// The cause, and what to do about it.
        reason: String,
    },
    /// The read asked for a lease, but `lease_reads` is off in this node's configuration.
    #[error(
        "a lease read was requested, but lease reads are off: use Consistency::Linearizable, or, if no \
         machine is ever suspended or live-migrated, set lease_reads in every node's config()"
    )]
    LeasesOff,
    /// The node has stopped.
    #[error(transparent)]
    Stopped(#[from] Fatal),
    /// Entries that a watcher has seen were lost. It must read the state again and resume waiting from index
    /// 0. If a node on release 0.3.0 forwarded the request, a [`Client`](crate::Client) gets
    /// [`Refused`](Self::Refused) instead.
    #[error("{0}: the changes that this watcher saw in between are lost, so read the state again")]
    HistoryCut(openraft_adapters::HistoryCut),
    /// This node cannot answer right now, for example because it is fetching its state. Try another node.
    #[error("this node cannot answer now: {reason}")]
    Unavailable {
        /// Why the request failed.
        reason: String,
    },
    /// The specified group does not currently serve the [key](crate::Protocol::keys). Calls that do not
    /// specify a group follow the key automatically.
    #[error("{reason}")]
    Moved {
        /// Why the request failed.
        reason: String,
    },
    /// The consumer of a change feed has missed events that the feed no longer keeps. It must read the state again, and follow
    /// the feed from that state's position.
    #[error("the feed no longer has the events up to position {trimmed}, so read the state again")]
    FellBehind {
        /// The newest position whose events are gone.
        trimmed: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_later_attempt_says_does_not_make_an_unknown_outcome_known() {
        let reason = || "why".to_owned();
        let not_written = [
            WriteError::NotWritten { reason: reason() },
            WriteError::Overloaded { reason: reason() },
            WriteError::Refused { reason: reason() },
            WriteError::SessionOver { reason: reason() },
            WriteError::NoSessions { reason: reason() },
            WriteError::NoMember { reason: reason() },
            WriteError::Stopped(Fatal::Stopped),
        ];
        for error in not_written {
            assert_eq!(error.clone().after(None), error);
            let after = error.after(Some("no answer came".to_owned()));
            assert!(
                matches!(&after, WriteError::OutcomeUnknown { reason } if reason.starts_with("no answer came; then: ")),
                "{after:?}"
            );
        }
        assert_eq!(WriteError::ReplyDropped.after(Some(reason())), WriteError::ReplyDropped);
    }
}
