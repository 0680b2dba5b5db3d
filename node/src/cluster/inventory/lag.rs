//! Finds the voters that are far behind. They still vote, so recoveries and removals count them. But a group that needs one
//! for its majority commits nothing until it has caught up, so reports of fault tolerance leave them out.
//!
//! Lag is measured in time, because no number of entries or bytes suits every link and every number of groups: a voter is
//! behind if it does not get what another replica already had within [`CATCH_UP_TIMEOUT`]. Only log ids are compared, so
//! this also works with nodes of earlier releases, apart from group 0.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_engine::{Backoff, LogId};

use super::{FoundGroup, Inventory, ask_nodes, take};
use crate::base::requirements::GROUP;
use crate::base::sets::is_quorum;
use crate::cluster::node_inventory::{self, NodeInventory};
use crate::host::replica::Replica;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Under load, some voter always lacks the latest entries for a moment. So the first pause is short.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(400));

/// The entry that each voter still lacks, by node and then by group.
#[derive(Debug, Default)]
pub(crate) struct Lag(BTreeMap<u64, BTreeMap<u64, LogId<u64>>>);

impl Lag {
    /// The voters that lack the last entry of another voter.
    pub(super) fn of(inventory: &Inventory) -> Self {
        let mut lag = Self::default();
        let working = inventory.working_in_group_0().into_iter();
        lag.add(GROUP, working.filter_map(|id| Some((id, inventory.answers[&id].last_log?))).collect());
        for group in inventory.live_groups() {
            let working = group.voters().1.into_iter();
            lag.add(
                group.number,
                working.filter_map(|id| Some((id, group.replicas[&id].last_log?))).collect(),
            );
        }
        lag
    }

    fn add(&mut self, group: u64, logs: Vec<(u64, LogId<u64>)>) {
        let Some(latest) = logs.iter().map(|(_, last)| *last).max() else { return };
        for (id, _) in logs.into_iter().filter(|(_, last)| *last < latest) {
            self.0.entry(id).or_default().insert(group, latest);
        }
    }

    /// Forgets the entries that a node has received by the time of its `later` response.
    pub(super) fn update(&mut self, later: &NodeInventory) {
        let Some(lacking) = self.0.get_mut(&later.id) else { return };
        let logs = later.groups.iter().map(|held| (held.info.group, held.last_log));
        for (group, last) in logs.chain([(GROUP, later.last_log)]) {
            if lacking.get(&group).is_some_and(|entry| last >= Some(*entry)) {
                lacking.remove(&group);
            }
        }
        self.0.retain(|_, lacking| !lacking.is_empty());
    }

    pub(super) fn nodes(&self) -> Vec<u64> {
        self.0.keys().copied().collect()
    }

    fn is_behind(&self, node: u64, group: u64) -> bool {
        self.0.get(&node).is_some_and(|lacking| lacking.contains_key(&group))
    }

    /// The `working` voters of `group` that are up to date.
    pub(super) fn current(&self, group: u64, working: &BTreeSet<u64>) -> BTreeSet<u64> {
        working.iter().copied().filter(|id| !self.is_behind(*id, group)).collect()
    }
}

impl Inventory {
    /// The groups in which the voter on `node` is behind its leader. With `awaits_silent_leaders`, also those whose leader did
    /// not answer: its link may only be saturated, and if it is gone, the voter soon stops naming it.
    pub(crate) fn awaited_by(&self, node: u64, awaits_silent_leaders: bool) -> BTreeSet<u64> {
        let mut awaited = BTreeSet::new();
        for group in self.live_groups() {
            let is_awaited = match group.leader() {
                Some(_) => self.lag.is_behind(node, group.number),
                None => awaits_silent_leaders && self.follows_silent_leader(node, &group),
            };
            if is_awaited {
                awaited.insert(group.number);
            }
        }
        awaited
    }

    /// Whether `node` is a working voter of `group`, and names a leader that did not respond.
    fn follows_silent_leader(&self, node: u64, group: &FoundGroup<'_>) -> bool {
        let leader = group.replicas.get(&node).and_then(|held| held.info.leader);
        let (_, working) = group.voters();
        working.contains(&node) && leader.is_some_and(|leader| !self.answers.contains_key(&leader))
    }

    /// For each member, the groups that would have no majority of up-to-date voters if it stopped. That includes members that
    /// did not answer: they may be serving, out of this node's reach.
    pub(super) fn needed_by(&self) -> BTreeMap<u64, Vec<u64>> {
        let mut needed: BTreeMap<_, _> = self.members.keys().map(|id| (*id, BTreeSet::new())).collect();
        let live = self.live_groups();
        let memberships = live
            .iter()
            .flat_map(|group| group.witnesses().map(|witness| (group.number, group.voters_by(witness))));
        let group_0 = (GROUP, (self.voter_sets.clone(), self.working_in_group_0()));
        for (group, (voter_sets, working)) in memberships.chain([group_0]) {
            let mut reliable = self.lag.current(group, &working);
            reliable.retain(|id| !self.answers[id].is_impaired_in(group));
            for id in voter_sets.iter().flatten() {
                if !is_quorum(&voter_sets, |other| other != *id && reliable.contains(&other))
                    && let Some(groups) = needed.get_mut(id)
                {
                    groups.insert(group);
                }
            }
        }
        for (group, holders) in self.unseen(&live) {
            for id in holders {
                if let Some(groups) = needed.get_mut(id) {
                    groups.insert(group);
                }
            }
        }
        needed.into_iter().map(|(id, groups)| (id, groups.into_iter().collect())).collect()
    }
}

impl NodeInventory {
    /// Whether its replica of `group` may not keep up once writes arrive, even if it lacks nothing now.
    fn is_impaired_in(&self, group: u64) -> bool {
        self.shortages.failure.is_some()
            || self.shortages.waiting.contains(&group)
            || self.shortages.behind.contains(&group)
            || self.differences.get(&group).is_some_and(|difference| difference.is_outvoted())
    }
}

/// Takes an inventory that includes the lag, in at most one and a half times `within`. If `within` is short, voters get less
/// time to catch up.
pub(crate) async fn take_with_lag(node: &Replica, within: Duration) -> Inventory {
    let env = &node.host.env;
    let mut pauses = PAUSES;
    let end = env.now() + CATCH_UP_TIMEOUT.min(within);
    let inventory = take(node, None, within).await;
    let mut lag = Lag::of(&inventory);
    while !lag.0.is_empty() {
        env.sleep(pauses.next_pause().min(end.since(env.now()))).await;
        lag.update(&node_inventory::of(node));
        let others = lag.nodes().into_iter().filter(|id| *id != node.raft.replica().node_id);
        let others = others.filter_map(|id| Some((id, inventory.members.get(&id)?.1.clone()))).collect();
        for (id, later) in ask_nodes(node, others, within / 2).await {
            if let Some(later) = later
                && later.id == id
                && inventory.answers_with(id, Some(later.store_id))
            {
                lag.update(&later);
            }
        }
        if env.now() >= end {
            break;
        }
    }
    Inventory { lag, ..inventory }
}
