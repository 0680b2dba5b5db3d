//! Publishes the metrics, and logs changes of the role.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft_adapters::RaftTypeConfig;
use openraft_engine::{Misfit, ServerState, Timestamp};

use super::RaftCore;
use super::wake::Timer;
use crate::observe::leadership::UrgentMetrics;
use crate::observe::metrics::{Updated, set};
use crate::observe::role_log::RoleLog;
use crate::{Fatal, RaftMetrics};

/// After an idle period, this many additional turns publish their metrics immediately. That covers a single
/// write, so its caller sees it in the metrics without delay.
const SAVED_INTERVALS: u32 = 7;

/// The metrics whose changes are logged.
struct Announced<C: RaftTypeConfig> {
    state: ServerState,
    current_leader: Option<C::NodeId>,
    misfit: Option<Misfit>,
}

/// Logs a change of the role or the leader, and whether the replica is quarantined.
fn announce<C: RaftTypeConfig>(log: RoleLog<'_>, before: Announced<C>, now: &RaftMetrics<C>) {
    if now.misfit != before.misfit {
        log.quarantine_changed(now.misfit);
    }
    if before.state == ServerState::Leader && now.state != ServerState::Leader {
        log.leadership_ended(&now.vote, now.stepped_down);
    }
    if before.state != now.state || before.current_leader != now.current_leader {
        let leader = now.current_leader.as_ref().map(|leader| leader as &dyn Display);
        log.role_changed(&now.vote, now.state, leader);
    }
}

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Publishes the metrics that have changed. A new leader or membership is published immediately, and so
    /// is the completion of a change that a caller is waiting for. Other metrics are published at intervals,
    /// because a busy in-memory core would otherwise spend much of its time on them.
    pub(super) fn publish_metrics(&mut self, now: Timestamp) {
        let urgent = UrgentMetrics::of(&self.engine, self.awake.leader_view);
        let interval = Duration::from_millis(self.config.metrics_interval_ms);
        let due_at = self.kept.published_at + interval;
        if urgent == self.awake.urgent && now < due_at && self.turn.changes.is_empty() {
            self.awake.timers.set(Timer::Metrics, Some(due_at));
            return;
        }
        let event = urgent != self.awake.urgent;
        if event {
            self.requires_token.store(urgent.requires_token, Ordering::Release);
        }
        // Intervals in which nothing was published are saved for the next turns.
        let unused = now.since(due_at).saturating_sub(interval.saturating_mul(SAVED_INTERVALS));
        self.kept.published_at = (due_at + unused).min(now);
        self.awake.urgent = urgent;
        self.awake.timers.set(Timer::Metrics, None);
        // Ask the network before the metrics are locked, because an adapter may read them.
        self.kept.networks.refresh_versions();
        let mut revised = event;
        let mut membership_changed = false;
        self.metrics.send_if_modified(|metrics| {
            let RaftMetrics { state, current_leader, misfit, .. } = *metrics;
            membership_changed = event && self.update_membership(metrics);
            let updated = self.update_metrics(metrics);
            announce(self.role_log(), Announced { state, current_leader, misfit }, metrics);
            revised |= updated.revised;
            // The handle has a receiver that never waits. If it is the only one, the new values are stored
            // and nobody is woken.
            (updated.changed || membership_changed) && (event || self.metrics.receiver_count() > 1)
        });
        if membership_changed {
            self.forget_networks();
        }
        if event {
            self.inbox.announce();
        }
        if revised {
            self.raise_revision();
        }
    }

    fn raise_revision(&self) {
        if let Some(host) = &self.host {
            host.raise_revision();
        }
    }

    /// Returns whether the membership in `metrics` has changed.
    fn update_membership(&self, metrics: &mut RaftMetrics<C>) -> bool {
        let differs = *metrics.membership != *self.engine.membership();
        if differs {
            metrics.membership = Arc::new(self.engine.membership().clone());
        }
        differs
    }

    /// Updates everything except the membership.
    fn update_metrics(&self, metrics: &mut RaftMetrics<C>) -> Updated {
        let mut updated = metrics.update(&self.engine, |id| self.kept.networks.known_version(id));
        let mismatch = self.kept.state_hashes.as_ref().and_then(|hashes| hashes.mismatch());
        updated.changed |= set(&mut metrics.held_bytes, self.budget.held())
            | set(&mut metrics.uncommitted_bytes, self.awake.backlog.uncommitted)
            | set(&mut metrics.unapplied_bytes, self.awake.backlog.unapplied)
            | set(&mut metrics.repaired_entries, self.kept.repaired_entries)
            | set(&mut metrics.state_hash_mismatch, mismatch);
        updated
    }

    /// Publishes why the core has ended.
    pub(super) fn publish_last_metrics(&self, fatal: &Fatal) {
        self.metrics.send_modify(|metrics| {
            // After a panic, the engine's state may be wrong. Then the last metrics stay.
            if !matches!(fatal, Fatal::Panicked(_)) {
                self.update_membership(metrics);
                self.update_metrics(metrics);
            }
            metrics.fatal = Some(fatal.clone());
            metrics.current_leader = None;
            metrics.followers.clear();
            if metrics.state != ServerState::Learner {
                metrics.state = ServerState::Follower;
            }
        });
        self.raise_revision();
    }
}
