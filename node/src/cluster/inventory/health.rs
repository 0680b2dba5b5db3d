//! `GroupsHealth`: the health status of a whole cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use openraft_engine::ClusterVersion;
use serde::{Deserialize, Serialize};

use super::forks::{self, Fork};
use super::lag::take_with_lag;
use super::{FoundGroup, Inventory};
use crate::base::requirements::GROUP;
use crate::base::sets::named;
use crate::base::status::Verdict;
use crate::cluster::node_inventory::NodeInventory;
use crate::cluster::placement;
use crate::cluster::skip::assessment::describe_stops;
use crate::host::quarantine::{Quarantine, advice_for_groups};
use crate::host::replica::Replica;
use crate::safeguards::comparison::advice::advice;
use crate::safeguards::comparison::gaps;
use crate::safeguards::overdue;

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
    /// Messages about deadlines that have stopped expiring, with advice on what to do. They make the cluster degraded, but
    /// are not [faults](Self::faults), because every replica still serves. Includes group 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub overdue: Vec<String>,
    /// Messages about commands on which the application has failed, with advice on what to do. Includes group 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_commands: Vec<String>,
    /// A message about groups whose commands cannot see the cluster's application version yet, with advice on what to do. It
    /// does not affect the verdict, and is not a [fault](Self::faults).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unraised: Vec<String>,
    /// The faults that the application has [reported](crate::RaftNode::report_problem) on each node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reported_faults: Vec<String>,
    /// The warnings that it has reported. They do not affect the verdict, and are not [faults](Self::faults).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reported_warnings: Vec<String>,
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

/// The response to `GET cluster/map`: the health status, and each group other than 0.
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
    /// Taken from the plan if no replica responds.
    voters: BTreeSet<u64>,
    /// The voters that are active members.
    working: BTreeSet<u64>,
    #[serde(flatten)]
    load: Option<crate::host::group_info::GroupLoad>,
}

fn groups(numbers: &[u64]) -> String {
    named("group", &numbers.iter().copied().collect())
}

fn nodes(ids: &[u64]) -> String {
    named("node", &ids.iter().copied().collect())
}

fn describe_tolerance(failures: usize, verdict: Option<Verdict>) -> String {
    match failures {
        0 if verdict == Some(Verdict::Healthy) => {
            "it cannot tolerate a node failure, but is serving normally".to_owned()
        }
        0 => "it cannot tolerate a node failure".to_owned(),
        1 => "it can tolerate 1 node failure".to_owned(),
        _ => format!("it can tolerate {failures} node failures"),
    }
}

impl GroupsHealth {
    /// Returns a message for each problem that keeps groups or replicas from serving. The list is empty if
    /// there are none.
    pub fn faults(&self) -> Vec<String> {
        // These come first, because they explain why a group has no leader.
        let mut faults = self.failed_commands.clone();
        if !self.leaderless.is_empty() {
            faults.push(format!("no leader in {}{}", groups(&self.leaderless), self.silent_nodes_suffix()));
        }
        if !self.awaiting_slots.is_empty() {
            faults.push(format!("{}{}", self.describe_awaited_slots(), self.silent_nodes_suffix()));
        }
        for messages in
            [&self.misfits, &self.undialled, &self.differing, &self.refusing, &self.reported_faults]
        {
            faults.extend_from_slice(messages);
        }
        faults
    }

    /// Like the summary, but it counts the groups instead of naming them.
    pub(crate) fn brief(&self) -> String {
        let lead = match (self.verdict, self.leaderless.len()) {
            (Some(Verdict::Down), 0) if !self.awaiting_slots.is_empty() => self.describe_awaited_slots(),
            (Some(Verdict::Down), 0) => "it has no leader".to_owned(),
            (Some(Verdict::Down), count) => format!("no leader in {count} of {} groups", self.groups),
            _ => describe_tolerance(self.bears_failures, self.verdict),
        };
        let under_replicated = match self.too_few_replicas.iter().filter(|group| **group != GROUP).count() {
            0 => String::new(),
            count => format!("; too few replicas in {count} of {} groups", self.groups),
        };
        let verdict = self.verdict.map(|verdict| format!("the cluster is {verdict}: ")).unwrap_or_default();
        format!(
            "{verdict}{lead}{under_replicated}{}{}{}{}{}",
            self.failure_suffix(),
            self.overdue_suffix(),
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
        if self.behind.is_empty() {
            String::new()
        } else {
            format!("; waiting for {} to catch up", nodes(&self.behind))
        }
    }

    fn failure_suffix(&self) -> &'static str {
        if !self.failed_commands.is_empty() {
            "; the application has failed on a command"
        } else if !self.reported_faults.is_empty() {
            "; the application reports a fault"
        } else {
            ""
        }
    }

    fn overdue_suffix(&self) -> &'static str {
        if self.overdue.is_empty() { "" } else { "; some deadlines are not expiring" }
    }

    fn refusal_suffix(&self) -> &'static str {
        if self.refusing.is_empty() {
            ""
        } else {
            "; a disk is full or has failed, or a state is at its limit"
        }
    }

    fn silent_nodes_suffix(&self) -> String {
        if self.silent.is_empty() {
            String::new()
        } else {
            format!("; no response from {}", nodes(&self.silent))
        }
    }

    fn has_node_faults(&self) -> bool {
        !self.misfits.is_empty() || !self.undialled.is_empty()
    }

    fn is_degraded(&self) -> bool {
        self.has_node_faults()
            || !self.too_few_replicas.is_empty()
            || !self.differing.is_empty()
            || !self.refusing.is_empty()
            || !self.overdue.is_empty()
            || !self.failed_commands.is_empty()
            || !self.reported_faults.is_empty()
            || !self.silent.is_empty()
            || !self.behind.is_empty()
    }

    /// Sets the health status and the summary. The leaders of the groups in `held` are waiting to skip a command.
    fn with_status(self, has_group_0_leader: bool, held: &[u64]) -> Self {
        let mut leaderless = self.leaderless.clone();
        if !has_group_0_leader {
            leaderless.insert(0, GROUP);
        }
        let (verdict, mut summary) = if !leaderless.is_empty() {
            (Verdict::Down, format!("no leader in {}", groups(&leaderless)))
        } else if !held.is_empty() {
            (Verdict::Down, format!("a skip is waiting for the voters of {}", groups(held)))
        } else if !self.awaiting_slots.is_empty() {
            (Verdict::Down, self.describe_awaited_slots())
        } else if self.is_degraded() {
            (Verdict::Degraded, describe_tolerance(self.bears_failures, Some(Verdict::Degraded)))
        } else {
            (Verdict::Healthy, describe_tolerance(self.bears_failures, Some(Verdict::Healthy)))
        };
        for (what, which) in
            [("too few replicas in", &self.too_few_replicas), ("replicas are moving in", &self.moving)]
        {
            if !which.is_empty() {
                let _ = write!(summary, "; {what} {}", groups(which));
            }
        }
        let faults = if self.has_node_faults() {
            "; a node is quarantined, cannot connect to a leader, or has found a second cluster"
        } else {
            ""
        };
        let states = if self.differing.is_empty() { "" } else { "; replicas have diverged" };
        let gaps = if self.uncompared.is_empty() { "" } else { "; some replicas are not being compared" };
        let summary = format!(
            "the cluster is {verdict}: {summary}{faults}{states}{gaps}{}{}{}{}{}",
            self.failure_suffix(),
            self.overdue_suffix(),
            self.lag_suffix(),
            self.refusal_suffix(),
            self.silent_nodes_suffix()
        );
        Self { verdict: Some(verdict), summary, ..self }
    }
}

/// How many of the `working` voters may fail. `None` if they are not a majority.
fn tolerated_failures(voter_sets: &[BTreeSet<u64>], working: &BTreeSet<u64>) -> Option<usize> {
    voter_sets.iter().map(|voters| (voters & working).len().checked_sub(voters.len() / 2 + 1)).min().flatten()
}

impl Inventory {
    #[cfg(test)]
    pub(super) fn health(&self) -> GroupsHealth {
        self.health_with(&[])
    }

    fn health_with(&self, forks: &[Fork]) -> GroupsHealth {
        let live = self.live_groups();
        let (led, unled): (Vec<_>, Vec<_>) = live.iter().partition(|group| group.leader().is_some());
        let unseen = self.unseen(&live).map(|(group, _)| group);
        let leaderless: BTreeSet<u64> = unled.iter().map(|group| group.number).chain(unseen).collect();
        let working_in_group_0 = self.working_in_group_0();
        let has_group_0_leader =
            self.has_leader && tolerated_failures(&self.voter_sets, &working_in_group_0).is_some();
        let bears_failures = if has_group_0_leader && leaderless.is_empty() {
            self.min_tolerated_failures(&led, &working_in_group_0)
        } else {
            0
        };

        let mut too_few_replicas = Vec::new();
        if has_group_0_leader && !self.voter_sets.iter().all(|voters| voters.is_subset(&working_in_group_0)) {
            too_few_replicas.push(GROUP);
        }
        let mut awaiting_slots = Vec::new();
        let mut moving = Vec::new();
        for group in &led {
            if self.has_too_few(group) {
                too_few_replicas.push(group.number);
            }
            if self.awaits_slots(group) {
                awaiting_slots.push(group.number);
            }
            if self.planned.get(&group.number).is_some_and(|planned| !planned.is_settled) {
                moving.push(group.number);
            }
        }

        let mut misfits = Vec::new();
        let mut undialled = Vec::new();
        let mut refusing = Vec::new();
        let mut reported_faults = Vec::new();
        let mut reported_warnings = Vec::new();
        for (id, answer) in &self.answers {
            misfits.extend(quarantine_advice(*id, answer));
            undialled.extend(attributed(*id, &answer.lost_leaders));
            reported_faults.extend(attributed(*id, &answer.reported_faults));
            reported_warnings.extend(attributed(*id, &answer.reported_warnings));
            refusing.extend(answer.shortages.advice(*id));
        }
        let differences = self.answers.iter().map(|(id, answer)| (*id, &answer.differences));

        let health = GroupsHealth {
            bears_failures,
            groups: self.group_count(),
            awaiting_slots,
            leaderless: leaderless.into_iter().collect(),
            too_few_replicas,
            behind: self.lag.nodes(),
            needed_by: self.needed_by(),
            moving,
            misfits,
            silent: self.silent().into_iter().collect(),
            undialled,
            differing: forks.iter().map(Fork::advice).chain(advice(differences)).collect(),
            uncompared: gaps::describe(self.answers.values().map(|answer| &answer.uncompared)),
            refusing,
            overdue: overdue::describe(self.answers.values().map(|answer| &answer.overdue)),
            failed_commands: describe_stops(self.stops()),
            unraised: self.describe_unraised(&led),
            reported_faults,
            reported_warnings,
            ..GroupsHealth::default()
        };
        health.with_status(has_group_0_leader, &self.held_groups())
    }

    /// A group reaches a new cluster version only while all its members respond.
    fn describe_unraised(&self, led: &[&FoundGroup<'_>]) -> Vec<String> {
        let needed = ClusterVersion::VERSIONED_APPLY;
        let mut unraised = Vec::new();
        for group in led {
            let mut versions = group.replicas.values().filter_map(|held| held.cluster_version);
            if self.app_version > 0 && versions.all(|version| version < needed) {
                unraised.push(group.number);
            }
        }
        if unraised.is_empty() {
            return Vec::new();
        }
        vec![format!(
            "the commands of {} still see application version 0 instead of {}, because a group reaches cluster \
             version {needed} only while all its members respond: start or remove the missing ones",
            groups(&unraised),
            self.app_version
        )]
    }

    /// The number of groups other than 0, not counting spare ones.
    fn group_count(&self) -> usize {
        let unplanned =
            self.groups().iter().filter(|group| !self.planned.contains_key(&group.number)).count();
        unplanned + self.planned.values().filter(|planned| !planned.is_spare).count()
    }

    /// How many node failures group 0 and all `groups` can tolerate. Voters that are behind do not count.
    fn min_tolerated_failures(
        &self,
        groups: &[&FoundGroup<'_>],
        working_in_group_0: &BTreeSet<u64>,
    ) -> usize {
        let mut min = tolerated_failures(&self.voter_sets, &self.lag.current(GROUP, working_in_group_0));
        for group in groups {
            let (voter_sets, working) = group.voters();
            min = min.min(tolerated_failures(&voter_sets, &self.lag.current(group.number, &working)));
        }
        min.unwrap_or(0)
    }

    fn awaits_slots(&self, group: &FoundGroup<'_>) -> bool {
        self.planned.get(&group.number).is_some_and(|planned| planned.awaits_slots)
            || group.newest(|_, _| true).is_some_and(|held| held.awaits_slots)
    }

    /// A planned group is compared with its target size, because it has an extra voter while a replica moves.
    fn has_too_few(&self, group: &FoundGroup<'_>) -> bool {
        let (voter_sets, working) = group.voters();
        match self.planned.get(&group.number) {
            Some(planned) => working.len() < planned.replicas,
            None => voter_sets.iter().any(|voters| !voters.is_subset(&working)),
        }
    }
}

fn attributed(id: u64, messages: &[String]) -> impl Iterator<Item = String> {
    messages.iter().map(move |message| format!("node {id} reports: {message}"))
}

/// Advice for the groups in which node `id` is quarantined. Group 0 only counts if a leader has contradicted the node.
fn quarantine_advice(id: u64, answer: &NodeInventory) -> Vec<String> {
    let mut quarantined = Vec::new();
    for held in &answer.groups {
        if let Some(quarantine) = held.quarantine {
            quarantined.push((held.info.group, quarantine, held.info.voters == [id]));
        }
    }
    if answer.quarantine == Some(Quarantine::Contradicted) {
        quarantined.push((GROUP, Quarantine::Contradicted, false));
    }
    advice_for_groups(id, quarantined.into_iter())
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
