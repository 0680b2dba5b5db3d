//! The log entries of a [`World`](super::World): blank ones, writes of short texts, and memberships.

use openraft_engine::{LogId, Membership, RaftEntry};

/// The address of a node: any text.
pub type Address = String;

/// A membership.
pub type Members = Membership<u64, Address>;

/// The payload of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Payload {
    /// The first entry of a new leader.
    Blank,
    /// The text that a caller has written.
    Write(String),
    /// A new membership.
    Membership(Members),
}

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Its index, with the leader that proposed it.
    pub log_id: LogId<u64>,
    /// Its payload.
    pub payload: Payload,
}

impl RaftEntry<u64, Address> for Entry {
    fn log_id(&self) -> LogId<u64> {
        self.log_id
    }

    /// A write has one byte for each letter, any other entry one byte.
    fn size(&self) -> u64 {
        match &self.payload {
            Payload::Write(text) => text.len().max(1) as u64,
            Payload::Blank | Payload::Membership(_) => 1,
        }
    }

    fn membership(&self) -> Option<&Members> {
        match &self.payload {
            Payload::Membership(members) => Some(members),
            Payload::Blank | Payload::Write(_) => None,
        }
    }
}
