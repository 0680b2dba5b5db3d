//! `Entry`: one entry of the log, and its weight.

use std::fmt;

use bytes::Bytes;
use openraft_engine::{ClusterVersion, LogId, Membership, RaftEntry};
use serde::{Deserialize, Serialize};

use super::codec;
use crate::{LogIdOf, MembershipOf, RaftTypeConfig};

/// The weight of an entry in addition to its payload, in bytes. It accounts for the entry itself, its slot in a
/// batch and its encoded header.
pub const ENTRY_OVERHEAD_BYTES: u64 = 96;

/// The weight that the entry of this proposal will have, in bytes. The same as [`RaftEntry::size`] of that
/// entry.
pub fn proposal_weight<C: RaftTypeConfig>(data: &C::D) -> u64 {
    ENTRY_OVERHEAD_BYTES + codec::encoded_size(data)
}

/// The flag of an entry that contains a membership with a cluster version. Release 0.1.0 knows no flags: it
/// refuses the entry and reports that a newer release wrote it.
const STATES_VERSION: u32 = 1;
/// The flag of an entry kind that does not exist in any release. Tests use it to imitate a newer release.
#[cfg(feature = "next-release")]
const MADE_UP: u32 = 2;
/// The flag of an entry that changes the plan. The change follows its payload.
pub(super) const CHANGES_PLAN: u32 = 4;

/// All flags that this release understands.
#[cfg(not(feature = "next-release"))]
pub(crate) const KNOWN_FLAGS: u32 = STATES_VERSION | CHANGES_PLAN;
/// All flags that this release understands.
#[cfg(feature = "next-release")]
pub(crate) const KNOWN_FLAGS: u32 = STATES_VERSION | CHANGES_PLAN | MADE_UP;

/// Identifies one write of a client, so that [`ClientSessions`](crate::ClientSessions) can recognize a retry.
///
/// In a blank entry it has a different meaning: it opens the session `client_id`, or, with the id
/// [`TIME`](Self::TIME), it tells the state machines how many milliseconds have passed.
///
/// The stored form has had a field for it since the first release, but release 0.1.0 ignores it. So it is only
/// used from [`ClusterVersion::SESSIONS`] on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClientSession {
    /// The id of the session. It is never reused.
    pub client_id: u128,
    /// The number of this write in the session, starting at 1.
    pub sequence: u64,
}

impl ClientSession {
    /// No session has this id. In a blank entry with this id, `sequence` is a lower bound on the milliseconds
    /// that have passed since the last such entry. That lets all state machines agree on which sessions have
    /// expired.
    pub const TIME: u128 = 0;

    /// An entry that [changes the plan](Entry::changing_plan) has this in place of a session. It says that no
    /// time has passed, and so changes no session.
    pub const OF_PLAN: Self = Self { client_id: Self::TIME, sequence: 0 };
}

/// One entry of the log.
pub struct Entry<C: RaftTypeConfig> {
    pub(crate) flags: u32,
    /// The index of the entry, and the leader that proposed it.
    pub log_id: LogIdOf<C>,
    /// The write of a client that this entry contains, if the client identified it.
    pub session: Option<Box<ClientSession>>,
    /// The content.
    pub payload: EntryPayload<C>,
    /// Set if and only if the flags contain `CHANGES_PLAN`. Boxed, because nearly all entries have none.
    pub(super) plan_change: Option<Box<Bytes>>,
}

/// The content of an entry.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub enum EntryPayload<C: RaftTypeConfig> {
    /// No payload. A new leader appends such an entry first, to find out what is committed (paper, section 8).
    Blank,
    /// A proposal of the application.
    Normal(C::D),
    /// A membership. It is in force from this entry on.
    Membership(Box<Membership<C::NodeId, C::Node>>),
}

impl<C: RaftTypeConfig> Entry<C> {
    /// An entry without a session.
    pub fn new(log_id: LogIdOf<C>, payload: EntryPayload<C>) -> Self {
        let states_version = matches!(&payload, EntryPayload::Membership(membership)
            if membership.version() > ClusterVersion::FIRST);
        let flags = if states_version { STATES_VERSION } else { 0 };
        Self { flags, log_id, session: None, payload, plan_change: None }
    }

    /// A blank entry with [edits](crate::PlanEdit::encode) of the plan. It is only allowed from
    /// [`ClusterVersion::PLAN`] on. A log store that does not keep entries in their serialized form must keep
    /// the [`plan_change`](Self::plan_change) too.
    pub fn changing_plan(log_id: LogIdOf<C>, change: Bytes) -> Self {
        let blank = Self::new(log_id, EntryPayload::Blank).in_session(ClientSession::OF_PLAN);
        Self { flags: CHANGES_PLAN, plan_change: Some(Box::new(change)), ..blank }
    }

    /// The edits, if this entry [changes the plan](Self::changing_plan).
    pub fn plan_change(&self) -> Option<&Bytes> {
        self.plan_change.as_deref()
    }

    /// The same entry as a part of a client session.
    pub fn in_session(self, session: ClientSession) -> Self {
        Self { session: Some(Box::new(session)), ..self }
    }

    /// The same entry as one of a kind that only the imitated newer release knows. Only a cluster of version
    /// [`ClusterVersion::MADE_UP`] may contain it.
    #[cfg(feature = "next-release")]
    pub fn made_up(self) -> Self {
        Self { flags: self.flags | MADE_UP, ..self }
    }
}

impl<C: RaftTypeConfig> RaftEntry<C::NodeId, C::Node> for Entry<C> {
    fn log_id(&self) -> LogId<C::NodeId> {
        self.log_id
    }

    fn size(&self) -> u64 {
        ENTRY_OVERHEAD_BYTES
            + match &self.payload {
                EntryPayload::Blank => self.plan_change().map_or(0, codec::encoded_size),
                EntryPayload::Normal(data) => return proposal_weight::<C>(data),
                EntryPayload::Membership(membership) => codec::encoded_size(membership),
            }
    }

    fn membership(&self) -> Option<&MembershipOf<C>> {
        match &self.payload {
            EntryPayload::Membership(membership) => Some(&**membership),
            _ => None,
        }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for Entry<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.log_id, self.payload)
    }
}

impl<C: RaftTypeConfig> fmt::Debug for EntryPayload<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EntryPayload::Blank => f.write_str("blank"),
            EntryPayload::Normal(data) => write!(f, "normal {data:?}"),
            EntryPayload::Membership(membership) => write!(f, "membership {membership}"),
        }
    }
}
