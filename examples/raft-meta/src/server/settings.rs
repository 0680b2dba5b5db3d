//! `Settings`: what a member is told.

use std::time::Duration;

/// What a member is told. None of it changes what a command does, so members may differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Its name in the list of members.
    pub name: String,
    /// Where clients reach it, for that list.
    pub client_urls: Vec<String>,
    /// The largest write. At most [`MOST_REQUEST_BYTES`](Self::MOST_REQUEST_BYTES).
    pub max_request_bytes: usize,
    /// See [`check`](crate::api::check).
    pub max_txn_ops: usize,
    /// How often a quiet watcher that asks for it is told the revision.
    pub progress_interval: Duration,
    /// How much history this member keeps while it leads. With `None`, only clients compact.
    pub retention: Option<Retention>,
    /// While the stored versions weigh this much, puts and grants are refused.
    pub quota_bytes: Option<u64>,
    /// The database's cache.
    pub cache_bytes: usize,
    /// The last events, which watchers get without a read of the database.
    pub ring_bytes: usize,
}

/// How much history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// All that is younger than this.
    Time(Duration),
    /// This many revisions.
    Revisions(i64),
}

impl Settings {
    /// The greatest value of `max_request_bytes`.
    pub const MOST_REQUEST_BYTES: usize = 15 << 20;

    /// The largest message that is read at all. Up to this size, a write that is too large gets etcd's own error.
    pub(super) fn max_message_bytes(&self) -> usize {
        self.max_request_bytes + (512 << 10)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            name: "default".to_owned(),
            client_urls: Vec::new(),
            max_request_bytes: 3 << 19,
            max_txn_ops: 128,
            progress_interval: Duration::from_secs(5),
            retention: None,
            quota_bytes: None,
            cache_bytes: 64 << 20,
            ring_bytes: 16 << 20,
        }
    }
}
