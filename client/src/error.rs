//! Why a write has no reply, and a read no answer.

use std::time::Duration;

use openraft_adapters::Fatal;

use crate::api::{Code, Effect, ErrorBody};

/// Why a write has no reply. Only after [`OutcomeUnknown`](WriteError::OutcomeUnknown) may it still take
/// effect, and only after [`ReplyDropped`](WriteError::ReplyDropped) has it certainly taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// Certainly not written: it is safe to try again.
    #[error("nothing was written: {reason}; it is safe to try again")]
    NotWritten {
        /// Why.
        reason: String,
    },
    /// Certainly not written, because the cluster has too much to do. Try again after a pause.
    #[error("nothing was written: {reason}")]
    Overloaded {
        /// Which limit was reached.
        reason: String,
    },
    /// Certainly not written, and trying again does not help.
    #[error("nothing was written: {reason}")]
    Refused {
        /// Why.
        reason: String,
    },
    /// It was proposed, or may have been. It may have taken effect, may take effect later, or never.
    #[error("the outcome is unknown: {reason}")]
    OutcomeUnknown {
        /// What happened.
        reason: String,
    },
    /// A write in a client session: certainly not written by this call, because the session has expired or a
    /// later write of it came first. Open another session. If an earlier call had an unknown outcome, the
    /// outcome stays unknown.
    #[error("nothing was written: {reason}")]
    SessionOver {
        /// What happened to the session.
        reason: String,
    },
    /// A write in a client session: it took effect in an earlier call, and its reply is no longer kept.
    #[error("the write has taken effect before, and its reply is no longer kept")]
    ReplyDropped,
    /// Certainly not written: this cluster has no client sessions.
    #[error("nothing was written: {reason}")]
    NoSessions {
        /// Why not, and what to do.
        reason: String,
    },
    /// Certainly not written: this node is in no cluster and will not come into one by itself. It was
    /// removed, its `join` was refused, or its directory belongs to another cluster.
    #[error("nothing was written: this node is not a member of its cluster: {reason}")]
    NoMember {
        /// Why, and what to do.
        reason: String,
    },
    /// The node has stopped.
    #[error(transparent)]
    Stopped(#[from] Fatal),
    /// Certainly not written, also by no earlier call with the same number in a session: the group that was named does not serve
    /// the [key](crate::Protocol::keys) now. A call that names no group follows the key by itself.
    #[error("nothing was written: {reason}")]
    Moved {
        /// Why.
        reason: String,
    },
}

impl WriteError {
    /// The code with which a node answers this error. Its [`effect`](Code::effect) says whether the write may
    /// have taken effect, also for errors that later releases add.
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

    /// Why the write has failed, without the words that its [`code`](Self::code) stands for.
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

    /// The error for a write that was tried before, if the outcome of that attempt is unknown because of
    /// `earlier`. That this attempt had no effect says nothing about the earlier one, unless the session has answered for both.
    #[doc(hidden)]
    #[must_use]
    pub fn after(self, earlier: Option<String>) -> Self {
        match (earlier, self) {
            (None, error)
            | (_, error @ (Self::ReplyDropped | Self::OutcomeUnknown { .. } | Self::Moved { .. })) => error,
            (Some(earlier), error) => {
                let then = error.into_reason();
                let reason = if then == earlier { earlier } else { format!("{earlier}; and then: {then}") };
                Self::OutcomeUnknown { reason }
            }
        }
    }
}

/// What the error of another node means for a write.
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

/// Why a read has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No leader answered in time.
    #[error(
        "no leader confirmed the read within {} s: {reason}; Consistency::Stale needs no leader",
        within.as_secs_f64()
    )]
    NotConfirmed {
        /// For how long it was tried.
        within: Duration,
        /// Why.
        reason: String,
    },
    /// This node is in no cluster and will not get into one by itself. So nobody can tell it whether its
    /// state is new enough.
    #[error("this node is not a member of its cluster: {reason}; Consistency::Stale reads what it has")]
    NoMember {
        /// Why, and what to do.
        reason: String,
    },
    /// The nodes refuse the query, or the [`Client`](crate::Client). Trying again does not
    /// help.
    #[error("the read was refused: {reason}")]
    Refused {
        /// Why, and what to do.
        reason: String,
    },
    /// The read asked for a lease, but `lease_reads` is off in this node's configuration.
    #[error(
        "a lease read was requested, but lease reads are off: where no machine is ever suspended or moved while it \
         runs, set lease_reads in the config() of every node; else read with Consistency::Linearizable"
    )]
    LeasesOff,
    /// The node has stopped.
    #[error(transparent)]
    Stopped(#[from] Fatal),
    /// A watcher has seen entries that are lost. It must read the state anew, and wait from the index 0. If a node of
    /// release 0.3.0 has passed its request on, a [`Client`](crate::Client) gets [`Refused`](Self::Refused) instead.
    #[error("{0}: what this watcher has seen in between is lost, so read the state anew")]
    HistoryCut(openraft_adapters::HistoryCut),
    /// This node cannot answer now, for example because it fetches its state. Another one may.
    #[error("this node cannot answer now: {reason}")]
    Unavailable {
        /// Why.
        reason: String,
    },
    /// The group that was named does not serve the [key](crate::Protocol::keys) now. A call that names no group follows the
    /// key by itself.
    #[error("{reason}")]
    Moved {
        /// Why.
        reason: String,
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
                matches!(&after, WriteError::OutcomeUnknown { reason } if reason.starts_with("no answer came; and then: ")),
                "{after:?}"
            );
        }
        assert_eq!(WriteError::ReplyDropped.after(Some(reason())), WriteError::ReplyDropped);
    }
}
