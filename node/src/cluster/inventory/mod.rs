//! `Inventory`: the groups of a cluster, put together from what all members that answer say of their replicas.
//!
//! No node knows all groups. A group of which only silent nodes have a replica is not in the inventory, unless the
//! plan has it. `health` makes the verdict on the cluster from it.

mod forks;
pub(crate) mod health;
pub(crate) mod lag;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft_engine::{ClusterId, LogId, StoreId};

use self::lag::Lag;
use super::node_inventory::{self, HeldReplica, NodeInventory};
use super::placement;
use crate::base::sets::is_quorum;
use crate::host::group_info::GroupLoad;
use crate::host::replica::Replica;
use crate::host::role::ReplicaRole;
use crate::peers::members::ask_each;

/// How long a member may take to answer, unless the caller has less time.
pub(crate) const INVENTORY_TIMEOUT: Duration = Duration::from_secs(2);

/// The members of a cluster, and what they have.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    /// The entry that states the members.
    pub(crate) membership: Option<LogId<u64>>,
    /// The store and the address of each member.
    pub(crate) members: BTreeMap<u64, (StoreId, String)>,
    pub(crate) voter_sets: Vec<BTreeSet<u64>>,
    /// Whether this node knows a leader of group 0. A quarantined node follows none, and relies on the answers.
    pub(crate) has_leader: bool,
    /// The groups of the plan. They exist even if none of their nodes answers.
    pub(crate) planned: BTreeMap<u64, Planned>,
    /// By the id of the node.
    pub(crate) answers: BTreeMap<u64, NodeInventory>,
    /// Empty unless this comes from [`lag::take_with_lag`].
    pub(crate) lag: Lag,
}

/// What the plan says of a group.
#[derive(Debug, Default)]
pub(crate) struct Planned {
    /// `None` until the group is complete.
    pub(crate) id: Option<ClusterId>,
    /// The members of the cluster that may have its data.
    pub(crate) holders: Vec<u64>,
    /// How many voters it should have in this cluster.
    pub(crate) replicas: usize,
    pub(crate) is_settled: bool,
    /// It has no slots, and is being created or removed. Nothing is missing without it.
    pub(crate) is_spare: bool,
    /// The ids that the plan has given up, removed, or replaced by a recovery. No client uses their replicas any more.
    pub(crate) obsolete: Vec<ClusterId>,
    /// It refuses its slots until it is reconciled with the plan.
    pub(crate) awaits_slots: bool,
}

/// One group, and its replicas by the ids of their nodes. There is at least one.
pub(crate) struct FoundGroup<'a> {
    pub(crate) number: u64,
    pub(crate) id: Option<ClusterId>,
    pub(crate) replicas: BTreeMap<u64, &'a HeldReplica>,
}

impl<'a> FoundGroup<'a> {
    /// Of the replicas that `fits` accepts, the one that knows best who the members are.
    pub(crate) fn newest(&self, fits: impl Fn(u64, &HeldReplica) -> bool) -> Option<&'a HeldReplica> {
        let fitting = self.replicas.iter().filter(|(id, held)| fits(**id, held)).map(|(_, held)| *held);
        fitting.max_by_key(|held| {
            (
                held.is_active_member(),
                held.info.applied_index,
                held.info.term,
                held.role() == ReplicaRole::Leader,
            )
        })
    }

    pub(crate) fn has_member(&self, id: u64) -> bool {
        self.newest(|_, _| true)
            .is_some_and(|held| held.info.voters.contains(&id) || held.info.learners.contains(&id))
    }

    /// The replicas whose memberships may be in force. The answers are of different moments, so the one that has applied most
    /// may lack the last membership. And that one may never be committed.
    fn witnesses(&self) -> impl Iterator<Item = &'a HeldReplica> {
        let stating = self
            .replicas
            .values()
            .copied()
            .filter(|held| held.is_active_member() && held.membership.is_some());
        self.newest(|_, _| true).into_iter().chain(stating.max_by_key(|held| held.membership))
    }

    pub(crate) fn has_data(&self) -> bool {
        self.replicas.values().any(|held| held.has_data())
    }

    /// Whether a majority of each voter set takes part, on nodes that `counts` accepts.
    pub(crate) fn has_majority(&self, counts: impl Fn(u64) -> bool) -> bool {
        self.has_majority_by(self.newest(|_, _| true).expect("a group that was found has a replica"), counts)
    }

    /// The same in the membership of `witness`.
    fn has_majority_by(&self, witness: &HeldReplica, counts: impl Fn(u64) -> bool) -> bool {
        let (voter_sets, working) = self.voters_by(witness);
        is_quorum(&voter_sets, |id| counts(id) && working.contains(&id))
    }

    /// The voter sets, and the voters that take part with the store that the group names.
    fn voters(&self) -> (Vec<BTreeSet<u64>>, BTreeSet<u64>) {
        self.voters_by(self.newest(|_, _| true).expect("a group that was found has a replica"))
    }

    fn voters_by(&self, witness: &HeldReplica) -> (Vec<BTreeSet<u64>>, BTreeSet<u64>) {
        let votes = |id: &u64| {
            let is_named = |held: &HeldReplica| match (held.store_id, witness.stores.get(id)) {
                (Some(store_id), Some(named)) => store_id == *named,
                _ => true,
            };
            self.replicas.get(id).is_some_and(|held| held.is_active_member() && is_named(held))
        };
        let voter_sets = match witness.voter_sets.is_empty() {
            // Release 0.2.0 tells no more.
            true => vec![witness.info.voters.iter().copied().collect()],
            false => witness.voter_sets.clone(),
        };
        let working = voter_sets.iter().flatten().copied().filter(votes).collect();
        (voter_sets, working)
    }

    /// Size and writes are those of the replica that has applied most. Each replica answers reads of its own.
    pub(crate) fn load(&self) -> Option<GroupLoad> {
        let reads_per_s =
            self.replicas.values().filter_map(|held| held.load).map(|load| load.reads_per_s).sum();
        Some(GroupLoad { reads_per_s, ..self.newest(|_, held| held.load.is_some())?.load? })
    }

    /// The node that says itself that it leads. A quiescent leader notices only after minutes that it has lost
    /// its majority, so without one it does not count.
    pub(crate) fn leader(&self) -> Option<u64> {
        let leaders = self
            .replicas
            .iter()
            .filter(|(_, held)| held.is_active_member() && held.role() == ReplicaRole::Leader);
        let (id, _) = leaders.max_by_key(|(_, held)| held.info.term)?;
        self.has_majority(|_| true).then_some(*id)
    }
}

/// A number that two of `groups` have. They must be in the order of their numbers.
pub(crate) fn duplicate_number(groups: &[FoundGroup<'_>]) -> Option<u64> {
    groups
        .array_windows()
        .find(|[one, other]| one.number == other.number)
        .map(|[duplicate, _]| duplicate.number)
}

impl Inventory {
    /// How many replicas node `id` has besides that of group 0.
    pub(crate) fn replicas_on(&self, id: u64) -> u64 {
        self.answers
            .get(&id)
            .map_or(0, |node| node.groups.iter().filter(|held| held.info.group != 0).count() as u64)
    }

    /// The groups that have not ended, by their numbers. Two groups with one number are both there.
    pub(crate) fn groups(&self) -> Vec<FoundGroup<'_>> {
        let mut by_number: BTreeMap<u64, BTreeMap<u64, &HeldReplica>> = BTreeMap::new();
        for (id, node_inventory) in &self.answers {
            for held in &node_inventory.groups {
                by_number.entry(held.info.group).or_default().insert(*id, held);
            }
        }
        let mut groups = Vec::new();
        for (number, all) in by_number {
            let destroyed = all.values().any(|held| held.role() == ReplicaRole::Destroyed);
            if destroyed && !all.values().any(|held| held.is_active_member()) {
                continue;
            }
            let mut ids: BTreeSet<_> = all.values().filter_map(|held| held.group_id).map(Some).collect();
            if ids.is_empty() {
                ids.insert(None);
            }
            for id in ids {
                let mut replicas = all.clone();
                replicas.retain(|_, held| held.group_id.is_none() || held.group_id == id);
                groups.push(FoundGroup { number, id, replicas });
            }
        }
        groups
    }

    /// The groups that need one of the `leaving` nodes: it has their only copy, or it votes and the other
    /// members of the cluster that answer are no majority. A planned group that has no majority anyway does not need
    /// its silent voters: they must go before it can be recovered.
    pub(crate) fn endangered_by(&self, leaving: &BTreeSet<u64>) -> BTreeSet<u64> {
        let stays = |id: u64| self.members.contains_key(&id) && !leaving.contains(&id);
        let endangered = |group: &FoundGroup<'_>| {
            let copies: Vec<_> = group.replicas.iter().filter(|(_, held)| held.has_data()).collect();
            let loses_all = !copies.is_empty() && copies.iter().all(|(id, _)| leaving.contains(id));
            let is_lost = self.planned.contains_key(&group.number) && !group.has_majority(|_| true);
            let loses_majority = |witness: &HeldReplica| {
                let voter_sets = group.voters_by(witness).0;
                let is_needed = |id: &u64| {
                    voter_sets.iter().any(|voters| voters.contains(id))
                        && (!is_lost || group.replicas.contains_key(id))
                };
                leaving.iter().any(is_needed) && !group.has_majority_by(witness, stays)
            };
            loses_all || group.witnesses().any(loses_majority)
        };
        let groups = self.groups();
        let live = self.live_groups();
        let unseen = self.unseen(&live).filter(|(_, holders)| holders.iter().any(|id| leaving.contains(id)));
        // If a group is lost, the replicas of ended ones may have the last copies of its rows.
        let needs_ended = !self.keeps_all_planned(&live, stays);
        groups
            .iter()
            .filter(|group| endangered(group) && (needs_ended || !self.has_ended(group)))
            .map(|group| group.number)
            .chain(unseen.map(|(group, _)| group))
            .collect()
    }

    /// Whether the plan has ended `group`. Quarantined nodes keep replicas of such groups, because they learn nothing of the
    /// plan. A group that still has a majority may be newer than the plan, so it counts as running.
    pub(crate) fn has_ended(&self, group: &FoundGroup<'_>) -> bool {
        let Some(planned) = self.planned.get(&group.number) else { return false };
        let is_obsolete = group.id.is_some_and(|id| planned.obsolete.contains(&id));
        is_obsolete && !group.has_majority(|_| true)
    }

    /// Whether every planned group that has slots is among the `live` ones, with a majority on the nodes that `stays` accepts.
    fn keeps_all_planned(&self, live: &[FoundGroup<'_>], stays: impl Fn(u64) -> bool) -> bool {
        let serving = live.iter().filter(|group| group.has_majority(&stays));
        let serving: BTreeSet<u64> = serving.map(|group| group.number).collect();
        self.planned.iter().all(|(number, planned)| planned.is_spare || serving.contains(number))
    }

    /// The planned groups of which no node that answers has data.
    fn unseen(&self, groups: &[FoundGroup<'_>]) -> impl Iterator<Item = (u64, &Vec<u64>)> {
        let seen = groups.iter().filter(|group| group.has_data());
        let seen: BTreeSet<u64> = seen.map(|group| group.number).collect();
        self.planned
            .iter()
            .filter(|(_, planned)| !planned.is_spare)
            .map(|(group, planned)| (*group, &planned.holders))
            .filter(move |(group, _)| !seen.contains(group))
    }

    /// The groups that have data, without those whose number the plan has given to another id.
    pub(crate) fn live_groups(&self) -> Vec<FoundGroup<'_>> {
        let mut groups = self.groups();
        groups.retain(|group| {
            let is_current =
                |planned: &Planned| planned.id.is_some() && group.id.is_none_or(|id| Some(id) == planned.id);
            group.has_data() && self.planned.get(&group.number).is_none_or(is_current)
        });
        groups
    }

    /// The planned groups that may have data. A plan that lags may take one for spare that is open by now.
    pub(crate) fn needed_groups(&self) -> BTreeSet<u64> {
        let is_in_use = |group: &FoundGroup<'_>| {
            let is_current = |planned: &Planned| group.id.is_some_and(|id| !planned.obsolete.contains(&id));
            self.planned.get(&group.number).is_some_and(is_current)
                && group.replicas.values().any(|held| held.is_planned)
        };
        let planned = self.planned.iter().filter(|(_, planned)| !planned.is_spare).map(|(group, _)| *group);
        planned.chain(self.groups().into_iter().filter(is_in_use).map(|group| group.number)).collect()
    }

    /// The load of each group of which a replica tells it.
    pub(crate) fn loads(&self) -> BTreeMap<u64, GroupLoad> {
        self.live_groups().iter().filter_map(|group| Some((group.number, group.load()?))).collect()
    }

    /// Whether `node` answers with `store`. One with an empty directory may only lack its volume.
    pub(crate) fn answers_with(&self, node: u64, store: Option<StoreId>) -> bool {
        self.answers.get(&node).is_some_and(|found| Some(found.store_id) == store)
    }

    /// The voters of group 0 that answer with their store, and are neither stopped nor quarantined.
    fn working_in_group_0(&self) -> BTreeSet<u64> {
        let works = |id: &u64| {
            self.answers_with(*id, self.members.get(id).map(|(store, _)| *store))
                && !self.answers[id].stopped
                && self.answers[id].quarantine.is_none()
        };
        self.voter_sets.iter().flatten().copied().filter(works).collect()
    }

    /// The members that do not answer.
    pub(crate) fn silent(&self) -> BTreeSet<u64> {
        self.members.keys().filter(|id| !self.answers.contains_key(id)).copied().collect()
    }

    /// Those, and the members that answer with another store.
    pub(crate) fn unavailable(&self) -> BTreeSet<u64> {
        let unavailable =
            self.members.iter().filter(|(id, (store, _))| !self.answers_with(**id, Some(*store)));
        unavailable.map(|(id, _)| *id).collect()
    }
}

/// Asks all members at once. `also` is the id and address of a further node, which is asked if no member
/// has this id.
pub(crate) fn take<'a>(
    node: &'a Replica,
    also: Option<(u64, &'a str)>,
    within: Duration,
) -> BoxFuture<'a, Inventory> {
    Box::pin(async move {
        let own = node_inventory::of(node);
        let (me, cluster_id, is_quarantined) = (own.id, own.cluster_id, own.quarantine.is_some());
        let members = members_now(node).members.into_iter().map(|(id, (_, address))| (id, address));
        let also = also.map(|(id, address)| (id, address.to_owned()));
        let mut addresses: BTreeMap<u64, String> = also.into_iter().collect();
        addresses.extend(members);
        addresses.remove(&me);
        let ask = |_, address: String| async move { NodeInventory::at(&node.host.forwarder, &address).await };
        let answers = ask_each(&node.host.env, addresses.into_iter().collect(), Some(within), ask).await;
        let ours = answers.into_iter().filter_map(|(id, found)| {
            let found = found??;
            // A node that has lost its disk is in no cluster yet.
            let is_ours = found.cluster_id.is_none() || found.cluster_id == cluster_id;
            (found.id == id && is_ours).then_some((id, found))
        });
        let answers: BTreeMap<_, _> = ours.chain([(me, own)]).collect();
        // Read again, so that the membership is not older than an answer.
        let members = members_now(node);
        let has_leader = members.has_leader || (is_quarantined && answers.values().any(|found| found.leads));
        Inventory { has_leader, answers, ..members }
    })
}

/// An inventory without answers.
fn members_now(node: &Replica) -> Inventory {
    let metrics = node.raft.metrics();
    let membership = &metrics.membership.membership;
    let members =
        membership.nodes().iter().map(|(id, member)| (*id, (member.store_id, member.node.addr.clone())));
    Inventory {
        membership: metrics.membership.log_id,
        members: members.collect(),
        voter_sets: membership.voters().to_vec(),
        has_leader: metrics.current_leader.is_some(),
        planned: placement::on(&node.host).map(|plan| plan.planned_groups(node)).unwrap_or_default(),
        ..Inventory::default()
    }
}
