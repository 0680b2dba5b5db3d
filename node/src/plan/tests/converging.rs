//! Seeded property tests: whatever the plan is asked for, it gets there and then stays as it is.

use std::collections::BTreeMap;

use openraft_client::{SLOTS, SlotMap, SlotSet};
use openraft_engine::Timestamp;

use super::{Bench, on};
use crate::host::group_info::GroupLoad;
use crate::plan::decide::balancing::{Balancer, Change, Measured};
use crate::plan::decide::splitting::{Division, divide};
use crate::plan::stored::moves::Goal;

/// Returns numbers below its argument.
pub(super) fn dice(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut state = seed;
    move |end| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % end
    }
}

/// Makes all moves of `goal`, and returns the slots that have moved. None may move twice.
fn reach(slots: &mut SlotMap, goal: Goal) -> SlotSet {
    let (mut owners, mut moved) = (slots.owners(), SlotSet::default());
    let groups = slots.groups.max(goal.groups());
    loop {
        *slots = SlotMap::of_owners(groups, &owners);
        let Some(moving) = goal.next(slots, &SlotSet::default()) else { return moved };
        assert!((&moved & &moving.slots()).is_empty(), "{moving:?}");
        moved = &moved | &moving.slots();
        owners.entry(moving.from).and_modify(|its| *its = &*its - &moving.slots());
        let target = owners.entry(moving.to).or_default();
        *target = &*target | &moving.slots();
    }
}

#[test]
#[ignore = "computes for long: `.ci/run long-tests` runs it"]
fn thousands_of_groups_settle_evenly_after_joins_and_drains_and_no_replica_returns() {
    for seed in 0..2 {
        let mut below = dice(seed);
        let (groups, mut nodes, zones) = (2_000 + below(200) as u16, 30 + 3 * below(5), 3 * seed);
        let mut bench = Bench::new(groups, nodes, zones);
        bench.run();
        let mut drained = None;
        for joins in [true, false] {
            let share = 3 * usize::from(groups) / nodes as usize;
            if joins {
                nodes += 1;
                bench.set_nodes(1..=nodes, zones);
            } else {
                bench.drain(*drained.insert(1 + below(nodes)));
            }
            // A replica that went back and forth would exceed this.
            let moved = bench.run();
            assert!(
                (share / 2..=share * 3 / 2).contains(&moved),
                "seed {seed}: {moved} moves for a share of {share}"
            );
            let mut by_zone = BTreeMap::<_, Vec<usize>>::new();
            for (id, load) in (1..).zip(bench.loads()).filter(|(id, _)| Some(*id) != drained) {
                by_zone.entry(u64::checked_rem(id, zones)).or_default().push(load);
            }
            for loads in by_zone.values() {
                assert!(
                    loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1,
                    "seed {seed}: {loads:?}"
                );
            }
            assert_eq!(bench.decide(), 0, "seed {seed}");
        }
    }
}

#[test]
#[ignore = "computes for long: `.ci/run long-tests` runs it"]
fn the_balancer_comes_to_rest_among_thousands_of_uneven_groups_and_placing_agrees() {
    let (mut below, mut bench) = (dice(1), Bench::new(2_000, 36, 3));
    bench.run();
    let load = |group| {
        let factor = if below(100) == 0 { 100 } else { 1 };
        let (bytes, writes_per_s) = (Some((below(100) * factor) << 20), below(10) * factor);
        (group, GroupLoad { bytes, writes_per_s, ..GroupLoad::default() })
    };
    let measured = Measured { loads: (1..=2_000).map(load).collect(), ..Measured::default() };
    let (mut balancer, mut changes, mut idle) = (Balancer::default(), Vec::new(), 0);
    while idle < 3 {
        let Some(change) = balancer.decide(&bench.view, &measured, Timestamp::default()) else {
            idle += 1;
            continue;
        };
        assert!(!changes.contains(&change) && changes.len() < 500, "{change:?} after {changes:?}");
        bench.apply(&change.edits(&bench.view));
        if let Change::Swap { large, small, .. } = change {
            [large, small]
                .into_iter()
                .for_each(|group| bench.set(group, &on(&bench.view.group(group).unwrap().wanted)));
        }
        changes.push(change);
        idle = 0;
    }
    assert!(changes.len() > 10 && bench.decide() == 0, "{changes:?}");
}

#[test]
fn any_series_of_resizes_reaches_each_goal() {
    let (mut below, mut slots) = (dice(1), SlotMap::even(40));
    for groups in (0..6).map(|_| 1 + below(100) as u16).chain([1]) {
        reach(&mut slots, Goal::Groups(groups));
        let share = SLOTS / groups;
        let is_right = |(group, its): (u64, SlotSet)| match group <= groups.into() {
            true => (share..=share + 1).contains(&its.len()),
            false => its.is_empty(),
        };
        assert!(slots.owners().into_iter().all(is_right), "{groups}");
        assert!(reach(&mut slots, Goal::Groups(groups)).is_empty());
    }
}

#[test]
fn splits_end_with_few_groups_and_never_move_a_dominant_slot() {
    const MOST: u64 = 1_000;
    for seed in 0..60 {
        let mut below = dice(seed);
        let (spread, count) = (1 + below(SLOTS.into()), below(80));
        let mut size = |_| {
            let most = [20, 200, 3_000][(below(16) / 7) as usize];
            (below(spread) as u16, 1 + below(most))
        };
        let (sizes, mut slots): (BTreeMap<u16, u64>, _) =
            ((0..count).map(&mut size).collect(), SlotMap::even(1));
        let bytes_of =
            |its: &SlotSet| its.ranges().flat_map(|range| sizes.range(range)).map(|it| it.1).sum::<u64>();
        let next = |slots: &SlotMap| {
            let mut large = slots.owners().into_iter().filter(|(_, its)| bytes_of(its) > MOST);
            large.find_map(|(group, its)| match divide((group, slots.groups + 1), &its, &sizes, MOST) {
                Division::Goal(goal) => Some((goal, its)),
                Division::Dominated(slot) => {
                    (bytes_of(&its) - sizes[&slot] > MOST / 8).then(|| panic!("seed {seed}"))
                }
                Division::Empty => panic!("seed {seed}"),
            })
        };
        while let Some((goal @ Goal::Divide { staying, bytes, .. }, before)) = next(&slots) {
            let (moved, total) = (reach(&mut slots, goal), bytes_of(&before));
            assert_eq!(bytes_of(&moved), bytes, "seed {seed}");
            match staying {
                Some(slot) => assert_eq!(&before - &moved, (slot..=slot).into(), "seed {seed}"),
                None => assert!(
                    (total / 4..=total - total / 4).contains(&bytes),
                    "seed {seed}: {bytes} of {total}"
                ),
            }
        }
        let owners = slots.owners();
        assert!(owners.len() == 1 || owners.values().all(|its| bytes_of(its) > MOST / 8), "seed {seed}");
    }
}
