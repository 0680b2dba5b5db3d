//! Classifies why an endpoint has no status.
//!
//! The released type [`Found`](crate::table::Found) carries that reason only as text, and applications pass
//! it from `node_status` to `Table`. So the messages are built from the constants here, and
//! [`NoStatus::from_reason`] is the only place that recognizes them.

/// Follows the endpoint in the reason if it responded with an error.
pub(crate) const REFUSED_WORDS: &str = "shows no status";
/// Follows the endpoint in the reason if the request may have arrived, but got no response.
pub(crate) const NO_ANSWER_WORDS: &str = "gave no answer";

/// Why an endpoint has no status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoStatus {
    /// It responded with an error, for example because it requires a token.
    Refused,
    /// It did not respond in time, or the connection broke.
    Silent,
    /// It cannot be reached, or its response is not a node's status.
    Down,
}

impl NoStatus {
    /// Recovers the cause from the text of a reason. A refusal takes precedence, because it quotes the node's
    /// own message, which may mention another node that gave no answer.
    pub(crate) fn from_reason(reason: &str) -> Self {
        if reason.contains(REFUSED_WORDS) {
            Self::Refused
        } else if reason.contains(NO_ANSWER_WORDS) {
            Self::Silent
        } else {
            Self::Down
        }
    }

    /// What the table of nodes shows in the role column.
    pub(crate) fn role(self) -> &'static str {
        match self {
            Self::Refused => "refuses",
            Self::Silent => "silent",
            Self::Down => "down",
        }
    }
}
