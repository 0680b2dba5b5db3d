//! `MembershipChange`: the changes that a caller can request, and the first and last membership of each.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{LeaderId, LogId, Member, Membership, StoreId};

/// A node to be added to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NewNode<N> {
    /// The store that the node runs on. Votes and acknowledgements count only from this store.
    pub store_id: StoreId,
    /// Its address, and what else the application stores about it.
    pub node: N,
    /// Whether the leader makes this learner a voter as soon as it has caught up.
    pub promote: bool,
}

/// A change of the membership (a conf change). It takes effect completely or not at all.
///
/// One change can lead from any set of voters to any other. While it is under way, the membership is joint
/// (thesis 4.3): neither a majority of the old voters nor one of the new voters can decide alone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "NID: Serialize, N: Serialize",
    deserialize = "NID: Deserialize<'de> + Ord, N: Deserialize<'de>"
))]
#[doc(alias("conf change", "ConfChange", "reconfiguration"))]
pub enum MembershipChange<NID: Ord, N> {
    /// Add these nodes as learners. If one is a member already, with the same store, it gets the new address
    /// and the new value of `promote`. If it is a member with another store, the change is refused: an
    /// earlier change must remove the node first.
    AddLearners(BTreeMap<NID, NewNode<N>>),
    /// Make these members voters. They must have caught up.
    AddVoters(BTreeSet<NID>),
    /// Demote these voters to learners. They are not promoted again automatically.
    RemoveVoters(BTreeSet<NID>),
    /// Make exactly these members the voters. All other voters become learners. New voters must have caught
    /// up.
    ReplaceVoters(BTreeSet<NID>),
    /// Remove these nodes, voters or learners, from the cluster.
    RemoveNodes(BTreeSet<NID>),
    /// Make exactly these nodes the members: add new ones as learners, and remove all others, also voters.
    ReplaceNodes(BTreeMap<NID, NewNode<N>>),
    /// Give these members new addresses.
    SetNodes(BTreeMap<NID, N>),
    /// Several changes, one after the other, that take effect as one.
    Batch(Vec<MembershipChange<NID, N>>),
}

/// A precondition of a change. If it is not met, nothing is changed. This lets a caller make sure that nothing
/// else has happened since it read the membership (compare-and-set).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ChangePrecondition<NID> {
    /// The current membership must be the one in this entry.
    Membership(LogId<NID>),
    /// This must be the last entry of the leader's log.
    LastLog(LogId<NID>),
    /// This node must be the leader, in this term.
    Leader(LeaderId<NID>),
}

impl<NID: fmt::Display> fmt::Display for ChangePrecondition<NID> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Membership(log_id) => write!(f, "expected the membership from entry {log_id}"),
            Self::LastLog(log_id) => write!(f, "expected the log to end with {log_id}"),
            Self::Leader(leader) => write!(f, "expected {leader} to be the leader"),
        }
    }
}

/// Why a change is not valid. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidChange<NID: std::fmt::Display> {
    /// The change names a node that is not a member.
    #[error("node {id} is not a member: add it as a learner first")]
    UnknownNode {
        /// The node.
        id: NID,
    },
    /// The node is a member with another store.
    #[error(
        "node {id} is already a member with store {known}, not {given}: if its directory was replaced, \
         remove the node first, and add it again once the removal has finished"
    )]
    OtherStore {
        /// The node.
        id: NID,
        /// The store that the membership names.
        known: StoreId,
        /// The store given.
        given: StoreId,
    },
    /// The cluster would have no voters.
    #[error("no voter would remain: a cluster needs at least one")]
    NoVoters,
}

/// The result of a change: its voter set, and the nodes that remain.
struct Goal<NID: Ord, N> {
    voters: BTreeSet<NID>,
    nodes: BTreeMap<NID, Member<NID, N>>,
}

impl<NID, N> Membership<NID, N>
where
    NID: Ord + Copy + Default + std::fmt::Display,
    N: Clone + Eq,
{
    /// The membership to append at `log_id` in order to start `change`. If the voters stay the same, this is
    /// already the final membership. Otherwise it is the joint one. `None` if there is nothing to change.
    ///
    /// # Errors
    /// If the change is not valid.
    ///
    /// # Panics
    /// If this membership is joint. The change under way must end first, with [`finished`](Self::finished).
    pub fn changed(
        &self,
        change: &MembershipChange<NID, N>,
        log_id: LogId<NID>,
    ) -> Result<Option<Self>, InvalidChange<NID>> {
        let [old] = self.voters() else {
            panic!("a change begins only from a membership with one voter set")
        };
        let mut goal = Goal { voters: old.clone(), nodes: self.nodes().clone() };
        goal.apply(change, self, log_id)?;
        if goal.voters.is_empty() {
            return Err(InvalidChange::NoVoters);
        }
        for id in &goal.voters {
            if let Some(member) = goal.nodes.get_mut(id) {
                member.promote = false;
            }
        }
        if goal.voters == *old {
            let uniform = Self::unchecked_of(vec![goal.voters], goal.nodes.clone(), goal.nodes.into_keys())
                .with_settings_of(self);
            return Ok((uniform != *self).then_some(uniform));
        }
        let remaining: Vec<NID> = goal.nodes.keys().copied().collect();
        let mut nodes = self.nodes().clone();
        nodes.extend(goal.nodes);
        let joint = Self::unchecked_of(vec![old.clone(), goal.voters], nodes, remaining);
        Ok(Some(joint.with_settings_of(self)))
    }

    /// The uniform membership that ends the change under way; `None` if no change is under way.
    pub fn finished(&self) -> Option<Self> {
        let [_, new] = self.voters() else { return None };
        let stay = self.nodes().iter().filter(|(id, _)| self.remaining().contains(id));
        let mut nodes = BTreeMap::new();
        nodes.extend(stay.map(|(id, member)| (*id, member.clone())));
        let remaining: Vec<NID> = nodes.keys().copied().collect();
        Some(Self::unchecked_of(vec![new.clone()], nodes, remaining).with_settings_of(self))
    }

    /// The voters that the change under way adds: those of the second set that are not in the first one.
    pub fn joining_voters(&self) -> BTreeSet<NID> {
        match self.voters() {
            [old, new] => new.difference(old).copied().collect(),
            _ => BTreeSet::new(),
        }
    }
}

impl<NID, N> Goal<NID, N>
where
    NID: Ord + Copy + Default + std::fmt::Display,
    N: Clone + Eq,
{
    /// Applies one change to the result. `before` is the membership from which the whole change begins. A
    /// node that it names must keep its store, even if a batch removes the node and adds it again.
    fn apply(
        &mut self,
        change: &MembershipChange<NID, N>,
        before: &Membership<NID, N>,
        log_id: LogId<NID>,
    ) -> Result<(), InvalidChange<NID>> {
        match change {
            MembershipChange::AddLearners(nodes) => {
                for (id, new) in nodes {
                    self.admit(*id, new, before, log_id)?;
                }
            }
            MembershipChange::AddVoters(ids) => {
                self.all_known(ids)?;
                self.voters.extend(ids.iter().copied());
            }
            MembershipChange::RemoveVoters(ids) => {
                self.all_known(ids)?;
                self.set_voters(self.voters.difference(ids).copied().collect());
            }
            MembershipChange::ReplaceVoters(ids) => {
                self.all_known(ids)?;
                self.set_voters(ids.clone());
            }
            MembershipChange::RemoveNodes(ids) => {
                self.all_known(ids)?;
                self.remove(|id| ids.contains(id));
            }
            MembershipChange::ReplaceNodes(nodes) => {
                for (id, new) in nodes {
                    self.admit(*id, new, before, log_id)?;
                }
                self.remove(|id| !nodes.contains_key(id));
            }
            MembershipChange::SetNodes(nodes) => {
                for (id, node) in nodes {
                    let member = self.nodes.get_mut(id).ok_or(InvalidChange::UnknownNode { id: *id })?;
                    member.node = node.clone();
                }
            }
            MembershipChange::Batch(changes) => {
                for change in changes {
                    self.apply(change, before, log_id)?;
                }
            }
        }
        Ok(())
    }

    fn admit(
        &mut self,
        id: NID,
        new: &NewNode<N>,
        before: &Membership<NID, N>,
        log_id: LogId<NID>,
    ) -> Result<(), InvalidChange<NID>> {
        let NewNode { store_id, node, promote } = new.clone();
        let known = self.nodes.get(&id).or_else(|| before.nodes().get(&id));
        if let Some(known) = known.filter(|known| known.store_id != store_id) {
            return Err(InvalidChange::OtherStore { id, known: known.store_id, given: store_id });
        }
        let admitted = known.map_or(log_id, |known| known.admitted);
        let promote = promote && !self.voters.contains(&id);
        self.nodes.insert(id, Member { store_id, admitted, node, promote });
        Ok(())
    }

    fn all_known(&self, ids: &BTreeSet<NID>) -> Result<(), InvalidChange<NID>> {
        match ids.iter().find(|id| !self.nodes.contains_key(id)) {
            Some(id) => Err(InvalidChange::UnknownNode { id: *id }),
            None => Ok(()),
        }
    }

    /// Sets the voters. A voter that becomes a learner must stay one, so its `promote` is cleared, which an
    /// earlier change of the same batch may have set.
    fn set_voters(&mut self, voters: BTreeSet<NID>) {
        for id in self.voters.difference(&voters) {
            if let Some(member) = self.nodes.get_mut(id) {
                member.promote = false;
            }
        }
        self.voters = voters;
    }

    fn remove(&mut self, leaves: impl Fn(&NID) -> bool) {
        self.nodes.retain(|id, _| !leaves(id));
        self.voters.retain(|id| !leaves(id));
    }
}
