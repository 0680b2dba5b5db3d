//! A model test of the recovery of single groups, while the rest of the cluster serves.
//!
//! Each seed draws a [`History`], and takes the majority from some of its groups. The test compares the preview with what
//! the survivors really have, lets them take their steps in a random order, and then settles the slots.

use openraft_client::SlotSet;
use openraft_engine::ClusterVersion;
use openraft_test_support::seeds::{Situations, for_each_seed};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};

use super::history::{GROUPS, History, Phase, Point, SLOTS, names_slot};
use super::*;
use crate::cluster::inventory::Inventory;
use crate::cluster::node_inventory::NodeInventory;
use crate::host::group_info::GroupInfo;
use crate::plan::decide::recovered;
use crate::plan::decide::recovery::removed;
use crate::plan::stored::copies::{Copies, SlotCopy};

/// The members of the cluster. Nodes 4 to 6 are lost, and were removed.
const MEMBERS: [u64; 3] = [1, 2, 3];
const FIRST_LOST: u64 = 4;

/// A reason why the operator must not recover yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hazard {
    /// Member 1 does not answer.
    Silent,
    /// Member 1 has not read its replicas yet.
    Unread,
    /// The first removed node still runs its replicas.
    StillRunning,
    /// The cluster version cannot return slots yet.
    OldVersion,
}

struct Group<'a> {
    number: u64,
    voters: Vec<u64>,
    /// The end of each member's replica.
    survivors: BTreeMap<u64, &'a Point>,
}

impl<'a> Group<'a> {
    fn draw(rng: &mut SmallRng, history: &'a History, number: u64) -> Self {
        let mut voters = MEMBERS.to_vec();
        voters.shuffle(rng);
        voters.truncate(*[0, 1, 1, 2, 2, 3].choose(rng).unwrap());
        let mut survivors = BTreeMap::new();
        for node in &voters {
            let moment = history.draw_moment(rng);
            // Entry 1 makes a group check keys.
            let index = if moment.phase == Phase::Unchecked { 1 } else { moment.last_index(number) };
            survivors.insert(*node, history.point(number, index));
        }
        voters.extend(FIRST_LOST..FIRST_LOST + rng.random_range(1..=3));
        Self { number, voters, survivors }
    }

    fn has_majority(&self) -> bool {
        2 * self.survivors.len() > self.voters.len()
    }

    fn best(&self) -> Option<&'a Point> {
        self.survivors.values().copied().max_by_key(|point| point.entry.log_id)
    }

    fn report(&self, node: u64, point: &Point) -> HeldReplica {
        let last = Some(point.entry.log_id);
        let role = "follower".to_owned();
        let mut held = HeldReplica {
            info: GroupInfo {
                group: self.number,
                role,
                applied_index: Some(point.entry.log_id.index),
                ..GroupInfo::default()
            },
            group_id: Some(GROUP_ID),
            store_id: Some(store(100 + node)),
            stores: self.voters.iter().map(|voter| (*voter, store(100 + voter))).collect(),
            voter_sets: vec![self.voters.iter().copied().collect()],
            is_planned: true,
            ..HeldReplica::default()
        };
        held.record_check(Checked::Read(Readable {
            store_id: store(100 + node),
            last,
            damage: None,
            is_member: true,
            is_unsaved: false,
            lineage: Vec::new(),
            copies: Copies::in_table(&point.table).map(|copies| copies.slots()),
            deleted_slots: Default::default(),
        }));
        held
    }
}

struct Case<'a> {
    history: &'a History,
    groups: Vec<Group<'a>>,
    hazard: Option<Hazard>,
    may_be_empty: bool,
    view: PlanView,
    situations: &'a Situations,
}

impl<'a> Case<'a> {
    fn draw(rng: &mut SmallRng, history: &'a History, situations: &'a Situations) -> Self {
        let groups = Vec::from(GROUPS.map(|number| Group::draw(rng, history, number)));
        let hazards = [Hazard::Silent, Hazard::Unread, Hazard::StillRunning, Hazard::OldVersion];
        let hazard = if rng.random_ratio(1, 4) { hazards.choose(rng).copied() } else { None };
        let mut bench = Bench::new(3, 6, 0);
        for group in &groups {
            bench.set(group.number, &on(&group.voters));
        }
        bench.set_nodes(MEMBERS, 0);
        let mut view = PlanView { layout: history.layout(), ..bench.view };
        if hazard != Some(Hazard::OldVersion) {
            let membership = view.members.membership.clone().with_version(ClusterVersion::SAFE_RECOVERY);
            view.members = Arc::new(StoredMembership::new(LogId::new(1, 1, 2), membership));
        }
        Self { history, groups, hazard, may_be_empty: rng.random_ratio(3, 4), view, situations }
    }

    fn inventory(&self) -> Inventory {
        let mut inventory = cluster(3, &MEMBERS);
        for group in &self.groups {
            for (node, point) in &group.survivors {
                let mut held = group.report(*node, point);
                if *node == 1 && self.hazard == Some(Hazard::Unread) {
                    held.record_check(Checked::NotYet);
                }
                inventory.answers.get_mut(node).unwrap().groups.push(held);
            }
        }
        if self.hazard == Some(Hazard::Silent) {
            inventory.answers.remove(&1);
        }
        inventory
    }

    fn preview(&self) -> Vec<(LostGroup, Option<GroupRow>)> {
        let mut removed = BTreeMap::new();
        if self.hazard == Some(Hazard::StillRunning) {
            let groups =
                self.groups.iter().map(|group| group.report(FIRST_LOST, self.history.tip(group.number)));
            let answer =
                NodeInventory { id: FIRST_LOST, groups: groups.collect(), ..NodeInventory::default() };
            removed.insert(FIRST_LOST, Some(answer));
        }
        let findings = Findings {
            view: &self.view,
            cluster: CLUSTER,
            inventory: &self.inventory(),
            removed: &removed,
            lost_nodes_are_off: false,
        };
        findings.judge_all(&GROUPS.into(), self.may_be_empty)
    }

    fn expected_state(&self, group: &Group<'_>) -> LostState {
        let is_on_member_1 = group.survivors.contains_key(&1);
        let is_one_silent = self.hazard == Some(Hazard::Silent) && is_on_member_1;
        if 2 * (group.survivors.len() - if is_one_silent { 1 } else { 0 }) > group.voters.len() {
            return LostState::HasMajority;
        }
        let is_refused = match self.hazard {
            // If nothing else is left, the silent member may have an older replica.
            Some(Hazard::Silent) => is_on_member_1 || group.survivors.is_empty(),
            Some(Hazard::Unread) => is_on_member_1,
            Some(Hazard::StillRunning) => true,
            Some(Hazard::OldVersion) => self.view.layout.epoch() > 0,
            None => false,
        };
        if let Some(hazard) = self.hazard.filter(|_| is_refused) {
            self.situations.reach(format!("refused: {hazard:?}"));
            LostState::Refused
        } else if group.survivors.is_empty() {
            LostState::NothingLeft
        } else {
            LostState::Recoverable
        }
    }

    /// Lets the survivors take their steps, and checks that the group continues from what the preview has named or stops.
    fn check_steps(&self, rng: &mut SmallRng, group: &Group<'_>, mut row: GroupRow) {
        // Some survivors can read less once they have halted.
        let mut readable = BTreeMap::new();
        for (node, point) in &group.survivors {
            let mut index = point.entry.log_id.index;
            if rng.random_ratio(1, 6) {
                index = rng.random_range(0..index);
            }
            readable.insert(*node, self.history.point(group.number, index).entry.log_id);
        }
        let mut founders = BTreeMap::new();
        let mut nodes: Vec<u64> = readable.keys().copied().collect();
        for _ in 0..4 {
            nodes.shuffle(rng);
            for &node in &nodes {
                let last = Some(readable[&node]);
                let reaches = Some(group.survivors[&node].entry.log_id);
                let halted =
                    Halted { group_id: GROUP_ID, store: store(100 + node), is_read: true, last, reaches };
                match recovering::of_halted(&self.view, &row, me(node), &halted) {
                    None => {}
                    Some(Step::Record(recorded)) => row = recorded,
                    Some(Step::Recover(RecoveryStep::Inherit)) => {
                        row = recovering::inherited(row, me(node), rng.random(), rng.random());
                    }
                    Some(Step::Recover(RecoveryStep::Refound { halted, .. })) => {
                        _ = founders.insert(node, halted.last)
                    }
                    Some(step) => panic!("node {node} must not take the step {step:?}"),
                }
                assert!(
                    group.survivors.is_empty() || recovering::emptied(&self.view, &row, CLUSTER).is_none()
                );
            }
        }
        let named = group.best().map(|point| point.entry.log_id);
        let founded: Vec<_> = founders.into_values().collect();
        if group.survivors.is_empty() {
            assert!(recovering::emptied(&self.view, &row, CLUSTER).is_some(), "{row:?}");
            self.situations.reach("a group restarts empty");
        } else if readable.values().copied().max() == named {
            assert_eq!(founded, [named], "exactly one of the best survivors must continue the group");
            self.situations.reach("a group continues from its best survivor");
        } else {
            assert_eq!(founded, [], "the group continues with less than the operator has accepted");
            self.situations.reach("a recovery stops because less remains than was accepted");
        }
    }

    /// Returns the slots that recovered groups lack to those that have them, as the driver does.
    fn return_slots(&self, rng: &mut SmallRng, recovered_from: &BTreeMap<u64, &Point>) -> Layout {
        let copies: BTreeMap<u64, Vec<SlotCopy>> = recovered_from
            .iter()
            .map(|(group, point)| (*group, SlotCopy::in_table(&point.table).unwrap_or_default()))
            .collect();
        let mut order: Vec<u64> = copies.keys().copied().collect();
        order.shuffle(rng);
        let mut layout = self.history.layout();
        for group in order {
            let donors = copies.iter().filter(|(donor, _)| **donor != group);
            while let Some((donor, slots)) =
                recovered::next_return(&layout.stationary_slots_of(group), &copies[&group], donors.clone())
            {
                let returned = layout.with_slots(donor, &slots);
                assert_ne!(returned, layout, "slots {slots} return for ever");
                layout = returned;
            }
        }
        layout
    }

    fn check_slots(&self, rng: &mut SmallRng, previews: &BTreeMap<u64, LostGroup>) {
        // Group 3 begins without rows.
        let empty = self.history.point(3, 0);
        let lost = self.groups.iter().filter(|group| !group.has_majority());
        let recovered_from: BTreeMap<u64, &Point> =
            lost.map(|group| (group.number, group.best().unwrap_or(empty))).collect();
        let plan = self.history.layout();
        let layout = self.return_slots(rng, &recovered_from);
        let mut points = BTreeMap::new();
        let mut served = BTreeMap::<u64, SlotSet>::new();
        for group in GROUPS {
            if let Some(point) = recovered_from.get(&group) {
                points.insert(group, *point);
                served.insert(group, point.served_after_recovery(&layout, group));
            } else {
                points.insert(group, self.history.tip(group));
                served.insert(group, self.history.tip(group).owned_slots().served);
            }
        }
        for slot in SLOTS {
            let servers: Vec<u64> = GROUPS.into_iter().filter(|group| served[group].contains(slot)).collect();
            let newest = points.values().filter_map(|point| point.rows.get(&slot)).max();
            assert!(servers.len() <= 1, "groups {servers:?} serve slot {slot}");
            for server in &servers {
                assert_eq!(
                    points[server].rows.get(&slot),
                    newest,
                    "group {server} serves older rows of slot {slot}"
                );
            }
            let acknowledged =
                GROUPS.iter().filter_map(|group| self.history.tip(*group).rows.get(&slot)).max();
            if newest < acknowledged {
                let is_named = previews.values().any(|preview| preview.slots.contains(slot));
                assert!(is_named, "slot {slot} silently loses writes: {previews:#?}");
            }
            if plan.moving_slots().contains(slot) {
                self.check_preview_of_moving_slot(previews, &recovered_from, slot);
                continue;
            }
            let owner = layout.slots.group_of(slot);
            assert_eq!(
                points[&owner].rows.get(&slot),
                newest,
                "slot {slot} belongs to a group with older rows"
            );
            assert!(
                servers == [owner] || points[&owner].partial.contains(&slot),
                "nobody serves slot {slot}"
            );
            if owner != plan.slots.group_of(slot) {
                self.situations.reach("a slot returns to its former group");
            }
            if plan.epoch() > 0 {
                self.check_preview_of_slot(previews, &recovered_from, slot);
            }
        }
    }

    /// Until the plan records the end of a move, only its source can lack the rows.
    fn check_preview_of_moving_slot(
        &self,
        previews: &BTreeMap<u64, LostGroup>,
        recovered_from: &BTreeMap<u64, &Point>,
        slot: u16,
    ) {
        let source = self.view.layout.moves.as_ref().and_then(|moves| moves.current).unwrap().from;
        for (group, point) in recovered_from {
            let preview = &previews[group];
            let is_missing = *group == source && !point.rows.contains_key(&slot);
            assert_eq!(preview.missing_slots.contains(slot), is_missing, "slot {slot}: {preview:#?}");
        }
    }

    fn check_preview_of_slot(
        &self,
        previews: &BTreeMap<u64, LostGroup>,
        recovered_from: &BTreeMap<u64, &Point>,
        slot: u16,
    ) {
        let planned = self.view.layout.slots.group_of(slot);
        let is_emptied = recovered_from.values().all(|point| !point.rows.contains_key(&slot));
        for (group, point) in recovered_from {
            let preview = &previews[group];
            let has_rows = point.rows.contains_key(&slot);
            assert_eq!(
                preview.missing_slots.contains(slot),
                *group == planned && !has_rows,
                "slot {slot}: {preview:#?}"
            );
            assert_eq!(
                preview.leftover_slots.contains(slot),
                *group != planned && has_rows,
                "slot {slot}: {preview:#?}"
            );
            let mut warnings =
                preview.detail.split(". ").filter(|sentence| sentence.contains("lose all their rows"));
            let is_warned = warnings.any(|sentence| names_slot(sentence, slot));
            assert_eq!(is_warned, *group == planned && is_emptied, "slot {slot}: {preview:#?}");
            if is_warned {
                self.situations.reach("a slot loses all its rows");
            }
        }
    }
}

fn run(seed: u64, situations: &Situations) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let history = History::draw(&mut rng);
    let case = Case::draw(&mut rng, &history, situations);
    let mut previews = BTreeMap::new();
    for (group, (preview, order)) in case.groups.iter().zip(case.preview()) {
        assert_eq!(preview.state, case.expected_state(group), "{:?}: {preview:#?}", case.hazard);
        let is_allowed = preview.state == LostState::Recoverable
            || (preview.state == LostState::NothingLeft && case.may_be_empty);
        assert_eq!(order.is_some(), is_allowed, "{preview:#?}");
        if let Some(row) = order {
            let survivors = group.survivors.iter().map(|(node, point)| (*node, point.entry.log_id));
            assert_eq!(preview.survivors, survivors.collect());
            case.check_steps(&mut rng, group, row);
        }
        previews.insert(group.number, preview);
    }
    if case.hazard.is_none() {
        situations.reach(format!("groups are lost in phase {:?}", history.moments.last().unwrap().phase));
        case.check_slots(&mut rng, &previews);
    }
}

#[test]
fn lost_groups_continue_from_what_the_preview_names_and_each_slot_gets_its_newest_rows() {
    let required = [
        "groups are lost in phase Resting",
        "groups are lost in phase Staged",
        "groups are lost in phase Planned",
        "groups are lost in phase Declined",
        "groups are lost in phase Frozen",
        "groups are lost in phase Arriving",
        "groups are lost in phase Served",
        "groups are lost in phase Recorded",
        "groups are lost in phase Dropped",
        "refused: Silent",
        "refused: Unread",
        "refused: StillRunning",
        "refused: OldVersion",
        "a group restarts empty",
        "a group continues from its best survivor",
        "a recovery stops because less remains than was accepted",
        "a slot returns to its former group",
        "a slot loses all its rows",
    ];
    for_each_seed(0..300, &required, run);
}

#[test]
fn a_group_continues_from_a_replica_that_it_has_removed_if_no_other_is_left() {
    let mut rng = SmallRng::seed_from_u64(0);
    let history = History::draw(&mut rng);
    let situations = Situations::default();
    let mut case = Case::draw(&mut rng, &history, &situations);
    case.hazard = None;
    // The plan has group 1 only on lost nodes. Member 2 was away when its replica was removed.
    let point = history.tip(1);
    case.groups[0] = Group { number: 1, voters: vec![2, 4, 5], survivors: BTreeMap::from([(2, point)]) };
    let mut bench = Bench::new(3, 6, 0);
    bench.set(1, &on(&[4, 5, 6]));
    bench.set_nodes(MEMBERS, 0);
    case.view = bench.view;

    let (preview, order) = case.preview().remove(0);

    assert_eq!(preview.state, LostState::Recoverable, "{preview:#?}");
    assert!(preview.detail.starts_with("only older replicas remain"), "{preview:#?}");
    assert_eq!(preview.survivors, BTreeMap::from([(2, point.entry.log_id)]));
    assert_eq!(order.unwrap().claims, on(&[2]).claims);
}

#[test]
fn a_replica_that_failed_to_start_does_not_hide_a_lost_node_that_still_runs() {
    let mut bench = Bench::new(1, 6, 0);
    bench.set(1, &on(&[2, 4, 5]));
    bench.set_nodes(MEMBERS, 0);
    let history = History::draw(&mut SmallRng::seed_from_u64(0));
    let group = Group { number: 1, voters: vec![2, 4, 5], survivors: BTreeMap::new() };
    let mut failed = HeldReplica {
        info: GroupInfo { group: 1, role: "failed".to_owned(), ..GroupInfo::default() },
        ..HeldReplica::default()
    };
    failed.record_check(Checked::Unknown);
    let mut inventory = cluster(3, &MEMBERS);
    inventory.answers.get_mut(&1).unwrap().groups.push(failed);
    inventory.answers.get_mut(&2).unwrap().groups.push(group.report(2, history.tip(1)));
    let running =
        NodeInventory { id: 4, groups: vec![group.report(4, history.tip(1))], ..NodeInventory::default() };
    let findings = Findings {
        view: &bench.view,
        cluster: CLUSTER,
        inventory: &inventory,
        removed: &BTreeMap::from([(4, Some(running))]),
        lost_nodes_are_off: false,
    };

    let (preview, order) = findings.judge_all(&[1].into(), true).remove(0);

    assert_eq!(preview.state, LostState::Refused, "{preview:#?}");
    assert_eq!(order, None);
}

#[test]
fn a_removed_node_is_asked_at_every_address_that_the_plan_or_a_replica_knows() {
    let mut bench = Bench::new(1, 4, 0);
    bench.set(1, &on(&[1, 2, 4]));
    let planned = NodeRow { address: "planned:1".to_owned(), ..bench.view.node(4).unwrap() };
    bench.apply(&[bench.view.set_node(4, &planned)]);
    bench.set_nodes(MEMBERS, 0);
    let mut inventory = cluster(3, &MEMBERS);
    let elsewhere = BTreeMap::from([(4, "earlier:1".to_owned())]);
    inventory.answers.get_mut(&2).unwrap().groups.push(HeldReplica { elsewhere, ..HeldReplica::default() });

    let addresses = removed::addresses(&bench.view, &inventory);

    assert_eq!(addresses, [(4, "earlier:1".to_owned()), (4, "planned:1".to_owned())].into());
}
