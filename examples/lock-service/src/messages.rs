//! What clients and nodes say to each other. Logs keep old commands, so new variants go at the end.
#![allow(missing_docs)] // The variants explain their fields.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Sets a name, or deletes it with `None`. If it is locked, this needs the token of the lock, and otherwise none.
    Set { name: String, value: Option<String>, token: Option<u64> },
    /// Locks a name for `ttl_ms`. The same holder renews its lock with this.
    Acquire { name: String, holder: String, ttl_ms: u64 },
    /// Ends the lock with this token.
    Release { name: String, token: u64 },
    /// The leader ends a lock, unless that was renewed after the entry `renewed`.
    Expire { name: String, renewed: u64 },
    /// The same for many names. It needs the version 1 of the application.
    ExpireAll { locks: Vec<(String, u64)> },
}

impl Command {
    /// The newest version of the application.
    pub const VERSION: u16 = 1;

    /// The version that this command needs.
    pub fn version(&self) -> u16 {
        matches!(self, Self::ExpireAll { .. }).into()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Granted {
        token: u64,
    },
    /// Nothing was changed, because the name has this lock, or none.
    Refused {
        lock: Option<Lock>,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    Get {
        name: String,
    },
    Locks,
    /// The next events, after the one with this number.
    Events {
        after: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    Value(Option<String>),
    Locks(Vec<(String, Lock)>),
    /// Events are numbered from 1 on. Where a number is not the next, the events before it are no longer kept, or a
    /// restore or a recovery has cut the history.
    Events(Vec<(u64, Event)>),
}

/// Token and renewal are indexes of the log, so they only rise. After a restore or a recovery, each lock that is
/// kept or new has a token above all earlier ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Lock {
    pub holder: String,
    pub token: u64,
    pub ttl_ms: u64,
    pub renewed: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    Set(String),
    Locked(String),
    Unlocked(String),
}
