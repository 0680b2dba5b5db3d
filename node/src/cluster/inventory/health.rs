//! `GroupsHealth`: the verdict on a whole cluster.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{FoundGroup, Inventory};
use crate::base::requirements::GROUP;
use crate::base::sets::named;
use crate::base::status::Verdict;
use crate::cluster::node_inventory::HeldReplica;
use crate::cluster::{inventory, placement};
use crate::host::quarantine::advice_for_groups;
use crate::host::replica::Replica;
use crate::safeguards::comparison::advice::advice;

/// The state of the groups of a cluster, according to the members that answer. The group 0 is among them only where
/// a field says so.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupsHealth {
    /// On all groups, the group 0 too. `None` in the answer of a node that gives none.
    pub verdict: Option<Verdict>,
    /// The verdict with its reasons, in a sentence.
    pub summary: String,
    /// How many more nodes may fail, whichever they are, before a group loses its majority. The group 0 counts too.
    pub bears_failures: usize,
    /// How many groups there are.
    pub groups: usize,
    /// The groups in which no node leads that answers and has a majority of voters that answer.
    pub leaderless: Vec<u64>,
    /// The groups that have a leader, and fewer voters that take part than they should. The group 0 may be one.
    pub too_few_replicas: Vec<u64>,
    /// The groups that have a leader, and whose replicas the plan moves.
    pub moving: Vec<u64>,
    /// The nodes that take no part in groups of theirs, in sentences that say what to do.
    pub misfits: Vec<String>,
    /// The members that did not answer. A group that only they have is not known.
    pub silent: Vec<u64>,
    /// The leaders to which a member cannot connect, and the members at whose addresses it finds a second cluster, in
    /// sentences. Here the group 0 counts too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undialled: Vec<String>,
    /// The nodes whose states differ from those of the majority, and the groups whose states differ without a majority, in
    /// sentences that say what to do. Here the group 0 counts too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differing: Vec<String>,
    /// The nodes whose disks are full or have failed, and the states that have reached their limit, in sentences that
    /// say what to do. Here the group 0 counts too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refusing: Vec<String>,
    /// Whether the node that gives this verdict was built with a plan of groups, and that has not begun yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_plan: bool,
    /// The groups that serve none of their slots yet after a restore or a recovery, because the plan has not confirmed them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaiting_slots: Vec<u64>,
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

fn bearing(failures: usize) -> String {
    match failures {
        0 => "it bears no further failure".to_owned(),
        1 => "it bears the failure of 1 more node".to_owned(),
        _ => format!("it bears the failure of {failures} more nodes"),
    }
}

impl GroupsHealth {
    /// What keeps groups or replicas from serving, in sentences; empty if nothing does.
    pub fn faults(&self) -> Vec<String> {
        let leaderless = (!self.leaderless.is_empty())
            .then(|| format!("no node leads {}{}", groups(&self.leaderless), self.of_silent_nodes()));
        let awaiting = (!self.awaiting_slots.is_empty())
            .then(|| format!("{}{}", self.of_slots(), self.of_silent_nodes()));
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
            (Some(Verdict::Down), 0) if !self.awaiting_slots.is_empty() => self.of_slots(),
            (Some(Verdict::Down), 0) => "no node leads the cluster".to_owned(),
            (Some(Verdict::Down), count) => format!("no node leads {count} of {} groups", self.groups),
            _ => bearing(self.bears_failures),
        };
        let thin = Some(share(&self.too_few_replicas)).filter(|count| *count > 0);
        let thin = thin.map(|count| format!("; too few replicas in {count} of {} groups", self.groups));
        let verdict = self.verdict.map(|verdict| format!("the cluster is {verdict}: "));
        let (verdict, thin) = (verdict.unwrap_or_default(), thin.unwrap_or_default());
        format!("{verdict}{lead}{thin}{}{}", self.of_refusals(), self.of_silent_nodes())
    }

    fn of_slots(&self) -> String {
        format!(
            "the plan has not confirmed the slots of {} since the recovery: `raftctl groups resize` says why",
            groups(&self.awaiting_slots)
        )
    }

    fn of_refusals(&self) -> &'static str {
        if self.refusing.is_empty() { "" } else { "; a node is full or has failed" }
    }

    fn of_silent_nodes(&self) -> String {
        match self.silent.is_empty() {
            true => String::new(),
            false => {
                format!("; no answer comes from {}", named("node", &self.silent.iter().copied().collect()))
            }
        }
    }

    /// Sets the verdict and the summary. `is_led` is about the group 0.
    fn judged(self, is_led: bool) -> Self {
        let leaderless: Vec<u64> =
            (!is_led).then_some(GROUP).into_iter().chain(self.leaderless.clone()).collect();
        let has_faults = !(self.misfits.is_empty() && self.undialled.is_empty());
        let (verdict, mut summary) = match (leaderless.is_empty(), self.bears_failures) {
            (false, _) => (Verdict::Down, format!("no node leads {}", groups(&leaderless))),
            (true, _) if !self.awaiting_slots.is_empty() => (Verdict::Down, self.of_slots()),
            (true, bears) => (
                if has_faults
                    || !self.too_few_replicas.is_empty()
                    || !self.differing.is_empty()
                    || !self.refusing.is_empty()
                    || !self.silent.is_empty()
                {
                    Verdict::Degraded
                } else {
                    Verdict::Healthy
                },
                bearing(bears),
            ),
        };
        for (what, which) in
            [("too few replicas in", &self.too_few_replicas), ("replicas move in", &self.moving)]
        {
            if !which.is_empty() {
                let _ = write!(summary, "; {what} {}", groups(which));
            }
        }
        let faults = if has_faults { "; a node takes no part in a group" } else { "" };
        let states = if self.differing.is_empty() { "" } else { "; states differ" };
        let summary = format!(
            "the cluster is {verdict}: {summary}{faults}{states}{}{}",
            self.of_refusals(),
            self.of_silent_nodes()
        );
        Self { verdict: Some(verdict), summary, ..self }
    }
}

/// How many of the `working` voters may fail. `None` if they are no majority.
fn spare(voter_sets: &[BTreeSet<u64>], working: &BTreeSet<u64>) -> Option<usize> {
    let of_set = |voters: &BTreeSet<u64>| (voters & working).len().checked_sub(voters.len() / 2 + 1);
    voter_sets.iter().map(of_set).min().flatten()
}

impl Inventory {
    pub(super) fn health(&self) -> GroupsHealth {
        let (all, living) = (self.groups(), self.living_groups());
        let (led, leaderless): (Vec<_>, Vec<_>) = living.iter().partition(|group| group.leader().is_some());
        let unseen = self.unseen(&living).map(|(group, _)| group);
        let leaderless: BTreeSet<u64> = leaderless.iter().map(|group| group.number).chain(unseen).collect();
        let own = all.iter().filter(|group| !self.planned.contains_key(&group.number));
        let (own_spare, is_whole) = self.of_group_0();
        let spares = led.iter().map(|group| group.voters()).map(|(sets, working)| spare(&sets, &working));
        let thin = led.iter().filter(|group| self.has_too_few(group)).map(|group| group.number);
        let moves = |group: &u64| self.planned.get(group).is_some_and(|planned| !planned.is_settled);
        let awaits_slots = |group: &FoundGroup<'_>| {
            self.planned.get(&group.number).is_some_and(|planned| planned.awaits_slots)
                || group.newest(|_, _| true).is_some_and(|held| held.awaits_slots)
        };
        let misfits = self.answers.iter().flat_map(|(id, node_inventory)| {
            let quarantine =
                |held: &HeldReplica| Some((held.info.group, held.quarantine?, held.info.voters == [*id]));
            advice_for_groups(*id, node_inventory.groups.iter().filter_map(quarantine))
        });
        let undialled = self.answers.iter().flat_map(|(id, node_inventory)| {
            node_inventory.lost_leaders.iter().map(move |sentence| format!("node {id} says: {sentence}"))
        });
        let health = GroupsHealth {
            bears_failures: spares
                .chain([own_spare])
                .min()
                .flatten()
                .filter(|_| leaderless.is_empty())
                .unwrap_or(0),
            groups: own.count() + self.planned.values().filter(|planned| !planned.is_spare).count(),
            awaiting_slots: led
                .iter()
                .filter(|group| awaits_slots(group))
                .map(|group| group.number)
                .collect(),
            leaderless: leaderless.into_iter().collect(),
            too_few_replicas: own_spare
                .filter(|_| !is_whole)
                .map(|_| GROUP)
                .into_iter()
                .chain(thin)
                .collect(),
            moving: led.iter().map(|group| group.number).filter(moves).collect(),
            misfits: misfits.collect(),
            silent: self.silent().into_iter().collect(),
            undialled: undialled.collect(),
            differing: advice(
                self.answers.iter().map(|(id, node_inventory)| (*id, &node_inventory.differences)),
            ),
            refusing: self
                .answers
                .iter()
                .flat_map(|(id, node_inventory)| node_inventory.shortages.advice(*id))
                .collect(),
            ..GroupsHealth::default()
        };
        health.judged(own_spare.is_some())
    }

    /// How many voters of the group 0 may fail, if it has a leader, and whether all take part.
    fn of_group_0(&self) -> (Option<usize>, bool) {
        let works = |id: &u64| {
            let store = self.members.get(id).map(|(store, _)| *store);
            self.answers
                .get(id)
                .is_some_and(|it| Some(it.store_id) == store && !it.stopped && it.quarantine.is_none())
        };
        let voters = || self.voter_sets.iter().flatten().copied();
        let spare = spare(&self.voter_sets, &voters().filter(works).collect());
        (spare.filter(|_| self.has_leader), voters().all(|id| works(&id)))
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
    judge(node, &inventory::take(node, None, within).await)
}

fn judge(node: &Replica, inventory: &Inventory) -> GroupsHealth {
    let awaits_plan = placement::on(&node.host).is_some_and(|plan| plan.is_awaited(node));
    let health = GroupsHealth { awaits_plan, ..inventory.health() };
    let found = health.verdict.map(|verdict| (verdict, health.bears_failures, health.silent.clone()));
    node.host.counters.history.note_verdict(node.host.env.now(), found, || health.brief());
    health
}

#[cfg(feature = "routes")]
pub(crate) async fn group_map(node: &Replica) -> GroupMap {
    let inventory = inventory::take(node, None, super::INVENTORY_WITHIN).await;
    let living = inventory.living_groups();
    let found = living.iter().map(|group| {
        let (voter_sets, working) = group.voters();
        GroupPlace {
            group: group.number,
            leader: group.leader(),
            voters: voter_sets.into_iter().flatten().collect(),
            working,
            load: group.load(),
        }
    });
    let unseen = inventory.unseen(&living).map(|(group, holders)| GroupPlace {
        group,
        leader: None,
        voters: holders.iter().copied().collect(),
        working: BTreeSet::new(),
        load: None,
    });
    let health = judge(node, &inventory);
    GroupMap { places: found.chain(unseen).collect(), brief: health.brief(), health }
}
