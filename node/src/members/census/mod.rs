//! `Census`: the groups of a cluster, put together from what all members that answer say of their replicas.
//!
//! No node knows all groups. A group of which only silent nodes have a replica is not in the census, unless the
//! plan has it.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, join_all};
use openraft_engine::{ClusterId, LogId, StoreId};
use serde::{Deserialize, Serialize};

use super::holdings::{HeldReplica, Holdings};
use super::misfit::advice_for_groups;
use super::sets::{is_quorum, named};
use crate::host::replica::Replica;

/// How long a member may take to answer, unless the caller has less time.
pub(crate) const CENSUS_WITHIN: Duration = Duration::from_secs(2);

/// The members of a cluster, and what they have.
#[derive(Debug, Default)]
pub(crate) struct Census {
    /// The entry that states the members.
    pub(crate) membership: Option<LogId<u64>>,
    /// The store and the address of each member.
    pub(crate) members: BTreeMap<u64, (StoreId, String)>,
    pub(crate) voter_sets: Vec<BTreeSet<u64>>,
    /// The groups of the plan, each with the members that it names. They exist even if none of those answers.
    pub(crate) planned: BTreeMap<u64, Vec<u64>>,
    /// By the id of the node.
    pub(crate) answers: BTreeMap<u64, Holdings>,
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
            (held.takes_part(), held.info.applied_index, held.info.term, held.info.role == "leader")
        })
    }

    pub(crate) fn has_member(&self, id: u64) -> bool {
        self.newest(|_, _| true)
            .is_some_and(|held| held.info.voters.contains(&id) || held.info.learners.contains(&id))
    }

    fn has_voter(&self, id: u64) -> bool {
        self.newest(|_, _| true).is_some_and(|held| held.info.voters.contains(&id))
    }

    /// Whether a majority of each voter set takes part, on nodes that `counts` accepts.
    fn has_majority(&self, counts: impl Fn(u64) -> bool) -> bool {
        let Some(newest) = self.newest(|_, _| true) else { return false };
        let votes = |id: u64| {
            let is_named = |held: &HeldReplica| match (held.store_id, newest.stores.get(&id)) {
                (Some(store_id), Some(named)) => store_id == *named,
                _ => true,
            };
            counts(id) && self.replicas.get(&id).is_some_and(|held| held.takes_part() && is_named(held))
        };
        match newest.voter_sets.is_empty() {
            true => is_quorum(&[newest.info.voters.iter().copied().collect()], votes),
            false => is_quorum(&newest.voter_sets, votes),
        }
    }

    /// The node that says itself that it leads. A leader at rest notices only after minutes that it has lost
    /// its majority, so without one it does not count.
    pub(crate) fn leader(&self) -> Option<u64> {
        let leaders =
            self.replicas.iter().filter(|(_, held)| held.takes_part() && held.info.role == "leader");
        let (id, _) = leaders.max_by_key(|(_, held)| held.info.term)?;
        self.has_majority(|_| true).then_some(*id)
    }
}

impl Census {
    /// The groups that have not ended, by their numbers. Two groups with one number are both there.
    pub(crate) fn groups(&self) -> Vec<FoundGroup<'_>> {
        let mut by_number: BTreeMap<u64, BTreeMap<u64, &HeldReplica>> = BTreeMap::new();
        for (id, holdings) in &self.answers {
            for held in &holdings.groups {
                by_number.entry(held.info.group).or_default().insert(*id, held);
            }
        }
        let mut groups = Vec::new();
        for (number, all) in by_number {
            let destroyed = all.values().any(|held| held.info.role == "destroyed");
            if destroyed && !all.values().any(|held| held.takes_part()) {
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
    /// members of the cluster that answer are no majority.
    pub(crate) fn endangered_by(&self, leaving: &BTreeSet<u64>) -> BTreeSet<u64> {
        let stays = |id: u64| self.members.contains_key(&id) && !leaving.contains(&id);
        let endangered = |group: &FoundGroup<'_>| {
            let copies: Vec<_> = group.replicas.iter().filter(|(_, held)| held.has_data()).collect();
            let loses_all = !copies.is_empty() && copies.iter().all(|(id, _)| leaving.contains(id));
            loses_all || (leaving.iter().any(|id| group.has_voter(*id)) && !group.has_majority(stays))
        };
        let groups = self.groups();
        let unseen =
            self.unseen(&groups).filter(|(_, holders)| holders.iter().any(|id| leaving.contains(id)));
        groups
            .iter()
            .filter(|group| endangered(group))
            .map(|group| group.number)
            .chain(unseen.map(|(group, _)| group))
            .collect()
    }

    /// The planned groups of which no node that answers has data.
    fn unseen(&self, groups: &[FoundGroup<'_>]) -> impl Iterator<Item = (u64, &Vec<u64>)> {
        let seen = groups.iter().filter(|group| group.replicas.values().any(|held| held.has_data()));
        let seen: BTreeSet<u64> = seen.map(|group| group.number).collect();
        self.planned
            .iter()
            .map(|(group, holders)| (*group, holders))
            .filter(move |(group, _)| !seen.contains(group))
    }

    /// Why a backup of the group 0 would not be one of the cluster.
    fn why_no_backup(&self) -> Option<String> {
        let groups: BTreeSet<u64> =
            self.groups().iter().map(|group| group.number).chain(self.planned.keys().copied()).collect();
        (!groups.is_empty()).then(|| {
            format!(
                "the cluster has {}, and a backup would have only the group 0. To save all groups, stop the nodes and copy their \
                 directories",
                named("group", &groups)
            )
        })
    }

    fn health(&self) -> GroupsHealth {
        let groups = self.groups();
        let has_data = |group: &&FoundGroup<'_>| group.replicas.values().any(|held| held.has_data());
        let leaderless = groups.iter().filter(has_data).filter(|group| group.leader().is_none());
        let listed: BTreeSet<u64> = groups.iter().map(|group| group.number).collect();
        let unlisted = self.planned.keys().filter(|group| !listed.contains(group));
        let unseen = self.unseen(&groups).map(|(group, _)| group);
        let leaderless: BTreeSet<u64> = leaderless.map(|group| group.number).chain(unseen).collect();
        let misfits = self.answers.iter().flat_map(|(id, holdings)| {
            let unfit = |held: &HeldReplica| Some((held.info.group, held.unfit?, held.info.voters == [*id]));
            advice_for_groups(*id, holdings.groups.iter().filter_map(unfit))
        });
        let undialled = self.answers.iter().flat_map(|(id, holdings)| {
            holdings.lost_leaders.iter().map(move |sentence| format!("node {id} says: {sentence}"))
        });
        GroupsHealth {
            undialled: undialled.collect(),
            groups: groups.len() + unlisted.count(),
            leaderless: leaderless.into_iter().collect(),
            misfits: misfits.collect(),
            silent: self.members.keys().filter(|id| !self.answers.contains_key(id)).copied().collect(),
        }
    }
}

/// The state of the groups of a cluster, according to the members that answer. The group 0 is not among them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupsHealth {
    /// How many groups there are.
    pub groups: usize,
    /// The groups in which no node leads that answers and has a majority of voters that answer.
    pub leaderless: Vec<u64>,
    /// The nodes that take no part in groups of theirs, in sentences that say what to do.
    pub misfits: Vec<String>,
    /// The members that did not answer. A group that only they have is not known.
    pub silent: Vec<u64>,
    /// The leaders to which a member cannot connect, in sentences. Here the group 0 counts too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undialled: Vec<String>,
}

impl GroupsHealth {
    /// What is wrong with the groups, in sentences; empty if nothing is.
    pub fn faults(&self) -> Vec<String> {
        let leaderless = (!self.leaderless.is_empty()).then(|| {
            let groups = named("group", &self.leaderless.iter().copied().collect());
            match self.silent.is_empty() {
                true => format!("no node leads {groups}"),
                false => {
                    let silent = named("node", &self.silent.iter().copied().collect());
                    format!("no node leads {groups}; no answer comes from {silent}")
                }
            }
        });
        leaderless.into_iter().chain(self.misfits.iter().chain(&self.undialled).cloned()).collect()
    }
}

impl Replica {
    /// See [`RaftNode::groups_health`](crate::RaftNode::groups_health).
    pub(crate) async fn groups_health(&self, within: Duration) -> GroupsHealth {
        self.census(None, within).await.health()
    }

    /// Why a backup is refused, if this node or a member that answers has groups.
    pub(crate) async fn why_no_backup(&self) -> Option<String> {
        self.census(None, CENSUS_WITHIN).await.why_no_backup()
    }

    /// Asks all members at once. `also` is the id and address of a further node, which is asked if no member
    /// has this id.
    pub(crate) fn census<'a>(
        &'a self,
        also: Option<(u64, &'a str)>,
        within: Duration,
    ) -> BoxFuture<'a, Census> {
        Box::pin(async move {
            let own = self.holdings();
            let (me, cluster_id) = (own.id, own.cluster_id);
            let members = self.members_now().members.into_iter().map(|(id, (_, address))| (id, address));
            let also = also.map(|(id, address)| (id, address.to_owned()));
            let mut addresses: BTreeMap<u64, String> = also.into_iter().collect();
            addresses.extend(members);
            addresses.remove(&me);
            let asked = addresses.into_iter().map(|(id, address)| {
                async move {
                    let asked = Holdings::at(&self.host.forwarder, &address);
                    let found = self.host.env.timeout(within, asked).await.ok()??;
                    // A node that has lost its disk is in no cluster yet.
                    let is_ours = found.cluster_id.is_none() || found.cluster_id == cluster_id;
                    (found.id == id && is_ours).then_some((id, found))
                }
                .boxed()
            });
            let answers =
                join_all(asked.collect::<Vec<_>>()).await.into_iter().flatten().chain([(me, own)]).collect();
            // Read again, so that the membership is not older than an answer.
            Census { answers, ..self.members_now() }
        })
    }

    /// A census without answers.
    fn members_now(&self) -> Census {
        let metrics = self.raft.metrics();
        let membership = &metrics.membership.membership;
        let members =
            membership.nodes().iter().map(|(id, member)| (*id, (member.store_id, member.node.addr.clone())));
        Census {
            membership: metrics.membership.log_id,
            members: members.collect(),
            voter_sets: membership.voters().to_vec(),
            planned: self.planned_groups(),
            answers: BTreeMap::new(),
        }
    }
}
