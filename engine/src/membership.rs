//! `Membership`: the nodes of a cluster, the voters among them, and which nodes remain after an unfinished
//! change.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::voter_sets::VoterSets;
use crate::{ClusterVersion, LeaderId, LogId, Replica, StoreId};

/// A node of the cluster, as recorded in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member<NID, N> {
    /// The only store whose votes and acknowledgements count for this node.
    pub store_id: StoreId,
    /// The entry that admitted this store. If two stores claim to be this node, the one that was admitted
    /// later is right: the other was removed before.
    pub admitted: LogId<NID>,
    /// Its address, and what else the application stores about it.
    pub node: N,
    /// Set for a learner that the leader makes a voter as soon as it has caught up.
    pub promote: bool,
}

/// The configuration of a cluster: its voter sets and its nodes, as recorded in one log entry.
///
/// Usually there is one voter set, and the membership is *uniform*. During a change there are two, and it is
/// *joint* (thesis 4.3): then every decision needs a majority of both. A node that is in no voter set is a
/// learner: it receives the log, but does not count towards a quorum. A membership takes effect as soon as it
/// is appended. It also carries the [`ClusterVersion`], and whether the token is required. Changing the members
/// affects neither.
///
/// Clones share their memory, because each group keeps the same membership in several places.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "NID: Serialize, N: Serialize",
    deserialize = "NID: Deserialize<'de> + Ord, N: Deserialize<'de>"
))]
#[doc(alias("configuration", "ConfState"))]
pub struct Membership<NID: Ord, N>(Arc<Members<NID, N>>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "NID: Serialize, N: Serialize",
    deserialize = "NID: Deserialize<'de> + Ord, N: Deserialize<'de>"
))]
struct Members<NID: Ord, N> {
    voters: VoterSets<NID>,
    nodes: BTreeMap<NID, Member<NID, N>>,
    remaining: BTreeSet<NID>,
}

impl<NID: Ord + fmt::Debug, N: fmt::Debug> fmt::Debug for Membership<NID, N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<NID: Ord + Copy + Default, N: Clone> Membership<NID, N> {
    /// The uniform membership at index 0, in which every given node votes. This entry has admitted all of
    /// them.
    pub fn new_initial(nodes: impl IntoIterator<Item = (NID, StoreId, N)>) -> Self {
        let admitted = LogId { leader_id: LeaderId::default(), index: 0 };
        let mut members = BTreeMap::new();
        let mut voters = BTreeSet::new();
        for (id, store_id, node) in nodes {
            members.insert(id, Member { store_id, admitted, node, promote: false });
            voters.insert(id);
        }
        Self(Arc::new(Members { remaining: voters.clone(), voters: vec![voters].into(), nodes: members }))
    }

    /// A membership of the given voter sets and nodes, for tests and for tools that rebuild one.
    ///
    /// # Errors
    /// If one of these rules is broken: there are one or two voter sets, and none of them is empty; every
    /// voter and every remaining node is one of `nodes`; every voter of the last set remains.
    pub fn try_new(
        voters: Vec<BTreeSet<NID>>,
        nodes: BTreeMap<NID, Member<NID, N>>,
        remaining: BTreeSet<NID>,
    ) -> Result<Self, InvalidMembership> {
        let membership = Self(Arc::new(Members { voters: voters.into(), nodes, remaining }));
        membership.validate()?;
        Ok(membership)
    }

    /// A membership that is not checked. The caller makes sure that it follows the rules.
    pub(crate) fn unchecked_of(
        voters: Vec<BTreeSet<NID>>,
        nodes: BTreeMap<NID, Member<NID, N>>,
        remaining: impl IntoIterator<Item = NID>,
    ) -> Self {
        Self(Arc::new(Members { voters: voters.into(), nodes, remaining: remaining.into_iter().collect() }))
    }

    /// The same members, with another version of the cluster.
    pub fn with_version(mut self, version: ClusterVersion) -> Self {
        Arc::make_mut(&mut self.0).voters.version = version;
        // An older version may be unable to represent these, so set them again.
        let required = self.requires_token();
        let app_version = self.app_version();
        self.with_token_required(required).with_app_version(app_version)
    }

    /// The version of the application that all members know.
    pub fn app_version(&self) -> u16 {
        self.0.voters.app_version
    }

    /// The application version that commands see, from this membership's entry until the next one. It is 0 below
    /// [`ClusterVersion::VERSIONED_APPLY`], because members on an earlier release cannot pass it to their application.
    pub fn effective_app_version(&self) -> u16 {
        if self.version() >= ClusterVersion::VERSIONED_APPLY { self.app_version() } else { 0 }
    }

    /// The same members, with this version of the application. Without voters, or in a version of the cluster
    /// before [`ClusterVersion::APP_VERSION`], it is 0.
    pub fn with_app_version(mut self, app_version: u16) -> Self {
        let can_state_it = self.version() >= ClusterVersion::APP_VERSION && !self.is_empty();
        Arc::make_mut(&mut self.0).voters.app_version = if can_state_it { app_version } else { 0 };
        self
    }

    /// The same members, with the token required or not. Without voters, or in a version before
    /// [`ClusterVersion::TOKEN`], it is never required.
    pub fn with_token_required(mut self, required: bool) -> Self {
        let can_state_it = self.version() >= ClusterVersion::TOKEN && !self.is_empty();
        Arc::make_mut(&mut self.0).voters.requires_token = required && can_state_it;
        self
    }

    /// The same members, with the cluster-wide settings of `other`: the cluster version, the application's
    /// version, and whether the token is required.
    pub fn with_settings_of(self, other: &Self) -> Self {
        let stated = self.with_version(other.version()).with_token_required(other.requires_token());
        stated.with_app_version(other.app_version())
    }

    /// A membership that may break the rules, as a faulty peer could send it.
    #[cfg(test)]
    pub(crate) fn unchecked(voters: Vec<BTreeSet<NID>>, nodes: BTreeMap<NID, Member<NID, N>>) -> Self {
        Self(Arc::new(Members { voters: voters.into(), nodes, remaining: BTreeSet::new() }))
    }

    /// Checks the rules of [`try_new`](Self::try_new), and that this binary supports the cluster version. Use it
    /// on values that come from the network or the disk.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn validate(&self) -> Result<(), InvalidMembership> {
        if self.version() > ClusterVersion::NEWEST {
            return Err(InvalidMembership::NewerVersion(self.version()));
        }
        let voters = self.voters();
        if voters.is_empty() || voters.len() > 2 {
            return Err(InvalidMembership::VoterSets(voters.len()));
        }
        if voters.iter().any(BTreeSet::is_empty) {
            return Err(InvalidMembership::EmptyVoterSet);
        }
        if voters.iter().flatten().chain(&self.0.remaining).any(|id| !self.0.nodes.contains_key(id)) {
            return Err(InvalidMembership::UnknownVoter);
        }
        if voters.last().is_some_and(|voters| !voters.is_subset(&self.0.remaining)) {
            return Err(InvalidMembership::LeavingVoter);
        }
        Ok(())
    }

    /// The voter sets: usually one, two during a change, and none before bootstrap.
    pub fn voters(&self) -> &[BTreeSet<NID>] {
        &self.0.voters.sets
    }

    /// The version of the cluster.
    pub fn version(&self) -> ClusterVersion {
        self.0.voters.version
    }

    /// Whether nodes require the token from each other. The engine only stores this, and the network enforces it.
    pub fn requires_token(&self) -> bool {
        self.0.voters.requires_token
    }

    /// All voters of all sets.
    pub fn voter_ids(&self) -> BTreeSet<NID> {
        self.voters().iter().flatten().copied().collect()
    }

    /// All nodes, voters and learners.
    pub fn nodes(&self) -> &BTreeMap<NID, Member<NID, N>> {
        &self.0.nodes
    }

    /// The nodes that stay members when the change under way is finished. In a uniform membership, all nodes.
    pub fn remaining(&self) -> &BTreeSet<NID> {
        &self.0.remaining
    }

    /// Whether `id` votes in any set.
    pub fn is_voter(&self, id: &NID) -> bool {
        self.voters().iter().any(|set| set.contains(id))
    }

    /// Whether this is joint consensus: there are two voter sets, because a change is under way.
    #[doc(alias = "joint consensus")]
    pub fn is_joint(&self) -> bool {
        self.voters().len() > 1
    }

    /// Whether there is no voter set, because the cluster has not been bootstrapped yet.
    pub fn is_empty(&self) -> bool {
        self.voters().is_empty()
    }

    /// Whether the leader is to make a learner a voter as soon as it has caught up.
    pub(crate) fn has_learner_to_promote(&self) -> bool {
        // A leader calls this for every report. Usually all nodes vote, which makes the scan unnecessary.
        let all_vote = self.voters().first().is_some_and(|voters| voters.len() == self.0.nodes.len());
        !all_vote && self.0.nodes.values().any(|member| member.promote)
    }

    /// Whether the node of `replica` is a member, with this store.
    pub fn knows(&self, replica: &Replica<NID>) -> bool {
        self.0.nodes.get(&replica.node_id).is_some_and(|member| member.store_id == replica.store_id)
    }
}

impl<NID: Ord + fmt::Display, N> fmt::Display for Membership<NID, N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, set) in self.0.voters.sets.iter().enumerate() {
            f.write_str(if i == 0 { "{" } else { "+{" })?;
            for (j, id) in set.iter().enumerate() {
                write!(f, "{}{id}", if j == 0 { "" } else { "," })?;
            }
            f.write_str("}")?;
        }
        let mut learners =
            self.0.nodes.keys().filter(|id| !self.0.voters.sets.iter().any(|s| s.contains(id))).peekable();
        if learners.peek().is_some() {
            f.write_str(" learners {")?;
            for (j, id) in learners.enumerate() {
                write!(f, "{}{id}", if j == 0 { "" } else { "," })?;
            }
            f.write_str("}")?;
        }
        Ok(())
    }
}

/// The rule that a [`Membership`] breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidMembership {
    /// A newer release has raised the cluster to a version that this binary does not support.
    #[error(
        "the cluster is at version {0}, but this binary only supports versions up to {newest}: run the newer \
         release that the other nodes run",
        newest = ClusterVersion::NEWEST
    )]
    NewerVersion(ClusterVersion),
    /// There is no voter set, or there are more than two.
    #[error("a membership must have one voter set, or two during a change, but this one has {0}")]
    VoterSets(usize),
    /// A voter set has no voters. It would agree to everything.
    #[error("a voter set is empty: a cluster needs at least one voter")]
    EmptyVoterSet,
    /// A voter, or a node that remains after the change, is not among the nodes.
    #[error("a voter is missing from the node list: give every voter an address and a store id")]
    UnknownVoter,
    /// A voter of the last set is not among the nodes that remain after the change.
    #[error("a voter is missing from the nodes that remain after the change: every voter must stay a member")]
    LeavingVoter,
}

/// A membership, with the log id of its entry. The default value is for a node that is not in a cluster: it has
/// no entry, and the membership is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "NID: Serialize, N: Serialize",
    deserialize = "NID: Deserialize<'de> + Ord, N: Deserialize<'de>"
))]
pub struct StoredMembership<NID: Ord, N> {
    /// The log id of the entry.
    pub log_id: Option<LogId<NID>>,
    /// The membership in that entry.
    pub membership: Membership<NID, N>,
}

impl<NID: Ord, N> StoredMembership<NID, N> {
    /// The membership in the entry `log_id`.
    pub fn new(log_id: LogId<NID>, membership: Membership<NID, N>) -> Self {
        Self { log_id: Some(log_id), membership }
    }
}
