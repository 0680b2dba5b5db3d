//! `TaskLog`: the log events of a follower's task. It is not generic, so the logging code is compiled once rather
//! than in each application.

use std::any::Any;
use std::fmt::{Debug, Display};

use openraft_adapters::{NetworkError, StorageError, panic_text};

/// Emits the events of one task, each with its session, follower and group.
pub(crate) struct TaskLog<'a> {
    pub(crate) session: u64,
    pub(crate) target: &'a dyn Display,
    pub(crate) group: Option<u64>,
}

impl TaskLog<'_> {
    pub(crate) fn reachable_again(&self) {
        tracing::info!(
            session = self.session, target = %self.target, group = self.group,
            "the follower is responding again"
        );
    }

    pub(crate) fn unreachable(&self, error: &NetworkError) {
        tracing::warn!(
            session = self.session, target = %self.target, %error, group = self.group,
            "the follower is not responding"
        );
    }

    pub(crate) fn impossible_answer(&self, error: &dyn Display) {
        tracing::error!(
            session = self.session, target = %self.target, %error, group = self.group,
            "a follower sent an impossible reply; probing its log again"
        );
    }

    pub(crate) fn purged_id_unknown(&self, first: u64, next: u64) {
        tracing::error!(
            session = self.session, target = %self.target, first, next, group = self.group,
            "the last purged log id is unknown; will retry"
        );
    }

    pub(crate) fn read_failed(&self, error: &StorageError) {
        tracing::error!(
            session = self.session, target = %self.target, %error, group = self.group,
            "cannot read the log for a follower; will retry"
        );
    }

    pub(crate) fn foreign_entries(&self, vote: &dyn Display, error: &dyn Display) {
        tracing::error!(
            session = self.session, target = %self.target, %vote, %error, group = self.group,
            "stopping replication to this follower: the log has entries that must not be sent under this vote"
        );
    }

    pub(crate) fn sends_snapshot(&self, snapshot: &str, log_id: &dyn Debug) {
        tracing::info!(
            session = self.session, target = %self.target, snapshot, ?log_id, group = self.group,
            "sending a snapshot: the log no longer has the entries that the follower needs"
        );
    }

    pub(crate) fn snapshot_not_sent(&self, reason: &str) {
        tracing::warn!(
            session = self.session, target = %self.target, reason, group = self.group,
            "could not send a snapshot; will retry"
        );
    }

    pub(crate) fn panicked(&self, panic: &(dyn Any + Send)) {
        tracing::error!(
            session = self.session, target = %self.target, panic = panic_text(panic), group = self.group,
            "replication panicked; restarting it"
        );
    }
}
