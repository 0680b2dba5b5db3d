//! Seeded property tests: replicas leave the nodes whose disks are about to be full, and the plan then comes to rest.

use std::collections::BTreeMap;

use openraft_engine::Timestamp;

use super::converging::dice;
use super::{Bench, on};
use crate::budget::disk::{Disk, Space};
use crate::host::group_info::GroupLoad;
use crate::peers::report::Report;
use crate::plan::decide::balancing::{Balancer, COST_FACTOR, Change, Measured};

const MIB: u64 = 1 << 20;
const UNIT: u64 = 20 * MIB;

/// A cluster with unequal disks and unequal groups.
struct Cluster {
    bench: Bench,
    balancer: Balancer,
    /// By node.
    capacities: BTreeMap<u64, u64>,
    /// What each group takes on disk. Its application reports only a part of that.
    footprints: BTreeMap<u64, u64>,
}

impl Cluster {
    fn draw(below: &mut impl FnMut(u64) -> u64) -> Self {
        let nodes = 4 + below(4);
        let groups = 2 + below(20);
        let mut bench = Bench::new(groups as u16, nodes, 0);
        bench.run();
        let footprints: BTreeMap<u64, u64> =
            (1..=groups).map(|group| (group, (1 + below(40)).pow(2) * MIB)).collect();
        let mut cluster =
            Self { bench, balancer: Balancer::default(), capacities: BTreeMap::new(), footprints };
        for node in 1..=nodes {
            let free_bytes = [400, 900, 20_000][below(3) as usize] * MIB;
            cluster.capacities.insert(node, cluster.states_on(node).sum::<u64>() + free_bytes);
        }
        cluster
    }

    fn states_on(&self, node: u64) -> impl Iterator<Item = u64> {
        let groups = self.bench.view.groups().filter(move |(_, row)| row.wanted.contains(&node));
        groups.map(|(group, _)| self.footprints[&group])
    }

    /// The log takes `log_percent` of the space that the states leave.
    fn disk(&self, node: u64, log_percent: u64) -> Disk {
        let sizes: Vec<u64> = self.states_on(node).collect();
        let states = sizes.iter().sum();
        let left = self.capacities[&node].checked_sub(states).expect("the replicas fit");
        let log = left / 100 * log_percent;
        Disk {
            free: left - log,
            unit: UNIT,
            log,
            reserve: Disk::reserve_for(UNIT, &sizes, true),
            largest_state: sizes.iter().copied().max().unwrap_or(0),
            states,
            ..Disk::default()
        }
    }

    fn nodes_in_need(&self) -> Vec<u64> {
        self.capacities.keys().copied().filter(|node| self.disk(*node, 0).needs_relief()).collect()
    }

    /// Lets the driver measure and decide once, and the nodes follow. Returns the number of edits.
    fn round(&mut self, log_percent: u64) -> usize {
        let mut measured = Measured::default();
        for (&group, &bytes) in &self.footprints {
            measured.loads.insert(
                group,
                GroupLoad { bytes: Some(bytes / 4), disk_bytes: Some(bytes), ..GroupLoad::default() },
            );
        }
        let mut reports = Vec::new();
        for &node in self.capacities.keys() {
            let disk = self.disk(node, log_percent);
            measured.spare_bytes.insert(node, disk.for_rebalancing());
            if disk.needs_relief() {
                measured.short_of_space.insert(node);
            }
            let space = Some(Space::Measured { disk, reusable: Vec::new() });
            reports.push((node, Report { space, ..Report::default() }));
        }
        self.bench.blockers.headroom.record_reports(&self.bench.view, &reports);
        self.bench.blockers.headroom.record_loads(measured.loads.clone());

        // The balancer acts only while all groups are settled.
        let mut edits = self.bench.decide();
        if edits == 0 {
            let change = self.balancer.decide(&self.bench.view, &measured, Timestamp::default());
            assert!(!matches!(change, Some(Change::Lead { .. })), "nobody makes requests");
            edits = change.map_or(0, |change| self.bench.apply(&change.edits(&self.bench.view)));
        }
        for (group, row) in Vec::from_iter(self.bench.view.groups()) {
            self.bench.set(group, &on(&row.wanted));
        }
        edits
    }

    /// Whether a group of some size on `full` would fit on another node.
    fn can_relieve(&self, full: u64) -> bool {
        self.bench.view.groups().any(|(group, row)| {
            let bytes = self.footprints[&group];
            let fits = |node: &u64| self.disk(*node, 0).for_rebalancing() > COST_FACTOR * bytes;
            let has_target = self.capacities.keys().filter(|node| !row.wanted.contains(node)).any(fits);
            row.wanted.contains(&full) && bytes >= 64 * MIB && has_target
        })
    }
}

#[test]
fn replicas_leave_nodes_that_are_short_of_space_and_no_move_makes_a_node_short() {
    let mut relieved_nodes = 0;
    for seed in 0..40 {
        let mut below = dice(seed);
        let mut cluster = Cluster::draw(&mut below);
        let first_in_need = cluster.nodes_in_need();
        let mut in_need = first_in_need.clone();
        let mut idle_rounds = 0;
        for round in 0.. {
            assert!(round < 400, "seed {seed}: the plan does not come to rest");
            // The logs grow and shrink with the load, which must not send replicas back and forth.
            let log_percent = if round / 3 % 2 == 0 { 0 } else { 25 };
            idle_rounds = if cluster.round(log_percent) == 0 { idle_rounds + 1 } else { 0 };
            let still_in_need = cluster.nodes_in_need();
            assert!(
                still_in_need.iter().all(|node| in_need.contains(node)),
                "seed {seed}: {still_in_need:?}"
            );
            in_need = still_in_need;
            if idle_rounds == 12 {
                break;
            }
        }
        assert!(in_need.iter().all(|node| !cluster.can_relieve(*node)), "seed {seed}: {in_need:?}");
        relieved_nodes += first_in_need.len() - in_need.len();
    }
    assert!(relieved_nodes >= 20, "{relieved_nodes}");
}
