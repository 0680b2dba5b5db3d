//! `Inventory`: the groups of a cluster, assembled from what the responding members report about their replicas.
//!
//! No node knows all groups. A group whose replicas are all on unreachable nodes is missing from the inventory,
//! unless the plan has it. `health` derives the cluster's health status from an inventory.

mod forks;
pub(crate) mod health;
pub(crate) mod lag;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft_engine::{ClusterId, ClusterVersion, LogId, StoreId};

use self::lag::Lag;
use super::node_inventory::{self, HeldReplica, NodeInventory};
use super::placement;
use crate::base::sets::is_quorum;
use crate::host::group_info::GroupLoad;
use crate::host::replica::Replica;
use crate::host::role::ReplicaRole;
use crate::peers::members::ask_each;
use crate::safeguards::failed_commands::{Stop, StopKind};

/// How long a member may take to respond, unless the caller has less time.
pub(crate) const INVENTORY_TIMEOUT: Duration = Duration::from_secs(2);

/// The members of a cluster, and their replicas.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    /// The log id of the membership entry.
    pub(crate) membership: Option<LogId<u64>>,
    /// The store and the address of each member.
    pub(crate) members: BTreeMap<u64, (StoreId, String)>,
    pub(crate) voter_sets: Vec<BTreeSet<u64>>,
    /// The application version that the commands of group 0 see.
    pub(crate) app_version: u16,
    /// Whether this node knows a leader of group 0. A quarantined node follows none, and relies on the answers.
    pub(crate) has_leader: bool,
    /// The groups of the plan. They exist even if none of their nodes responds.
    pub(crate) planned: BTreeMap<u64, Planned>,
    /// The responses, by node id.
    pub(crate) answers: BTreeMap<u64, NodeInventory>,
    /// Empty unless this comes from [`lag::take_with_lag`].
    pub(crate) lag: Lag,
}

/// What the plan says about a group.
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
    /// The group ids that the plan has abandoned, removed, or replaced in a recovery. No client uses their replicas.
    pub(crate) obsolete: Vec<ClusterId>,
    /// It refuses its slots until it is reconciled with the plan.
    pub(crate) awaits_slots: bool,
}

/// One group, with its replicas by node id. There is at least one.
pub(crate) struct FoundGroup<'a> {
    pub(crate) number: u64,
    pub(crate) id: Option<ClusterId>,
    pub(crate) replicas: BTreeMap<u64, &'a HeldReplica>,
}

impl<'a> FoundGroup<'a> {
    /// Among the replicas that `fits` accepts, the one that knows the membership best.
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

    /// The replicas whose memberships may be in effect. The responses come from different times, so the replica that
    /// has applied the most may lack the latest membership. And the latest one may never be committed.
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

    /// Whether a majority of each voter set is active, on nodes that `counts` accepts.
    pub(crate) fn has_majority(&self, counts: impl Fn(u64) -> bool) -> bool {
        self.has_majority_by(self.newest(|_, _| true).expect("a group that was found has a replica"), counts)
    }

    /// The same, according to the membership of `witness`.
    fn has_majority_by(&self, witness: &HeldReplica, counts: impl Fn(u64) -> bool) -> bool {
        let (voter_sets, working) = self.voters_by(witness);
        is_quorum(&voter_sets, |id| counts(id) && working.contains(&id))
    }

    /// The voter sets, and the voters that are active with the store that the membership records.
    fn voters(&self) -> (Vec<BTreeSet<u64>>, BTreeSet<u64>) {
        self.voters_by(self.newest(|_, _| true).expect("a group that was found has a replica"))
    }

    fn voters_by(&self, witness: &HeldReplica) -> (Vec<BTreeSet<u64>>, BTreeSet<u64>) {
        let voter_sets = if witness.voter_sets.is_empty() {
            // Release 0.2.0 reports only a flat list.
            vec![witness.info.voters.iter().copied().collect()]
        } else {
            witness.voter_sets.clone()
        };
        let working =
            voter_sets.iter().flatten().copied().filter(|id| self.is_working(*id, witness)).collect();
        (voter_sets, working)
    }

    /// Whether node `id` has an active replica, on the store that `witness` records for it. An unknown store matches.
    fn is_working(&self, id: u64, witness: &HeldReplica) -> bool {
        let Some(held) = self.replicas.get(&id) else { return false };
        let is_same_store = match (held.store_id, witness.stores.get(&id)) {
            (Some(store_id), Some(recorded)) => store_id == *recorded,
            _ => true,
        };
        held.is_active_member() && is_same_store
    }

    /// Whether the `leaving` nodes have all the data that is left of this group.
    fn has_data_only_on(&self, leaving: &BTreeSet<u64>) -> bool {
        self.has_data() && self.replicas.iter().all(|(id, held)| !held.has_data() || leaving.contains(id))
    }

    /// Size and writes come from the replica that has applied the most. Reads are summed, because each replica
    /// serves its own.
    pub(crate) fn load(&self) -> Option<GroupLoad> {
        let reads_per_s =
            self.replicas.values().filter_map(|held| held.load).map(|load| load.reads_per_s).sum();
        Some(GroupLoad { reads_per_s, ..self.newest(|_, held| held.load.is_some())?.load? })
    }

    /// The node that reports itself as the leader. It only counts with a majority, because a quiescent leader takes
    /// minutes to notice that it has lost one.
    pub(crate) fn leader(&self) -> Option<u64> {
        let leaders = self
            .replicas
            .iter()
            .filter(|(_, held)| held.is_active_member() && held.role() == ReplicaRole::Leader);
        let (id, _) = leaders.max_by_key(|(_, held)| held.info.term)?;
        self.has_majority(|_| true).then_some(*id)
    }
}

/// A number that two of `groups` share. They must be sorted by number.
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

    /// The groups that are not destroyed, sorted by number. If two groups share a number, both are listed.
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

    /// The groups that need one of the `leaving` nodes: either it has their only copy, or it is a voter and the other
    /// responding members are not a majority. A planned group that has already lost its majority does not need its
    /// unreachable voters, because they must be removed before it can be recovered.
    pub(crate) fn endangered_by(&self, leaving: &BTreeSet<u64>) -> BTreeSet<u64> {
        let stays = |id: u64| self.members.contains_key(&id) && !leaving.contains(&id);
        let live = self.live_groups();
        let unseen = self.unseen(&live).filter(|(_, holders)| holders.iter().any(|id| leaving.contains(id)));
        // If a group is lost, the replicas of ended ones may have the last copies of its rows.
        let needs_ended = !self.keeps_all_planned(&live, stays);
        let mut endangered: BTreeSet<u64> = unseen.map(|(group, _)| group).collect();
        for group in self.groups() {
            let is_needed = group.has_data_only_on(leaving) || self.loses_majority(&group, leaving, stays);
            if is_needed && (needs_ended || !self.has_ended(&group)) {
                endangered.insert(group.number);
            }
        }
        endangered
    }

    /// Whether `group` needs a `leaving` voter, in any membership that may be in effect. `stays` accepts the nodes that
    /// remain.
    fn loses_majority(
        &self,
        group: &FoundGroup<'_>,
        leaving: &BTreeSet<u64>,
        stays: impl Fn(u64) -> bool,
    ) -> bool {
        let is_lost = self.planned.contains_key(&group.number) && !group.has_majority(|_| true);
        group.witnesses().any(|witness| {
            let (voter_sets, _) = group.voters_by(witness);
            let loses_voter = voter_sets
                .iter()
                .flatten()
                .any(|id| leaving.contains(id) && (!is_lost || group.replicas.contains_key(id)));
            loses_voter && !group.has_majority_by(witness, &stays)
        })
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

    /// The planned groups for which no responding node has data, each with its holders.
    pub(crate) fn unseen(&self, groups: &[FoundGroup<'_>]) -> impl Iterator<Item = (u64, &Vec<u64>)> {
        let seen = groups.iter().filter(|group| group.has_data());
        let seen: BTreeSet<u64> = seen.map(|group| group.number).collect();
        self.planned
            .iter()
            .filter(|(_, planned)| !planned.is_spare)
            .map(|(group, planned)| (*group, &planned.holders))
            .filter(move |(group, _)| !seen.contains(group))
    }

    /// The groups that have data, except those whose number the plan has assigned to another id.
    pub(crate) fn live_groups(&self) -> Vec<FoundGroup<'_>> {
        let mut groups = self.groups();
        groups.retain(|group| {
            let is_current = self.planned.get(&group.number).is_none_or(|planned| {
                planned.id.is_some() && group.id.is_none_or(|id| Some(id) == planned.id)
            });
            group.has_data() && is_current
        });
        groups
    }

    /// The planned groups that may have data. A stale plan may list a group as spare that has been opened since.
    pub(crate) fn needed_groups(&self) -> BTreeSet<u64> {
        let with_slots = self.planned.iter().filter(|(_, planned)| !planned.is_spare);
        let mut needed: BTreeSet<u64> = with_slots.map(|(group, _)| *group).collect();
        for group in self.groups() {
            let Some(planned) = self.planned.get(&group.number) else { continue };
            let is_current = group.id.is_some_and(|id| !planned.obsolete.contains(&id));
            if is_current && group.replicas.values().any(|held| held.is_planned) {
                needed.insert(group.number);
            }
        }
        needed
    }

    /// The load of each group for which a replica reports it.
    pub(crate) fn loads(&self) -> BTreeMap<u64, GroupLoad> {
        self.live_groups().iter().filter_map(|group| Some((group.number, group.load()?))).collect()
    }

    /// Whether `node` responds with `store`. A node with an empty directory may only be missing its volume.
    pub(crate) fn answers_with(&self, node: u64, store: Option<StoreId>) -> bool {
        self.answers.get(&node).is_some_and(|found| Some(found.store_id) == store)
    }

    /// The voters of group 0 that respond with their own store, and are neither stopped nor quarantined.
    pub(crate) fn working_in_group_0(&self) -> BTreeSet<u64> {
        let mut working: BTreeSet<u64> = self.voter_sets.iter().flatten().copied().collect();
        working.retain(|id| {
            self.answers_with(*id, self.members.get(id).map(|(store, _)| *store))
                && !self.answers[id].stopped
                && self.answers[id].quarantine.is_none()
        });
        working
    }

    /// The highest cluster version that a replica of `group` reports.
    pub(crate) fn cluster_version_of(&self, group: u64) -> Option<ClusterVersion> {
        let replicas = self.answers.values().flat_map(|answer| &answer.groups);
        replicas.filter(|held| held.info.group == group).filter_map(|held| held.cluster_version).max()
    }

    /// The commands at which replicas have stopped, each with the id of the replica's node.
    pub(crate) fn stops(&self) -> impl Iterator<Item = (u64, &Stop)> {
        self.answers.iter().flat_map(|(id, answer)| answer.stops.iter().map(|stop| (*id, stop)))
    }

    /// The groups that serve nothing because their leader holds a command.
    fn held_groups(&self) -> Vec<u64> {
        let mut held = BTreeSet::new();
        for (id, stop) in self.stops() {
            let group = stop.subject.group;
            let replica = self.answers[&id].groups.iter().find(|replica| replica.info.group == group);
            if stop.kind == StopKind::Held
                && replica.is_some_and(|replica| replica.role() == ReplicaRole::Leader)
            {
                held.insert(group);
            }
        }
        held.into_iter().collect()
    }

    /// The members that do not respond.
    pub(crate) fn silent(&self) -> BTreeSet<u64> {
        self.members.keys().filter(|id| !self.answers.contains_key(id)).copied().collect()
    }

    /// The members that do not respond, or respond with a different store.
    pub(crate) fn unavailable(&self) -> BTreeSet<u64> {
        let unavailable =
            self.members.iter().filter(|(id, (store, _))| !self.answers_with(**id, Some(*store)));
        unavailable.map(|(id, _)| *id).collect()
    }
}

/// Queries all members concurrently. `also` is the id and address of an additional node, which is queried if no
/// member has that id.
pub(crate) fn take<'a>(
    node: &'a Replica,
    also: Option<(u64, &'a str)>,
    within: Duration,
) -> BoxFuture<'a, Inventory> {
    Box::pin(async move {
        let local = node_inventory::of(node);
        let me = local.id;
        let is_quarantined = local.quarantine.is_some();
        let members = members_now(node).members.into_iter().map(|(id, (_, address))| (id, address));
        let also = also.map(|(id, address)| (id, address.to_owned()));
        let mut addresses: BTreeMap<u64, String> = also.into_iter().collect();
        addresses.extend(members);
        addresses.remove(&me);
        let mut answers = BTreeMap::new();
        for (id, found) in ask_nodes(node, addresses.into_iter().collect(), within).await {
            let Some(found) = found else { continue };
            // A node that has lost its disk is not in any cluster yet.
            let is_ours = found.cluster_id.is_none() || found.cluster_id == local.cluster_id;
            if found.id == id && is_ours {
                answers.insert(id, found);
            }
        }
        answers.insert(me, local);
        // Read the membership again, so that it is not older than any response.
        let members = members_now(node);
        let has_leader = members.has_leader || (is_quarantined && answers.values().any(|found| found.leads));
        Inventory { has_leader, answers, ..members }
    })
}

/// Asks each of `addresses` for its inventory, concurrently. The caller must check who has responded.
async fn ask_nodes(
    node: &Replica,
    addresses: Vec<(u64, String)>,
    within: Duration,
) -> Vec<(u64, Option<NodeInventory>)> {
    let answers = ask_each(&node.host.env, addresses, Some(within), |_, address| async move {
        NodeInventory::at(&node.host.forwarder, &address).await
    });
    answers.await.into_iter().map(|(id, found)| (id, found.flatten())).collect()
}

/// An inventory without any responses.
fn members_now(node: &Replica) -> Inventory {
    let metrics = node.raft.metrics();
    let membership = &metrics.membership.membership;
    let members =
        membership.nodes().iter().map(|(id, member)| (*id, (member.store_id, member.node.addr.clone())));
    Inventory {
        membership: metrics.membership.log_id,
        members: members.collect(),
        voter_sets: membership.voters().to_vec(),
        app_version: membership.effective_app_version(),
        has_leader: metrics.current_leader.is_some(),
        planned: placement::on(&node.host).map(|plan| plan.planned_groups(node)).unwrap_or_default(),
        ..Inventory::default()
    }
}
