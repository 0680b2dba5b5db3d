//! `ReplicaRole`: what a replica is currently doing. Decisions match on the enum; its name is only for JSON and
//! for display.

use openraft_core::ServerState;

use crate::erased::metrics::Metrics;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaRole {
    Leader,
    Follower,
    Candidate,
    PreCandidate,
    Learner,
    /// Its node has not opened its stores yet.
    Starting,
    /// It is asking to be admitted.
    Joining,
    /// Its group has refused it.
    Excluded,
    /// It knows that its group has removed it.
    Removed,
    /// Its node is creating, starting, halting or removing it.
    Changing,
    Stopped,
    /// It could not start, stopped on its own, or was halted for a recovery.
    Failed,
    Destroyed,
    /// A role that this release does not know.
    Unknown,
}

use ReplicaRole::*;

const NAMES: [(ReplicaRole, &str); 13] = [
    (Leader, "leader"),
    (Follower, "follower"),
    (Candidate, "candidate"),
    (PreCandidate, "pre-candidate"),
    (Learner, "learner"),
    (Starting, "starting"),
    (Joining, "joining"),
    (Excluded, "excluded"),
    (Removed, "removed"),
    (Changing, "changing"),
    (Stopped, "stopped"),
    (Failed, "failed"),
    (Destroyed, "destroyed"),
];

impl ReplicaRole {
    /// The role of a replica that was admitted.
    pub(crate) fn of(metrics: &Metrics) -> Self {
        match metrics.state {
            _ if metrics.fatal.is_some() => Stopped,
            _ if metrics.removed => Removed,
            ServerState::Learner => Learner,
            ServerState::Follower => Follower,
            ServerState::PreCandidate => PreCandidate,
            ServerState::Candidate => Candidate,
            ServerState::Leader => Leader,
        }
    }

    /// Parses a role that a node has reported.
    pub(crate) fn named(name: &str) -> Self {
        NAMES.iter().find(|(_, known)| *known == name).map_or(Unknown, |(role, _)| *role)
    }

    pub(crate) fn name(self) -> &'static str {
        NAMES.iter().find(|(role, _)| *role == self).map_or("unknown", |(_, name)| name)
    }

    /// Whether it runs as a member of its group.
    pub(crate) fn is_member(self) -> bool {
        match self {
            Leader | Follower | Candidate | PreCandidate | Learner => true,
            Starting | Joining | Excluded | Removed | Changing | Stopped | Failed | Destroyed | Unknown => {
                false
            }
        }
    }

    /// Whether its group may need its data.
    pub(crate) fn may_have_data(self) -> bool {
        match self {
            Leader | Follower | Candidate | PreCandidate | Learner => true,
            Starting | Changing | Stopped | Failed | Unknown => true,
            Joining | Excluded | Removed | Destroyed => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_role_is_read_from_its_name_and_one_of_a_later_release_may_have_data() {
        for (role, name) in NAMES {
            assert_eq!((ReplicaRole::named(name), role.name()), (role, name));
        }
        let later = ReplicaRole::named("witness");
        assert!(later == Unknown && later.may_have_data() && !later.is_member());
    }
}
