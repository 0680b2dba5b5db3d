//! `GroupsHealth`: the verdict on a whole cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::forks::{self, Fork};
use super::lag::take_with_lag;
use super::{FoundGroup, Inventory};
use crate::base::requirements::GROUP;
use crate::base::sets::named;
use crate::base::status::Verdict;
use crate::cluster::node_inventory::HeldReplica;
use crate::cluster::placement;
use crate::host::quarantine::{Quarantine, advice_for_groups};
use crate::host::replica::Replica;
use crate::safeguards::comparison::advice::advice;
use crate::safeguards::comparison::gaps;

/// The health of a cluster's groups, as reported by the members that respond. Group 0 is only included where
/// a field says so.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupsHealth {
    /// The health status across all groups, including group 0. `None` if the responding node does not report
    /// one.
    pub verdict: Option<Verdict>,
    /// The health status and the reasons for it, as one sentence.
    pub summary: String,
    /// How many more nodes can fail, in the worst case, without any group losing its majority. Includes group
    /// 0. Voters that are [`behind`](Self::behind) do not count.
    pub bears_failures: usize,
    /// The number of groups.
    pub groups: usize,
    /// The groups that have no reachable leader with a reachable majority of voters.
    pub leaderless: Vec<u64>,
    /// The groups that have a leader but fewer working voters than they should. Includes group 0.
    pub too_few_replicas: Vec<u64>,
    /// The groups that have a leader and whose replicas the plan is moving.
    pub moving: Vec<u64>,
    /// Messages about nodes that are quarantined in some of their groups, with advice on what to do. Includes
    /// group 0 if a leader has contradicted the node there, because the cluster may then lack acknowledged writes.
    pub misfits: Vec<String>,
    /// The members that did not respond. A group that exists only on these members may be missing from this
    /// report.
    pub silent: Vec<u64>,
    /// Messages about leaders that a member cannot connect to, and about members at whose address it has
    /// found a second cluster. Includes group 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undialled: Vec<String>,
    /// Messages about nodes that have diverged from the majority, and about groups that have diverged with no
    /// majority, with advice on what to do. Includes group 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differing: Vec<String>,
    /// Messages about groups whose replicas should be compared but cannot be, with advice on what to do. They
    /// do not affect the verdict, and are not [faults](Self::faults). Includes group 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub uncompared: Vec<String>,
    /// Messages about nodes whose disk is full or has failed, and about states that have reached their size
    /// limit, with advice on what to do. Includes group 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refusing: Vec<String>,
    /// Whether the reporting node was configured with a group plan that has not started yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_plan: bool,
    /// The groups that do not serve any slots yet after a restore or recovery, because the plan has not
    /// confirmed their slots.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaiting_slots: Vec<u64>,
    /// The members that vote in some group, and did not receive its latest entries within a second. A group that needs such
    /// a voter commits nothing until it has caught up. Includes group 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub behind: Vec<u64>,
    /// For each member, the groups that would have no majority of up-to-date voters if it stopped now. It is safe to stop a
    /// member whose list is empty, unless it is [`silent`](Self::silent). Includes group 0. Release 0.4.0 lists no members.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub needed_by: BTreeMap<u64, Vec<u64>>,
}

/// What `GET cluster/map` answers: the verdict, and each group but the group 0.
#[cfg(feature = "routes")]
#[derive(Serialize)]
pub(crate) struct GroupMap {
    #[serde(flatten)]
    health: GroupsHealth,
    brief: String,
    places: Vec<GroupPlace>,
}

#[cfg(feature = "routes")]
#[derive(Serialize)]
struct GroupPlace {
    group: u64,
    leader: Option<u64>,
    /// By the plan, if no replica answers.
    voters: BTreeSet<u64>,
    /// Those of them that take part.
    working: BTreeSet<u64>,
    #[serde(flatten)]
    load: Option<crate::host::group_info::GroupLoad>,
}

fn groups(numbers: &[u64]) -> String {
    named("group", &numbers.iter().copied().collect())
}

fn describe_tolerance(failures: usize) -> String {
    match failures {
        0 => "it cannot tolerate a node failure".to_owned(),
        1 => "it can tolerate 1 node failure".to_owned(),
        _ => format!("it can tolerate {failures} node failures"),
    }
}

impl GroupsHealth {
    /// Returns a message for each problem that keeps groups or replicas from serving. The list is empty if
    /// there are none.
    pub fn faults(&self) -> Vec<String> {
        let leaderless = (!self.leaderless.is_empty())
            .then(|| format!("no leader in {}{}", groups(&self.leaderless), self.silent_nodes_suffix()));
        let awaiting = (!self.awaiting_slots.is_empty())
            .then(|| format!("{}{}", self.describe_awaited_slots(), self.silent_nodes_suffix()));
        leaderless
            .into_iter()
            .chain(awaiting)
            .chain(
                self.misfits
                    .iter()
                    .chain(&self.undialled)
                    .chain(&self.differing)
                    .chain(&self.refusing)
                    .cloned(),
            )
            .collect()
    }

    /// Like the summary, but it counts the groups instead of naming them.
    pub(crate) fn brief(&self) -> String {
        let share = |which: &[u64]| which.iter().filter(|group| **group != GROUP).count();
        let lead = match (self.verdict, self.leaderless.len()) {
            (Some(Verdict::Down), 0) if !self.awaiting_slots.is_empty() => self.describe_awaited_slots(),
            (Some(Verdict::Down), 0) => "it has no leader".to_owned(),
            (Some(Verdict::Down), count) => format!("no leader in {count} of {} groups", self.groups),
            _ => describe_tolerance(self.bears_failures),
        };
        let thin = Some(share(&self.too_few_replicas)).filter(|count| *count > 0);
        let thin = thin.map(|count| format!("; too few replicas in {count} of {} groups", self.groups));
        let verdict = self.verdict.map(|verdict| format!("the cluster is {verdict}: "));
        let (verdict, thin) = (verdict.unwrap_or_default(), thin.unwrap_or_default());
        format!(
            "{verdict}{lead}{thin}{}{}{}",
            self.lag_suffix(),
            self.refusal_suffix(),
            self.silent_nodes_suffix()
        )
    }

    fn describe_awaited_slots(&self) -> String {
        format!(
            "the plan has not confirmed the slots of {} since the recovery: run `raftctl groups resize` to \
             see why",
            groups(&self.awaiting_slots)
        )
    }

    fn lag_suffix(&self) -> String {
        match self.behind.is_empty() {
            true => String::new(),
            false => {
                format!("; waiting for {} to catch up", named("node", &self.behind.iter().copied().collect()))
            }
        }
    }

    fn refusal_suffix(&self) -> &'static str {
        if self.refusing.is_empty() {
            ""
        } else {
            "; a disk is full or has failed, or a state is at its limit"
        }
    }

    fn silent_nodes_suffix(&self) -> String {
        match self.silent.is_empty() {
            true => String::new(),
            false => {
                format!("; no response from {}", named("node", &self.silent.iter().copied().collect()))
            }
        }
    }

    /// Sets the verdict and the summary. `has_group_0_leader` is about the group 0.
    fn with_status(self, has_group_0_leader: bool) -> Self {
        let leaderless: Vec<u64> =
            (!has_group_0_leader).then_some(GROUP).into_iter().chain(self.leaderless.clone()).collect();
        let has_faults = !(self.misfits.is_empty() && self.undialled.is_empty());
        let (verdict, mut summary) = match (leaderless.is_empty(), self.bears_failures) {
            (false, _) => (Verdict::Down, format!("no leader in {}", groups(&leaderless))),
            (true, _) if !self.awaiting_slots.is_empty() => (Verdict::Down, self.describe_awaited_slots()),
            (true, bears) => (
                if has_faults
                    || !self.too_few_replicas.is_empty()
                    || !self.differing.is_empty()
                    || !self.refusing.is_empty()
                    || !self.silent.is_empty()
                    || !self.behind.is_empty()
                {
                    Verdict::Degraded
                } else {
                    Verdict::Healthy
                },
                describe_tolerance(bears),
            ),
        };
        for (what, which) in
            [("too few replicas in", &self.too_few_replicas), ("replicas are moving in", &self.moving)]
        {
            if !which.is_empty() {
                let _ = write!(summary, "; {what} {}", groups(which));
            }
        }
        let faults = if has_faults {
            "; a node is quarantined, cannot connect to a leader, or has found a second cluster"
        } else {
            ""
        };
        let states = if self.differing.is_empty() { "" } else { "; replicas have diverged" };
        let gaps = if self.uncompared.is_empty() { "" } else { "; some replicas are not being compared" };
        let summary = format!(
            "the cluster is {verdict}: {summary}{faults}{states}{gaps}{}{}{}",
            self.lag_suffix(),
            self.refusal_suffix(),
            self.silent_nodes_suffix()
        );
        Self { verdict: Some(verdict), summary, ..self }
    }
}

/// How many of the `working` voters may fail. `None` if they are no majority.
fn tolerated_failures(voter_sets: &[BTreeSet<u64>], working: &BTreeSet<u64>) -> Option<usize> {
    let of_set = |voters: &BTreeSet<u64>| (voters & working).len().checked_sub(voters.len() / 2 + 1);
    voter_sets.iter().map(of_set).min().flatten()
}

impl Inventory {
    #[cfg(test)]
    pub(super) fn health(&self) -> GroupsHealth {
        self.health_with(&[])
    }

    fn health_with(&self, forks: &[Fork]) -> GroupsHealth {
        let (all, live) = (self.groups(), self.live_groups());
        let (led, leaderless): (Vec<_>, Vec<_>) = live.iter().partition(|group| group.leader().is_some());
        let unseen = self.unseen(&live).map(|(group, _)| group);
        let leaderless: BTreeSet<u64> = leaderless.iter().map(|group| group.number).chain(unseen).collect();
        let own = all.iter().filter(|group| !self.planned.contains_key(&group.number));
        let own_voters = self.working_in_group_0();
        let has_group_0_leader =
            self.has_leader && tolerated_failures(&self.voter_sets, &own_voters).is_some();
        let is_whole = self.voter_sets.iter().all(|voters| voters.is_subset(&own_voters));
        let voters = led.iter().map(|group| (group.number, group.voters()));
        let spares = voters
            .chain([(GROUP, (self.voter_sets.clone(), own_voters))])
            .map(|(group, (sets, working))| tolerated_failures(&sets, &self.lag.current(group, &working)));
        let thin = led.iter().filter(|group| self.has_too_few(group)).map(|group| group.number);
        let moves = |group: &u64| self.planned.get(group).is_some_and(|planned| !planned.is_settled);
        let awaits_slots = |group: &FoundGroup<'_>| {
            self.planned.get(&group.number).is_some_and(|planned| planned.awaits_slots)
                || group.newest(|_, _| true).is_some_and(|held| held.awaits_slots)
        };
        let misfits = self.answers.iter().flat_map(|(id, node_inventory)| {
            let quarantine =
                |held: &HeldReplica| Some((held.info.group, held.quarantine?, held.info.voters == [*id]));
            let contradicted = node_inventory.quarantine.filter(|why| *why == Quarantine::Contradicted);
            let in_group_0 = contradicted.map(|why| (GROUP, why, false));
            advice_for_groups(*id, node_inventory.groups.iter().filter_map(quarantine).chain(in_group_0))
        });
        let undialled = self.answers.iter().flat_map(|(id, node_inventory)| {
            node_inventory.lost_leaders.iter().map(move |sentence| format!("node {id} reports: {sentence}"))
        });
        let differences = self.answers.iter().map(|(id, node_inventory)| (*id, &node_inventory.differences));
        let health = GroupsHealth {
            bears_failures: spares
                .min()
                .flatten()
                .filter(|_| has_group_0_leader && leaderless.is_empty())
                .unwrap_or(0),
            groups: own.count() + self.planned.values().filter(|planned| !planned.is_spare).count(),
            awaiting_slots: led
                .iter()
                .filter(|group| awaits_slots(group))
                .map(|group| group.number)
                .collect(),
            leaderless: leaderless.into_iter().collect(),
            too_few_replicas: (has_group_0_leader && !is_whole)
                .then_some(GROUP)
                .into_iter()
                .chain(thin)
                .collect(),
            behind: self.lag.nodes(),
            needed_by: self.needed_by(),
            moving: led.iter().map(|group| group.number).filter(moves).collect(),
            misfits: misfits.collect(),
            silent: self.silent().into_iter().collect(),
            undialled: undialled.collect(),
            differing: forks.iter().map(Fork::advice).chain(advice(differences)).collect(),
            uncompared: gaps::describe(self.answers.values().map(|answer| &answer.uncompared)),
            refusing: self
                .answers
                .iter()
                .flat_map(|(id, node_inventory)| node_inventory.shortages.advice(*id))
                .collect(),
            ..GroupsHealth::default()
        };
        health.with_status(has_group_0_leader)
    }

    /// A planned group has a further voter while one moves.
    fn has_too_few(&self, group: &FoundGroup<'_>) -> bool {
        let (voter_sets, working) = group.voters();
        match self.planned.get(&group.number) {
            Some(planned) => working.len() < planned.replicas,
            None => voter_sets.iter().any(|voters| !voters.is_subset(&working)),
        }
    }
}

/// See [`RaftNode::groups_health`](crate::RaftNode::groups_health).
pub(crate) async fn groups_health(node: &Replica, within: Duration) -> GroupsHealth {
    assess(node, &take_with_lag(node, within).await, within).await
}

async fn assess(node: &Replica, inventory: &Inventory, within: Duration) -> GroupsHealth {
    let forks = forks::find(node, inventory, within / 2).await;
    let awaits_plan = placement::on(&node.host).is_some_and(|plan| plan.is_awaited(node));
    let health = GroupsHealth { awaits_plan, ..inventory.health_with(&forks) };
    let found = health.verdict.map(|verdict| (verdict, health.bears_failures, health.silent.clone()));
    node.host.counters.history.record_health(node.host.env.now(), found, || health.brief());
    health
}

#[cfg(feature = "routes")]
pub(crate) async fn group_map(node: &Replica) -> GroupMap {
    let inventory = take_with_lag(node, super::INVENTORY_TIMEOUT).await;
    let live = inventory.live_groups();
    let found = live.iter().map(|group| {
        let (voter_sets, working) = group.voters();
        GroupPlace {
            group: group.number,
            leader: group.leader(),
            voters: voter_sets.into_iter().flatten().collect(),
            working,
            load: group.load(),
        }
    });
    let unseen = inventory.unseen(&live).map(|(group, holders)| GroupPlace {
        group,
        leader: None,
        voters: holders.iter().copied().collect(),
        working: BTreeSet::new(),
        load: None,
    });
    let health = assess(node, &inventory, super::INVENTORY_TIMEOUT).await;
    GroupMap { places: found.chain(unseen).collect(), brief: health.brief(), health }
}
