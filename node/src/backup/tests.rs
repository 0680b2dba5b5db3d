//! A model test of which groups a backup contains.
//!
//! Each seed draws a cluster as it really is. In each round some nodes fall silent, and the rest answer an inventory. The
//! decision is then compared with the real cluster: a backup must have every group that holds data, under its current
//! id, and must not be refused without a reason.

use std::collections::{BTreeMap, BTreeSet};

use openraft_client::Consistency;
use openraft_engine::{ClusterId, StoreId};
use openraft_test_support::seeds::{Situations, for_each_seed};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};

use super::gather::{Source, SourceSearch};
use crate::cluster::inventory::{Inventory, Planned};
use crate::cluster::node_inventory::{HeldReplica, NodeInventory};
use crate::host::group_info::GroupInfo;
use crate::host::quarantine::Quarantine;
use crate::host::role::ReplicaRole;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// It is complete, and the plan has its id.
    Planned,
    /// A recovery has replaced this id. The plan has the new one.
    Replaced,
    /// The plan is still creating it. It has no slots and no data.
    Spare,
    /// The plan has given up this attempt to create it.
    Abandoned,
    /// The plan is still creating it, and has given it slots.
    Unfinished,
    /// It takes data already, but this node's plan still shows it as spare.
    AheadOfPlan,
    /// The application has created it outside the plan.
    Own,
    /// The application has destroyed it. Some replicas have not removed their files yet.
    Destroyed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Answers,
    /// It answers, but runs a release that cannot back up a group.
    OldRelease,
    /// It answers from an empty directory.
    Wiped,
    Silent,
}

#[derive(Debug)]
struct Replica {
    role: ReplicaRole,
    is_quarantined: bool,
    applied: u64,
}

impl Replica {
    fn is_running(&self) -> bool {
        let roles = [ReplicaRole::Leader, ReplicaRole::Follower, ReplicaRole::Learner];
        roles.contains(&self.role) && !self.is_quarantined
    }

    fn has_data(&self) -> bool {
        ![ReplicaRole::Joining, ReplicaRole::Destroyed].contains(&self.role)
    }
}

#[derive(Debug)]
struct Group {
    number: u64,
    id: ClusterId,
    kind: Kind,
    voters: BTreeSet<u64>,
    replicas: BTreeMap<u64, Replica>,
}

impl Group {
    fn draw(rng: &mut SmallRng, number: u64, kind: Kind, nodes: Vec<u64>) -> Self {
        let mut group = Self {
            number,
            id: ClusterId(rng.random()),
            kind,
            voters: BTreeSet::new(),
            replicas: BTreeMap::new(),
        };
        for (position, node) in nodes.into_iter().enumerate() {
            let role = match (kind, position, rng.random_range(0..16)) {
                (Kind::Destroyed, 0, _) => ReplicaRole::Destroyed,
                (Kind::Destroyed, ..) => *[ReplicaRole::Destroyed, ReplicaRole::Joining].choose(rng).unwrap(),
                (_, _, 0) => ReplicaRole::Stopped,
                (_, 0, 2..) => ReplicaRole::Leader,
                (_, 1.., 1) => ReplicaRole::Joining,
                (_, 1.., 2) => ReplicaRole::Learner,
                _ => ReplicaRole::Follower,
            };
            if ![ReplicaRole::Joining, ReplicaRole::Learner].contains(&role) {
                group.voters.insert(node);
            }
            let is_quarantined = rng.random_ratio(1, 25);
            group.replicas.insert(node, Replica { role, is_quarantined, applied: rng.random_range(5..9) });
        }
        group
    }

    fn report(&self, node: u64, replica: &Replica) -> HeldReplica {
        let info =
            GroupInfo { group: self.number, role: replica.role.name().to_owned(), ..GroupInfo::default() };
        if replica.role == ReplicaRole::Destroyed {
            return HeldReplica { info, ..HeldReplica::default() };
        }
        HeldReplica {
            info: GroupInfo {
                applied_index: Some(replica.applied),
                voters: self.voters.iter().copied().collect(),
                ..info
            },
            group_id: Some(self.id),
            store_id: Some(store_of(node)),
            stores: self.replicas.keys().map(|member| (*member, store_of(*member))).collect(),
            voter_sets: vec![self.voters.clone()],
            is_planned: matches!(self.kind, Kind::Planned | Kind::Replaced | Kind::AheadOfPlan),
            quarantine: replica.is_quarantined.then_some(Quarantine::SetBack),
            ..HeldReplica::default()
        }
    }

    /// What the plan says under its number, if it is the group that the plan means.
    fn planned(&self) -> Option<Planned> {
        match self.kind {
            Kind::Planned => Some(Planned { id: Some(self.id), ..Planned::default() }),
            Kind::Spare | Kind::AheadOfPlan => Some(Planned { is_spare: true, ..Planned::default() }),
            Kind::Abandoned => {
                Some(Planned { is_spare: true, obsolete: vec![self.id], ..Planned::default() })
            }
            Kind::Unfinished => Some(Planned::default()),
            Kind::Replaced | Kind::Own | Kind::Destroyed => None,
        }
    }
}

fn store_of(node: u64) -> StoreId {
    StoreId(node.into())
}

fn address_of(node: u64) -> String {
    format!("node-{node}:7000")
}

#[derive(Debug)]
struct Cluster {
    nodes: BTreeMap<u64, Presence>,
    /// The voters of group 0. There are two sets during a change.
    voter_sets: Vec<BTreeSet<u64>>,
    groups: Vec<Group>,
    /// Whether group 0 records that some member has groups outside the plan.
    records_own_groups: bool,
}

impl Cluster {
    fn draw(rng: &mut SmallRng) -> Self {
        let node_count = rng.random_range(1..=7);
        let mut cluster = Self {
            nodes: (1..=node_count).map(|node| (node, Presence::Answers)).collect(),
            voter_sets: Vec::new(),
            groups: Vec::new(),
            records_own_groups: rng.random_ratio(1, 5),
        };
        for _ in 0..*[1, 1, 1, 2].choose(rng).unwrap() {
            cluster.voter_sets.push(draw_nodes(rng, 1..=node_count, 5).into_iter().collect());
        }
        for number in 1..=rng.random_range(0..4) {
            let kind = match rng.random_range(0..20) {
                0..2 => Kind::Spare,
                2 => Kind::Abandoned,
                3 => Kind::Unfinished,
                4 => Kind::AheadOfPlan,
                5..7 => Kind::Destroyed,
                7..12 => Kind::Own,
                _ => Kind::Planned,
            };
            let holders = draw_nodes(rng, 1..=node_count, if kind == Kind::Own { 2 } else { 4 });
            let others = draw_nodes(rng, (1..=node_count).filter(|node| !holders.contains(node)), 2);
            cluster.groups.push(Group::draw(rng, number, kind, holders));
            // Another group may have the same number on other nodes.
            if !others.is_empty() && rng.random_ratio(1, 4) {
                match kind {
                    Kind::Planned => cluster.groups.push(Group::draw(rng, number, Kind::Replaced, others)),
                    Kind::Own => cluster.groups.push(Group::draw(rng, number, Kind::Own, others)),
                    _ => {}
                }
            }
        }
        cluster
    }

    fn draw_presences(&mut self, rng: &mut SmallRng) {
        let trouble = *[0.0, 0.15, 0.5].choose(rng).unwrap();
        let troubles = [Presence::Silent, Presence::Silent, Presence::Wiped, Presence::OldRelease];
        // Node 1 takes the backup.
        for presence in self.nodes.values_mut().skip(1) {
            *presence =
                if rng.random_bool(trouble) { *troubles.choose(rng).unwrap() } else { Presence::Answers };
        }
    }

    fn is_heard(&self, node: u64) -> bool {
        matches!(self.nodes[&node], Presence::Answers | Presence::OldRelease)
    }

    fn inventory(&self) -> Inventory {
        let mut inventory = Inventory { voter_sets: self.voter_sets.clone(), ..Inventory::default() };
        for (&node, &presence) in &self.nodes {
            inventory.members.insert(node, (store_of(node), address_of(node)));
            let mut answer = NodeInventory { id: node, store_id: store_of(node), ..NodeInventory::default() };
            match presence {
                Presence::Silent => continue,
                Presence::Wiped => answer.store_id = store_of(100 + node),
                Presence::Answers | Presence::OldRelease => {
                    answer.of_an_earlier_release = presence == Presence::OldRelease;
                    for group in &self.groups {
                        answer
                            .groups
                            .extend(group.replicas.get(&node).map(|replica| group.report(node, replica)));
                    }
                }
            }
            inventory.answers.insert(node, answer);
        }
        for group in &self.groups {
            if let Some(planned) = group.planned() {
                inventory.planned.insert(group.number, planned);
            }
        }
        inventory
    }

    fn heard_replicas<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = (u64, &'a Replica)> {
        group.replicas.iter().map(|(node, replica)| (*node, replica)).filter(|(node, _)| self.is_heard(*node))
    }

    /// Whether this node can know that `group` must be in the backup.
    fn is_known_to_be_needed(&self, group: &Group) -> bool {
        match group.kind {
            Kind::Planned | Kind::Unfinished => true,
            Kind::AheadOfPlan => self.heard_replicas(group).next().is_some(),
            Kind::Own => self.heard_replicas(group).any(|(_, replica)| replica.has_data()),
            Kind::Replaced | Kind::Spare | Kind::Abandoned | Kind::Destroyed => false,
        }
    }

    /// The nodes that can send the backup of `group`.
    fn senders(&self, group: &Group) -> BTreeSet<u64> {
        let running = self.heard_replicas(group).filter(|(_, replica)| replica.is_running());
        running.map(|(node, _)| node).filter(|node| self.nodes[node] == Presence::Answers).collect()
    }

    fn can_confirm_reads(&self, group: &Group) -> bool {
        let running: Vec<_> =
            self.heard_replicas(group).filter(|(_, replica)| replica.is_running()).collect();
        let votes = running.iter().filter(|(node, _)| group.voters.contains(node)).count();
        running.iter().any(|(_, replica)| replica.role == ReplicaRole::Leader)
            && 2 * votes > group.voters.len()
    }

    fn hears_majority(&self) -> bool {
        let mut sets = self.voter_sets.iter();
        sets.all(|voters| 2 * voters.iter().filter(|node| self.is_heard(**node)).count() > voters.len())
    }

    /// Every reason to refuse a backup. `has_seen_own_group` covers this round and the earlier ones.
    fn obstacles(&self, is_stale: bool, has_seen_own_group: bool) -> BTreeSet<&'static str> {
        let mut obstacles = BTreeSet::new();
        let mut numbers = BTreeSet::new();
        for group in self.groups.iter().filter(|group| self.is_known_to_be_needed(group)) {
            if !numbers.insert(group.number) {
                obstacles.insert("two groups share a number");
            }
            if group.kind == Kind::Unfinished {
                obstacles.insert("a group with slots is unfinished");
            } else if group.kind == Kind::AheadOfPlan {
                obstacles.insert("the plan lags behind a group");
            } else if self.heard_replicas(group).next().is_none() {
                obstacles.insert("all nodes of a planned group are silent");
            } else if self.senders(group).is_empty() {
                obstacles.insert("no replica can send a group");
            } else if !is_stale && !self.can_confirm_reads(group) {
                obstacles.insert("a group has no leader");
            }
        }
        if is_stale {
            return obstacles;
        }
        if !self.hears_majority() {
            obstacles.insert("group 0 has no majority");
        }
        if self.nodes.keys().any(|node| !self.is_heard(*node)) {
            if self.records_own_groups {
                obstacles.insert("a node is silent, and group 0 records own groups");
            } else if self.shows_own_group() {
                obstacles.insert("a node is silent, and another has an own group");
            } else if has_seen_own_group {
                obstacles.insert("a node is silent, and an earlier round saw an own group");
            }
        }
        obstacles
    }

    fn shows_own_group(&self) -> bool {
        self.groups.iter().any(|group| group.kind == Kind::Own && self.is_known_to_be_needed(group))
    }

    fn check_sources(&self, sources: &BTreeMap<u64, Source>, is_stale: bool, situations: &Situations) {
        let mut expected = BTreeMap::new();
        for group in &self.groups {
            if self.is_known_to_be_needed(group) {
                expected.insert(group.number, group.id);
            } else {
                situations.reach(format!("a backup leaves out a group that is {:?}", group.kind));
            }
            if group.kind == Kind::Own && self.records_own_groups && !is_stale {
                assert!(sources.contains_key(&group.number), "a recorded group is missing: {self:#?}");
            }
        }
        let found: BTreeMap<_, _> =
            sources.iter().map(|(number, source)| (*number, source.group_id)).collect();
        assert_eq!(found, expected, "{self:#?}");

        for source in sources.values() {
            let group = self.groups.iter().find(|group| group.id == source.group_id).unwrap();
            let nodes: Vec<u64> = source.nodes.iter().map(|(node, _)| *node).collect();
            assert_eq!(BTreeSet::from_iter(nodes.clone()), self.senders(group), "{self:#?}");
            assert!(source.nodes.iter().all(|(node, address)| *address == address_of(*node)), "{source:?}");
            let is_most_advanced_first =
                nodes.iter().rev().is_sorted_by_key(|node| group.replicas[node].applied);
            assert!(is_most_advanced_first, "{source:?} of {group:#?}");
            if group.replicas.keys().any(|node| !self.is_heard(*node)) {
                situations.reach("a backup has a group with a silent replica");
            }
            if !self.can_confirm_reads(group) {
                situations.reach("a stale backup has a group without a leader");
            }
        }
    }
}

/// Draws between one and `most` of `nodes`, if there are any.
fn draw_nodes(rng: &mut SmallRng, nodes: impl Iterator<Item = u64>, most: usize) -> Vec<u64> {
    let mut drawn: Vec<u64> = nodes.collect();
    drawn.shuffle(rng);
    drawn.truncate(rng.random_range(1..=most));
    drawn
}

fn run(seed: u64, situations: &Situations) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut cluster = Cluster::draw(&mut rng);
    let consistency =
        *[Consistency::Linearizable, Consistency::Lease, Consistency::Stale].choose(&mut rng).unwrap();
    let is_stale = consistency == Consistency::Stale;
    let mut search = SourceSearch::new(consistency, true);
    let mut has_seen_own_group = false;
    for _ in 0..3 {
        cluster.draw_presences(&mut rng);
        has_seen_own_group |= cluster.shows_own_group();
        let obstacles = cluster.obstacles(is_stale, has_seen_own_group);
        match search.decide(&cluster.inventory(), cluster.records_own_groups) {
            Ok(sources) => {
                assert!(obstacles.is_empty(), "a {consistency:?} backup ignores {obstacles:?}: {cluster:#?}");
                cluster.check_sources(&sources, is_stale, situations);
            }
            Err(error) => {
                assert!(!obstacles.is_empty(), "a {consistency:?} backup is refused: {error}: {cluster:#?}");
                // Only an obstacle that stands alone shows that the decision heeds it.
                if obstacles.len() == 1 {
                    situations.reach(*obstacles.first().unwrap());
                }
            }
        }
    }
}

#[test]
fn a_backup_has_every_group_that_holds_data_or_is_refused_for_a_reason() {
    let required = [
        "two groups share a number",
        "a group with slots is unfinished",
        "the plan lags behind a group",
        "all nodes of a planned group are silent",
        "no replica can send a group",
        "a group has no leader",
        "group 0 has no majority",
        "a node is silent, and group 0 records own groups",
        "a node is silent, and another has an own group",
        "a node is silent, and an earlier round saw an own group",
        "a backup leaves out a group that is Replaced",
        "a backup leaves out a group that is Spare",
        "a backup leaves out a group that is Abandoned",
        "a backup leaves out a group that is Destroyed",
        "a backup has a group with a silent replica",
        "a stale backup has a group without a leader",
    ];
    for_each_seed(0..2_000, &required, run);
}

#[test]
fn a_node_that_cannot_have_groups_needs_no_majority_to_know_that() {
    let nodes = BTreeMap::from([(1, Presence::Answers), (2, Presence::Silent)]);
    let voter_sets = vec![BTreeSet::from([1, 2])];
    let inventory = Cluster { nodes, voter_sets, groups: Vec::new(), records_own_groups: false }.inventory();
    let sources = SourceSearch::new(Consistency::Linearizable, false).decide(&inventory, false);
    assert_eq!(sources.unwrap(), BTreeMap::new());
}
