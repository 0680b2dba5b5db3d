//! `RoleLog`: logs a replica's role changes and its shutdown. Nothing here is generic, so it is compiled once
//! and not for each application.

use std::fmt::Display;

use openraft_engine::{Misfit, ServerState, StepDown};

use crate::Fatal;

/// Whether a node can join and leave `group` while it keeps running. That is any group but its own, group 0.
pub(crate) fn is_secondary_group(group: Option<u64>) -> bool {
    group.is_some_and(|group| group != 0)
}

/// Writes the log events of one replica, each with its node id and group.
///
/// The group is a field of each event, not a span. A span would be entered on every poll of the core, would
/// take memory for each idle group, and would be dropped by a filter that names only some targets.
#[derive(Clone, Copy)]
pub(crate) struct RoleLog<'a> {
    pub(crate) id: &'a dyn Display,
    pub(crate) group: Option<u64>,
}

impl RoleLog<'_> {
    /// The replica is quarantined for this reason, or no longer is.
    pub(crate) fn quarantine_changed(self, misfit: Option<Misfit>) {
        let Self { id, group } = self;
        match misfit {
            Some(why @ Misfit::Contradicted) => tracing::error!(
                %id, ?why, group,
                "this replica is quarantined: the leader contradicts entries that are committed here, or is the \
                 second leader of its term. Keep this directory: it may have the only copy of acknowledged \
                 writes"
            ),
            Some(why) => tracing::error!(
                %id, ?why, group,
                "this replica is quarantined: replace this member (`raftctl member replace {id}`). Its files \
                 will be moved aside, and it will rejoin with a new store"
            ),
            None => tracing::info!(%id, group, "this replica is no longer quarantined"),
        }
    }

    /// The replica is no longer the leader. `why` is set if it stepped down of its own accord.
    pub(crate) fn leadership_ended(self, vote: &dyn Display, why: Option<StepDown>) {
        let Self { id, group } = self;
        match why {
            Some(why) => tracing::warn!(%id, %vote, ?why, group, "stepping down as leader"),
            None => tracing::info!(%id, %vote, group, "no longer the leader"),
        }
    }

    /// The replica has started a leadership transfer because its disk is slow or full.
    pub(crate) fn transferring_for_slow_disk(self) {
        let Self { id, group } = self;
        tracing::warn!(
            %id, group,
            "transferring leadership: this node's disk is slow or full, and a quorum has stored entries \
             without it"
        );
    }

    /// The replica's role or leader has changed.
    pub(crate) fn role_changed(self, vote: &dyn Display, role: ServerState, leader: Option<&dyn Display>) {
        let Self { id, group } = self;
        match (role, leader) {
            (ServerState::Leader, _) => tracing::info!(%id, %vote, group, "became leader"),
            (ServerState::Candidate, _) => tracing::info!(%id, %vote, group, "starting an election"),
            (ServerState::PreCandidate, _) => {
                tracing::info!(%id, %vote, group, "no known leader; starting a pre-vote")
            }
            (_, Some(leader)) => tracing::info!(%id, %leader, %vote, group, "following a leader"),
            (_, None) => tracing::info!(%id, %vote, group, "no known leader"),
        }
    }

    /// The replica was told to stop.
    pub(crate) fn stopping(self) {
        let Self { id, group } = self;
        if is_secondary_group(group) {
            tracing::debug!(%id, group, "the replica is told to close");
        } else {
            tracing::info!(%id, group, "shutting down");
        }
    }

    /// The core has ended.
    pub(crate) fn stopped(self, end: &Fatal) {
        let Self { id, group } = self;
        match (end, is_secondary_group(group)) {
            (Fatal::Stopped, true) => tracing::info!(%id, group, "the replica is closed"),
            (Fatal::Stopped, false) => tracing::info!(%id, group, "stopped"),
            (error, true) => tracing::error!(%id, %error, group, "the replica has stopped"),
            (error, false) => tracing::error!(%id, %error, group, "the node has stopped"),
        }
    }
}
