//! The typed facts on which the guard decides, and how they follow from the statuses of two members.

use openraft_node::NodeStatus;
use openraft_node::adapters::LEAST_TERM_AFTER_CUT;
use openraft_node::api::MEMBER_NAMES;
use serde_json::Value;

use crate::program::member_id;
use crate::program::options::DEFAULT_TOKEN;
use crate::program::origin::Origin;

/// One member, and its view of its cluster.
pub(super) struct Member<'a> {
    status: &'a NodeStatus,
    name: Option<&'a str>,
    /// `None` if the cluster has no record of how it began.
    pub(super) origin: Option<Origin>,
    /// Whether its id came from an import, a restore or `member add`, rather than from its flags.
    pub(super) has_assigned_id: bool,
    /// Whether any member of its cluster has the id of its flags, which only a bootstrap gives.
    pub(super) has_founder: bool,
    /// Whether its term came from the clock, as after an import, restore or recovery by release 0.4.0 or later.
    pub(super) has_clock_term: bool,
    /// Whether it has served clients in this cluster. Only a member itself knows that.
    pub(super) has_served: bool,
}

impl<'a> Member<'a> {
    pub(super) fn of(status: &'a NodeStatus, name: Option<&'a str>, origin: Option<Origin>) -> Self {
        let has_own_derived_id = is_derived_id(status, status.id, name);
        let has_derived_member_id = status
            .members
            .iter()
            .any(|member| is_derived_id(status, member.id, name_of(status, member.id)) == Some(true));
        Self {
            status,
            name,
            origin,
            has_assigned_id: has_own_derived_id == Some(false),
            has_founder: has_own_derived_id == Some(true) || has_derived_member_id,
            has_clock_term: status.term >= LEAST_TERM_AFTER_CUT,
            has_served: false,
        }
    }

    /// Without a record, the term alone is not enough: an import by release 0.3.0 kept etcd's.
    pub(super) fn is_bootstrapped(&self) -> bool {
        self.origin.map_or(self.has_founder && !self.has_clock_term, |origin| origin == Origin::Bootstrapped)
    }

    /// Without a record, a member that was added is indistinguishable from one that was imported.
    pub(super) fn may_be_imported(&self) -> bool {
        self.origin.map_or(self.has_assigned_id, |origin| origin != Origin::Bootstrapped)
    }

    /// Whether a restore or recovery made its cluster from that of `old`.
    fn replaces(&self, old: &Self) -> bool {
        replaced_by(self.status).any(|id| Some(id) == old.status.cluster_id.as_deref())
    }

    /// An import has the default token unless it is given another.
    fn has_token_of(&self, old: &Self) -> bool {
        self.status.cluster == old.status.cluster || self.status.cluster == DEFAULT_TOKEN
    }

    /// Whether its cluster looks like a later import of the data of `old`.
    fn succeeds(&self, old: &Self) -> bool {
        self.has_token_of(old)
            && self.has_clock_term
            && self.status.term > old.status.term
            && !self.replaces(old)
    }
}

/// Whether `id` is the one that the flags derive from `name`. `None` if the name is unknown.
fn is_derived_id(status: &NodeStatus, id: u64, name: Option<&str>) -> Option<bool> {
    name.map(|name| id == member_id(name, &status.cluster))
}

/// The ids of the clusters from which the one in `status` was restored or recovered.
pub(in crate::program) fn replaced_by(status: &NodeStatus) -> impl Iterator<Item = &str> {
    let replaced = status.details.get("replaces").and_then(Value::as_array);
    replaced.into_iter().flatten().filter_map(Value::as_str)
}

pub(super) fn name_of(status: &NodeStatus, id: u64) -> Option<&str> {
    status.details.get(MEMBER_NAMES)?[id.to_string()].as_str()
}

/// This member, and a peer that turned out to be in another cluster.
pub(super) struct Facts<'a> {
    pub(super) own: &'a Member<'a>,
    pub(super) other: &'a Member<'a>,
    /// Whether this member is the only one in its cluster.
    pub(super) is_alone: bool,
    /// Whether the peer has the name and token that this member's flags give for its address.
    pub(super) other_matches_flags: bool,
    pub(super) other_has_own_token: bool,
    /// Whether the peer's cluster also has a member at this member's address.
    pub(super) other_lists_own: bool,
    /// Whether the peer has other members and does not lead them. It may still name a leader that is gone.
    pub(super) other_is_passive: bool,
    /// It has none while it waits for disk space, or for its first snapshot.
    pub(super) other_knows_members: bool,
    pub(super) other_has_leader: bool,
    pub(super) other_has_higher_term: bool,
    /// Whether one of the clusters was restored or recovered from the other.
    pub(super) one_replaces_the_other: bool,
    pub(super) own_succeeds_other: bool,
    pub(super) other_succeeds_own: bool,
}

impl<'a> Facts<'a> {
    /// `listed` is the name that `--initial-cluster` has for the peer's address.
    pub(super) fn of(own: &'a Member<'a>, other: &'a Member<'a>, listed: Option<&str>) -> Self {
        let ours = own.status;
        let theirs = other.status;
        Self {
            own,
            other,
            is_alone: ours.members.len() == 1,
            other_matches_flags: listed.is_some() && other.name == listed && theirs.cluster == ours.cluster,
            other_has_own_token: other.has_token_of(own),
            other_lists_own: theirs.members.iter().any(|member| member.address == ours.address),
            other_is_passive: theirs.members.len() > 1 && theirs.leader != Some(theirs.id),
            other_knows_members: !theirs.members.is_empty(),
            other_has_leader: theirs.leader.is_some(),
            other_has_higher_term: theirs.term > ours.term,
            one_replaces_the_other: own.replaces(other) || other.replaces(own),
            own_succeeds_other: own.succeeds(other),
            other_succeeds_own: other.succeeds(own),
        }
    }
}
