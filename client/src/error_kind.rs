//! The kinds of [`WriteError`] and [`ReadError`], for callers that must decide what to do.
//!
//! A refusal crosses the wire as text, and the released variants carry nothing else. So this module recognizes some
//! causes by how their messages begin. **These prefixes are part of the protocol:** a client may talk to a node of any
//! release, so none of them may be reworded or removed. Other code must use `kind()`, and never match on a message.

use crate::{ReadError, WriteError};

/// The cause of a [`WriteError`], from [`WriteError::kind`].
///
/// | kind | written? | what to do |
/// |---|---|---|
/// | `Unavailable` | no | Retry, on any node. After `Leader::write`, wait until this node leads again |
/// | `Overloaded` | no | Back off, then retry |
/// | `DiskFull` | no | Free some disk space on the nodes that the message names, or delete data. Then retry |
/// | `StateLimit` | no | Delete data, or raise `state_limit` on all nodes. Then retry |
/// | `TooLarge` | no | Split the command, or raise `max_proposal_bytes` on all nodes |
/// | `TooCostly` | no | Split the command so that each part changes less data. Or add the memory or disk space that the message asks for |
/// | `AppVersionTooLow` | no | Upgrade the application on all nodes, and run `raise-version --app`. Then retry |
/// | `Refused` | no | Don't retry. Fix the cause in the message |
/// | `Moved` | no | Retry without specifying a group |
/// | `NoSessions` | no | Raise the cluster version, or write without a session |
/// | `NoMember` | no | Use another node. Fix the cause in the message, and restart this one |
/// | `Stopped` | no | Use another node |
/// | `SessionOver` | not by this call | Open a new session |
/// | `OutcomeUnknown` | **perhaps, even later** | Read the state, or retry if the command is idempotent |
/// | `ReplyDropped` | **yes** | Read the state if you need the result |
///
/// Later releases may add kinds, and use them for errors that are `Refused` today. For a kind that you don't know,
/// the [`effect`](crate::api::Code::effect) of [`WriteError::code`] tells you whether anything was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum WriteErrorKind {
    /// No leader accepted the command in time.
    Unavailable,
    /// Too much work is in flight.
    Overloaded,
    /// The command adds data, and too few voters have disk space for it.
    DiskFull,
    /// The command adds data, and the group's state has reached the application's `state_limit`.
    StateLimit,
    /// The encoded command is larger than `max_proposal_bytes`.
    TooLarge,
    /// The command changes more data than the leader's memory or the voters' disks allow at once, according to the
    /// application's `command_cost`. A wide range deletion is the usual case.
    TooCostly,
    /// The command needs a later application version than the cluster has.
    AppVersionTooLow,
    /// The command was refused for any other reason.
    Refused,
    /// The specified group does not serve the command's key.
    Moved,
    /// The cluster does not support client sessions.
    NoSessions,
    /// This node is not a member of its cluster.
    NoMember,
    /// This node has stopped.
    Stopped,
    /// The client session has expired, or a later write in it was executed first.
    SessionOver,
    /// The command may have taken effect, may do so later, or may never do so.
    OutcomeUnknown,
    /// The command took effect in an earlier call, and its reply is no longer available.
    ReplyDropped,
}

/// The cause of a [`ReadError`], from [`ReadError::kind`].
///
/// | kind | what to do |
/// |---|---|
/// | `NotConfirmed` | Retry, restore the quorum, or use `Consistency::Stale` |
/// | `Unavailable`, `NoMember`, `Stopped` | Use another node |
/// | `DiskFull` | Start the read again on another node, read faster, or free some disk space |
/// | `Moved` | Retry without specifying a group |
/// | `HistoryCut`, `FellBehind` | Read the state again, and resume watching from there |
/// | `LeasesOff` | Use `Consistency::Linearizable` |
/// | `Refused` | Don't retry. Fix the cause in the message |
///
/// Later releases may add kinds, and use them for errors that are `Unavailable` or `Refused` today.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ReadErrorKind {
    /// No leader confirmed the read in time.
    NotConfirmed,
    /// This node cannot answer right now.
    Unavailable,
    /// This node is not a member of its cluster.
    NoMember,
    /// This node has stopped.
    Stopped,
    /// The node closed a held view, because its disk is nearly full and the view kept old data in use.
    DiskFull,
    /// The specified group does not serve the query's key.
    Moved,
    /// A restore or recovery lost entries that the watcher has seen.
    HistoryCut,
    /// The change feed no longer has the consumer's next events.
    FellBehind,
    /// The read asked for a lease, but `lease_reads` is off.
    LeasesOff,
    /// The query or the client was refused.
    Refused,
}

/// How the reason of a [`WriteError::Refused`] begins, for each cause that has a kind of its own. `#` stands
/// for a number.
const REFUSAL_PREFIXES: &[(&str, WriteErrorKind)] = &[
    ("too few voters have space for more data", WriteErrorKind::DiskFull),
    ("the state is # bytes", WriteErrorKind::StateLimit),
    ("the proposal is # bytes", WriteErrorKind::TooLarge),
    ("the request body is larger than # bytes", WriteErrorKind::TooLarge),
    ("the request is too large", WriteErrorKind::TooLarge),
    ("the command changes about # MiB", WriteErrorKind::TooCostly),
    ("the command needs about # MiB", WriteErrorKind::TooCostly),
    ("the command touches too much data", WriteErrorKind::TooCostly),
    ("the command needs application version #", WriteErrorKind::AppVersionTooLow),
    // Releases 0.3.0 and 0.4.0 use these words.
    ("too few voters have room for more data", WriteErrorKind::DiskFull),
    ("the state has # bytes", WriteErrorKind::StateLimit),
    ("the proposal has # bytes", WriteErrorKind::TooLarge),
    ("the body has more than # bytes", WriteErrorKind::TooLarge),
    ("the command needs the version #", WriteErrorKind::AppVersionTooLow),
];

/// How the reason of a [`ReadError::Unavailable`] begins if a full disk ended the view.
const VIEW_CANCELLED_PREFIX: &str =
    "reading a view of the state failed: it was cancelled because the disk is nearly full";

/// How the reason of a [`ReadError::Refused`] begins if a node has answered with [`ReadError::LeasesOff`].
const LEASES_OFF_PREFIX: &str = "a lease read was requested, but lease reads are off";

impl WriteError {
    /// Returns the cause of this error. It is more specific than the variant: for example, it tells a full disk from an
    /// oversized command. [`WriteErrorKind`] says what to do about each kind.
    ///
    /// ```
    /// use openraft_client::{WriteError, WriteErrorKind};
    ///
    /// fn http_status(error: &WriteError) -> u16 {
    ///     match error.kind() {
    ///         WriteErrorKind::TooLarge | WriteErrorKind::TooCostly => 413,
    ///         WriteErrorKind::DiskFull | WriteErrorKind::StateLimit => 507,
    ///         _ => error.code().status().as_u16(),
    ///     }
    /// }
    /// ```
    pub fn kind(&self) -> WriteErrorKind {
        match self {
            Self::NotWritten { .. } => WriteErrorKind::Unavailable,
            Self::Overloaded { .. } => WriteErrorKind::Overloaded,
            Self::Refused { reason } => kind_of_refusal(reason),
            Self::OutcomeUnknown { .. } => WriteErrorKind::OutcomeUnknown,
            Self::SessionOver { .. } => WriteErrorKind::SessionOver,
            Self::ReplyDropped => WriteErrorKind::ReplyDropped,
            Self::NoSessions { .. } => WriteErrorKind::NoSessions,
            Self::NoMember { .. } => WriteErrorKind::NoMember,
            Self::Stopped(_) => WriteErrorKind::Stopped,
            Self::Moved { .. } => WriteErrorKind::Moved,
        }
    }
}

impl ReadError {
    /// Returns the cause of this error. [`ReadErrorKind`] says what to do about each kind.
    pub fn kind(&self) -> ReadErrorKind {
        match self {
            Self::NotConfirmed { .. } => ReadErrorKind::NotConfirmed,
            Self::NoMember { .. } => ReadErrorKind::NoMember,
            Self::Refused { reason } if reason.starts_with(LEASES_OFF_PREFIX) => ReadErrorKind::LeasesOff,
            Self::Refused { .. } => ReadErrorKind::Refused,
            Self::LeasesOff => ReadErrorKind::LeasesOff,
            Self::Stopped(_) => ReadErrorKind::Stopped,
            Self::HistoryCut(_) => ReadErrorKind::HistoryCut,
            Self::Unavailable { reason } if reason.starts_with(VIEW_CANCELLED_PREFIX) => {
                ReadErrorKind::DiskFull
            }
            Self::Unavailable { .. } => ReadErrorKind::Unavailable,
            Self::Moved { .. } => ReadErrorKind::Moved,
            Self::FellBehind { .. } => ReadErrorKind::FellBehind,
        }
    }
}

fn kind_of_refusal(reason: &str) -> WriteErrorKind {
    let reason = forwarded_reason(reason).unwrap_or(reason);
    for (prefix, kind) in REFUSAL_PREFIXES {
        if begins_with(reason, prefix) {
            return *kind;
        }
    }
    WriteErrorKind::Refused
}

/// The leader's own words, if a follower quotes them as "the leader ADDRESS responded: WORDS". Releases
/// 0.3.0 and 0.4.0 say "answers" instead.
fn forwarded_reason(reason: &str) -> Option<&str> {
    let (_address, rest) = reason.strip_prefix("the leader ")?.split_once(' ')?;
    rest.strip_prefix("responded: ").or_else(|| rest.strip_prefix("answers: "))
}

/// Whether `reason` begins with `prefix`, in which one `#` may stand for a decimal number.
fn begins_with(reason: &str, prefix: &str) -> bool {
    let Some((before_number, after_number)) = prefix.split_once('#') else {
        return reason.starts_with(prefix);
    };
    let Some(from_number) = reason.strip_prefix(before_number) else {
        return false;
    };
    let rest = from_number.trim_start_matches(|character: char| character.is_ascii_digit());
    rest.len() < from_number.len() && rest.starts_with(after_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind_of(reason: &str) -> WriteErrorKind {
        WriteError::Refused { reason: reason.to_owned() }.kind()
    }

    /// The tests of whole nodes check the messages that this release sends.
    #[test]
    fn the_refusals_of_earlier_releases_have_their_kinds() {
        use WriteErrorKind::*;
        let released = [
            (
                "too few voters have room for more data: make room on the disk of node 2, or delete data",
                DiskFull,
            ),
            (
                "too few voters have space for more data: free some disk space on node 2, or delete data",
                DiskFull,
            ),
            ("the state has 30 bytes, and its limit is 25: delete data", StateLimit),
            ("the state is 30 bytes, and its limit is 25: delete data", StateLimit),
            ("the proposal has 9 bytes, the limit is 8: split it, or raise max_proposal_bytes", TooLarge),
            ("the proposal is 9 bytes, but the limit is 8: split it, or raise max_proposal_bytes", TooLarge),
            ("the body has more than 8 bytes", TooLarge),
            ("the request body is larger than 8 bytes", TooLarge),
            ("the leader [::1]:7000 responded: the request is too large: split it", TooLarge),
            ("the leader node-1:7000 answers: the body has more than 8 bytes", TooLarge),
            ("the command changes about 20 MiB, but the leader's memory limit allows 8 MiB", TooCostly),
            ("the command needs about 9 MiB of disk space, but only 2 MiB are available", TooCostly),
            ("the command touches too much data to measure its cost in time", TooCostly),
            ("the command needs the version 2 of the application", AppVersionTooLow),
            ("the command needs application version 2, but the cluster is at version 0", AppVersionTooLow),
        ];
        for (reason, kind) in released {
            assert_eq!(kind_of(reason), kind, "{reason}");
        }
    }

    #[test]
    fn a_refusal_that_only_resembles_or_quotes_a_known_one_has_no_kind_of_its_own() {
        let others = [
            "",
            "the state is ",
            "the state is  bytes",
            "the state is corrupt: 30 bytes are missing",
            "the state is 30 entries behind",
            "the leader ",
            "the leader node-1:7000 is wrong, and responded: the request is too large",
            "the command cannot be encoded: too few voters have space for more data",
        ];
        for reason in others {
            assert_eq!(kind_of(reason), WriteErrorKind::Refused, "{reason}");
        }
    }

    /// A client receives this error as a refusal that has only its text.
    #[test]
    fn a_lease_read_without_leases_has_the_same_kind_on_a_node_and_in_a_client() {
        let on_a_node = ReadError::LeasesOff;
        let in_a_client = ReadError::Refused { reason: on_a_node.to_string() };
        assert_eq!(on_a_node.kind(), ReadErrorKind::LeasesOff);
        assert_eq!(in_a_client.kind(), ReadErrorKind::LeasesOff);

        let other = ReadError::Refused { reason: "the query cannot be decoded".to_owned() };
        assert_eq!(other.kind(), ReadErrorKind::Refused);
    }

    #[test]
    fn a_refusal_after_an_attempt_with_an_unknown_outcome_is_unknown() {
        let refusal = WriteError::Refused { reason: "too few voters have space for more data".to_owned() };
        let error = refusal.after(Some("the request is too large".to_owned()));
        assert_eq!(error.kind(), WriteErrorKind::OutcomeUnknown);
    }
}
