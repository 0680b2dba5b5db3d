//! The decision table: whether a member may serve while one of its peers is in another cluster.

use super::facts::Facts;
use crate::program::origin::Origin;

/// What a member does about the other cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Serve,
    /// It serves, and both report the other one in their health status.
    Report,
    /// It does not start. If it is running, it reports the other one, unless that takes over.
    Refuse(Conflict),
}

/// Why a member must not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    /// It is the only member of its cluster, and a peer in `--initial-cluster` is in another one. Each member
    /// answers before it asks, so of two such members at least one notices the other.
    OfLoneMember,
    /// A peer is in a cluster that was imported later. If that one `takes_over`, a running member stops too.
    Newer { takes_over: bool },
    /// A peer is in an older cluster that may hold the same data.
    Older,
}

pub(super) struct Rule {
    pub(super) name: &'static str,
    applies: fn(&Facts<'_>) -> bool,
    /// The outcome for a member of a larger cluster.
    with_peers: Outcome,
    /// The outcome for a sole member.
    alone: Outcome,
}

const SERVE: Outcome = Outcome::Serve;
const REPORT: Outcome = Outcome::Report;
const LONE: Outcome = Outcome::Refuse(Conflict::OfLoneMember);
const OLDER: Outcome = Outcome::Refuse(Conflict::Older);
const NEWER: Outcome = Outcome::Refuse(Conflict::Newer { takes_over: false });
pub(super) const TAKES_OVER: Outcome = Outcome::Refuse(Conflict::Newer { takes_over: true });

/// The first rule that applies decides.
pub(super) const RULES: [Rule; 14] = [
    // It serves nobody, and its term of 0 would make its cluster look older than any other.
    Rule {
        name: "peer without Raft state",
        applies: |facts| !facts.other_knows_members && (facts.own.has_served || !facts.is_alone),
        with_peers: SERVE,
        alone: SERVE,
    },
    // That member stops when it sees this one.
    Rule {
        name: "leftover of the cluster that this import succeeds",
        applies: |facts| {
            facts.other_lists_own
                && facts.other_is_passive
                && facts.own.may_be_imported()
                && facts.own_succeeds_other
        },
        with_peers: SERVE,
        alone: SERVE,
    },
    // For a sole member, this means that members meant for one cluster have each bootstrapped their own.
    Rule {
        name: "both bootstrapped, and the flags name the peer",
        applies: |facts| {
            facts.own.is_bootstrapped() && facts.other.is_bootstrapped() && facts.other_matches_flags
        },
        with_peers: SERVE,
        alone: LONE,
    },
    // Both began empty, so neither has the other's data.
    Rule {
        name: "both bootstrapped",
        applies: |facts| facts.own.is_bootstrapped() && facts.other.is_bootstrapped(),
        with_peers: SERVE,
        alone: SERVE,
    },
    // The library stops the old cluster, unless it has a leader.
    Rule {
        name: "restored or recovered",
        applies: |facts| facts.one_replaces_the_other,
        with_peers: REPORT,
        alone: LONE,
    },
    // An installer may have run that restore unasked, so it must not stop a cluster that works.
    Rule {
        name: "later takeover",
        applies: |facts| facts.other.origin == Some(Origin::TakenOver) && facts.other_has_higher_term,
        with_peers: REPORT,
        alone: LONE,
    },
    Rule {
        name: "bootstrapped stranger",
        applies: |facts| facts.other.origin == Some(Origin::Bootstrapped) && !facts.other_lists_own,
        with_peers: SERVE,
        alone: LONE,
    },
    // This cluster may have been imported from a snapshot of that one.
    Rule {
        name: "bootstrapped predecessor",
        applies: |facts| facts.other.origin == Some(Origin::Bootstrapped) && facts.other.has_assigned_id,
        with_peers: OLDER,
        alone: LONE,
    },
    Rule {
        name: "unrecorded stranger with founders and another token",
        applies: |facts| {
            facts.other.is_bootstrapped()
                && facts.own.has_founder
                && !facts.other_lists_own
                && !facts.other_has_own_token
        },
        with_peers: SERVE,
        alone: LONE,
    },
    // It may only have lost its directory, which must not stop the others.
    Rule {
        name: "peer with the id of its flags",
        applies: |facts| !facts.other.may_be_imported(),
        with_peers: SERVE,
        alone: LONE,
    },
    // From here on, the peer's cluster may be an import. An import takes its first term from the clock, so the
    // terms show which cluster is newer.
    Rule {
        name: "earlier import",
        applies: |facts| !facts.other_has_higher_term,
        with_peers: OLDER,
        alone: LONE,
    },
    Rule {
        name: "later import that has no leader or is not a successor",
        applies: |facts| !facts.other_has_leader || !facts.other_succeeds_own,
        with_peers: NEWER,
        alone: NEWER,
    },
    // A cluster that has shrunk to one member may still list machines that now serve others.
    Rule {
        name: "later import beside a bootstrapped cluster",
        applies: |facts| !facts.own.has_clock_term && !facts.own.may_be_imported(),
        with_peers: TAKES_OVER,
        alone: NEWER,
    },
    Rule { name: "later import", applies: |_| true, with_peers: TAKES_OVER, alone: TAKES_OVER },
];

impl Outcome {
    /// Returns the name of the rule that decides, and its outcome.
    pub(super) fn of(facts: &Facts<'_>) -> (&'static str, Self) {
        let rule = RULES.iter().find(|rule| (rule.applies)(facts)).expect("the last rule always applies");
        let outcome = if facts.is_alone { rule.alone } else { rule.with_peers };
        // A restored member that has served holds writes of its own, and may be the one that the operator wants.
        let is_restored_and_used = facts.own.has_served && !facts.own.is_bootstrapped();
        (rule.name, if outcome == LONE && is_restored_and_used { REPORT } else { outcome })
    }
}

impl Conflict {
    /// `other` is a name or an address.
    pub(super) fn reason(self, other: &str) -> String {
        match self {
            Self::OfLoneMember => format!(
                "this member is alone in its cluster, and {other} of --initial-cluster is in another one: both would take \
                 writes. Import, restore or recover on one machine only. Stop the others, move their directories aside, add them with \
                 `etcdctl member add`, and start them with --initial-cluster-state existing"
            ),
            Self::Newer { .. } => format!(
                "the member {other} is in another cluster than this directory, in one that was imported later: both would take writes. To \
                 join that one, move this directory aside, and add this member with `etcdctl member add`. Otherwise stop that member"
            ),
            Self::Older => format!(
                "the member {other} is in another cluster, which is older and may hold the same data: both would take writes. Keep one \
                 of the two, and add the members of the other to it"
            ),
        }
    }
}
