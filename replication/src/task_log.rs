//! `TaskLog`: what a follower's task tells an operator. It is not generic, so the code for logging is
//! compiled once and not in each application.

use std::any::Any;
use std::fmt::{Debug, Display};

use openraft_adapters::{NetworkError, StorageError, panic_text};

/// Writes the lines of one task, each with its session, its follower and its group.
pub(crate) struct TaskLog<'a> {
    pub(crate) session: u64,
    pub(crate) target: &'a dyn Display,
    pub(crate) group: Option<u64>,
}

impl TaskLog<'_> {
    pub(crate) fn reachable_again(&self) {
        tracing::info!(
            session = self.session, target = %self.target, group = self.group,
            "the follower answers again"
        );
    }

    pub(crate) fn unreachable(&self, error: &NetworkError) {
        tracing::warn!(
            session = self.session, target = %self.target, %error, group = self.group,
            "the follower does not answer"
        );
    }

    pub(crate) fn impossible_answer(&self, error: &dyn Display) {
        tracing::error!(
            session = self.session, target = %self.target, %error, group = self.group,
            "a follower gave an impossible answer; probing its log again"
        );
    }

    pub(crate) fn purged_id_unknown(&self, first: u64, next: u64) {
        tracing::error!(
            session = self.session, target = %self.target, first, next, group = self.group,
            "the last purged log id is not known; tries again later"
        );
    }

    pub(crate) fn read_failed(&self, error: &StorageError) {
        tracing::error!(
            session = self.session, target = %self.target, %error, group = self.group,
            "the log cannot be read for a follower; tries again later"
        );
    }

    pub(crate) fn foreign_entries(&self, vote: &dyn Display, error: &dyn Display) {
        tracing::error!(
            session = self.session, target = %self.target, %vote, %error, group = self.group,
            "replication to this follower ends: the log has entries that may not be sent under this vote"
        );
    }

    pub(crate) fn sends_snapshot(&self, snapshot: &str, log_id: &dyn Debug) {
        tracing::info!(
            session = self.session, target = %self.target, snapshot, ?log_id, group = self.group,
            "sends a snapshot: the log no longer holds what the follower lacks"
        );
    }

    pub(crate) fn snapshot_not_sent(&self, reason: &str) {
        tracing::warn!(
            session = self.session, target = %self.target, reason, group = self.group,
            "a snapshot was not sent; tries again later"
        );
    }

    pub(crate) fn panicked(&self, panic: &(dyn Any + Send)) {
        tracing::error!(
            session = self.session, target = %self.target, panic = panic_text(panic), group = self.group,
            "replication has panicked and is restarted"
        );
    }
}
