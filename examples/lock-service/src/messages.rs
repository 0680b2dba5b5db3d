//! The messages between clients and nodes. Logs contain old commands, so add new variants only at the end.
#![allow(missing_docs)] // The variants explain their fields.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Sets a name, or deletes it with `None`. `token` must be that of the name's lock, or `None` if it has none.
    Set { name: String, value: Option<String>, token: Option<u64> },
    /// Locks a name for `ttl_ms`. If `holder` already has the lock, this renews it.
    Acquire { name: String, holder: String, ttl_ms: u64 },
    /// Releases the lock with this token.
    Release { name: String, token: u64 },
    /// Sent by the leader to release an expired lock, unless it was renewed after log index `renewed`.
    Expire { name: String, renewed: u64 },
    /// Like `Expire`, for many names. Requires application version 1.
    ExpireAll { locks: Vec<(String, u64)> },
}

impl Command {
    /// The newest version of the application.
    pub const VERSION: u16 = 1;

    /// The version that this command needs.
    pub fn version(&self) -> u16 {
        match self {
            Self::ExpireAll { .. } => 1,
            _ => 0,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Granted {
        token: u64,
    },
    /// Nothing was changed. `lock` is the name's current lock, if any.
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
    /// Events are numbered from 1. A gap means that the missing events are no longer kept, or that a restore
    /// or recovery has cut the history.
    Events(Vec<(u64, Event)>),
}

/// `token` and `renewed` are log indexes, so they only increase. After a restore or recovery, every lock,
/// whether kept or new, has a token above all earlier ones.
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
