//! Which replicas change places, and which leaders hand over.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_client::SlotMap;
use openraft_engine::Timestamp;

use super::{Bench, on};
use crate::cluster::inventory::tests::cluster;
use crate::host::group_info::GroupLoad;
use crate::plan::decide::balancing::{Balancer, Change, Measured};
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::rows::{self, NodeRow, Pin};

const GIB: u64 = 1 << 30;

/// The group `n` is on the nodes at index `n - 1`.
fn placed(nodes: u64, groups: &[Vec<u64>]) -> Bench {
    let mut bench = Bench::new(groups.len() as u16, nodes, 0);
    (1..).zip(groups).for_each(|(group, nodes)| bench.set(group, &on(nodes)));
    bench
}

/// Four nodes with equally many replicas. Node 4 lacks the groups 1, 5, 9 and so on.
fn evenly_placed(groups: u64) -> Bench {
    let nodes = |group: u64| (1..=4).filter(|node| (node + group) % 4 != 1).collect();
    placed(4, &Vec::from_iter((1..=groups).map(nodes)))
}

fn sized(groups: impl IntoIterator<Item = u64>, bytes: u64) -> Measured {
    let load = GroupLoad { bytes: Some(bytes), ..GroupLoad::default() };
    Measured { loads: groups.into_iter().map(|group| (group, load)).collect(), ..Measured::default() }
}

fn busy(groups: impl IntoIterator<Item = u64>, writes_per_s: u64) -> Measured {
    let load = GroupLoad { writes_per_s, ..GroupLoad::default() };
    Measured { loads: groups.into_iter().map(|group| (group, load)).collect(), ..Measured::default() }
}

impl Bench {
    fn pin(&mut self, group: u64, leader: u64, is_by_operator: bool) {
        let pin = Pin { leader: Some(leader), is_by_operator };
        self.apply(&[rows::write(&self.view.table, (rows::PIN, group), &pin)]);
    }

    /// Lets one driver look so many times, and the nodes follow at once. Returns its changes.
    fn balance_by(&mut self, looks: u64, measure: impl Fn(u64) -> Measured) -> Vec<Change> {
        let (mut balancer, mut changes) = (Balancer::default(), Vec::new());
        for look in 0..looks {
            let Some(change) = balancer.decide(&self.view, &measure(look), Timestamp::default()) else {
                continue;
            };
            self.apply(&change.edits(&self.view));
            for (group, row) in Vec::from_iter(self.view.groups()) {
                self.set(group, &on(&row.wanted));
            }
            changes.push(change);
        }
        changes
    }

    fn balance(&mut self, measured: &Measured) -> Vec<Change> {
        self.balance_by(60, |_| measured.clone())
    }

    /// For each node, how many of the `measured` groups it has.
    fn shares(&self, measured: &Measured) -> Vec<usize> {
        let has = |id: u64, group: u64| self.view.group(group).unwrap().wanted.contains(&id);
        self.view.node_ids().map(|id| measured.loads.keys().filter(|it| has(id, **it)).count()).collect()
    }

    /// For each node, how many of the `measured` groups it should lead.
    fn leads(&self, measured: &Measured) -> Vec<usize> {
        let leader = |group: u64| self.view.leader_of(group, &self.view.group(group).unwrap());
        let count = |id: u64| measured.loads.keys().filter(|it| leader(**it) == Some(id)).count();
        self.view.node_ids().map(count).collect()
    }
}

#[test]
fn large_groups_change_places_with_small_ones_until_the_nodes_have_about_the_same() {
    let (mut bench, measured) = (evenly_placed(8), sized([1, 5, 2, 6], GIB));
    assert_eq!(bench.balance(&measured).len(), 2);
    assert_eq!((bench.loads(), bench.shares(&measured)), (vec![6; 4], vec![3; 4]));
}

#[test]
fn nodes_are_evened_out_although_no_group_is_a_tenth_of_their_load() {
    let (mut bench, measured) = (evenly_placed(64), sized((1..=64).step_by(4), GIB));
    assert_eq!(bench.shares(&measured), [16, 16, 16, 0]);
    bench.balance(&measured);
    assert!(bench.shares(&measured).iter().all(|share| (11..=13).contains(share)));

    let (mut bench, measured) = (placed(3, &vec![vec![1, 2, 3]; 12]), busy(1..=12, 1_000));
    (1..=12).for_each(|group| bench.pin(group, 1, false));
    assert_eq!(bench.balance(&measured).len(), 8);
    assert_eq!(bench.leads(&measured), [4; 3]);
}

#[test]
fn a_node_that_can_give_nothing_away_holds_up_no_other() {
    // Node 5 is alone in its zone, so it has every group.
    let mut bench = placed(5, &[vec![1, 3, 5], vec![1, 3, 5], vec![2, 4, 5], vec![2, 4, 5]]);
    for (id, zone) in (1..).zip(["a", "a", "b", "b", "c"]) {
        let row = NodeRow { zone: Some(zone.to_owned()), ..bench.view.node(id).unwrap() };
        bench.apply(&[bench.view.set_node(id, &row)]);
    }
    let measured = sized([1, 2], GIB);
    bench.balance(&measured);
    assert_eq!(bench.shares(&measured), [1, 1, 1, 1, 2]);

    let (mut bench, mut measured) = (placed(3, &vec![vec![1, 2, 3]; 3]), busy([2, 3], 1_000));
    measured.loads.extend(busy([1], 50_000).loads);
    [(1, 1), (2, 2), (3, 2)].into_iter().for_each(|(group, leader)| bench.pin(group, leader, false));
    bench.balance(&measured);
    assert_eq!(bench.leads(&measured), [1; 3]);
}

#[test]
fn busy_groups_get_leaders_of_their_own_unless_an_operator_has_pinned_them() {
    for (writes_per_s, is_by_operator, changes) in [(5_000, false, 1), (50, false, 0), (5_000, true, 0)] {
        let (mut bench, measured) = (evenly_placed(8), busy([1, 2], writes_per_s));
        [1, 2].into_iter().for_each(|group| bench.pin(group, 1, is_by_operator));
        assert_eq!(bench.balance(&measured).len(), changes);
        assert_eq!(bench.leads(&measured)[0], 2 - changes);
    }
}

#[test]
fn a_load_of_one_look_moves_nothing_and_noise_neither_delays_a_change_nor_takes_it_back() {
    let mut bench = placed(3, &vec![vec![1, 2, 3]; 13]);
    (1..=13).for_each(|group| bench.pin(group, 1, false));
    assert_eq!(bench.balance_by(20, |look| busy(1..=13, look % 2 * 1_000)), []);
    let noisy = |look: u64| {
        let load = |group: u64| busy([group], 970 + (look * 37 + group * 23) % 60).loads;
        Measured { loads: (1..=13).flat_map(load).collect(), ..Measured::default() }
    };
    assert_eq!(bench.balance_by(16, noisy).len(), 8);
    assert_eq!(bench.leads(&noisy(0)), [5, 4, 4]);
    assert_eq!(bench.balance_by(200, noisy), []);
}

#[test]
fn no_replica_and_no_leader_goes_to_a_node_without_the_room_for_it() {
    for (spare, changes) in [(2 * GIB, 0), (4 * GIB, 1)] {
        let measured = Measured { spare_bytes: [(4, spare)].into(), ..sized([1, 5], GIB) };
        assert_eq!(evenly_placed(8).balance(&measured).len(), changes);
    }
    let mut bench = placed(3, &vec![vec![1, 2, 3]; 3]);
    (1..=3).for_each(|group| bench.pin(group, 1, false));
    let measured = Measured { spare_bytes: [(3, 0)].into(), ..busy(1..=3, 1_000) };
    bench.balance(&measured);
    assert_eq!(bench.leads(&measured), [2, 1, 0]);
}

#[test]
fn a_node_at_which_a_replica_has_not_arrived_is_tried_again_only_after_a_day() {
    let (bench, measured, mut balancer) = (evenly_placed(8), sized([1, 5], GIB), Balancer::default());
    // No order takes effect.
    let mut orders = BTreeMap::<u64, usize>::new();
    for minute in 0..36 * 60 {
        let now = Timestamp::default() + Duration::from_secs(60 * minute);
        if balancer.decide(&bench.view, &measured, now).is_some() {
            *orders.entry(minute / 60).or_default() += 1;
        }
    }
    assert_eq!(orders, [(0, 1), (24, 1)].into());
}

#[test]
fn a_group_whose_replica_has_not_arrived_is_not_tried_at_the_next_node() {
    let (mut bench, mut balancer) = (placed(3, &[vec![1], vec![1], vec![2], vec![3]]), Balancer::default());
    bench.pin(2, 1, true);
    let (measured, now) = (sized([1, 2], GIB), Timestamp::default());
    let mut orders = 0;
    for _ in 0..10 {
        if let Some(Change::Swap { small, full, .. }) = balancer.decide(&bench.view, &measured, now) {
            bench.set(small, &on(&[full]));
            orders += 1;
        }
    }
    assert_eq!(orders, 1);
}

#[test]
fn a_group_with_a_failed_replica_stays_and_a_silent_node_without_replicas_holds_up_nothing() {
    let changes = |has_failed: bool| {
        let mut bench = evenly_placed(8);
        bench.set_nodes(1..=5, 0);
        let mut inventory = cluster(5, &[1, 2, 3, 4]);
        for (group, row) in bench.view.groups() {
            inventory = inventory.with(group, &row.wanted);
        }
        let on_node_3 = inventory.answers.get_mut(&3).unwrap().groups.iter_mut();
        for held in on_node_3.filter(|held| has_failed && [1, 5].contains(&held.info.group)) {
            held.info.role = "failed".to_owned();
        }
        let measured = Measured { loads: sized([1, 5], GIB).loads, ..Measured::of(&bench.view, &inventory) };
        bench.balance(&measured).len()
    };
    assert_eq!((changes(false), changes(true)), (1, 0));
}

#[test]
fn nothing_changes_while_a_node_with_replicas_is_silent_or_slots_move_and_no_group_without_slots_travels() {
    let mut bench = placed(3, &vec![vec![1, 2, 3]; 2]);
    [1, 2].into_iter().for_each(|group| bench.pin(group, 1, false));
    assert_eq!(bench.balance(&Measured { unavailable: [3].into(), ..busy([1, 2], 1_000) }), []);
    bench.view.layout.moves.get_or_insert_default().current =
        Some(SlotMove { first: 0, last: 0, from: 1, to: 2 });
    assert_eq!(bench.balance(&busy([1, 2], 1_000)), []);
    bench.view.layout.moves = None;
    assert_eq!(bench.balance(&busy([1, 2], 1_000)).len(), 1);

    let mut bench = placed(2, &[vec![1], vec![1], vec![2], vec![2]]);
    bench.view.layout.slots = SlotMap::of_owners(4, &SlotMap::even(2).owners());
    assert_eq!(bench.balance(&sized([1, 2], GIB)), []);
    bench.view.layout.slots = SlotMap::even(4);
    assert_eq!(bench.balance(&sized([1, 2], GIB)).len(), 1);
}

/// The sizes in the first exchange, if each node has groups of these sizes in GiB, and no group has a second replica.
fn exchanged(sizes_by_node: &[&[u64]]) -> [u64; 2] {
    let sizes = sizes_by_node.concat();
    let nodes = (1..).zip(sizes_by_node).flat_map(|(node, sizes)| vec![vec![node]; sizes.len()]);
    let loads = (1..).zip(&sizes).flat_map(|(group, gib)| sized([group], gib * GIB).loads);
    let measured = Measured { loads: loads.collect(), ..Measured::default() };
    let changes = placed(sizes_by_node.len() as u64, &Vec::from_iter(nodes)).balance(&measured);
    let Change::Swap { large, small, .. } = changes[0] else { panic!("{changes:?}") };
    [large, small].map(|group| sizes[group as usize - 1])
}

#[test]
fn of_many_sizes_those_are_exchanged_that_leave_two_nodes_most_alike() {
    assert_eq!(exchanged(&[&[1, 2, 7, 10], &[2; 4]]), [7, 2]);
    assert_eq!(exchanged(&[&[2, 3, 6, 9], &[2; 4]]), [9, 2]);
    assert_eq!(exchanged(&[&[10, 10], &[&[0; 40][..], &[6, 6]].concat()]), [10, 6]);
}

#[test]
fn large_groups_stay_if_small_ones_give_nearly_the_same_relief() {
    assert_eq!(exchanged(&[&[100, 10, 10], &[88, 0, 0]]), [10, 0]);
    assert_eq!(exchanged(&[&[100, 10, 10], &[88], &[95, 0]]), [10, 0]);
    assert_eq!(exchanged(&[&[28, 11, 1], &[0; 3]]), [11, 0]);
    assert_eq!(exchanged(&[&[60, 60, 10], &[40, 40, 0]]), [60, 40]);
}
